package quorate

import (
	"context"
	"errors"
	"time"
)

// Token is a credential. No format verb and no encoder shows it, even inside another struct.
type Token struct {
	// Reflection cannot look into a function, whereas it prints a string field even if that is not exported.
	reveal func() string
	// source replaces reveal in a token from TokenFunc.
	source func(context.Context) (string, error)
}

// NewToken wraps the secret of a token. An empty secret means no token.
func NewToken(secret string) Token {
	if secret == "" {
		return Token{}
	}
	return Token{reveal: func() string { return secret }}
}

// TokenFunc returns a token that can be rotated. The client calls the function once for each call, so it should cache
// its secret. It must be safe for concurrent use, and return when its context ends. If it fails, the call sends
// nothing, and fails with ErrTokenFailed.
func TokenFunc(source func(context.Context) (string, error)) Token { return Token{source: source} }

// String returns a placeholder.
func (Token) String() string { return "[redacted]" }

func (t Token) check() error {
	if t.reveal != nil && !isPrintableASCII(t.reveal()) {
		return invalid("the token must be printable ASCII; check it for a trailing newline")
	}
	return nil
}

// current returns a token with a fixed secret, for all attempts of one call. The cluster knows an idempotency key
// only for one user, so it would apply a write again if a retry had another token.
func (t Token) current(ctx context.Context, deadline time.Time) (Token, error) {
	if t.source == nil {
		return t, nil
	}

	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	secret, err := t.source(ctx)
	if err != nil {
		// If the function has used a client, the kind and the outcome of that error must not count for this call.
		if errors.As(err, new(*Error)) {
			err = errors.New(err.Error())
		}
		// The failure is transient, so that watches and the renewals of locks outlast it.
		return Token{}, &Error{Kind: ErrTokenFailed, Detail: "the token function has failed", transient: true, cause: err}
	}

	fixed := NewToken(secret)
	return fixed, fixed.check()
}
