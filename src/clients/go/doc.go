// Package quorate is the HTTP client of Quorate, a strongly consistent, replicated cache.
//
// Create one Client with New, and share it between goroutines. It hides the failure of any one node: every
// write has an idempotency key, so the client can repeat it at another node without applying it twice. The page
// "How the HTTP clients behave" in Quorate's documentation has the exact rules.
//
// # Deadlines
//
// A call ends after Options.Timeout, or at the deadline of its context if that is earlier.
//
// # Keys and values
//
// A key is any sequence of bytes, in a string. A value that is written is a string, a []byte, a Value, or
// anything else that encoding/json can encode. A value that is read is a Value.
//
// # Errors
//
// A call fails with an *Error. Use errors.Is to test for its Kind, such as ErrMiss, and for the Outcome of a
// write: after ErrNotApplied the write will never happen, and after ErrUnknownOutcome it may have happened.
package quorate
