package quorate

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// ErrAbsent is returned by a loader if the origin has no value for the key. GetOrLoad caches that, and returns it.
var ErrAbsent = errors.New("quorate: the origin has no value for the key")

// LoadOptions configures GetOrLoad. The zero value of each field selects its default.
type LoadOptions struct {
	// TTL is the TTL of a loaded value. The default is that of the namespace.
	TTL time.Duration
	// Tags are the tags of a loaded value, or of a cached absence.
	Tags []string
	// AbsentTTL is how long ErrAbsent is cached. The default is TTL, or else 60 seconds. If it is negative, ErrAbsent
	// is not cached.
	AbsentTTL time.Duration
	// Refresh is the last part of the TTL, in which one caller loads the value again while the others get the cached
	// one. If that load fails, its caller gets the cached value too. By default, values are not refreshed.
	Refresh time.Duration
	// Wait is how long to wait for another caller's load before failing with ErrWaitTimeout. The default is 10
	// seconds. If it is negative, the call does not wait.
	Wait time.Duration
	// FailOpen runs the loader, and stores nothing, instead of failing with ErrUnavailable. After three such failures
	// in a row, the loader runs at once, until a read in the background succeeds. A read that the context's
	// deadline has cut short does not count, so keep Options.Timeout below such deadlines.
	FailOpen bool
	// Lease is the TTL of the fill lease, for which other callers wait if this process crashes. The default is 5
	// seconds, and the limit is 60.
	Lease time.Duration
	// LoadMax is the time after which the lease is no longer renewed, so that a hung loader does not block its key.
	// The default is 5 minutes.
	LoadMax time.Duration
}

// GetOrLoad returns the cached value of a key. On a miss, one caller among all processes runs its loader and stores
// the result, and the others wait for it. The value is converted as by Client.Set and Value.Decode, also on a miss,
// so a miss returns the same as a hit. A cached value that does not fit T fails with ErrDecode, and is not replaced.
//
// If the loader fails, its error is returned unchanged to the callers that have waited for it in this client, and a
// caller in another process loads next. If the key or one of its tags is invalidated during the load, or the cluster
// is unavailable afterwards, only the caller that has loaded the value gets it. If the cache is full, each caller runs
// its loader, and nothing is stored.
func GetOrLoad[T any](
	ctx context.Context, client *Client, key string, options LoadOptions, loader func(context.Context) (T, error),
) (T, error) {
	var result T
	if err := options.resolve(); err != nil {
		return result, err
	}

	l := &loading{client: client, key: key, options: options, waitUntil: time.Now().Add(options.Wait)}
	l.loader = func(ctx context.Context) (Value, error) {
		loaded, err := loader(ctx)
		if err != nil {
			return Value{}, err
		}

		return storableValue(loaded)
	}

	value, err := l.run(ctx)
	if err == nil {
		err = value.decodeOf(key, &result)
	}
	return result, err
}

// storableValue refuses a value that cannot be read again, because every hit would fail.
func storableValue[T any](loaded T) (Value, error) {
	value, err := valueOf(loaded)
	if err == nil {
		err = value.Decode(new(T))
	}
	return value, err
}

// resolve checks the options, and fills in the defaults.
func (o *LoadOptions) resolve() error {
	if o.TTL < 0 || o.Refresh < 0 || o.LoadMax < 0 {
		return invalid("TTL (%v), Refresh (%v) and LoadMax (%v) must not be negative", o.TTL, o.Refresh, o.LoadMax)
	}
	if o.Lease < 0 || o.Lease > leaseMax {
		return invalid("Lease is %v, but must be between 0 and %v", o.Lease, leaseMax)
	}

	o.AbsentTTL = orDefault(o.AbsentTTL, orDefault(o.TTL, defaultAbsentTTL))
	o.Wait = orDefault(o.Wait, defaultLoadWait)
	o.Lease = orDefault(o.Lease, defaultLease)
	o.LoadMax = orDefault(o.LoadMax, defaultLoadMax)
	return checkUTF8("tag", o.Tags...)
}

func (o LoadOptions) needsRefresh(entry Entry) bool { return entry.TTL != 0 && entry.TTL <= o.Refresh }

// loading is one call of GetOrLoad, or one key of GetOrLoadMany.
type loading struct {
	client    *Client
	key       string
	options   LoadOptions
	waitUntil time.Time
	loader    func(context.Context) (Value, error)
	// onBusy, if it is set, is called when the first read has found that another caller is loading the key.
	onBusy func()
}

// lookup is what a read has found. The zero lookup means that another caller has the key's fill lease, which is the
// exclusive right to load the key.
type lookup struct {
	cached   Value
	isAbsent bool
	// token is the fill token if the read has got the lease, and otherwise 0.
	token uint64
}

func (l lookup) isBusy() bool { return l == lookup{} }

func (l *loading) run(ctx context.Context) (Value, error) {
	if l.options.FailOpen && l.client.hasOutage(l.key) {
		return l.loader(ctx)
	}

	// Even if this client is loading the key, the caller tries to get the lease, because that load may have lost it.
	found, err := l.read(ctx, 0)
	if err == nil && found.isBusy() && l.onBusy != nil {
		l.onBusy()
	}

	for err == nil && found.isBusy() {
		if !time.Now().Before(l.waitUntil) {
			detail := fmt.Sprintf("the key %q is still being loaded; retry, or raise LoadOptions.Wait", l.key)
			return Value{}, &Error{Kind: ErrWaitTimeout, Detail: detail}
		}

		var result flightResult
		if f, isNew := l.client.flights.join(l.key); isNew {
			found, result, err = l.waitAtCluster(ctx, f)
		} else {
			found, result, err = l.waitForFlight(ctx, f)
		}
		if result.isShared {
			return result.value, result.err
		}
	}

	switch {
	case isFull(err), l.options.FailOpen && errors.Is(err, ErrUnavailable) && ctx.Err() == nil:
		return l.loader(ctx)
	case err != nil:
		return Value{}, err
	case found.token != 0:
		return l.load(ctx, found)
	case found.isAbsent:
		return Value{}, ErrAbsent
	}
	return found.cached, nil
}

// waitForFlight waits for another caller of this client. It returns that caller's result, or a new lookup.
func (l *loading) waitForFlight(ctx context.Context, f *flight) (lookup, flightResult, error) {
	timer := time.NewTimer(time.Until(l.waitUntil))
	defer timer.Stop()

	select {
	case <-f.done:
	case <-timer.C:
		return lookup{}, flightResult{}, nil
	case <-ctx.Done():
		return lookup{}, flightResult{}, l.client.interruption(ctx)
	case <-l.client.lifetime.Done():
		return lookup{}, flightResult{}, l.client.interruption(ctx)
	}

	if f.result.isShared || f.result.isAbandoned {
		return lookup{}, f.result, nil
	}
	found, err := l.read(ctx, 0)
	return found, flightResult{}, err
}

// waitAtCluster waits for the end of another caller's lease, on behalf of all callers that join the flight.
func (l *loading) waitAtCluster(ctx context.Context, f *flight) (found lookup, shared flightResult, err error) {
	for err == nil && found.isBusy() && time.Now().Before(l.waitUntil) {
		found, err = l.read(ctx, time.Until(l.waitUntil))

		// The lease may have been that of a caller in this client, whose failure all its waiters share.
		select {
		case <-f.done:
			if f.result.err != nil {
				if found.token != 0 {
					l.client.release(ctx, []lease{{key: l.key, token: found.token}})
				}
				return lookup{}, f.result, nil
			}
		default:
		}
	}

	if found.token != 0 {
		l.client.flights.beginLoad(l.key, found.token)
	}
	l.client.flights.leave(l.key, f, flightResult{isAbandoned: found.isBusy() && (err == nil || ctx.Err() != nil)})
	return found, flightResult{}, err
}

// read reads the key, and requests the fill lease if the key is missing or due for a refresh.
//
// The request for the lease (a read with ?fill=) cannot be hedged, that is, sent to a second node while the first is
// silent, because the losing copy could keep the lease. It therefore goes to the node that has just served an ordinary,
// hedged read. After a transient failure, both requests are repeated.
func (l *loading) read(ctx context.Context, wait time.Duration) (found lookup, err error) {
	retryUntil := time.Now().Add(l.client.options.Timeout + shorter(wait, serverWaitMax))
	defer func() {
		if !isCallersTimeout(ctx, err, retryUntil) {
			l.client.breaker.record(err)
		}
	}()

	for waits := 0; ; waits++ {
		read := l.client.read(ctx, l.key, "")
		if read.err != nil && !errors.Is(read.err, ErrMiss) {
			return lookup{}, read.err
		}

		if read.err == nil {
			if l.options.needsRefresh(read.entry) {
				if found, err := l.requestLease(ctx, read.responder, 0); err == nil {
					return found, nil
				}
			}
			return lookup{cached: read.entry.Value}, nil
		}

		found, err := l.requestLease(ctx, read.responder, wait)
		var refusal *Error
		if !errors.As(err, &refusal) || !refusal.transient {
			return found, err
		}

		// The wait that a 503 requests concerns only its node, which is now avoided.
		pause := backoff(waits)
		if refusal.Status != http.StatusServiceUnavailable {
			pause = longer(pause, refusal.RetryAfter)
		}
		if time.Until(retryUntil) < pause {
			return lookup{}, err
		}
		if !sleep(ctx, pause) {
			return lookup{}, l.client.interruption(ctx)
		}
	}
}

func (l *loading) requestLease(ctx context.Context, at *endpoint, wait time.Duration) (lookup, error) {
	r := l.client.keyRequest(classFillRead, http.MethodGet, l.key)
	r.endpoints, r.decode = []*endpoint{at}, decodeAs[entryBody]
	r.setWait(wait)
	r.query.Set("fill", queryDuration(l.options.Lease))
	if l.options.Refresh > 0 {
		r.query.Set("refresh", queryDuration(l.options.Refresh))
	}

	response, err := l.client.do(ctx, r)
	if err != nil && !errors.Is(err, ErrMiss) {
		return lookup{}, err
	}

	found := lookup{isAbsent: strings.Contains(response.header.Get("Cache-Status"), "detail=absent")}
	if err == nil {
		found.cached = response.body.(entryBody).value()
	}
	if token, err := strconv.ParseUint(response.header.Get(headerFill), 10, 64); err == nil {
		found.token = token
	}
	return found, nil
}
