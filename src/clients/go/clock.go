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
	// sentAtWall is sentAt without its monotonic reading, so that durations from it follow the wall clock.
	sentAtWall time.Time
}

// observe stores the cluster time of a response, unless the response was slow and there is a better sample.
// An expired write casts doubt on the estimate, so its response always replaces it.
func (c *clusterClock) observe(r *response, now time.Time) {
	if now.Sub(r.sentAt) <= clockSampleMax || r.hasExpiredWrite() || c.needsSample(now) {
		c.set(r.clusterTimeMs, r.sentAt)
	}
}

func (c *clusterClock) set(timeMs int64, sentAt time.Time) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.timeMs, c.sentAt, c.sentAtWall = timeMs, sentAt, sentAt.Round(0)
}

// needsSample reports whether the estimate is missing or outdated. The monotonic clock can stand still, as on a
// sleeping laptop, and only a comparison with the wall clock shows that.
func (c *clusterClock) needsSample(now time.Time) bool {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	age, wallAge := now.Sub(c.sentAt), now.Sub(c.sentAtWall)
	return c.sentAt.IsZero() || longer(age.Abs(), wallAge.Abs()) > clockAgeMax ||
		(age-wallAge).Abs() >= clockDivergenceMax
}

// at returns the cluster time of a moment, in milliseconds. The clock must have a sample.
func (c *clusterClock) at(moment time.Time) int64 {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return c.timeMs + moment.Sub(c.sentAt).Milliseconds()
}
