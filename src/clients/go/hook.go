package quorate

import (
	"context"
	"time"
)

// AttemptKind is the reason why a call has sent an attempt.
type AttemptKind string

const (
	AttemptFirst AttemptKind = "first" // The call had sent no attempt yet.
	AttemptRetry AttemptKind = "retry" // An earlier attempt had failed.
	AttemptHedge AttemptKind = "hedge" // The earlier attempts were silent.
)

// AttemptResult is the way in which an attempt has ended.
type AttemptResult string

const (
	AttemptResponded AttemptResult = "responded" // A response has arrived, with any status.
	AttemptFailed    AttemptResult = "failed"    // There was no connection, or the response was lost or malformed.
	AttemptCanceled  AttemptResult = "canceled"  // The call has stopped waiting, for example because a hedge succeeded.
)

// Attempt describes one HTTP request to Options.OnAttempt. It has no key, value or token, so it is safe to log.
type Attempt struct {
	// Endpoint is the base URL of the node or the load balancer.
	Endpoint string
	Duration time.Duration
	Kind     AttemptKind
	Result   AttemptResult
	// Status is the HTTP status after AttemptResponded, and otherwise 0.
	Status int
	// IsProbe marks a request for /readyz, which precedes some writes.
	IsProbe bool
}

// reportAttempt passes an attempt that has ended to the application's hook. ctx is the context of that attempt.
func (c *Client) reportAttempt(ctx context.Context, r *request, a *attempt, kind AttemptKind) {
	if c.options.OnAttempt == nil {
		return
	}

	report := Attempt{Endpoint: a.target.base, Duration: time.Since(a.start), Kind: kind, IsProbe: r.class == classProbe}
	switch {
	case a.err == nil:
		report.Result, report.Status = AttemptResponded, a.response.status
	case ctx.Err() != nil:
		report.Result = AttemptCanceled
	default:
		report.Result = AttemptFailed
	}

	// The application cannot recover from a panic in the attempt's goroutine, so that would end the process.
	defer func() { _ = recover() }()
	c.options.OnAttempt(report)
}
