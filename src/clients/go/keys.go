package quorate

import (
	"context"
	"errors"
	"net/http"
	"time"
)

// Written is the result of a write of a value.
type Written struct {
	// Version is the key's new version.
	Version uint64
	// Created is true if the key was missing before.
	Created bool
}

// Get reads a key, and fails with ErrMiss if it is missing. The read sees every write that was acknowledged before,
// unless it names another Consistency. Concurrent reads may share a request.
func (c *Client) Get(ctx context.Context, key string, options ...ReadOption) (Entry, error) {
	result := c.read(ctx, key, consistencyOf(options))
	return result.entry, result.err
}

// Set writes a value: a string, a []byte, a Value, or anything else as JSON. It replaces the key's TTL and tags.
// It takes the options TTL, KeepTTL, Tags, IfVersion, IfAbsent, IfPresent and FencedBy.
func (c *Client) Set(ctx context.Context, key string, value any, options ...Option) (Written, error) {
	body, err := write[entryBody](ctx, c, OpSet(key, value, options...))
	return body.written(), err
}

// CompareAndSwap writes a value if the key has this version. It returns false, and no error, if the key has another
// version or is missing. It takes the options TTL, KeepTTL, Tags and FencedBy.
func (c *Client) CompareAndSwap(
	ctx context.Context, key string, version uint64, value any, options ...Option,
) (written Written, swapped bool, err error) {
	written, err = c.Set(ctx, key, value, append(append([]Option{}, options...), IfVersion(version))...)
	if errors.Is(err, ErrVersionMismatch) && errors.Is(err, ErrNotApplied) {
		return Written{}, false, nil
	}
	return written, err == nil, err
}

// Delete deletes a key, and reports whether it existed. It takes the options IfVersion and FencedBy.
func (c *Client) Delete(ctx context.Context, key string, options ...Option) (existed bool, err error) {
	body, err := write[entryBody](ctx, c, OpDelete(key, options...))
	return body.Deleted, err
}

// Increment adds to a counter, and returns its new value. A missing key starts at 0, and a value that is not an
// integer fails with ErrNotANumber. It takes the options TTL, IfVersion and FencedBy.
func (c *Client) Increment(ctx context.Context, key string, by int64, options ...Option) (int64, error) {
	body, err := write[counterBody](ctx, c, OpIncrement(key, by, options...))
	if err != nil {
		return 0, err
	}
	return *body.Value, nil
}

// Touch sets the TTL of a key, and reports whether the key exists. It takes the options IfVersion and FencedBy.
func (c *Client) Touch(ctx context.Context, key string, ttl time.Duration, options ...Option) (exists bool, err error) {
	_, err = write[entryBody](ctx, c, OpTouch(key, ttl, options...))
	if errors.Is(err, ErrMiss) && errors.Is(err, ErrNotApplied) {
		return false, nil
	}
	return err == nil, err
}

// InvalidateTags removes the values that have any of the tags, and rejects their loads in flight.
//
// An invalidation is never sent to a second node while the first is silent, so it fails at the deadline if
// its node stops after the client has chosen it. Call it again after a failure, because the old values may
// still be cached.
func (c *Client) InvalidateTags(ctx context.Context, tags ...string) error {
	if err := checkUTF8("tag", tags...); err != nil || len(tags) == 0 {
		return withOutcome(err, ErrNotApplied)
	}
	return c.invalidate(ctx, object{"tags": tags})
}

// InvalidatePrefix removes the keys that begin with a prefix, which must be UTF-8. The empty prefix removes the
// whole namespace. It fails like InvalidateTags.
func (c *Client) InvalidatePrefix(ctx context.Context, prefix string) error {
	if err := checkUTF8("prefix", prefix); err != nil {
		return withOutcome(err, ErrNotApplied)
	}
	return c.invalidate(ctx, object{"prefix": prefix})
}

func (c *Client) invalidate(ctx context.Context, body object) error {
	body["ns"] = c.options.Namespace
	r := newRequest(classInvalidation, http.MethodPost, "/v1/invalidate")
	if err := r.setBody(body); err != nil {
		return err
	}

	_, err := fetch[invalidatedBody](ctx, c, r)
	return err
}

// write executes one operation.
func write[B responseBody](ctx context.Context, c *Client, op Op) (body B, err error) {
	r, err := c.writeRequest(op)
	if err != nil {
		return body, err
	}

	r.decode = decodeAs[B]
	response, err := c.doFenced(ctx, r, op.lock)
	if err != nil {
		return body, err
	}
	return response.body.(B), nil
}

func (b entryBody) written() Written { return Written{Version: b.entry().Version, Created: b.Created} }

type counterBody struct {
	Value *int64 `json:"value"`
}

func (b counterBody) isComplete() bool { return b.Value != nil }

type invalidatedBody struct {
	Invalidated bool `json:"invalidated"`
}

func (b invalidatedBody) isComplete() bool { return b.Invalidated }
