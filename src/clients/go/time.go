package quorate

import (
	"context"
	"strconv"
	"time"
)

func shorter(a, b time.Duration) time.Duration {
	if a < b {
		return a
	}
	return b
}

func longer(a, b time.Duration) time.Duration {
	if a > b {
		return a
	}
	return b
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

func earlier(a, b time.Time) time.Time {
	if a.Before(b) {
		return a
	}
	return b
}

func orDefault(value, fallback time.Duration) time.Duration {
	if value == 0 {
		return fallback
	}
	return value
}

// milliseconds rounds up, so that a short TTL does not become zero.
func milliseconds(d time.Duration) int64 {
	if d%time.Millisecond > 0 {
		return d.Milliseconds() + 1
	}
	return d.Milliseconds()
}

// queryDuration formats a duration for a query, in which the shortest one is 1 ms.
func queryDuration(d time.Duration) string {
	return strconv.FormatInt(milliseconds(longer(d, time.Millisecond)), 10) + "ms"
}

// sleep returns false if the context has ended first.
func sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()

	select {
	case <-timer.C:
		return ctx.Err() == nil
	case <-ctx.Done():
		return false
	}
}

// backoff returns the wait before a retry that follows this number of earlier waits. It is random, between
// half and all of the doubling delay, so that clients do not retry in step.
func backoff(waits int) time.Duration {
	delay := backoffMin
	for ; waits > 0 && delay < backoffMax; waits-- {
		delay *= 2
	}

	half := shorter(delay, backoffMax) / 2
	return half + time.Duration(randomBelow(int(half)))
}
