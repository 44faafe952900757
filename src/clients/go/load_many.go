// This file implements GetOrLoadMany. It reads the hits, and acquires the leases of the other keys, with batches. A key
// whose lease it has not got is then loaded as in GetOrLoad, in a goroutine of its own. The caller's goroutine combines
// the loads of all keys into calls of the loader.

package quorate

import (
	"context"
	"errors"
	"time"
)

// errLoadSkipped is the result of a key's load after GetOrLoadMany has failed for another reason.
var errLoadSkipped = errors.New("quorate: the load was skipped, because another key has failed")

// GetOrLoadMany is GetOrLoad for any number of keys. It returns the values that exist, and fails if any key fails.
//
// The loader gets the missing keys, at most 500 at a time, and omits those that the origin does not have. It is
// called again for keys whose load another caller has abandoned, but never concurrently. It must not return ErrAbsent,
// which does not say which key is absent.
func GetOrLoadMany[T any](
	ctx context.Context, client *Client, keys []string, options LoadOptions,
	loader func(ctx context.Context, missing []string) (map[string]T, error),
) (map[string]T, error) {
	if err := options.resolve(); err != nil {
		return nil, err
	}

	m := &manyLoading{client: client, options: options, values: map[string]Value{}}
	m.loader = func(ctx context.Context, missing []string) (map[string]Value, error) {
		loaded, err := loader(ctx, append([]string{}, missing...))
		if errors.Is(err, ErrAbsent) {
			// The error probably concerns one key, but all would be cached as absent.
			return nil, invalid("the loader has returned ErrAbsent (%v); omit the absent keys from its result instead", err)
		} else if err != nil {
			return nil, err
		}
		return storableValues(loaded, missing)
	}

	for keys = distinct(keys); len(keys) > 0; {
		part := keys
		if len(part) > loadKeysMax {
			part = part[:loadKeysMax]
		}
		if err := m.run(ctx, part); err != nil {
			return nil, err
		}
		keys = keys[len(part):]
	}

	results := make(map[string]T, len(m.values))
	for key, value := range m.values {
		var result T
		if err := value.decodeOf(key, &result); err != nil {
			return nil, err
		}
		results[key] = result
	}
	return results, nil
}

func distinct(keys []string) (result []string) {
	isListed := make(map[string]bool, len(keys))
	for _, key := range keys {
		if !isListed[key] {
			isListed[key] = true
			result = append(result, key)
		}
	}
	return result
}

// storableValues refuses a key that was not requested. Such a loader probably returns its rows by another id, and all
// requested keys would be cached as absent.
func storableValues[T any](loaded map[string]T, requested []string) (values map[string]Value, err error) {
	isRequested := make(map[string]bool, len(requested))
	for _, key := range requested {
		isRequested[key] = true
	}

	values = make(map[string]Value, len(loaded))
	for key, result := range loaded {
		if !isRequested[key] {
			return nil, invalid("the loader has returned the key %q, which was not requested; use the keys that it gets", key)
		}
		if values[key], err = storableValue(result); err != nil {
			return nil, err
		}
	}
	return values, nil
}

// manyLoading is one call of GetOrLoadMany. Only the caller's goroutine changes it.
type manyLoading struct {
	client  *Client
	options LoadOptions
	loader  func(context.Context, []string) (map[string]Value, error)
	values  map[string]Value
	// failure is the first error of any key.
	failure error
}

// keyState is the step that the goroutine of a key has reached.
type keyState int

const (
	keyReading keyState = iota // Its first read has not ended.
	keyWaiting                 // Another caller is loading the key.
	keyToLoad                  // It waits for the loader.
	keyStoring                 // It has the loader's result, and ends its lease.
	keyDone
	keyStateCount
)

// keyEvent reports a key's new state. keyToLoad has reply, and keyDone has result.
type keyEvent struct {
	key    string
	state  keyState
	reply  chan<- keyResult
	result keyResult
}

// run adds the values of at most loadKeysMax keys.
func (m *manyLoading) run(ctx context.Context, keys []string) error {
	if m.options.FailOpen && m.client.hasOutage(keys[0]) {
		return m.loadUncached(ctx, keys)
	}

	ownDeadline := time.Now().Add(m.client.options.Timeout)
	hits, responder, err := m.client.getMany(ctx, keys, "")
	if !isCallersTimeout(ctx, err, ownDeadline) {
		m.client.breaker.record(err)
	}
	if m.options.FailOpen && errors.Is(err, ErrUnavailable) && ctx.Err() == nil {
		return m.loadUncached(ctx, keys)
	} else if err != nil {
		return err
	}

	var others []string
	for _, key := range keys {
		if entry, ok := hits[key]; ok && !m.options.needsRefresh(entry) {
			m.values[key] = entry.Value
		} else {
			others = append(others, key)
		}
	}
	if len(others) == 0 {
		return nil
	}

	results, err := m.client.awaitLeases(ctx, responder, others, m.options)
	if err != nil {
		return err
	}

	var granted []lease
	var ungranted []string
	for i, result := range results {
		if key := others[i]; result.Lease == "granted" {
			granted = append(granted, lease{key, result.Fill, hits[key].Value})
		} else if result.Lease != "absent" {
			ungranted = append(ungranted, key)
		}
	}
	return m.loadWithLeases(ctx, granted, ungranted)
}

func (m *manyLoading) loadUncached(ctx context.Context, keys []string) error {
	values, err := m.loader(ctx, keys)
	for key, value := range values {
		m.values[key] = value
	}
	return err
}

// loadWithLeases loads the keys whose leases were granted, and the other keys. It calls the loader once the first read
// of each of those has ended. It does not wait for the keys that other callers are loading, because those callers may
// be waiting for the keys of this one.
func (m *manyLoading) loadWithLeases(ctx context.Context, granted []lease, keys []string) error {
	var set *leaseSet
	if len(granted) > 0 {
		set = m.client.beginLoads(m.options, granted)
		defer set.abandon()
	}

	// If the loader panics, the cancellation makes the keys release their leases.
	keysCtx, cancel := context.WithCancel(ctx)
	defer cancel()

	// A key sends at most three events, so its goroutine never blocks on the channel.
	events := make(chan keyEvent, 3*len(keys))
	for _, key := range keys {
		go m.runKey(keysCtx, key, events)
	}

	states, counts := map[string]keyState{}, [keyStateCount]int{keyReading: len(keys)}
	setState := func(key string, state keyState) {
		counts[states[key]]--
		counts[state]++
		states[key] = state
	}

	var requests []keyEvent
	for set != nil || counts[keyDone] < len(keys) {
		if (set != nil || len(requests) > 0) && counts[keyReading] == 0 && len(events) == 0 {
			m.serve(ctx, set, requests)
			for _, request := range requests {
				if states[request.key] == keyToLoad {
					setState(request.key, keyStoring)
				}
			}
			set, requests = nil, nil
		} else {
			event := <-events
			setState(event.key, event.state)
			if event.state == keyToLoad {
				requests = append(requests, event)
			} else if event.state == keyDone {
				m.record(event.key, event.result)
			}
		}

		// After a failure, only the waits are cancelled, because any other step may have a lease to release.
		if m.failure != nil && counts[keyWaiting]+counts[keyDone] == len(keys) {
			cancel()
		}
	}
	return m.failure
}

func (m *manyLoading) record(key string, result keyResult) {
	if result.err == nil {
		m.values[key] = result.value
	} else if m.failure == nil && !errors.Is(result.err, ErrAbsent) {
		m.failure = result.err
	}
}

// serve calls the loader for the keys that wait for it, and for those of the set, unless that is nil.
func (m *manyLoading) serve(ctx context.Context, set *leaseSet, requests []keyEvent) {
	var keys []string
	for _, request := range requests {
		keys = append(keys, request.key)
	}
	if set != nil {
		for _, l := range set.leases {
			keys = append(keys, l.key)
		}
	}

	results := m.callLoader(ctx, keys)
	for i, request := range requests {
		request.reply <- results[i]
	}
	if set != nil {
		for i, result := range set.finish(ctx, results[len(requests):]) {
			m.record(set.leases[i].key, result)
		}
	}
}

// callLoader returns a result for each key.
func (m *manyLoading) callLoader(ctx context.Context, keys []string) []keyResult {
	var values map[string]Value
	err := errLoadSkipped
	if m.failure == nil && ctx.Err() == nil {
		values, err = m.loader(ctx, keys)
	} else if m.failure == nil {
		err = m.client.interruption(ctx)
	}

	results := make([]keyResult, len(keys))
	for i, key := range keys {
		if value, ok := values[key]; ok || err != nil {
			results[i] = keyResult{value, err}
		} else {
			results[i].err = ErrAbsent
		}
	}
	return results
}

func (m *manyLoading) runKey(ctx context.Context, key string, events chan<- keyEvent) {
	l := &loading{client: m.client, key: key, options: m.options, waitUntil: time.Now().Add(m.options.Wait)}
	l.onBusy = func() { events <- keyEvent{key: key, state: keyWaiting} }
	l.loader = func(ctx context.Context) (Value, error) {
		reply := make(chan keyResult, 1)
		events <- keyEvent{key: key, state: keyToLoad, reply: reply}

		select {
		case result := <-reply:
			return result.value, result.err
		case <-ctx.Done():
			return Value{}, m.client.interruption(ctx)
		}
	}

	value, err := l.run(ctx)
	events <- keyEvent{key: key, state: keyDone, result: keyResult{value, err}}
}
