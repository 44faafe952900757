package quorate

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"
)

func (r received) parameter(name string) string {
	parsed, _ := url.Parse(r.uri)
	return parsed.Query().Get(name)
}

func TestTokenThatRotatesBetweenAttemptsIsUsedOnlyByTheNextCall(t *testing.T) {
	node := newNode(t, breakConnection, refuse(401, ErrUnauthenticated, ErrNotApplied), respond(200, counterResponse))
	rotations := 0
	token := TokenFunc(func(context.Context) (string, error) {
		rotations++
		return fmt.Sprint("secret-", rotations), nil
	})
	client := newClient(t, Options{Token: token}, node)

	_, err := client.Increment(background, "n", 1)
	failsWith(t, err, ErrUnauthenticated, ErrUnknownOutcome)
	_, err = client.Increment(background, "n", 1)
	succeeds(t, err)

	var sent []string
	for _, request := range node.received() {
		sent = append(sent, request.header.Get("Authorization"))
	}
	equal(t, "the tokens", sent, []string{"Bearer secret-1", "Bearer secret-1", "Bearer secret-2"})
	equal(t, "the token of the probe", node.probes[0].header.Get("Authorization"), "")
}

func TestCallWithoutAUsableTokenIsNotApplied(t *testing.T) {
	node := newNode(t, respond(200, counterResponse))
	increment := func(secret string, failure error) error {
		token := TokenFunc(func(context.Context) (string, error) { return secret, failure })
		_, err := newClient(t, Options{Token: token}, node).Increment(background, "n", 1)
		return err
	}

	sealed := errors.New("the vault is sealed")
	failsWith(t, increment("", sealed), ErrTokenFailed, ErrNotApplied, ErrUnavailable, sealed)

	err := increment("secret\n", nil)
	failsWith(t, err, ErrInvalid, ErrNotApplied)
	equal(t, "whether the error shows the token", strings.Contains(err.Error(), "secret"), false)

	err = increment("", &Error{Kind: ErrMiss, Outcome: ErrUnknownOutcome})
	equal(t, "a match of another call's error", errors.Is(err, ErrMiss) || errors.Is(err, ErrUnknownOutcome), false)
	equal(t, "the attempts", len(node.received()), 0)
}

func TestCallTimeoutCanExceedThatOfTheClient(t *testing.T) {
	node := newNode(t, respond(200, counterResponse))
	ctx, cancel := WithCallTimeout(background, time.Hour)
	defer cancel()

	_, err := newClient(t, Options{Timeout: time.Nanosecond}, node).Increment(ctx, "n", 1)
	succeeds(t, err)
	equal(t, "the node's timeout", node.received()[0].parameter("timeout"), "60000ms")

	node = newNode(t, respond(200, `{"id":"a","state":"done"}`))
	succeeds(t, newClient(t, Options{VoterTimeout: time.Nanosecond}, node).AddVoter(ctx, 1, 4))
}

func TestReadsSendTheirConsistency(t *testing.T) {
	entry := respond(200, counterResponse)
	node := newNode(t, entry, entry, allHits, respond(200, `{"entries":[]}`))
	client := newClient(t, Options{}, node)

	client.Get(background, "n")
	client.Get(background, "n", ConsistencyLocal)
	client.GetMany(background, []string{"n"}, ConsistencyLease)
	client.Scan(background, ScanOptions{Consistency: ConsistencyLocal}).Next()

	var sent []string
	for _, request := range node.received() {
		sent = append(sent, request.parameter("consistency"))
	}
	equal(t, "the levels", sent, []string{"", "local", "lease", "local"})
}
