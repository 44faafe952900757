// This file tracks the health of an endpoint. An endpoint that has failed or been silent is avoided: calls use it only
// if no other is left, until a response restores it.

package quorate

import (
	"sync"
	"time"
)

// endpoint is one address of a node or a load balancer.
type endpoint struct {
	host *host
	// address is the IP address and the port.
	address string

	// mutex guards the fields below. The methods whose names end in Locked require it.
	mutex sync.Mutex
	pool  pool
	// isRemoved is set once the address has left its name or the topology, or the client is closed.
	isRemoved bool
	// isVerified is set once a discovered address has shown the cluster's id.
	isVerified bool

	isAvoided bool
	// responseDue is the time at which the endpoint becomes avoided unless it responds, or zero. It needs no timer,
	// because each use of isAvoided compares it with the clock first.
	responseDue time.Time
	// unanswered counts the requests in flight whose response is expected at once, and has not begun.
	unanswered int

	isProbing   bool
	nextProbeAt time.Time
}

// status reports whether the endpoint may get the application's requests, and whether it is avoided.
func (e *endpoint) status(now time.Time) (isUsable, isAvoided bool) {
	e.mutex.Lock()
	defer e.mutex.Unlock()

	e.checkSilenceLocked(now)
	return !e.isRemoved && e.isTrustedLocked(), e.isAvoided
}

// isTrusted reports whether the endpoint may get the token.
func (e *endpoint) isTrusted() bool {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	return e.isTrustedLocked()
}

func (e *endpoint) isTrustedLocked() bool { return e.host.clusterID == "" || e.isVerified }

func (e *endpoint) setVerified(isVerified bool) {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	e.isVerified = isVerified
}

// startLocked begins to count the silence of an attempt, which has left the queue and any wait for a lookup.
func (e *endpoint) startLocked(a *attempt, now time.Time) {
	a.setStart(now)

	extension := a.request.extension()
	due := now.Add(e.host.client.options.HedgeDelay + extension)
	if e.responseDue.IsZero() || due.Before(e.responseDue) {
		e.responseDue = due
	}

	// Every body extends the delay a little, but a small one must not exempt its request.
	if a.request.wait == 0 && extension < hedgeDelayMin {
		a.isUnanswered = true
		e.unanswered++
	}
}

// recordResponseBytes ends the silence. It starts again if other requests are still waiting, because the node may stop
// before it responds to them.
func (e *endpoint) recordResponseBytes(a *attempt, now time.Time) {
	e.mutex.Lock()
	defer e.mutex.Unlock()

	e.checkSilenceLocked(now)
	e.stopExpectingLocked(a)
	e.responseDue = time.Time{}
	if e.unanswered > 0 {
		e.responseDue = now.Add(e.host.client.options.HedgeDelay)
	}
}

// stopExpecting records the end of an attempt. It leaves responseDue alone, so that calls which are shorter than the
// hedge delay still reveal a silent node.
func (e *endpoint) stopExpecting(a *attempt) {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	e.stopExpectingLocked(a)
}

func (e *endpoint) stopExpectingLocked(a *attempt) {
	if a.isUnanswered {
		a.isUnanswered = false
		e.unanswered--
	}
}

func (e *endpoint) checkSilenceLocked(now time.Time) {
	if !e.responseDue.IsZero() && !now.Before(e.responseDue) {
		e.avoidLocked(e.responseDue)
		e.responseDue = time.Time{}
	}
}

// nextSilenceCheck returns the earliest time at which silence can make the endpoint avoided.
func (e *endpoint) nextSilenceCheck(now time.Time) time.Time {
	e.mutex.Lock()
	defer e.mutex.Unlock()

	e.checkSilenceLocked(now)
	afterDelay := now.Add(e.host.client.options.HedgeDelay)
	if e.responseDue.IsZero() {
		return afterDelay
	}
	return earlier(e.responseDue, afterDelay)
}

// recordResult takes the refusal of a response, or nil. A 408 or a 429 shows neither a fault nor a recovery.
func (e *endpoint) recordResult(refusal *Error) {
	if refusal == nil || !refusal.transient {
		e.restore()
	} else if refusal.Status >= 500 {
		e.avoid()
	}
}

func (e *endpoint) restore() {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	e.isAvoided = false
}

func (e *endpoint) avoid() {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	e.avoidLocked(e.host.client.system.now())
}

func (e *endpoint) avoidLocked(since time.Time) {
	if e.isAvoided {
		return
	}
	e.isAvoided = true
	e.nextProbeAt = later(e.nextProbeAt, since.Add(probeInterval))
	e.host.client.discovery.sawFault.Store(true)
	e.wakeQueueLocked()
}
