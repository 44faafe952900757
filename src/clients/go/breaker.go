package quorate

import (
	"context"
	"errors"
	"net/http"
	"sync/atomic"
	"time"
)

// breaker is a circuit breaker for the calls with LoadOptions.FailOpen. It opens after several reads in a row have
// found the cluster unavailable. These calls then run their loader at once, instead of each waiting for its timeout.
type breaker struct {
	// failures counts the reads in a row that have found the cluster unavailable.
	failures  atomic.Int64
	isProbing atomic.Bool
}

func (b *breaker) record(err error) {
	if errors.Is(err, ErrUnavailable) {
		b.failures.Add(1)
	} else if !errors.Is(err, ErrCanceled) {
		b.failures.Store(0)
	}
}

// isCallersTimeout reports whether a read has failed because the caller's deadline precedes the client's own. Such a
// failure shows nothing about the cluster. A node's timeout can arrive before the deadline, from which it is derived.
func isCallersTimeout(ctx context.Context, err error, ownDeadline time.Time) bool {
	deadline, ok := ctx.Deadline()
	if err == nil || !ok || !deadline.Before(ownDeadline) {
		return false
	}
	return errors.Is(err, ErrTimeout) || !time.Now().Before(deadline)
}

// hasOutage reports whether the breaker is open. If so, it reads the key in the background, to detect the
// recovery. isProbing allows one such read at a time, with a pause after each.
func (c *Client) hasOutage(key string) bool {
	b := &c.breaker
	if b.failures.Load() < failuresBeforeBypass {
		return false
	}

	if b.isProbing.CompareAndSwap(false, true) {
		go func() {
			defer b.isProbing.Store(false)
			r := c.keyRequest(classRead, http.MethodGet, key)
			r.isBackground = true
			_, err := fetch[entryBody](c.lifetime, c, r)
			b.record(err)
			sleep(c.lifetime, backoffMax)
		}()
	}
	return true
}
