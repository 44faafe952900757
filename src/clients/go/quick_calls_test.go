package quorate

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"
)

// pacedRun is a simulation of one node, whose responses the test sends. The node also gets the hedges.
type pacedRun struct {
	*simulation
	// arrivals has, for each request, the channel that takes the status of its response.
	arrivals chan chan int
}

func newPacedRun(t *testing.T, options Options) *pacedRun {
	arrivals := make(chan chan int, 100)
	node := newNode(t, func(w http.ResponseWriter, r *http.Request) {
		status := make(chan int, 1)
		arrivals <- status
		select {
		case code := <-status:
			respond(code, counterResponse, headerClusterTime, fakeClusterTime)(w, r)
		case <-r.Context().Done():
		}
	})

	options.Endpoints = []string{firstIP}
	return &pacedRun{simulate(t, options, map[string]*fakeNode{firstIP: node}), arrivals}
}

type callFunc func(context.Context, *Client) error

func readCall(ctx context.Context, c *Client) error {
	_, err := c.Get(ctx, "k")
	return err
}

func writeCall(ctx context.Context, c *Client) error {
	_, err := c.Increment(ctx, "n", 1)
	return err
}

func (r *pacedRun) begin(ctx context.Context, call callFunc) <-chan error {
	return inBackground(func() error { return call(ctx, r.Client) })
}

func (r *pacedRun) advanceBy(duration time.Duration) { r.advanceTo(r.now().Sub(r.start) + duration) }

// untilWake returns the time until the timer of the only call fires, once the call has set it.
func (r *pacedRun) untilWake() (wait time.Duration) {
	r.await("the timer of the call", func() bool {
		r.locked(func() {
			for pending := range r.timers {
				wait = pending.at - r.elapsed
			}
		})
		return wait != 0
	})
	return wait
}

// makeCalls makes one call after another, for each of which the node takes this time. It returns the number of hedges.
func (r *pacedRun) makeCalls(call callFunc, count int, latency time.Duration) (hedges int) {
	for ; count > 0; count-- {
		done := r.begin(background, call)
		first, left := <-r.arrivals, latency
		if delay := r.untilWake(); delay <= latency {
			r.advanceBy(delay)
			<-r.arrivals
			hedges, left = hedges+1, latency-delay
		}

		r.advanceBy(left)
		first <- 200
		succeeds(r.t, <-done)
	}
	return hedges
}

// expectHedges checks the silence before each hedge of a call that gets no response, and then cancels the call.
func (r *pacedRun) expectHedges(call callFunc, delays ...time.Duration) {
	r.t.Helper()
	ctx, cancel := context.WithCancel(background)
	done := r.begin(ctx, call)
	<-r.arrivals

	for _, expected := range delays {
		delay := r.untilWake()
		equal(r.t, "the silence before the hedge", delay.Truncate(ms), expected)
		r.advanceBy(delay)
		<-r.arrivals
	}
	cancel()
	<-done
}

func TestEarlyHedgeNeeds10QuickCallsAtFirstAnd100AfterASlowOne(t *testing.T) {
	for _, call := range []callFunc{readCall, writeCall} {
		for _, history := range []struct{ slow, quick, hedgeMs int }{{0, 9, 300}, {0, 10, 80}, {1, 99, 300}, {1, 100, 80}} {
			r := newPacedRun(t, Options{})
			r.makeCalls(call, history.slow, 20*ms)
			r.makeCalls(call, history.quick, 19*ms)
			r.expectHedges(call, time.Duration(history.hedgeMs)*ms)
		}
	}
}

func TestReadsAndWritesCountSeparately(t *testing.T) {
	for _, calls := range [][2]callFunc{{readCall, writeCall}, {writeCall, readCall}} {
		r, quick, slow := newPacedRun(t, Options{}), calls[0], calls[1]
		r.makeCalls(quick, 10, 0)
		r.makeCalls(slow, 1, 50*ms)
		r.expectHedges(quick, 80*ms)
		r.expectHedges(slow, 300*ms)
	}
}

func TestFinalRefusalCountsAndARetriedCallDoesNot(t *testing.T) {
	for status, delay := range map[int]time.Duration{403: 300 * ms, 429: 80 * ms} {
		r := newPacedRun(t, Options{})
		r.makeCalls(readCall, 10, 0)
		done := r.begin(background, readCall)
		first := <-r.arrivals
		r.advanceBy(50 * ms)
		first <- status

		if status == 429 {
			r.await("the backoff", func() bool { return r.untilWake() <= backoffMin })
			r.advanceBy(backoffMin)
			retry := <-r.arrivals
			r.advanceBy(50 * ms)
			retry <- 200
		}
		<-done
		r.expectHedges(readCall, delay)
	}
}

func TestSecondHedgeFollowsTheWholeDelay(t *testing.T) {
	r := newPacedRun(t, Options{})
	r.makeCalls(readCall, 10, 0)
	r.expectHedges(readCall, 80*ms, 300*ms)
}

func TestCallsKeepHedgingEarlyUntilTheWholeDelayMakesTheEndpointAvoided(t *testing.T) {
	ok := respond(200, counterResponse)
	first := newNode(t, ok, ok, ok, ok, ok, ok, ok, ok, ok, ok, staySilent)
	s := simulate(t, Options{Endpoints: twoIPs}, map[string]*fakeNode{firstIP: first, secondIP: healthyNode(t)})
	for count := 0; count < 10; count++ {
		succeeds(t, <-s.get(background, "k"))
	}

	for index, hedgeAt := range []time.Duration{80 * ms, 160 * ms, 240 * ms, 320 * ms} {
		call := s.get(background, "k")
		s.await("the silent request", func() bool { return len(first.received()) == 11+index })
		s.awaitTimer(hedgeAt)
		s.advanceTo(hedgeAt)
		succeeds(t, <-call)
		equal(t, "whether the silent endpoint is avoided", s.isAvoided(s.endpoint(0)), hedgeAt >= 300*ms)
	}
}

func TestHedgeDelayThatTheApplicationHasSetStaysFixed(t *testing.T) {
	r := newPacedRun(t, Options{HedgeDelay: 300 * ms})
	r.makeCalls(readCall, 10, 0)
	r.expectHedges(readCall, 300*ms)
}

func TestOtherRulesForTheDelayApplyAfterQuickCalls(t *testing.T) {
	for delay, call := range map[time.Duration]callFunc{
		1080 * ms: func(ctx context.Context, c *Client) error {
			_, err := c.Set(ctx, "k", strings.Repeat("x", 1<<20))
			return err
		},
		300 * ms: func(ctx context.Context, c *Client) error {
			_, err := c.Watch(ctx, "")
			return err
		},
		800 * ms: func(ctx context.Context, c *Client) error {
			waiting := c.keyRequest(classRead, http.MethodGet, "k")
			waiting.setWait(500 * ms)
			_, err := c.do(ctx, waiting)
			return err
		},
	} {
		r := newPacedRun(t, Options{})
		r.makeCalls(readCall, 10, 0)
		r.makeCalls(writeCall, 10, 0)
		r.expectHedges(call, delay)
	}

	short := newPacedRun(t, Options{Timeout: 150 * ms})
	short.makeCalls(readCall, 10, 0)
	short.expectHedges(readCall, 50*ms)
}

func TestTimeInTheQueueNeitherCountsNorDelaysTheHedge(t *testing.T) {
	r := newPacedRun(t, Options{MaxConnections: 1, DisableSharedReads: true})
	r.makeCalls(readCall, 10, 0)
	ended := make(chan error, 3)
	for count := 0; count < 3; count++ {
		go func() { ended <- readCall(background, r.Client) }()
	}
	r.awaitQueue(r.endpoint(0), 2)

	for count := 0; count < 2; count++ {
		status := <-r.arrivals
		r.advanceBy(15 * ms)
		status <- 200
		succeeds(t, <-ended)
	}
	r.awaitTimer(110 * ms)
	equal(t, "the delay of the next call", r.quickReads.firstHedgeDelay(defaultHedgeDelay), 80*ms)
}

func TestHealthyClusterGetsHedgesForLessThanOnePercentOfTheCalls(t *testing.T) {
	type step struct {
		call    callFunc
		count   int
		latency time.Duration
	}

	for name, series := range map[string]struct {
		steps           []step
		repeats, hedges int
	}{
		"slow disks":                           {[]step{{readCall, 9, ms}, {writeCall, 1, 100 * ms}}, 101, 0},
		"long round trips":                     {[]step{{readCall, 1, 100 * ms}, {writeCall, 1, 101 * ms}}, 505, 0},
		"reads that sometimes wait for a sync": {[]step{{readCall, 19, ms}, {readCall, 1, 100 * ms}}, 50, 1},
		"the worst case":                       {[]step{{writeCall, 100, ms}, {writeCall, 1, 100 * ms}}, 10, 10},
	} {
		r, calls, hedges := newPacedRun(t, Options{}), 0, 0
		for repeat := 0; repeat < series.repeats; repeat++ {
			for _, step := range series.steps {
				calls, hedges = calls+step.count, hedges+r.makeCalls(step.call, step.count, step.latency)
			}
		}
		equal(t, "the hedges with "+name, hedges, series.hedges)
		equal(t, "whether they are less than 1 %", 100*hedges < calls, true)
	}
}
