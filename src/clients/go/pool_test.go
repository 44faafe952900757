package quorate

import (
	"context"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"
)

// respondAfter returns a handler that waits until the channel is closed.
func respondAfter(released <-chan struct{}) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		select {
		case <-released:
			respond(200, counterResponse)(w, r)
		case <-r.Context().Done():
		}
	}
}

func TestNegativeConnectionLimitIsRefused(t *testing.T) {
	_, err := New(Options{MaxConnections: -1})
	failsWith(t, err, ErrInvalid)
}

func TestAttemptsQueueInOrderForAConnection(t *testing.T) {
	released := make(chan struct{})
	node := newNode(t, respondAfter(released))
	options := Options{Endpoints: []string{firstIP}, MaxConnections: 1, DisableSharedReads: true}
	s := simulate(t, options, map[string]*fakeNode{firstIP: node})

	calls := []<-chan error{s.get(background, "0")}
	s.awaitTimer(300 * ms)
	for i := 1; i < 5; i++ {
		calls = append(calls, s.get(background, strconv.Itoa(i)))
		s.awaitQueue(s.endpoint(0), i)
	}

	close(released)
	for i, call := range calls {
		succeeds(t, <-call)
		equal(t, "the request", node.received()[i].uri, "/v1/kv/default/"+strconv.Itoa(i)+"?timeout=4000ms")
	}
	equal(t, "the dials", len(s.dialed()), 1)
}

func TestQueueMovesWhenItsEndpointBecomesAvoided(t *testing.T) {
	s := simulate(t, Options{Endpoints: twoIPs, MaxConnections: 1}, map[string]*fakeNode{secondIP: healthyNode(t)})
	ctx, cancel := context.WithCancel(background)
	dialing := s.get(ctx, "k")
	s.awaitTimer(300 * ms)
	cancel()
	<-dialing

	s.advanceTo(100 * ms)
	queued := s.get(background, "k")
	s.awaitTimer(300 * ms)
	s.advanceTo(299 * ms)
	s.awaitQueue(s.endpoint(0), 1)

	s.advanceTo(300 * ms)
	succeeds(t, <-queued)
	equal(t, "the kind of the attempt that has moved", s.reported()[1].Kind, AttemptFirst)
	equal(t, "the dials", s.dialed(), twoIPs)
}

func TestWriteThatTimesOutInTheQueueIsNotAppliedAndNeverHedges(t *testing.T) {
	s := simulate(t, Options{Endpoints: []string{firstIP}, MaxConnections: 1}, nil)
	s.clock.set(1, s.now())
	s.endpoint(0).takeSlot()

	call := s.increment()
	s.awaitTimer(300 * ms)
	s.advanceTo(300 * ms)
	s.awaitTimer(600 * ms)
	s.advanceTo(defaultTimeout)

	failsWith(t, <-call, ErrUnavailable, ErrNotApplied, context.DeadlineExceeded)
	equal(t, "the attempts", len(s.reported()), 1)
	equal(t, "whether the endpoint is avoided", s.isAvoided(s.endpoint(0)), false)
}

func TestDialKeepsItsSlotForTwoSecondsAfterItsCall(t *testing.T) {
	s := simulate(t, Options{Endpoints: []string{firstIP}, Timeout: 10 * ms}, nil)
	call := s.get(background, "k")
	s.awaitTimer(10 * ms)
	s.advanceTo(10 * ms)
	failsWith(t, <-call, ErrUnreachable)

	e := s.endpoint(0)
	s.advanceTo(2009 * ms)
	s.awaitTimer(2010 * ms)
	s.awaitEndpoint(e, "the slot of the dial", func() bool { return e.pool.slots == 1 })
	s.advanceTo(2010 * ms)
	s.awaitEndpoint(e, "the end of the dial", func() bool { return e.pool.slots == 0 })
}

func TestWaitsRenewalsReleasesAndWatchesDoNotQueue(t *testing.T) {
	granted := respond(200, `{"fence":1,"released":true}`)
	node := newNode(t, granted, granted, granted, respond(200, "event: progress\nid: c1\ndata: {}\n\n"))
	s := simulate(t, Options{Endpoints: []string{firstIP}, MaxConnections: 1}, map[string]*fakeNode{firstIP: node})
	s.endpoint(0).takeSlot()

	lock := &Lock{client: s.Client, name: "job", owner: "me", ttl: time.Hour}
	_, err := lock.acquire(background, time.Second, false)
	succeeds(t, err)
	succeeds(t, lock.renew(background))
	_, err = lock.sendRelease(lock.request(http.MethodDelete))
	succeeds(t, err)
	_, err = s.Watch(background, "")
	succeeds(t, err)

	e := s.endpoint(0)
	s.awaitEndpoint(e, "an unchanged pool", func() bool { return e.pool.slots == 1 && len(e.pool.idle) == 0 })
}

func TestConnectionIsReusedUntilTheNodeClosesIt(t *testing.T) {
	node := healthyNode(t)
	s := simulate(t, Options{Endpoints: []string{firstIP}}, map[string]*fakeNode{firstIP: node})
	succeeds(t, <-s.increment())
	succeeds(t, <-s.increment())
	equal(t, "the dials for a probe and two writes", len(s.dialed()), 1)

	e := s.endpoint(0)
	node.CloseClientConnections()
	s.awaitEndpoint(e, "an empty pool", func() bool { return e.pool.slots == 0 })
	succeeds(t, <-s.increment())
	equal(t, "the attempts", len(s.reported()), 4)
}

func TestLargeBodyArrivesWhole(t *testing.T) {
	node, value := healthyNode(t), strings.Repeat("x", 1<<20)
	_, err := newClient(t, Options{}, node).Set(background, "k", value)
	succeeds(t, err)
	equal(t, "whether the body is whole", node.received()[0].body == `{"value":"`+value+`"}`, true)
}
