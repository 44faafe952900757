// This file implements the calls for any number of keys. They send batches within the server's limits, one after
// another, and stop after the first batch in which an operation fails.

package quorate

import (
	"context"
	"errors"
	"sort"
)

// GetMany reads any number of keys, and returns the entries of those that exist. The entries are not a snapshot. It
// fails if any read fails. Each batch is a call with its own timeout.
func (c *Client) GetMany(ctx context.Context, keys []string, options ...ReadOption) (map[string]Entry, error) {
	entries, _, err := c.getMany(ctx, keys, consistencyOf(options))
	return entries, err
}

// getMany also returns the endpoint that has served the last batch.
func (c *Client) getMany(ctx context.Context, keys []string, level Consistency) (map[string]Entry, *endpoint, error) {
	ops := make([]Op, len(keys))
	for i, key := range keys {
		ops[i] = OpGet(key)
	}

	entries := make(map[string]Entry, len(keys))
	series := batchSeries{client: c, consistency: level, onSuccess: func(r Result) { entries[r.Key] = r.Entry }}
	if err := series.run(ctx, ops); err != nil {
		return nil, nil, err
	}
	return entries, series.responder, nil
}

// SetMany writes any number of values, like Set, and takes the options TTL, KeepTTL and Tags. It fails if any write
// fails. The writes are not atomic, so the outcome is ErrNotApplied only if none of them was applied.
func (c *Client) SetMany(ctx context.Context, values map[string]any, options ...Option) error {
	ops := make([]Op, 0, len(values))
	for key, value := range values {
		ops = append(ops, OpSet(key, value, options...))
	}
	// The order of a map is random, which would make a failure hard to reproduce.
	sort.Slice(ops, func(i, j int) bool { return ops[i].key < ops[j].key })

	series := batchSeries{client: c, onSuccess: func(Result) {}}
	return series.run(ctx, ops)
}

// DeleteMany deletes any number of keys, and returns how many existed. It fails like SetMany, and then counts only the
// deletions that were confirmed.
func (c *Client) DeleteMany(ctx context.Context, keys []string) (existed int, err error) {
	ops := make([]Op, len(keys))
	for i, key := range keys {
		ops[i] = OpDelete(key)
	}

	series := batchSeries{client: c, onSuccess: func(r Result) {
		if r.Deleted {
			existed++
		}
	}}
	err = series.run(ctx, ops)
	return existed, err
}

// batchSeries executes operations that are either all reads or all writes.
type batchSeries struct {
	client      *Client
	consistency Consistency
	onSuccess   func(Result)
	// responder has sent the latest final response.
	responder *endpoint
	// mayBeApplied is set once any write has succeeded or has the outcome unknown.
	mayBeApplied bool
}

func (s *batchSeries) run(ctx context.Context, ops []Op) error {
	batches, err := s.client.divide(ops)
	if err != nil {
		return err
	}

	for _, batch := range batches {
		if err := s.send(ctx, batch); err != nil && s.mayBeApplied {
			return withOutcome(err, ErrUnknownOutcome)
		} else if err != nil {
			return err
		}
	}
	return nil
}

func (s *batchSeries) send(ctx context.Context, ops []Op) error {
	// The client cannot know the limit on a request, which depends on the node's --value-max and on any proxy.
	results, responder, err := s.client.batch(ctx, ops, s.consistency)
	s.responder = responder
	if isTooLarge(err) && !errors.Is(err, ErrUnknownOutcome) && len(ops) > 1 {
		if err := s.send(ctx, ops[:len(ops)/2]); err != nil {
			return err
		}
		return s.send(ctx, ops[len(ops)/2:])
	}
	if err != nil {
		return err
	}

	unread, err := s.collect(ops, results)
	switch {
	case err != nil || len(unread) == 0:
		return err
	case len(unread) == len(ops):
		return results[0].Err
	}
	return s.send(ctx, unread)
}

// collect records the results of a batch. It returns the reads whose values did not fit into the response, and the
// first other failure.
func (s *batchSeries) collect(ops []Op, results []Result) (unread []Op, err error) {
	for i, result := range results {
		isWrite := ops[i].isWrite()
		s.mayBeApplied = s.mayBeApplied || (isWrite && !errors.Is(result.Err, ErrNotApplied))

		switch {
		case result.Err == nil:
			s.onSuccess(result)
		case !isWrite && errors.Is(result.Err, ErrMiss):
		case !isWrite && isTooLarge(result.Err):
			unread = append(unread, ops[i])
		case err == nil:
			err = result.Err
		}
	}
	return unread, err
}

// divide checks all operations before any is sent. An operation above batchBytesMax gets a batch of its own.
func (c *Client) divide(ops []Op) (batches [][]Op, err error) {
	encoded, err := c.encodeOps(ops)
	if err != nil || len(ops) == 0 {
		return nil, err
	}

	start, batchBytes := 0, 0
	for i, fields := range encoded {
		text, err := encodeJSON(fields)
		if err != nil {
			return nil, invalidWrite("operation %d cannot be encoded as JSON: %v", i, err)
		}

		if i-start == batchOperationsMax || (i > start && batchBytes+len(text) > batchBytesMax) {
			batches = append(batches, ops[start:i])
			start, batchBytes = i, 0
		}
		batchBytes += len(text)
	}
	return append(batches, ops[start:]), nil
}

// isTooLarge also matches the 413 of a proxy.
func isTooLarge(err error) bool {
	return errors.Is(err, ErrTooLarge) || errors.Is(err, Kind("http-413"))
}
