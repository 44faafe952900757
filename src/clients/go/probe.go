// This file has the probes, which are requests for /readyz without a token. A call sends one to learn the cluster time
// or to find a node that responds. In the background, a probe tests an avoided endpoint or a discovered address.

package quorate

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"time"
)

func newProbe() *request { return newRequest(classProbe, http.MethodGet, "/readyz") }

// probe returns the first endpoint that responds with the cluster time. It has the deadline of the call that needs it.
func (c *Client) probe(ctx context.Context, r *request, times timing) (*endpoint, error) {
	response, err := c.newCall(r, times).run(ctx)
	if err != nil {
		return nil, err
	}
	return response.endpoint, nil
}

// sharedProbes lets concurrent calls wait for one probe. Probes do not obey the connection limit, so a burst of calls
// would otherwise open a connection each.
type sharedProbes struct {
	mutex  sync.Mutex
	latest *probeInFlight
}

type probeInFlight struct {
	hedgeDelay time.Duration
	done       chan struct{}
	// responder and err may be read once done is closed.
	responder *endpoint
	err       error
}

// join returns the probe for a call, which must send it if it is new. A short call does not join a probe that would
// hedge too late for it.
func (s *sharedProbes) join(hedgeDelay time.Duration) (p *probeInFlight, isNew bool) {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	if s.latest != nil && s.latest.hedgeDelay <= hedgeDelay*3/2 {
		return s.latest, false
	}
	s.latest = &probeInFlight{hedgeDelay: hedgeDelay, done: make(chan struct{})}
	return s.latest, true
}

func (s *sharedProbes) end(p *probeInFlight) {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	if s.latest == p {
		s.latest = nil
	}
	close(p.done)
}

// sharedProbe is like probe, but uses the probe of another call if one is in flight.
func (c *Client) sharedProbe(ctx context.Context, routingKey *string, times timing) (*endpoint, error) {
	expired := newSignal()
	defer c.system.at(times.deadline, expired.send).Stop()

	for {
		p, isNew := c.probes.join(times.hedgeDelay)
		if isNew {
			r := newProbe()
			r.routingKey = routingKey
			p.responder, p.err = c.probe(ctx, r, times)
			c.probes.end(p)
			return p.responder, p.err
		}

		select {
		case <-p.done:
		case <-expired:
			return nil, errProbeTimeout()
		case <-ctx.Done():
			if errors.Is(ctx.Err(), context.Canceled) {
				return nil, c.interruption(ctx)
			}
			return nil, errProbeTimeout()
		}

		// If only the other call's deadline or cancellation has ended the probe, this call needs another one.
		if !errors.Is(p.err, ErrUnavailable) && !errors.Is(p.err, ErrCanceled) {
			return p.responder, p.err
		}
	}
}

func errProbeTimeout() error {
	return &Error{Kind: ErrUnreachable, Detail: "no endpoint has responded to a probe", transient: true, atDeadline: true}
}

// startBackgroundWork starts the probes and the lookups that are due. Calls trigger it, so an idle client sends
// nothing.
func (c *Client) startBackgroundWork(now time.Time) {
	for _, h := range c.hosts() {
		endpoints := h.endpoints()
		needsLookup := len(endpoints) == 0

		for _, e := range endpoints {
			if _, isAvoided := e.status(now); !isAvoided {
				continue
			}
			needsLookup = true
			if e.claimProbe() {
				go e.probe(longer(probeTimeoutMin, probeHedgeDelays*c.options.HedgeDelay))
			}
		}

		if needsLookup && h.name != nil {
			h.name.lookUpIfDue(now)
		}
	}
}

// claimProbe reports whether a background probe is due. If so, the caller must call probe.
func (e *endpoint) claimProbe() bool {
	e.mutex.Lock()
	defer e.mutex.Unlock()

	now := e.host.client.system.now()
	if e.isProbing || now.Before(e.nextProbeAt) {
		return false
	}
	e.isProbing, e.nextProbeAt = true, now.Add(probeInterval)
	return true
}

// probe restores the endpoint if it is ready, and trusts a discovered address if it shows the cluster's id.
func (e *endpoint) probe(timeout time.Duration) {
	client, r := e.host.client, newProbe()
	r.isBackground = true
	ended := make(chan *attempt, 1)
	a := newAttempt(r, e, ended)

	timer := client.system.at(a.createdAt.Add(timeout), a.cancel)
	e.submit(a)
	select {
	case <-ended:
	case <-client.lifetime.Done():
		a.cancel()
		<-ended
	}

	e.mutex.Lock()
	defer e.mutex.Unlock()
	timer.Stop()
	e.isProbing = false
	e.isVerified = a.err == nil && a.response.header.Get(headerClusterID) == e.host.clusterID
	if a.err == nil && a.response.status == http.StatusOK {
		e.isAvoided = false
	}
}
