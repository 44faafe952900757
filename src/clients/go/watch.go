package quorate

import (
	"context"
	"errors"
	"net/http"
	"sync/atomic"
	"time"
)

// EventType is the type of a change.
type EventType string

const (
	// EventPut means that the key has a new value or TTL.
	EventPut EventType = "put"
	// EventDelete means that the key was deleted.
	EventDelete EventType = "delete"
	// EventExpire means that the key has expired.
	EventExpire EventType = "expire"
	// EventEvict means that the key was evicted.
	EventEvict EventType = "evict"
	// EventInvalidate means that keys were flushed, or invalidated by a tag or a prefix. Read the keys again.
	EventInvalidate EventType = "invalidate"
	// EventReset means that the cluster no longer has the changes that the watch has missed. Read the keys again.
	EventReset EventType = "reset"
)

// Event is a change. The events of one key arrive in order.
type Event struct {
	Type EventType
	// Entry has the Key and the Version of a change of one key. Only EventPut has a Value, and only if the value is
	// not Large, and the key has not changed again, in which case a later event follows.
	Entry
	// Large is true if the value was left out because of its size. Read the key to get it.
	Large bool
	// Cursor is the position after this event. Save it to resume with Client.WatchAfter.
	Cursor string
}

// Watcher iterates over changes, in the style of sql.Rows. Only Close may be called concurrently with Next.
type Watcher struct {
	client *Client
	prefix string
	ctx    context.Context
	cancel context.CancelFunc
	closed atomic.Bool

	// source is the response whose stream is being read, and cursor the position after its latest event, from
	// which the watch can resume.
	source *response
	cursor string
	// laggingSince is the time since which the node has reported that it is behind, or zero.
	laggingSince time.Time

	event   Event
	isEnded bool
	err     error
}

// Watch returns an iterator over every later change of the keys with a prefix, which must be UTF-8. If a node fails,
// the watch resumes at another one without a gap, or reports the gap as EventReset. If no key changes, opening it
// can take 500 ms longer than Options.Timeout.
//
// The watch lasts until it is closed, its context ends, or the cluster refuses it for a reason that is not transient.
// A malformed event ends it with ErrDecode.
func (c *Client) Watch(ctx context.Context, prefix string) (*Watcher, error) {
	return c.WatchAfter(ctx, prefix, "")
}

// WatchAfter is Watch, but starts after the event with this Cursor, from an earlier watch with the same prefix. An
// empty cursor means now. If the cluster no longer has the changes since then, the watch reports EventReset.
func (c *Client) WatchAfter(ctx context.Context, prefix, cursor string) (*Watcher, error) {
	if !isPrintableASCII(cursor) {
		return nil, invalid("the cursor %q is not printable ASCII; pass the Cursor of an event unchanged", cursor)
	}
	if err := checkUTF8("prefix", prefix); err != nil {
		return nil, err
	}

	w := &Watcher{client: c, prefix: prefix, cursor: cursor}
	w.ctx, w.cancel = context.WithCancel(ctx)
	go func() {
		select {
		case <-c.lifetime.Done():
			w.cancel()
		case <-w.ctx.Done():
		}
	}()

	if err := w.open(); err != nil {
		w.cancel()
		return nil, err
	}
	return w, nil
}

// Next waits for the next change. It returns false when the watch has ended.
func (w *Watcher) Next() bool {
	for !w.isEnded {
		if w.ctx.Err() != nil {
			w.end(w.client.interruption(w.ctx))
			break
		}

		event, err := w.source.stream.next()
		if err != nil {
			w.resume()
			continue
		}

		body, err := event.body()
		if err != nil {
			w.end(err)
			break
		}

		w.cursor = event.cursor
		if event.name != "progress" {
			w.event = Event{Type: EventType(event.name), Entry: body.entry(), Large: body.Large, Cursor: event.cursor}
			return true
		}
		if w.hasFallenBehind(body) {
			w.resume()
		}
	}
	return false
}

// Event returns the change that Next has advanced to.
func (w *Watcher) Event() Event { return w.event }

// Err returns the error that has ended the watch, or nil if Close has ended it.
func (w *Watcher) Err() error { return w.err }

// Close ends the watch, and frees its connection. A Next that is waiting returns false.
func (w *Watcher) Close() {
	w.closed.Store(true)
	w.cancel()
}

func (w *Watcher) open() error {
	r := newRequest(classRead, http.MethodGet, w.client.namespacePath("watch"))
	r.query.Set("prefix", w.prefix)
	r.query.Set("progress", queryDuration(watchProgress))
	if w.cursor != "" {
		r.header.Set("Last-Event-ID", w.cursor)
	}
	r.streamContext = w.ctx

	source, err := w.client.do(w.ctx, r)
	if err != nil {
		return err
	}
	w.source, w.laggingSince = source, time.Time{}
	return nil
}

// resume replaces the stream, or ends the watch.
func (w *Watcher) resume() {
	w.source.stream.cancel()
	if w.ctx.Err() == nil {
		w.source.endpoint.avoid()
	}

	var refusal *Error
	for pause, waits := backoff(0), 1; sleep(w.ctx, pause); waits++ {
		err := w.open()
		if err == nil {
			return
		}
		if !errors.As(err, &refusal) || !refusal.transient {
			w.end(err)
			return
		}
		pause = longer(backoff(waits), refusal.RetryAfter)
	}
	w.end(w.client.interruption(w.ctx))
}

// hasFallenBehind detects a node that still sends progress events, but no longer learns of changes. Such an
// event is a heartbeat, which states that all changes up to AgeMs ago have been sent.
func (w *Watcher) hasFallenBehind(progress eventBody) bool {
	if progress.AgeMs <= watchSilenceMax.Milliseconds() {
		w.laggingSince = time.Time{}
		return false
	}

	if w.laggingSince.IsZero() {
		w.laggingSince = time.Now()
	}
	return time.Since(w.laggingSince) >= watchSilenceMax
}

func (w *Watcher) end(err error) {
	w.isEnded = true
	if !w.closed.Load() {
		w.err = err
	}
	w.cancel()
}
