package quorate

import (
	"sync"
	"time"
)

// quickCalls decides whether the recent calls of one kind, reads or writes, were so quick that a short silence is
// suspect. A nil *quickCalls belongs to a call that neither counts nor hedges early.
type quickCalls struct {
	mutex sync.Mutex
	// needed is the number of quick calls that must still end before calls hedge early.
	needed int
}

func newQuickCalls() *quickCalls { return &quickCalls{needed: quickCallsAtStart} }

// quickCallsOf returns the counter of a request's kind, or nil if the request does not count.
func (c *Client) quickCallsOf(r *request) *quickCalls {
	switch {
	case !r.class.isHedged() || r.class == classProbe || r.wait > 0 || r.streamContext != nil || r.isBackground:
		return nil
	case r.class.isWrite():
		return c.quickWrites
	}
	return c.quickReads
}

// record counts a call that its first attempt has ended after this time.
//
// A call that a hedge has ended must not count as slow. Otherwise, the calls that follow it during a failover would
// wait for the whole hedge delay at the silent node, which is not avoided yet.
func (q *quickCalls) record(duration time.Duration) {
	if q == nil {
		return
	}
	q.mutex.Lock()
	defer q.mutex.Unlock()

	if duration >= quickCallLimit {
		q.needed = quickCallsAfterSlow
	} else if q.needed > 0 {
		q.needed--
	}
}

func (q *quickCalls) firstHedgeDelay(callHedgeDelay time.Duration) time.Duration {
	if q == nil {
		return callHedgeDelay
	}
	q.mutex.Lock()
	defer q.mutex.Unlock()

	if q.needed > 0 {
		return callHedgeDelay
	}
	return shorter(callHedgeDelay, quickHedgeDelay)
}
