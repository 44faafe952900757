package quorate

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strconv"
	"testing"
	"time"
)

func TestHedgeRepeatsTheSameRequestAndAvoidsTheSilentNode(t *testing.T) {
	silent, healthy := newNode(t, staySilent), newNode(t, respond(200, counterResponse))
	client := newClient(t, Options{HedgeDelay: 300 * time.Millisecond}, silent, healthy)
	// With a known cluster time (the cluster's replicated clock), a write needs no probe of /readyz first.
	client.clock.set(1, time.Now())

	for i := 0; i < 2; i++ {
		counter, err := client.Increment(background, "n", 1)
		succeeds(t, err)
		equal(t, "the counter", counter, 7)
		// A hedge, which is a second attempt while the first is silent, costs no budget if it only bypasses a
		// node.
		equal(t, "the debt after a free hedge", client.budget.debt, 0)
	}

	requests := healthy.received()
	equal(t, "the attempts at the silent node", silent.received(), requests[:1])
	if requests[0].header.Get(headerIdempotency) == requests[1].header.Get(headerIdempotency) {
		t.Error("two calls have the same idempotency key")
	}
}

// The validity is the cluster time after which no node may execute a write. Here it is the fake cluster
// time of 1,000,000 ms, plus the deadline of 60 s, plus a margin of 2 s. The lower bound allows for a slow
// test.
func TestValidityCountsFromTheClusterTimeToTheContextDeadline(t *testing.T) {
	node := newNode(t, respond(200, counterResponse))
	client := newClient(t, Options{Timeout: time.Hour, Token: NewToken("secret")}, node)
	ctx, cancel := context.WithTimeout(background, time.Minute)
	defer cancel()

	_, err := client.Increment(ctx, "n", 1)
	succeeds(t, err)

	header := node.received()[0].header
	validUntil, _ := strconv.Atoi(header.Get(headerValidUntil))
	if validUntil <= 1_052_000 || validUntil > 1_062_000 {
		t.Errorf("a deadline of 60 s at the cluster time %s has the validity %d", fakeClusterTime, validUntil)
	}
	equal(t, "the token of the write", header.Get("Authorization"), "Bearer secret")
	equal(t, "the token of the probe", node.probes[0].header.Get("Authorization"), "")
}

func TestOutcomeOfAWrite(t *testing.T) {
	type script = []http.HandlerFunc
	forbidden := refuse(403, ErrForbidden, ErrNotApplied)
	stored := refuse(422, ErrNotANumber, ErrNotApplied, headerStored, "true")

	for name, test := range map[string]struct {
		script  script
		kind    Kind
		outcome Outcome
	}{
		"refusals only":       {script{refuse(503, ErrNoLeader, ErrNotApplied), forbidden}, ErrForbidden, ErrNotApplied},
		"timeout at a node":   {script{refuse(504, ErrTimeout, ErrUnknownOutcome), forbidden}, ErrForbidden, ErrUnknownOutcome},
		"lost response":       {script{breakConnection, forbidden}, ErrForbidden, ErrUnknownOutcome},
		"malformed response":  {script{respond(200, "{}"), forbidden}, ErrForbidden, ErrUnknownOutcome},
		"502 of a proxy":      {script{respond(502, "<html>"), forbidden}, ErrForbidden, ErrUnknownOutcome},
		"413 of a proxy":      {script{respond(413, "<html>")}, "http-413", ErrNotApplied},
		"redirect":            {script{respond(307, "", "Location", "/elsewhere")}, "http-307", ErrNotApplied},
		"stored after a loss": {script{breakConnection, stored}, ErrNotANumber, ErrNotApplied},
		"wait past deadline":  {script{refuse(429, ErrRateLimited, ErrNotApplied, "Retry-After", "60")}, ErrRateLimited, ErrNotApplied},
	} {
		t.Run(name, func(t *testing.T) {
			node := newNode(t, test.script...)
			_, err := newClient(t, Options{}, node).Increment(background, "n", 1)
			failsWith(t, err, test.kind, test.outcome)
			equal(t, "the attempts", len(node.received()), len(test.script))
		})
	}
}

func TestOutcomeWithoutAResponse(t *testing.T) {
	options := Options{Timeout: 500 * time.Millisecond}
	silent := newClient(t, options, newNode(t, staySilent))
	_, err := silent.Increment(background, "n", 1)
	failsWith(t, err, ErrTimeout, ErrUnknownOutcome, ErrUnavailable, context.DeadlineExceeded)

	options.Endpoints = []string{closedEndpoint}
	unreachable := newClient(t, options)
	unreachable.clock.set(1, time.Now())
	_, err = unreachable.Increment(background, "n", 1)
	failsWith(t, err, ErrUnreachable, ErrNotApplied, ErrUnavailable)

	ctx, cancel := context.WithCancel(background)
	cancelling := newNode(t, func(w http.ResponseWriter, r *http.Request) { cancel(); staySilent(w, r) })
	_, err = newClient(t, Options{}, cancelling).Increment(ctx, "n", 1)
	failsWith(t, err, ErrCanceled, ErrUnknownOutcome, context.Canceled)
}

func TestOnlyA503LetsTheCallUseOtherEndpointsAtOnce(t *testing.T) {
	for status, attempts := range map[int]int{503: 1, 429: 0} {
		refusing := newNode(t, refuse(status, ErrQueueFull, "", "Retry-After", "60"))
		healthy := newNode(t, respond(200, counterResponse))

		_, err := newClient(t, Options{}, refusing, healthy).Get(background, "n")
		equal(t, "the success", err == nil, attempts == 1)
		equal(t, "the attempts at the other node", len(healthy.received()), attempts)
	}
}

func TestChangeOfVotersIsRetriedOnlyIfItWasNotApplied(t *testing.T) {
	node := newNode(t, refuse(503, ErrNoLeader, ErrNotApplied), breakConnection)
	err := newClient(t, Options{}, node).RemoveVoter(background, 1, 3)
	failsWith(t, err, ErrUnknownOutcome)
	equal(t, "the attempts", len(node.received()), 2)
}

func TestFailedChangeOfVotersIsAnError(t *testing.T) {
	node := newNode(t, respond(202, `{"id":"a","state":"running"}`),
		respond(200, `{"id":"a","state":"failed","error":{"kind":"conflict","detail":"x"}}`))
	failsWith(t, newClient(t, Options{}, node).AddVoter(background, 1, 4), ErrConflict, ErrUnknownOutcome)
}

func TestInvalidationIsNotHedged(t *testing.T) {
	silent, other := newNode(t, staySilent), newNode(t, staySilent)
	client := newClient(t, Options{Timeout: time.Second, HedgeDelay: 200 * time.Millisecond}, silent, other)
	failsWith(t, client.InvalidateTags(background, "t"), ErrTimeout, ErrUnknownOutcome)
	equal(t, "the attempts", len(silent.received())+len(other.received()), 1)
}

func TestUnknownCAIsNotRetried(t *testing.T) {
	server := httptest.NewUnstartedServer(respond(200, counterResponse, headerClusterTime, fakeClusterTime))
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()

	options := Options{Endpoints: []string{server.URL}}
	_, err := newClient(t, options).Increment(background, "n", 1)
	failsWith(t, err, ErrUnreachable, ErrNotApplied)
	equal(t, "whether the failure is transient", errors.Is(err, ErrUnavailable), false)

	options.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
	options.TLS.RootCAs.AddCert(server.Certificate())
	_, err = newClient(t, options).Increment(background, "n", 1)
	succeeds(t, err)
}

func TestBatchKeepsSettledResultsAndHasAnOutcomeForEachWrite(t *testing.T) {
	const (
		moving  = `{"status":503,"type":"/problems/moving","outcome":"not_applied"}`
		timeout = `{"status":504,"type":"/problems/timeout","outcome":"unknown"}`
		quota   = `{"status":507,"type":"/problems/quota-exceeded","outcome":"not_applied"}`
	)
	first := respond(200, `{"results":[{"status":200,"version":1,"value":7},`+timeout+`,`+moving+`]}`)
	last := respond(200, `{"results":[`+moving+`,`+quota+`,`+quota+`]}`)

	for outcome, script := range map[Outcome][]http.HandlerFunc{
		ErrNotApplied:     {first, last},
		ErrUnknownOutcome: {first, breakConnection, last},
	} {
		node := newNode(t, script...)
		ops := []Op{OpIncrement("a", 1), OpIncrement("b", 1), OpIncrement("c", 1)}
		results, err := newClient(t, Options{}, node).Batch(background, ops...)
		succeeds(t, err)

		succeeds(t, results[0].Err)
		equal(t, "the settled counter", results[0].Counter, 7)
		failsWith(t, results[1].Err, ErrQuotaExceeded, ErrUnknownOutcome)
		failsWith(t, results[2].Err, ErrQuotaExceeded, outcome)
		equal(t, "the attempts", len(node.received()), len(script))
	}
}
