package quorate

import (
	"context"
	"errors"
	"net/http"
)

// Comparison is a condition of a transaction.
type Comparison struct {
	key   string
	field string
	value any
}

// HasVersion is true if the key has this version.
func HasVersion(key string, version uint64) Comparison { return Comparison{key, "version", version} }

// Exists is true if the key exists.
func Exists(key string) Comparison { return Comparison{key, "present", true} }

// Missing is true if the key does not exist.
func Missing(key string) Comparison { return Comparison{key, "present", false} }

// Txn is a transaction. It executes Then if every comparison of If is true, and Else otherwise.
type Txn struct {
	If   []Comparison
	Then []Op
	Else []Op
	// FencedBy makes the transaction fail with ErrLockLost if this lock was lost. The lock may come from a client of
	// another namespace.
	FencedBy *Lock
}

// TxnResult is the result of a transaction.
type TxnResult struct {
	// Succeeded is true if Then was executed.
	Succeeded bool
	// Results has a result for each operation of the branch that was executed.
	Results []Result
}

// Txn executes a transaction atomically, even if its keys are in different groups. If an operation of a
// branch with several writes fails, none is applied, and Txn returns that operation's error.
func (c *Client) Txn(ctx context.Context, txn Txn) (TxnResult, error) {
	comparisons := make([]object, len(txn.If))
	for i, comparison := range txn.If {
		if comparison.field == "" {
			return TxnResult{}, invalidWrite("comparison %d is the zero Comparison; use a function such as Exists", i)
		}
		comparisons[i] = c.keyFields(comparison.key)
		comparisons[i][comparison.field] = comparison.value
	}
	then, err := c.encodeOps(txn.Then)
	if err != nil {
		return TxnResult{}, err
	}
	otherwise, err := c.encodeOps(txn.Else)
	if err != nil {
		return TxnResult{}, err
	}

	r := newRequest(classOf(txn.Then, txn.Else), http.MethodPost, "/v1/txn")
	r.routingKey, r.decode = txn.firstKey(), txn.decodeResult
	if err := r.setBody(object{"compare": comparisons, "then": then, "else": otherwise}); err != nil {
		return TxnResult{}, err
	}

	response, err := c.doFenced(ctx, r, txn.FencedBy)
	if err != nil {
		return TxnResult{}, err
	}
	return response.body.(TxnResult), nil
}

func (t Txn) firstKey() *string {
	switch {
	case len(t.If) > 0:
		return &t.If[0].key
	case len(t.Then) > 0:
		return &t.Then[0].key
	case len(t.Else) > 0:
		return &t.Else[0].key
	}
	return nil
}

func (t Txn) decodeResult(data []byte) (any, error) {
	var body struct {
		Succeeded *bool        `json:"succeeded"`
		Results   []resultBody `json:"results"`
	}
	if err := parseDocument(data, &body); err != nil {
		return nil, err
	}
	if body.Succeeded == nil {
		return nil, errors.New("the response does not show which branch was executed")
	}

	ops := t.Else
	if *body.Succeeded {
		ops = t.Then
	}
	decoded, err := decodeResults(ops, body.Results)
	if err != nil {
		return nil, err
	}

	results := make([]Result, len(ops))
	for i, result := range decoded {
		results[i] = result.toResult(ops[i])
	}
	return TxnResult{Succeeded: *body.Succeeded, Results: results}, nil
}
