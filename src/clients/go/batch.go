package quorate

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
)

// Result is the result of one operation of a batch or a transaction.
type Result struct {
	// Err is the failure of this operation, with its own outcome. OpGet and OpTouch of a missing key have ErrMiss.
	Err error
	// Entry is the entry that OpGet has read. After OpSet, OpIncrement and OpTouch, it has the new Version and TTL.
	Entry
	// Counter is the new value after OpIncrement.
	Counter int64
	// Created is true if OpSet or OpIncrement has created the key.
	Created bool
	// Deleted is true if OpDelete has found the key.
	Deleted bool
}

// Batch executes independent operations in one request, and returns a result for each, in their order. Each write
// is applied at most once, but the batch is not atomic. Check the Err of every result: the call itself fails only
// if the cluster has returned no results at all.
func (c *Client) Batch(ctx context.Context, ops ...Op) ([]Result, error) {
	results, _, err := c.batch(ctx, ops, "")
	return results, err
}

// batch also returns the endpoint that has sent the final response, if there was one.
func (c *Client) batch(ctx context.Context, ops []Op, consistency Consistency) ([]Result, *endpoint, error) {
	if len(ops) == 0 {
		return nil, nil, nil
	}
	r, err := c.batchRequest(ops)
	if err != nil {
		return nil, nil, err
	}

	collected := batchResults{ops: ops}
	r.with(consistency).merge = collected.merge

	response, err := c.do(ctx, r)
	switch {
	case collected.results == nil:
		return nil, nil, err
	case err != nil:
		return collected.finish(errors.Is(err, ErrUnknownOutcome)), nil, nil
	}
	return collected.finish(response.mayBeApplied), response.endpoint, nil
}

// batchRequest returns a request whose response has a []opResult.
func (c *Client) batchRequest(ops []Op) (*request, error) {
	r, err := c.operationsRequest(classOf(ops), "/v1/batch", ops)
	if err != nil {
		return nil, err
	}

	r.decode = func(data []byte) (any, error) {
		// With its final capacity, the slice is not copied while it is decoded.
		body := struct {
			Results []resultBody `json:"results"`
		}{make([]resultBody, 0, len(ops))}
		if err := parseDocument(data, &body); err != nil {
			return nil, err
		}
		return decodeResults(ops, body.Results)
	}
	return r, nil
}

// operationsRequest returns a request with at least one operation.
func (c *Client) operationsRequest(class class, path string, ops []Op) (*request, error) {
	encoded, err := c.encodeOps(ops)
	if err != nil {
		return nil, err
	}

	r := newRequest(class, http.MethodPost, path)
	r.routingKey = &ops[0].key
	return r, r.setBody(object{"operations": encoded})
}

// resultBody is an element of "results": a success or a problem. Stored means that the cluster has stored
// the result under the batch's idempotency key, so every attempt (HTTP request) for the batch gets the same
// one.
type resultBody struct {
	entryBody
	problem
	Status int  `json:"status"`
	Stored bool `json:"stored"`
}

// opResult is the result of an operation in one response.
type opResult struct {
	// success is the zero Result if there is a refusal.
	success Result
	refusal *Error
	// isSettled marks the result of a write that no other attempt can change.
	isSettled bool
}

func decodeResults(ops []Op, bodies []resultBody) ([]opResult, error) {
	if len(bodies) != len(ops) {
		return nil, fmt.Errorf("the response has %d results for %d operations", len(bodies), len(ops))
	}

	results := make([]opResult, len(ops))
	for i, body := range bodies {
		op, result := ops[i], &results[i]
		if body.Status >= 300 {
			result.refusal = body.toError(body.Status, nil)
			result.isSettled = op.isWrite() && body.Stored
			if !op.isWrite() {
				result.refusal.Outcome = ""
			}
			continue
		}

		if !body.isComplete() {
			return nil, fmt.Errorf("result %d has no version", i)
		}
		result.success = Result{Entry: body.entry(), Created: body.Created, Deleted: body.Deleted}
		result.isSettled = op.isWrite()
		if op.name == "incr" {
			if err := json.Unmarshal(body.Value, &result.success.Counter); err != nil {
				return nil, err
			}
		}
	}
	return results, nil
}

func (r opResult) toResult(op Op) Result {
	result := r.success
	result.Key = op.key
	if r.refusal != nil {
		result.Err = r.refusal
	}
	return result
}

// batchResults combines the responses to the attempts of a batch.
type batchResults struct {
	ops     []Op
	results []opResult
}

// merge adds the results of a response. If an operation has a transient refusal, the batch must be repeated, and merge
// returns the refusal that requests the longest wait. Otherwise it returns nil.
func (b *batchResults) merge(response *response) *Error {
	if b.results == nil {
		b.results = make([]opResult, len(b.ops))
	}

	var pending *Error
	for i, next := range response.body.([]opResult) {
		previous := b.results[i]
		if previous.isSettled {
			continue
		}

		// A refusal that the cluster has not stored under the idempotency key describes only its own attempt.
		// An earlier attempt with an unknown outcome may still have been applied.
		if !next.isSettled && next.refusal != nil {
			if previous.refusal != nil && previous.refusal.Outcome == ErrUnknownOutcome {
				next.refusal.Outcome = ErrUnknownOutcome
			}
			if next.refusal.transient && (pending == nil || next.refusal.RetryAfter > pending.RetryAfter) {
				pending = next.refusal
			}
		}
		b.results[i] = next
	}
	if pending == nil {
		return nil
	}

	// The outcome belongs to one operation, and must not count for the others.
	refusal := *pending
	refusal.Outcome = ""
	return &refusal
}

// finish returns the results. mayBeApplied is true if an attempt without results has the outcome unknown.
func (b *batchResults) finish(mayBeApplied bool) []Result {
	results := make([]Result, len(b.ops))
	for i, result := range b.results {
		if mayBeApplied && b.ops[i].isWrite() && !result.isSettled {
			result.refusal.Outcome = ErrUnknownOutcome
		}
		results[i] = result.toResult(b.ops[i])
	}
	return results
}
