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

// Kind is the name of a problem type of the HTTP API, or of a failure that the client has detected. A refusal
// without a problem type, such as that of a proxy, has the kind "http-STATUS".
type Kind string

func (k Kind) Error() string { return "quorate: " + string(k) }

// These are the problem types of the HTTP API that the calls of this package can get. A write's validity is
// the time after which no node may execute it. The client sets it to shortly after the call's deadline.
const (
	ErrBadRequest       Kind = "bad-request"       // The request is malformed.
	ErrBadKey           Kind = "bad-key"           // The key is too long.
	ErrUnauthenticated  Kind = "unauthenticated"   // The token is missing or invalid.
	ErrForbidden        Kind = "forbidden"         // The token lacks permission.
	ErrMiss             Kind = "miss"              // The key does not exist.
	ErrUnknownNamespace Kind = "unknown-namespace" // The namespace does not exist.
	ErrUnknownNode      Kind = "unknown-node"      // The node does not exist.
	ErrUnknownGroup     Kind = "unknown-group"     // The group does not exist.
	ErrUnknownOperation Kind = "unknown-operation" // The cluster no longer has the record of a change of voters.
	ErrNotFound         Kind = "not-found"         // The path does not exist.
	ErrConflict         Kind = "conflict"          // The cluster's state does not allow the change.
	ErrOperationRunning Kind = "operation-running" // Another change of the cluster is in progress.
	ErrWouldLoseQuorum  Kind = "would-lose-quorum" // The change would leave a group without a majority.
	ErrRequestExpired   Kind = "request-expired"   // The write arrived after its validity had ended.
	ErrVersionMismatch  Kind = "version-mismatch"  // The condition of a write is false.
	ErrStaleFence       Kind = "stale-fence"       // The lock has expired, or has a new owner.
	ErrTooLarge         Kind = "too-large"         // A size limit was exceeded.
	ErrMisdirected      Kind = "misdirected"       // The node does not serve this hostname or cluster.
	ErrInvalidValue     Kind = "invalid-value"     // A field of the request is invalid.
	ErrNotANumber       Kind = "not-a-number"      // An increment found a value that is not an integer.
	ErrLocked           Kind = "locked"            // Another owner has the lock.
	ErrQueueFull        Kind = "queue-full"        // The node is overloaded.
	ErrRateLimited      Kind = "rate-limited"      // A rate limit was exceeded.
	ErrInternal         Kind = "internal"          // The node had an internal error.
	ErrOriginFailed     Kind = "origin-failed"     // The namespace's loader could not fetch the key.
	ErrNoLeader         Kind = "no-leader"         // The key's group has no leader.
	ErrNotReady         Kind = "not-ready"         // The node is starting or stopping.
	ErrMoving           Kind = "moving"            // The key's slot is migrating.
	ErrTimeout          Kind = "timeout"           // The deadline has passed, at a node or in the client.
	ErrQuotaExceeded    Kind = "quota-exceeded"    // A memory limit or a quota was reached.
	ErrDiskFull         Kind = "disk-full"         // The data has outgrown the volume.
)

// These are the failures that the client detects.
const (
	ErrInvalid     Kind = "invalid"      // The client has refused an argument, and has sent nothing.
	ErrUnreachable Kind = "unreachable"  // No connection could be made.
	ErrCanceled    Kind = "canceled"     // The context was cancelled, or the client was closed.
	ErrLockLost    Kind = "lock-lost"    // The lock may have another owner.
	ErrWaitTimeout Kind = "wait-timeout" // Another caller is still loading the key.
	ErrTokenFailed Kind = "token-failed" // The function of TokenFunc has failed, and nothing was sent.
	ErrDecode      Kind = "decode"       // A value does not fit its Go type, or an event of a watch is malformed.
)

// ErrUnavailable matches every error that a later call may not get: the cluster was unreachable, silent,
// overloaded or without a leader until the deadline, or the token function has failed.
var ErrUnavailable = errors.New("quorate: the cluster is unavailable")

// Outcome states whether a write that has failed may have taken effect.
type Outcome string

func (o Outcome) Error() string { return "quorate: the write's outcome is " + string(o) }

const (
	// ErrNotApplied means that the write has not happened, and never will.
	ErrNotApplied Outcome = "not_applied"
	// ErrUnknownOutcome means that the write may have happened, or may still happen, at most once.
	ErrUnknownOutcome Outcome = "unknown"
)

// Error is the failure of a call, or of one operation of a batch or a transaction. errors.Is matches its Kind,
// its Outcome, context.Canceled after a cancellation, and context.DeadlineExceeded if the call has run out of time.
type Error struct {
	Kind Kind
	// Outcome is empty for a read.
	Outcome Outcome
	// Status is the HTTP status of a refusal, and 0 for any other failure.
	Status int
	// Detail is an explanation for people. Its wording can change.
	Detail string
	// CurrentVersion is the key's version after ErrVersionMismatch, and 0 if the key is missing.
	CurrentVersion uint64
	// RetryAfter is the wait that the refusal has requested, or 0.
	RetryAfter time.Duration
	// RequestID identifies the refused request in the node's log.
	RequestID string

	// transient marks a failure that a retry may overcome. Such an error matches ErrUnavailable.
	transient bool
	// atDeadline marks a call that has run out of time, whatever its latest failure was.
	atDeadline bool
	cause      error
}

func (e *Error) Error() string {
	text := e.Kind.Error() + ": " + e.Detail
	if e.cause != nil {
		text += ": " + e.cause.Error()
	}
	if e.Outcome != "" {
		text += " (outcome: " + string(e.Outcome) + ")"
	}
	return text
}

// Is implements the matching of errors.Is.
func (e *Error) Is(target error) bool {
	switch target {
	case ErrUnavailable:
		return e.transient
	case context.DeadlineExceeded:
		return e.atDeadline
	}
	return target == e.Kind || target == e.Outcome
}

// Unwrap returns the underlying error, such as that of the network or of the context.
func (e *Error) Unwrap() error { return e.cause }

// withOutcome returns a copy of an error of this package with another outcome.
func withOutcome(err error, outcome Outcome) error {
	var original *Error
	if !errors.As(err, &original) {
		return err
	}

	changed := *original
	changed.Outcome = outcome
	return &changed
}

func closedError() *Error { return &Error{Kind: ErrCanceled, Detail: "the client is closed"} }

func invalid(format string, arguments ...any) *Error {
	return &Error{Kind: ErrInvalid, Detail: fmt.Sprintf(format, arguments...)}
}

func invalidWrite(format string, arguments ...any) error {
	return withOutcome(invalid(format, arguments...), ErrNotApplied)
}

// problem is the body of a refusal.
type problem struct {
	Type           string  `json:"type"`
	Detail         string  `json:"detail"`
	Outcome        Outcome `json:"outcome"`
	CurrentVersion uint64  `json:"current_version"`
	RetryAfterMs   *int64  `json:"retry_after_ms"`
	RequestID      string  `json:"request_id"`
}

// toError returns the refusal of one attempt, with the outcome that it has if the request is a write.
func (p problem) toError(status int, header http.Header) *Error {
	e := &Error{Status: status, Detail: p.Detail, CurrentVersion: p.CurrentVersion, RequestID: p.RequestID}
	if name := strings.TrimPrefix(p.Type, "/problems/"); name != p.Type {
		e.Kind = Kind(name)
	} else {
		e.Kind = Kind("http-" + strconv.Itoa(status))
		e.Detail = "the response is not from Quorate; check the endpoint and its proxy"
	}

	e.Outcome = ErrUnknownOutcome
	if p.Outcome == ErrNotApplied || (p.Outcome == "" && status >= 300 && status < 500) {
		e.Outcome = ErrNotApplied
	}
	// A proxy may have sent an earlier copy of an expired write, while that was still valid.
	if e.Kind == ErrRequestExpired {
		e.Outcome = ErrUnknownOutcome
	}

	switch status {
	case 408, 429, 500, 502, 503, 504:
		e.transient = e.Kind != ErrOriginFailed
	}

	if p.RetryAfterMs != nil {
		e.RetryAfter = time.Duration(*p.RetryAfterMs) * time.Millisecond
	} else {
		e.RetryAfter = parseRetryAfter(header)
	}
	return e
}

// parseRetryAfter compares a date with the response's own, because the local wall clock may be wrong.
func parseRetryAfter(header http.Header) time.Duration {
	text := header.Get("Retry-After")
	if seconds, err := strconv.ParseUint(text, 10, 32); err == nil {
		return time.Duration(seconds) * time.Second
	}

	date, err := http.ParseTime(text)
	if err != nil {
		return 0
	}
	now, err := http.ParseTime(header.Get("Date"))
	if err != nil {
		now = time.Now()
	}
	return longer(date.Sub(now), 0)
}
