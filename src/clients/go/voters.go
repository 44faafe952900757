package quorate

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
)

// Membership lists the members of a Raft group, by node id.
type Membership struct {
	// Leader is nil if the group has no known leader.
	Leader   *uint64  `json:"leader"`
	Voters   []uint64 `json:"voters"`
	Learners []uint64 `json:"learners"`
}

func (m Membership) isComplete() bool { return m.Voters != nil }

// Voters returns the members of a group. Like AddVoter and RemoveVoter, it needs more than an application's token.
func (c *Client) Voters(ctx context.Context, group uint32) (Membership, error) {
	return fetch[Membership](ctx, c, newRequest(classRead, http.MethodGet, votersPath(group)))
}

// AddVoter makes a node a voter of a group, and waits for at most Options.VoterTimeout until that is done.
// The group is placed manually afterwards: the cluster replaces only those of its voters that are dead or
// drained.
//
// A change of voters is never hedged, that is, sent to a second node while the first is silent. After
// ErrUnknownOutcome, list the voters, and call it again if necessary.
func (c *Client) AddVoter(ctx context.Context, group uint32, node uint64) error {
	r := newRequest(classVoterChange, http.MethodPost, votersPath(group))
	if err := r.setBody(object{"node": node}); err != nil {
		return err
	}
	return c.changeVoters(ctx, r)
}

// RemoveVoter removes a voter from a group. It waits and fails like AddVoter.
func (c *Client) RemoveVoter(ctx context.Context, group uint32, node uint64) error {
	path := fmt.Sprintf("%s/%d", votersPath(group), node)
	return c.changeVoters(ctx, newRequest(classVoterChange, http.MethodDelete, path))
}

func votersPath(group uint32) string { return fmt.Sprintf("/v1/cluster/groups/%d/voters", group) }

type operationBody struct {
	ID     string `json:"id"`
	State  string `json:"state"`
	Detail string `json:"detail"`
	Error  *struct {
		Kind   Kind   `json:"kind"`
		Detail string `json:"detail"`
	} `json:"error"`
}

func (b operationBody) isComplete() bool { return b.ID != "" && b.State != "" }

// changeVoters starts an operation, and polls it with hedged reads, which a node's failure does not interrupt.
func (c *Client) changeVoters(ctx context.Context, r *request) error {
	ctx, cancel := context.WithTimeout(ctx, c.timeoutOf(ctx, r.class))
	defer cancel()

	operation, err := fetch[operationBody](ctx, c, r)
	if err != nil {
		return err
	}

	path := "/v1/operations/" + url.PathEscape(operation.ID)
	for operation.State == "running" {
		if !sleep(ctx, operationPollInterval) {
			return withOutcome(c.interruption(ctx), ErrUnknownOutcome)
		}

		polled, err := fetch[operationBody](ctx, c, newRequest(classRead, http.MethodGet, path))
		if err == nil {
			operation = polled
		} else if !errors.Is(err, ErrUnavailable) {
			return withOutcome(err, ErrUnknownOutcome)
		}
	}
	if operation.State == "done" {
		return nil
	}

	// A failed operation does not undo its earlier steps.
	failure := &Error{Kind: ErrInternal, Detail: operation.Detail, Outcome: ErrUnknownOutcome}
	if operation.Error != nil {
		failure.Kind, failure.Detail = operation.Error.Kind, operation.Error.Detail
	}
	return failure
}
