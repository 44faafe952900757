package quorate

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"time"
	"unicode/utf8"
)

// LockOption is an option of Client.Lock.
type LockOption struct{ label *string }

// Label gives a lock a text that Client.LockHolder shows, such as the name of the host. It has 1 to 200 bytes of UTF-8,
// and need not be unique.
func Label(label string) LockOption { return LockOption{label: &label} }

// newOwner returns a unique owner: a random id, after the label and a colon if there is a label.
func newOwner(options []LockOption) (string, error) {
	prefix := ""
	for _, option := range options {
		if option.label == nil {
			continue
		}

		label := *option.label
		if label == "" || len(label) > labelBytesMax || !utf8.ValidString(label) {
			return "", invalidWrite("the label %q has %d bytes, but must be 1 to %d bytes of valid UTF-8",
				label, len(label), labelBytesMax)
		}
		prefix = label + ":"
	}

	id, err := randomID()
	return prefix + id, err
}

// LockHolder is the current owner of a lock.
type LockHolder struct {
	// Label is the text before the last colon of Owner. It is empty if the lock has no label.
	Label string
	// Owner is unique to one acquisition.
	Owner string
	// Fence is the owner's fencing token.
	Fence uint64
	// TTL is the time until the lock expires, unless it is renewed.
	TTL time.Duration
}

// LockHolder returns the current owner of the lock with this name, or nil if the lock is free. The lock can have
// another owner by the time the call returns, so only Lock and fenced writes can protect work.
func (c *Client) LockHolder(ctx context.Context, name string) (*LockHolder, error) {
	if name == "" {
		return nil, invalid("a lock needs a name, but has an empty one")
	}

	body, err := fetch[holderBody](ctx, c, c.lockRequest(classRead, http.MethodGet, name))
	if errors.Is(err, ErrMiss) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}

	holder := &LockHolder{Owner: body.Owner, Fence: *body.Fence, TTL: time.Duration(body.ExpiresInMs) * time.Millisecond}
	if colon := strings.LastIndexByte(body.Owner, ':'); colon >= 0 {
		holder.Label = body.Owner[:colon]
	}
	return holder, nil
}

type holderBody struct {
	Owner       string  `json:"owner"`
	Fence       *uint64 `json:"fence"`
	ExpiresInMs int64   `json:"expires_in_ms"`
}

func (b holderBody) isComplete() bool { return b.Owner != "" && b.Fence != nil }
