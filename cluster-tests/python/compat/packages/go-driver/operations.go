// This file executes each request of a test scenario with the Go client. ../README.md lists the operations
// and their results.

package main

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strconv"
	"time"

	"example.com/quorate"
)

// withoutDeadline keeps the values of a context, and so the timeout of each call, but never ends.
type withoutDeadline struct{ context.Context }

func (withoutDeadline) Deadline() (time.Time, bool) { return time.Time{}, false }
func (withoutDeadline) Done() <-chan struct{}       { return nil }
func (withoutDeadline) Err() error                  { return nil }

func (d *driver) execute(r request) (any, error) {
	ctx := context.Background()
	if r.TimeoutMs != 0 {
		var cancel context.CancelFunc
		ctx, cancel = quorate.WithCallTimeout(ctx, duration(r.TimeoutMs))
		defer cancel()
	}
	if r.Cancellable {
		var cancel context.CancelFunc
		ctx, cancel = context.WithCancel(ctx)
		defer cancel()
		d.handles.Store(r.ID, cancel)
	}

	switch r.Op {
	case "kv_get", "kv_set", "kv_delete", "kv_cas", "kv_incr", "kv_touch":
		return d.executeOnKey(ctx, r)
	case "kv_batch":
		return d.batch(ctx, r)
	case "kv_txn":
		return d.txn(ctx, r)
	case "kv_scan":
		return d.scan(ctx, r)
	case "watch", "watch_next", "watch_close":
		return d.executeOnWatch(ctx, r)
	case "lock":
		return d.lock(ctx, r)
	case "unlock", "lock_set", "await_lost":
		return d.executeOnLock(ctx, r)
	case "lock_holder":
		holder, err := d.client.LockHolder(ctx, r.Name)
		return holderReply(holder), err
	case "cancel_lock":
		cancel, err := handleOf[context.CancelFunc](d, r)
		if err == nil {
			cancel()
		}
		return true, err
	case "close":
		d.client.Close()
		return true, nil
	case "get":
		return d.getOrLoad(ctx, r)
	case "get_many":
		return d.getOrLoadMany(ctx, r)
	case "plain_get":
		return d.plainGet(ctx, r)
	case "hit_cost":
		return d.hitCost(ctx, r)
	case "invalidate":
		return true, d.client.InvalidateTags(ctx, r.Tags...)
	case "invalidate_prefix":
		return true, d.client.InvalidatePrefix(ctx, string(r.Prefix))
	case "delete":
		for _, key := range r.Keys {
			if _, err := d.client.Delete(ctx, string(key)); err != nil {
				return nil, err
			}
		}
		return true, nil
	case "voters":
		members, err := d.client.Voters(ctx, r.Group)
		return object{"leader": members.Leader, "voters": members.Voters}, err
	case "add_voter":
		return true, d.client.AddVoter(ctx, r.Group, r.Node)
	case "remove_voter":
		return true, d.client.RemoveVoter(ctx, r.Group, r.Node)
	case "debug_strings":
		// A test checks that the token is in none of these. For an unexported field, fmt cannot call the value's
		// formatting methods.
		text := ""
		for _, subject := range []any{d.client, d.options, &d.options, struct{ hidden quorate.Options }{d.options}} {
			text += fmt.Sprintf("%v %+v %#v %s %q\n", subject, subject, subject, subject, subject)
		}
		return text, nil
	case "attempts":
		return d.recordedAttempts(), nil
	case "resources":
		return object{"tasks": runtime.NumGoroutine()}, nil
	}
	return nil, fmt.Errorf("the Go client has no operation %q", r.Op)
}

func (d *driver) executeOnKey(ctx context.Context, r request) (any, error) {
	key, options := string(r.Key), r.options()
	if lock := d.fenceOf(r); lock != nil {
		options = append(options, quorate.FencedBy(lock))
	}

	switch r.Op {
	case "kv_get":
		entry, err := d.client.Get(ctx, key, r.Consistency)
		if errors.Is(err, quorate.ErrMiss) {
			return nil, nil
		}
		return entryReply(entry), err
	case "kv_delete":
		return d.client.Delete(ctx, key, options...)
	case "kv_touch":
		return d.client.Touch(ctx, key, duration(orElse(r.TTLMs, 0)), options...)
	case "kv_incr":
		by, err := r.By.Int64()
		if err != nil {
			return nil, err
		}
		counter, err := d.client.Increment(ctx, key, by, options...)
		return strconv.FormatInt(counter, 10), err
	}

	value, err := r.value()
	if err != nil {
		return nil, err
	}
	if r.Op == "kv_set" {
		written, err := d.client.Set(ctx, key, value, options...)
		return writtenReply(written), err
	}

	written, swapped, err := d.client.CompareAndSwap(ctx, key, *r.Version, value, options...)
	if !swapped {
		return nil, err
	}
	return writtenReply(written), nil
}

func (d *driver) batch(ctx context.Context, r request) (any, error) {
	ops, err := opsOf(r.Operations)
	if err != nil {
		return nil, err
	}

	results, err := d.client.Batch(ctx, ops...)
	return resultReplies(r.Operations, results), err
}

func (d *driver) txn(ctx context.Context, r request) (any, error) {
	txn := quorate.Txn{FencedBy: d.fenceOf(r)}
	for _, comparison := range r.Compare {
		switch key := string(comparison.Key); {
		case comparison.Version != nil:
			txn.If = append(txn.If, quorate.HasVersion(key, *comparison.Version))
		case comparison.Present:
			txn.If = append(txn.If, quorate.Exists(key))
		default:
			txn.If = append(txn.If, quorate.Missing(key))
		}
	}
	var err error
	if txn.Then, err = opsOf(r.Then); err != nil {
		return nil, err
	}
	if txn.Else, err = opsOf(r.Else); err != nil {
		return nil, err
	}

	result, err := d.client.Txn(ctx, txn)
	branch := r.Else
	if result.Succeeded {
		branch = r.Then
	}
	return object{"succeeded": result.Succeeded, "results": resultReplies(branch, result.Results)}, err
}

func opsOf(requests []request) ([]quorate.Op, error) {
	ops := make([]quorate.Op, len(requests))
	for i, r := range requests {
		switch key := string(r.Key); r.Op {
		case "get":
			ops[i] = quorate.OpGet(key)
		case "delete":
			ops[i] = quorate.OpDelete(key, r.options()...)
		case "touch":
			ops[i] = quorate.OpTouch(key, duration(orElse(r.TTLMs, 0)), r.options()...)
		case "incr":
			by, err := r.By.Int64()
			if err != nil {
				return nil, err
			}
			ops[i] = quorate.OpIncrement(key, by, r.options()...)
		case "set":
			value, err := r.value()
			if err != nil {
				return nil, err
			}
			ops[i] = quorate.OpSet(key, value, r.options()...)
		}
	}
	return ops, nil
}

func resultReplies(requests []request, results []quorate.Result) []object {
	replies := make([]object, len(results))
	for i, result := range results {
		var ok any
		err, isMiss := result.Err, errors.Is(result.Err, quorate.ErrMiss)

		switch op := requests[i].Op; {
		case op == "get" && isMiss:
			err = nil
		case op == "get":
			ok = entryReply(result.Entry)
		case op == "touch" && isMiss:
			ok, err = false, nil
		case op == "touch":
			ok = true
		case op == "set":
			ok = writtenReply(quorate.Written{Version: result.Version, Created: result.Created})
		case op == "delete":
			ok = result.Deleted
		case op == "incr":
			ok = strconv.FormatInt(result.Counter, 10)
		}
		replies[i] = replyOf("kv_batch", ok, err)
	}
	return replies
}

func (d *driver) scan(ctx context.Context, r request) (any, error) {
	entries := []object{}
	scanner := d.client.Scan(ctx, quorate.ScanOptions{Prefix: string(r.Prefix), PageSize: r.PageSize})
	for scanner.Next() {
		entries = append(entries, entryReply(scanner.Entry()))
	}
	return entries, scanner.Err()
}

// handleOf returns the lock or the watch that was created by the request whose id is r.Handle.
func handleOf[T any](d *driver, r request) (T, error) {
	stored, _ := d.handles.Load(r.Handle)
	handle, ok := stored.(T)
	if !ok {
		return handle, fmt.Errorf("%d is no handle for %s", r.Handle, r.Op)
	}
	return handle, nil
}

func (d *driver) executeOnWatch(ctx context.Context, r request) (any, error) {
	if r.Op == "watch" {
		// The context of a watch is its lifetime, which must outlast this request.
		watcher, err := d.client.Watch(withoutDeadline{ctx}, string(r.Prefix))
		if err == nil {
			d.handles.Store(r.ID, watcher)
		}
		return true, err
	}

	watcher, err := handleOf[*quorate.Watcher](d, r)
	if err != nil {
		return nil, err
	}
	if r.Op == "watch_close" {
		watcher.Close()
		return true, nil
	}

	events := []object{}
	for len(events) < r.Count && watcher.Next() {
		events = append(events, eventReply(watcher.Event()))
	}
	return events, watcher.Err()
}

// fenceOf returns the lock that fences a write, or nil.
func (d *driver) fenceOf(r request) *quorate.Lock {
	stored, _ := d.handles.Load(r.Lock)
	lock, _ := stored.(*quorate.Lock)
	return lock
}

// clientForLock returns a new client if the request names a namespace.
func (d *driver) clientForLock(r request) (*quorate.Client, error) {
	if r.Namespace == "" {
		return d.client, nil
	}

	options := d.options
	options.Namespace = r.Namespace
	return quorate.New(options)
}

func (d *driver) lock(ctx context.Context, r request) (any, error) {
	client, err := d.clientForLock(r)
	if err != nil {
		return nil, err
	}

	var options []quorate.LockOption
	if r.Label != nil {
		options = append(options, quorate.Label(*r.Label))
	}
	ttl, wait := duration(orElse(r.TTLMs, 30_000)), duration(orElse(r.WaitMs, 10_000))
	lock, err := client.Lock(ctx, r.Name, ttl, wait, options...)
	if err != nil {
		return nil, err
	}

	d.handles.Store(r.ID, lock)
	return lock.Fence(), nil
}

func (d *driver) executeOnLock(ctx context.Context, r request) (any, error) {
	lock, err := handleOf[*quorate.Lock](d, r)
	if err != nil {
		return nil, err
	}
	switch r.Op {
	case "unlock":
		return true, lock.Release(ctx)
	case "await_lost":
		<-lock.Context().Done()
		return lock.Err() != nil, nil
	}

	_, err = lock.Set(ctx, string(r.Key), r.Value, r.options()...)
	return true, err
}
