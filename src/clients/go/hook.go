package quorate

import "time"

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
	// Address is the IP address and the port, which distinguishes the addresses of one name.
	Address string
	// Duration includes the time in the queue for a connection.
	Duration time.Duration
	Kind     AttemptKind
	Result   AttemptResult
	// Status is the HTTP status after AttemptResponded, and otherwise 0.
	Status int
	// IsProbe marks a request for /readyz, which precedes some writes.
	IsProbe bool
}

// report passes an attempt that has ended to the application's hook.
func (a *attempt) report() {
	c := a.endpoint.host.client
	if c.options.OnAttempt == nil || a.request.isBackground || a.err == errAddressRemoved {
		return
	}

	report := Attempt{
		Endpoint: a.endpoint.host.base, Address: a.endpoint.address, Duration: c.system.now().Sub(a.createdAt),
		Kind: a.kind, IsProbe: a.request.class == classProbe,
	}
	switch {
	case a.err == nil:
		report.Result, report.Status = AttemptResponded, a.response.status
	case a.err == errAttemptCanceled:
		report.Result = AttemptCanceled
	default:
		report.Result = AttemptFailed
	}

	// The application cannot recover from a panic in the attempt's goroutine, so that would end the process.
	defer func() { _ = recover() }()
	c.options.OnAttempt(report)
}
