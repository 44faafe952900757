package quorate

import (
	"sync"
	"time"
)

// hedgeBudget limits hedges to a fraction of the calls, so that a slow cluster does not get twice the load. A hedge is
// an extra attempt that a call sends because its earlier attempts are silent.
//
// Each hedge adds to a debt, and each new call repays a little of it. The debt may grow up to the burst, which is
// hedgeBurst hedges plus one for each call that was in flight at the peak.
type hedgeBudget struct {
	mutex sync.Mutex
	// debt is counted in calls, so a hedge costs callsPerHedge.
	debt     int
	inFlight int
	// peak is the highest number of calls in flight since the debt was last zero.
	peak       int
	lastForced time.Time
}

func (b *hedgeBudget) startCall() {
	b.mutex.Lock()
	defer b.mutex.Unlock()

	b.inFlight++
	if b.inFlight > b.peak {
		b.peak = b.inFlight
	}
	b.repay(1)
}

func (b *hedgeBudget) endCall() {
	b.mutex.Lock()
	defer b.mutex.Unlock()

	b.inFlight--
	b.repay(0)
}

// take pays for a hedge, and returns false if that would exceed the burst.
func (b *hedgeBudget) take() bool {
	b.mutex.Lock()
	defer b.mutex.Unlock()

	if b.debt+callsPerHedge > (hedgeBurst+b.peak)*callsPerHedge {
		return false
	}
	b.debt += callsPerHedge
	return true
}

// force pays for a hedge beyond the burst, and returns false if another call has done so within the interval.
func (b *hedgeBudget) force(now time.Time, interval time.Duration) bool {
	b.mutex.Lock()
	defer b.mutex.Unlock()

	if now.Sub(b.lastForced) < interval {
		return false
	}
	b.lastForced = now
	b.debt += callsPerHedge
	return true
}

// refund cancels the debt of hedges that have only bypassed a silent node, and so have added no load.
func (b *hedgeBudget) refund(hedges int) {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	b.repay(hedges * callsPerHedge)
}

func (b *hedgeBudget) clear() {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	b.repay(b.debt)
}

func (b *hedgeBudget) repay(amount int) {
	b.debt -= amount
	if b.debt <= 0 {
		b.debt = 0
		b.peak = b.inFlight
	}
}
