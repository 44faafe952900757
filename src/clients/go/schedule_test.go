package quorate

import (
	"context"
	"net/http"
	"testing"
	"time"
)

const firstIP, secondIP, thirdIP = "10.0.0.1", "10.0.0.2", "10.0.0.3"

var twoIPs = []string{firstIP, secondIP}

func healthyNode(t *testing.T) *fakeNode { return newNode(t, respond(200, counterResponse)) }

func TestHedgeIsSentExactlyAtTheCallsHedgeDelay(t *testing.T) {
	for timeout, delay := range map[time.Duration]time.Duration{
		defaultTimeout: 300 * ms, 250 * ms: 250 * ms / 3, 30 * ms: 20 * ms,
	} {
		s := simulate(t, Options{Endpoints: twoIPs, Timeout: timeout}, map[string]*fakeNode{secondIP: healthyNode(t)})
		call := s.get(background, "k")
		s.awaitTimer(delay)
		s.advanceTo(delay - ms)
		s.awaitTimer(delay)
		equal(t, "the attempts that have ended before the delay", len(s.reported()), 0)

		s.advanceTo(delay)
		succeeds(t, <-call)
		equal(t, "the attempts", s.reported(), []Attempt{
			{Endpoint: "http://10.0.0.2:7070", Address: "10.0.0.2:7070", Kind: AttemptHedge, Result: AttemptResponded, Status: 200},
			{Endpoint: "http://10.0.0.1:7070", Address: "10.0.0.1:7070", Kind: AttemptFirst, Result: AttemptCanceled, Duration: delay},
		})
		equal(t, "whether the silent endpoint is avoided", s.isAvoided(s.endpoint(0)), delay == defaultHedgeDelay)
	}
}

func TestDeadlineOfTheContextShortensTheHedgeDelay(t *testing.T) {
	client := newClient(t, Options{Timeout: 10 * time.Hour, HedgeDelay: 2 * time.Hour})
	ctx, cancel := context.WithTimeout(background, 4*time.Hour)
	defer cancel()

	r := newRequest(classRead, http.MethodGet, "/")
	r.wait = time.Hour
	equal(t, "the delay", client.timingOf(ctx, r.class, r.wait).hedgeDelay.Round(time.Minute), time.Hour)
}

func TestEndpointIsAvoidedAWholeDelayAfterACancelledRequest(t *testing.T) {
	s := simulate(t, Options{Endpoints: twoIPs}, nil)
	ctx, cancel := context.WithCancel(background)
	call := s.get(ctx, "k")
	s.awaitTimer(300 * ms)
	cancel()
	failsWith(t, <-call, ErrCanceled)

	s.advanceTo(299 * ms)
	equal(t, "whether it is avoided before the delay", s.isAvoided(s.endpoint(0)), false)
	s.advanceTo(300 * ms)
	equal(t, "whether it is avoided at the delay", s.isAvoided(s.endpoint(0)), true)
}

func TestResponseRestartsTheSilenceOnlyIfOtherRequestsAreInFlight(t *testing.T) {
	node := newNode(t, respond(200, counterResponse), staySilent, respond(200, counterResponse))
	s := simulate(t, Options{Endpoints: []string{firstIP}}, map[string]*fakeNode{firstIP: node})
	succeeds(t, <-s.get(background, "k"))
	s.advanceTo(1000 * ms)
	equal(t, "whether an idle endpoint is avoided", s.isAvoided(s.endpoint(0)), false)

	ctx, cancel := context.WithCancel(background)
	silent := s.get(ctx, "k")
	s.await("the silent request", func() bool { return len(node.received()) == 2 })
	s.advanceTo(1200 * ms)
	succeeds(t, <-s.get(background, "k"))
	cancel()
	<-silent

	s.advanceTo(1499 * ms)
	equal(t, "whether it is avoided before the delay", s.isAvoided(s.endpoint(0)), false)
	s.advanceTo(1500 * ms)
	equal(t, "whether it is avoided at the delay", s.isAvoided(s.endpoint(0)), true)
}

func TestColdWritesShareAProbeAndGoToItsResponder(t *testing.T) {
	node := healthyNode(t)
	s := simulate(t, Options{Endpoints: twoIPs, Timeout: 250 * ms}, map[string]*fakeNode{secondIP: node})
	calls := []<-chan error{s.increment(), s.increment(), s.increment()}
	s.await("the timers of three deadlines and a hedge", func() (exist bool) {
		s.locked(func() { exist = len(s.timers) == 4 })
		return exist
	})

	s.advanceTo(250 * ms / 3)
	for _, call := range calls {
		succeeds(t, <-call)
	}
	equal(t, "the probes at the healthy node", node.probeCount(), 1)
}

func TestAvoidedEndpointIsProbedOnceASecondUntilItIsReady(t *testing.T) {
	first, second := healthyNode(t), healthyNode(t)
	first.notReady.Store(true)
	s := simulate(t, Options{Endpoints: twoIPs}, map[string]*fakeNode{firstIP: first, secondIP: second})
	e := s.endpoint(0)
	e.avoid()

	probesAfterCallAt := func(at time.Duration) int {
		s.advanceTo(at)
		succeeds(t, <-s.get(background, "k"))
		s.awaitEndpoint(e, "the end of the probe", func() bool { return !e.isProbing })
		return first.probeCount()
	}
	for _, step := range [][2]int{{999, 0}, {1000, 1}, {1999, 1}, {2000, 2}, {20_000, 3}} {
		equal(t, "the probes", probesAfterCallAt(time.Duration(step[0])*ms), step[1])
	}
	equal(t, "the calls at the avoided endpoint", len(first.received()), 0)
	equal(t, "the attempts that the hook has got", len(s.reported()), 5)

	first.notReady.Store(false)
	probesAfterCallAt(21_000 * ms)
	equal(t, "whether it is avoided after a 200", s.isAvoided(e), false)
	s.locked(func() { equal(t, "the timers of the idle client", len(s.timers), 0) })
}
