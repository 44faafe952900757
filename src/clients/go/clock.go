package quorate

import (
	"sync"
	"time"
)

// clusterClock estimates the cluster time, the cluster's replicated clock, from a response and the
// monotonic clock. A write with an idempotency key needs it to state its validity: the cluster time after
// which no node may execute the write. A sample counts from the moment at which its request was sent, so
// the estimate is never behind, and a validity is never too short.
type clusterClock struct {
	mutex  sync.Mutex
	timeMs int64
	sentAt time.Time
}

// observe stores the cluster time of a response, unless the response was slow and there is a better sample.
func (c *clusterClock) observe(timeMs int64, sentAt time.Time) {
	if _, known := c.at(sentAt); !known || time.Since(sentAt) <= clockSampleMax {
		c.set(timeMs, sentAt)
	}
}

func (c *clusterClock) set(timeMs int64, sentAt time.Time) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.timeMs, c.sentAt = timeMs, sentAt
}

// at returns the cluster time of a moment, in milliseconds.
func (c *clusterClock) at(moment time.Time) (timeMs int64, known bool) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return c.timeMs + moment.Sub(c.sentAt).Milliseconds(), !c.sentAt.IsZero()
}
