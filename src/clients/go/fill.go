// This file is the part of GetOrLoad that runs in the one caller that has got the key's fill lease, which is the
// exclusive right to load the key. That caller renews the lease while its loader runs, and then stores the result (the
// fill) with the lease's token. It also ends the key's flight, on which the other callers in this client wait.

package quorate

import (
	"context"
	"errors"
	"net/http"
	"strconv"
	"time"
)

// load runs the loader under the fill lease that a read has got, and ends the lease.
func (l *loading) load(ctx context.Context, found lookup) (Value, error) {
	value, err := l.runLoader(ctx, found.token)
	f := l.client.flights.take(l.key, found.token)

	isAbsent := errors.Is(err, ErrAbsent)
	if err != nil && !isAbsent {
		// Neither the end of this caller's context nor the failure of another key is a reason for the other callers
		// to fail.
		if ctx.Err() == nil && err != errLoadSkipped {
			f.end(flightResult{isShared: true, err: err})
		} else {
			f.end(flightResult{})
		}
		l.release(ctx, found.token)

		// The zero format means no value. If there is one, this load was only a refresh, so the old value serves.
		if found.cached.format != 0 {
			return found.cached, nil
		}
		return Value{}, err
	}

	if isAbsent && l.options.AbsentTTL < 0 {
		l.release(ctx, found.token)
		f.end(flightResult{})
		return Value{}, err
	}

	fillErr := l.fill(ctx, found.token, value)
	if fillErr == nil {
		f.end(flightResult{isShared: true, value: value, err: err})
		return value, err
	}
	f.end(flightResult{})

	// A 412 means that another attempt has stored the value, or that the key was invalidated meanwhile.
	switch {
	case isLeaseGone(fillErr):
	case errors.Is(fillErr, ErrUnavailable) || isFull(fillErr) || ctx.Err() != nil:
		go l.release(l.client.lifetime, found.token)
	default:
		l.release(ctx, found.token)
		return Value{}, fillErr
	}
	return value, err
}

// runLoader renews the lease while the loader runs. If the loader panics, it ends the flight and the lease.
func (l *loading) runLoader(ctx context.Context, token uint64) (Value, error) {
	l.client.flights.beginLoad(l.key, token)
	renewal, stopRenewal := context.WithTimeout(l.client.lifetime, l.options.LoadMax)
	go l.keepRenewed(renewal, token)

	hasReturned := false
	defer func() {
		stopRenewal()
		if !hasReturned {
			l.client.flights.take(l.key, token).end(flightResult{})
			go l.release(l.client.lifetime, token)
		}
	}()

	value, err := l.loader(ctx)
	hasReturned = true
	return value, err
}

// keepRenewed renews the lease until the context ends. If the lease is revoked, or LoadMax has passed, the callers
// that wait for this load read the key again.
func (l *loading) keepRenewed(ctx context.Context, token uint64) {
	// A renewal is due after each third of the lease's TTL.
	for start := time.Now(); sleep(ctx, time.Until(start.Add(l.options.Lease/3))); {
		start = time.Now()
		body := object{"op": "touch", "ttl_ms": milliseconds(l.options.Lease)}
		if isLeaseGone(l.writeWithToken(ctx, http.MethodPatch, token, body)) {
			break
		}
	}

	if !errors.Is(ctx.Err(), context.Canceled) {
		l.client.flights.take(l.key, token).end(flightResult{})
	}
}

// fill stores a value, or the key's absence if the value is the zero Value.
func (l *loading) fill(ctx context.Context, token uint64, value Value) error {
	body := object{}
	value.addTo(body)
	if value.format == 0 {
		body["absent"], body["ttl_ms"] = true, milliseconds(l.options.AbsentTTL)
	} else if l.options.TTL > 0 {
		body["ttl_ms"] = milliseconds(l.options.TTL)
	}
	if len(l.options.Tags) > 0 {
		body["tags"] = l.options.Tags
	}
	return l.writeWithToken(ctx, http.MethodPut, token, body)
}

// release ends the lease with this token, if there is one. It continues in the background if the context ends.
func (l *loading) release(ctx context.Context, token uint64) {
	if token == 0 {
		return
	}

	done := make(chan struct{})
	go func() {
		defer close(done)
		// If the release fails, the lease expires.
		_ = l.writeWithToken(l.client.lifetime, http.MethodDelete, token, nil)
	}()

	select {
	case <-done:
	case <-ctx.Done():
	}
}

func (l *loading) writeWithToken(ctx context.Context, method string, token uint64, body object) error {
	r := l.client.keyRequest(classFillWrite, method, l.key)
	r.isUrgent = method != http.MethodPut
	r.header.Set(headerFill, strconv.FormatUint(token, 10))
	if body != nil {
		if err := r.setBody(body); err != nil {
			return err
		}
	}

	_, err := l.client.do(ctx, r)
	return err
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
