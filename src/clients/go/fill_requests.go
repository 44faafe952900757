// This file sends the operations on fill leases: several as batches to /v1/fills, and a single one to its key's route.

package quorate

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"sync"
	"time"
)

// fillResultBody is an element of "results" in a response of /v1/fills.
type fillResultBody struct {
	problem
	Status int `json:"status"`
	// Lease is the result of "acquire". Only "granted" comes with a token in Fill.
	Lease string `json:"lease"`
	Fill  uint64 `json:"fill"`
}

func decodeFillResults(data []byte, count int) ([]fillResultBody, error) {
	var body struct {
		Results []fillResultBody `json:"results"`
	}
	if err := json.Unmarshal(data, &body); err != nil {
		return nil, err
	}
	if len(body.Results) != count {
		return nil, fmt.Errorf("the response has %d results for %d operations", len(body.Results), count)
	}
	return body.Results, nil
}

// awaitLeases is acquireLeases, but the request outlives the context, because the leases in a lost response could not
// be released. If the context ends first, they are released when they arrive.
func (c *Client) awaitLeases(
	ctx context.Context, at *endpoint, keys []string, options LoadOptions,
) ([]fillResultBody, error) {
	arrived := make(chan []fillResultBody)
	go func() {
		results := c.acquireLeases(uncancelled{ctx}, at, keys, options)
		select {
		case arrived <- results:
			return
		case <-ctx.Done():
		}

		var granted []lease
		for i, result := range results {
			if result.Lease == "granted" {
				granted = append(granted, lease{key: keys[i], token: result.Fill})
			}
		}
		c.startRelease(granted)
	}()

	select {
	case results := <-arrived:
		return results, nil
	case <-ctx.Done():
		return nil, c.interruption(ctx)
	}
}

// uncancelled has the values of its context, and never ends. Go has context.WithoutCancel only since 1.21.
type uncancelled struct{ context.Context }

func (uncancelled) Deadline() (time.Time, bool) { return time.Time{}, false }
func (uncancelled) Done() <-chan struct{}       { return nil }
func (uncancelled) Err() error                  { return nil }

// acquireLeases requests the leases of several keys at a node that has just responded, and returns a result for each
// key. The request is never repeated, because its copy would find the leases busy. If it fails, all results are zero.
func (c *Client) acquireLeases(ctx context.Context, at *endpoint, keys []string, options LoadOptions) []fillResultBody {
	fields := object{"ttl_ms": milliseconds(options.Lease)}
	if options.Refresh > 0 {
		fields["refresh_ms"] = milliseconds(options.Refresh)
	}
	ops := make([]Op, len(keys))
	for i, key := range keys {
		ops[i] = Op{name: "acquire", key: key, fields: fields}
	}

	if r, err := c.operationsRequest(classFillRead, "/v1/fills", ops); err == nil {
		r.endpoints = []*endpoint{at}
		r.decode = func(data []byte) (any, error) { return decodeFillResults(data, len(ops)) }
		if response, err := c.do(ctx, r); err == nil {
			return response.body.([]fillResultBody)
		}
	}
	return make([]fillResultBody, len(keys))
}

// sendFills executes operations that have a fill token, and returns the error of each.
func (c *Client) sendFills(ctx context.Context, ops []Op) []error {
	errs := make([]error, len(ops))
	batches, err := c.divide(ops)
	if err != nil {
		setAll(errs, err)
		return errs
	}

	starts := make([]int, len(batches)+1)
	for i, batch := range batches {
		starts[i+1] = starts[i] + len(batch)
	}
	concurrently(len(batches), func(i int) { c.sendFillBatch(ctx, batches[i], errs[starts[i]:starts[i+1]]) })
	return errs
}

func (c *Client) sendFillBatch(ctx context.Context, ops []Op, errs []error) {
	if len(ops) > 1 {
		results, err := c.callFills(ctx, ops)
		for i, result := range results {
			if result.refusal != nil {
				errs[i] = result.refusal
			}
		}

		// A final refusal may concern only the batch, such as its size, or its path at a proxy.
		var refusal *Error
		if !errors.As(err, &refusal) || refusal.transient || refusal.Status == 0 {
			if err != nil {
				setAll(errs, err)
			}
			return
		}
	}
	concurrently(len(ops), func(i int) { errs[i] = c.sendFill(ctx, ops[i]) })
}

// callFills repeats the batch while an operation has a transient refusal. It fails only if it has no results.
func (c *Client) callFills(ctx context.Context, ops []Op) ([]opResult, error) {
	r, err := c.operationsRequest(classFillWrite, "/v1/fills", ops)
	if err != nil {
		return nil, err
	}

	collected := batchResults{ops: ops}
	r.isUrgent, r.merge = ops[0].isUrgent(), collected.merge
	r.decode = func(data []byte) (any, error) {
		bodies, err := decodeFillResults(data, len(ops))
		results := make([]opResult, len(bodies))
		for i, body := range bodies {
			if body.Status != http.StatusOK {
				results[i].refusal = body.toError(body.Status, nil)
			}
			results[i].isSettled = results[i].refusal == nil || !results[i].refusal.transient
		}
		return results, err
	}

	if _, err := c.do(ctx, r); collected.results == nil {
		return nil, err
	}
	return collected.results, nil
}

func (c *Client) sendFill(ctx context.Context, op Op) error {
	r := c.keyRequest(classFillWrite, http.MethodPut, op.key)
	r.isUrgent = op.isUrgent()
	r.header.Set(headerFill, strconv.FormatUint(op.fields["fill"].(uint64), 10))

	body := object{}
	for field, value := range op.fields {
		if field != "fill" {
			body[field] = value
		}
	}
	switch op.name {
	case "absent":
		body["absent"] = true
	case "renew":
		r.method, body["op"] = http.MethodPatch, "touch"
	case "release":
		r.method = http.MethodDelete
	}

	if len(body) > 0 {
		if err := r.setBody(body); err != nil {
			return err
		}
	}
	_, err := c.do(ctx, r)
	return err
}

func (op Op) isUrgent() bool { return op.name == "renew" || op.name == "release" }

// concurrently calls a function with each index below count, and waits for all calls.
func concurrently(count int, f func(int)) {
	if count == 1 {
		f(0)
		return
	}

	var running sync.WaitGroup
	running.Add(count)
	for i := 0; i < count; i++ {
		go func(i int) {
			defer running.Done()
			f(i)
		}(i)
	}
	running.Wait()
}

func setAll(errs []error, err error) {
	for i := range errs {
		errs[i] = err
	}
}
