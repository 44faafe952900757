// This file is the part of a load that runs in the one caller that has got a key's fill lease, which is the exclusive
// right to load the key. That caller renews the lease while its loader runs, and then stores the result (the fill)
// with the lease's token. It also ends the key's flight, on which the other callers in this client wait.

package quorate

import (
	"context"
	"errors"
	"net/http"
	"time"
)

// lease is the fill lease of one key.
type lease struct {
	key   string
	token uint64
	// cached is the value that the load refreshes, or the zero Value.
	cached Value
}

// keyResult is the result of one key's load. The error may be ErrAbsent.
type keyResult struct {
	value Value
	err   error
}

// leaseSet has the leases that one request has acquired. They are renewed and ended in batches.
type leaseSet struct {
	client      *Client
	options     LoadOptions
	leases      []lease
	stopRenewal context.CancelFunc
	hasEnded    bool
}

// load runs the loader under the fill lease that a read has got, and ends the lease.
func (l *loading) load(ctx context.Context, found lookup) (Value, error) {
	set := l.client.beginLoads(l.options, []lease{{l.key, found.token, found.cached}})
	defer set.abandon()

	value, err := l.loader(ctx)
	result := set.finish(ctx, []keyResult{{value, err}})[0]
	return result.value, result.err
}

// beginLoads renews the leases until finish or abandon is called.
func (c *Client) beginLoads(options LoadOptions, leases []lease) *leaseSet {
	for _, l := range leases {
		c.flights.beginLoad(l.key, l.token)
	}

	renewal, stopRenewal := context.WithTimeout(c.lifetime, options.LoadMax)
	set := &leaseSet{client: c, options: options, leases: leases, stopRenewal: stopRenewal}
	go set.keepRenewed(renewal)
	return set
}

// keepRenewed renews the leases until the context ends. If a lease is revoked, or LoadMax has passed, the callers that
// wait for its load read the key again.
func (s *leaseSet) keepRenewed(ctx context.Context) {
	remaining := s.leases

	// A renewal is due after each third of the lease's TTL.
	for start := time.Now(); len(remaining) > 0 && sleep(ctx, time.Until(start.Add(s.options.Lease/3))); {
		start = time.Now()
		ops := make([]Op, len(remaining))
		for i, l := range remaining {
			ops[i] = l.op("renew")
			ops[i].fields["ttl_ms"] = milliseconds(s.options.Lease)
		}

		var renewed []lease
		for i, err := range s.client.sendFills(ctx, ops) {
			if isLeaseGone(err) {
				s.takeFlight(remaining[i]).end(flightResult{})
			} else {
				renewed = append(renewed, remaining[i])
			}
		}
		remaining = renewed
	}

	if !errors.Is(ctx.Err(), context.Canceled) {
		s.endFlights(remaining)
	}
}

// finish takes the loader's result for each lease, stores it or releases the lease, and returns the caller's results.
func (s *leaseSet) finish(ctx context.Context, loaded []keyResult) []keyResult {
	s.stopRenewal()
	s.hasEnded = true

	results := append([]keyResult{}, loaded...)
	flights := make([]*flight, len(s.leases))
	var fills []Op
	var filled []int
	var unfilled []lease
	for i, l := range s.leases {
		flights[i] = s.takeFlight(l)

		switch err := loaded[i].err; {
		case err == nil || (errors.Is(err, ErrAbsent) && s.options.AbsentTTL >= 0):
			fills, filled = append(fills, s.fillOf(l, loaded[i])), append(filled, i)
		case errors.Is(err, ErrAbsent):
			// The waiters must not read the key again before the lease is released.
			defer flights[i].end(flightResult{})
			unfilled = append(unfilled, l)
		default:
			results[i] = l.fail(ctx, flights[i], err)
			unfilled = append(unfilled, l)
		}
	}

	var unconfirmed []lease
	for position, err := range s.client.sendFills(ctx, fills) {
		i := filled[position]
		if err == nil {
			flights[i].end(flightResult{isShared: true, value: loaded[i].value, err: loaded[i].err})
			continue
		}
		flights[i].end(flightResult{})

		// A 412 means that another attempt has stored the value, or that the key was invalidated meanwhile.
		switch {
		case isLeaseGone(err):
		case errors.Is(err, ErrUnavailable) || isFull(err) || ctx.Err() != nil:
			unconfirmed = append(unconfirmed, s.leases[i])
		default:
			results[i] = keyResult{err: err}
			unfilled = append(unfilled, s.leases[i])
		}
	}

	s.client.startRelease(unconfirmed)
	s.client.release(ctx, unfilled)
	return results
}

// fail ends the flight of a load that has failed, and returns the caller's result.
func (l lease) fail(ctx context.Context, f *flight, err error) keyResult {
	// Neither the end of this caller's context nor the failure of another key is a reason for the other callers to fail.
	if ctx.Err() == nil && err != errLoadSkipped {
		f.end(flightResult{isShared: true, err: err})
	} else {
		f.end(flightResult{})
	}

	// The zero format means no value. If there is one, this load was only a refresh, so the old value serves.
	if l.cached.format != 0 {
		return keyResult{value: l.cached}
	}
	return keyResult{err: err}
}

// abandon ends the flights and the leases after a panic of the loader. It does nothing after finish.
func (s *leaseSet) abandon() {
	if !s.hasEnded {
		s.stopRenewal()
		s.endFlights(s.leases)
		s.client.startRelease(s.leases)
	}
}

func (s *leaseSet) takeFlight(l lease) *flight { return s.client.flights.take(l.key, l.token) }

func (s *leaseSet) endFlights(leases []lease) {
	for _, l := range leases {
		s.takeFlight(l).end(flightResult{})
	}
}

// fillOf returns the operation that stores a value, or the key's absence.
func (s *leaseSet) fillOf(l lease, loaded keyResult) Op {
	op := l.op("set")
	if loaded.err != nil {
		op.name, op.fields["ttl_ms"] = "absent", milliseconds(s.options.AbsentTTL)
	} else if loaded.value.addTo(op.fields); s.options.TTL > 0 {
		op.fields["ttl_ms"] = milliseconds(s.options.TTL)
	}

	if len(s.options.Tags) > 0 {
		op.fields["tags"] = s.options.Tags
	}
	return op
}

func (l lease) op(name string) Op { return Op{name: name, key: l.key, fields: object{"fill": l.token}} }

// release ends the leases. It continues in the background if the context ends.
func (c *Client) release(ctx context.Context, leases []lease) {
	select {
	case <-c.startRelease(leases):
	case <-ctx.Done():
	}
}

// startRelease returns a channel that is closed when the release has ended. If it fails, the leases expire.
func (c *Client) startRelease(leases []lease) <-chan struct{} {
	done := make(chan struct{})
	if len(leases) == 0 {
		close(done)
		return done
	}

	ops := make([]Op, len(leases))
	for i, l := range leases {
		ops[i] = l.op("release")
	}
	go func() {
		defer close(done)
		c.sendFills(c.lifetime, ops)
	}()
	return done
}

func isLeaseGone(err error) bool {
	var refusal *Error
	return errors.As(err, &refusal) && refusal.Status == http.StatusPreconditionFailed
}

// isFull reports whether the cluster lacks the memory or the disk space for a lease or a fill.
func isFull(err error) bool {
	var refusal *Error
	return errors.As(err, &refusal) && refusal.Status == http.StatusInsufficientStorage
}
