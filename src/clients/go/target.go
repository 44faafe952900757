// This file chooses the endpoint for each attempt of a call.

package quorate

import (
	"sort"
	"time"
)

// target is an endpoint, with what one call has done there.
type target struct {
	*endpoint
	inFlight int
	tried    int
	// notBefore is the end of the wait that a 503 has requested.
	notBefore time.Time
	// isExcluded marks an endpoint that has rejected a certificate, or belongs to another cluster.
	isExcluded bool

	// rank sets these fields for its comparison. inFlightAtName includes the other addresses of the name and port.
	wasAvoided     bool
	inFlightAtName int
}

// targetOf adds a target if the call has none for the endpoint.
func (c *call) targetOf(e *endpoint) *target {
	for _, t := range c.targets {
		if t.endpoint == e {
			return t
		}
	}

	c.targets = append(c.targets, &target{endpoint: e})
	return c.targets[len(c.targets)-1]
}

// preferredTargets returns the targets in the order of preference. Lookups can change them during the call.
func (c *call) preferredTargets() []*target {
	if c.hosts == nil {
		return c.targets
	}

	order := make([]*target, 0, len(c.hosts))
	if c.favorite != nil {
		order = append(order, c.targetOf(c.favorite))
	}

	c.lacksAddress = false
	for _, h := range c.hosts {
		endpoints := h.endpoints()
		c.lacksAddress = c.lacksAddress || (len(endpoints) == 0 && h.clusterID == "")
		for _, e := range endpoints {
			if e != c.favorite {
				order = append(order, c.targetOf(e))
			}
		}
	}
	return order
}

// rank returns the targets that may get an attempt now, with the best one first. If there is none, readyAt is the
// time at which there will be one, or the deadline.
func (c *call) rank(now time.Time) (ranked []*target, readyAt time.Time) {
	readyAt = c.deadline
	for _, t := range c.preferredTargets() {
		isUsable, isAvoided := t.status(now)
		if t.isExcluded || !isUsable {
			continue
		}

		if notBefore := later(t.notBefore, c.notBefore); notBefore.After(now) {
			readyAt = earlier(readyAt, notBefore)
			continue
		}

		t.wasAvoided, t.inFlightAtName = isAvoided, 0
		for _, a := range c.inFlight {
			if a.endpoint.host.authority == t.host.authority {
				t.inFlightAtName++
			}
		}
		ranked = append(ranked, t)
	}

	if len(ranked) > 1 {
		sort.SliceStable(ranked, func(i, j int) bool { return ranked[i].isBetterThan(ranked[j]) })
	}
	return ranked, readyAt
}

func (t *target) isBetterThan(other *target) bool {
	switch {
	case t.inFlight != other.inFlight:
		return t.inFlight < other.inFlight
	case t.wasAvoided != other.wasAvoided:
		return other.wasAvoided
	case t.inFlightAtName != other.inFlightAtName:
		return t.inFlightAtName < other.inFlightAtName
	}
	return t.tried < other.tried
}

// nextLookup is for a call without a target. It returns when a name without an address may be looked up again, or the
// deadline, and whether such a lookup is in flight.
func (c *call) nextLookup() (at time.Time, isInFlight bool) {
	at = c.deadline
	if !c.lacksAddress {
		return at, false
	}

	for _, h := range c.hosts {
		if h.name == nil || h.clusterID != "" {
			continue
		}

		// A name can have got its first address since the targets were ranked. The end of that lookup wakes the call.
		isLookingUp, nextAt := h.name.schedule()
		if endpoints := h.endpoints(); len(endpoints) > 0 {
			isInFlight = isInFlight || !c.hasTarget(endpoints[0])
		} else if isLookingUp {
			isInFlight = true
		} else {
			at = earlier(at, nextAt)
		}
	}
	return at, isInFlight
}

func (c *call) hasTarget(e *endpoint) bool {
	for _, t := range c.targets {
		if t.endpoint == e {
			return true
		}
	}
	return false
}

// shouldLeave reports whether an attempt in the queue of a target should move to another endpoint.
func (c *call) shouldLeave(from *target, now time.Time) bool {
	if isUsable, isAvoided := from.status(now); !isUsable || !isAvoided {
		return !isUsable
	}

	// A read with ?fill= has no other target, but its caller can start again elsewhere.
	if c.request.class == classFillRead {
		return firstHealthy(c.client.hosts(), now) != nil
	}

	ranked, _ := c.rank(now)
	for _, t := range ranked {
		if !t.wasAvoided && t.inFlight < from.inFlight {
			return true
		}
	}
	return false
}

// firstHealthy returns the first host with an endpoint that is usable and not avoided, or nil.
func firstHealthy(hosts []*host, now time.Time) *host {
	for _, h := range hosts {
		for _, e := range h.endpoints() {
			if isUsable, isAvoided := e.status(now); isUsable && !isAvoided {
				return h
			}
		}
	}
	return nil
}
