package quorate

import (
	"context"
	"net/http"
	"path"
	"strconv"
	"strings"
	"testing"
	"time"
)

// sharing is a simulation in which enough silent reads are in flight that later ones gather.
type sharing struct {
	*simulation
	node *fakeNode
	// endBlockers cancels the silent reads.
	endBlockers context.CancelFunc
}

// echo returns each key as its value, except for those that are named after another result.
var echo = respondToEach(func(op sentOp) string {
	switch op.Key {
	case "missing":
		return missResult
	case "large":
		return `{"status":303,"type":"/problems/send-alone"}`
	case "forbidden":
		return `{"status":403,"type":"/problems/forbidden"}`
	}
	return `{"status":200,"version":1,"value":"` + op.Key + `"}`
})

// newSharing takes the handlers of successive batches, of which the last repeats. A GET has the value "alone".
func newSharing(t *testing.T, options Options, batches ...http.HandlerFunc) *sharing {
	s, upcoming := &sharing{}, make(chan http.HandlerFunc, len(batches))
	for _, handler := range batches {
		upcoming <- handler
	}
	s.node = newNode(t, func(w http.ResponseWriter, r *http.Request) {
		switch key := path.Base(r.URL.Path); {
		case key == "batch" && len(upcoming) > 0:
			(<-upcoming)(w, r)
		case key == "batch":
			batches[len(batches)-1](w, r)
		case key == "blocker":
			staySilent(w, r)
		case key == "forbidden":
			refuse(403, ErrForbidden, "")(w, r)
		case key == "invalid":
			refuse(400, ErrBadRequest, "")(w, r)
		case r.URL.Query().Has("fill"):
			missAndLease(w, r)
		default:
			respond(200, `{"version":1,"value":"alone"}`)(w, r)
		}
	})

	options.Endpoints, options.HedgeDelay = []string{firstIP}, orDefault(options.HedgeDelay, time.Hour)
	s.simulation = simulate(t, options, map[string]*fakeNode{firstIP: s.node})

	var blockers context.Context
	blockers, s.endBlockers = WithCallTimeout(background, time.Hour)
	t.Cleanup(s.endBlockers)
	for i := 0; i < readsBeforeSharing; i++ {
		s.get(blockers, "blocker")
	}
	s.awaitRequests(0)
	return s
}

func (s *sharing) awaitRequests(count int) {
	s.t.Helper()
	s.await("the requests", func() bool { return len(s.node.received()) == readsBeforeSharing+count })
}

// requests returns those after the silent reads.
func (s *sharing) requests() []received { return s.node.received()[readsBeforeSharing:] }

func (s *sharing) gathered() (count int) {
	s.sharedReads.mutex.Lock()
	defer s.sharedReads.mutex.Unlock()
	for _, l := range s.sharedReads.lanes {
		if l.gathering != nil {
			count += len(l.gathering.readers)
		}
	}
	return count
}

// begin starts a read, and returns a channel for its value, or else for the kind of its error.
func (s *sharing) begin(ctx context.Context, key string, options ...ReadOption) <-chan string {
	result := make(chan string, 1)
	go func() {
		if entry, err := s.Get(ctx, key, options...); err != nil {
			result <- string(err.(*Error).Kind)
		} else {
			result <- entry.Value.String()
		}
	}()
	return result
}

// gather is like begin, and waits until the read has joined the gathering.
func (s *sharing) gather(ctx context.Context, key string) <-chan string {
	s.t.Helper()
	before, result := s.gathered(), s.begin(ctx, key)
	s.await("the gathering", func() bool { return s.gathered() > before })
	return result
}

// timeoutOnly gives a call a timeout on the simulated clock.
func timeoutOnly(timeout time.Duration) context.Context {
	return context.WithValue(background, callTimeoutKey{}, timeout)
}

func TestGatheredReadsShareARequestAndOnlyHitsAndMissesCount(t *testing.T) {
	s := newSharing(t, Options{}, echo)
	var results []<-chan string
	for _, key := range []string{"a", "missing", "large", "forbidden", "a"} {
		results = append(results, s.gather(background, key))
	}
	s.advanceTo(gatherMax)

	for i, expected := range []string{"a", "miss", "alone", "forbidden", "a"} {
		equal(t, "the result", <-results[i], expected)
	}
	requests := s.requests()
	equal(t, "the requests", len(requests), 3)
	equal(t, "the batch", requests[0].uri, "/v1/batch?shared=true&timeout=4000ms")
	equal(t, "its idempotency key", requests[0].header.Get(headerIdempotency), "")
}

func TestGatheredReadsLeaveWhenARequestEndsOrTheBatchIsFull(t *testing.T) {
	s := newSharing(t, Options{}, echo)
	for i := 1; i < sharedReadsMax; i++ {
		s.gather(background, strconv.Itoa(i))
	}
	equal(t, "the read that fills the batch", <-s.begin(background, "last"), "last")

	first, second := s.gather(background, "a"), s.gather(background, "b")
	s.endBlockers()
	equal(t, "the next reads", <-first+<-second, "ab")

	s.await("the end of the lane", func() bool {
		s.sharedReads.mutex.Lock()
		defer s.sharedReads.mutex.Unlock()
		return len(s.sharedReads.lanes) == 0
	})
	equal(t, "a lone read", <-s.begin(background, "c"), "alone")
}

func TestReadNeverJoinsARequestThatWasSent(t *testing.T) {
	s := newSharing(t, Options{}, staySilent)
	s.gather(background, "a")
	s.gather(background, "a")
	s.advanceTo(gatherMax)
	s.awaitRequests(1)

	late := s.gather(background, "a")
	s.advanceTo(2 * gatherMax)
	equal(t, "the later read", <-late, "alone")
}

func TestReadsWithOtherOptionsDoNotGather(t *testing.T) {
	type userKey struct{}
	token := TokenFunc(func(ctx context.Context) (string, error) {
		user, _ := ctx.Value(userKey{}).(string)
		return "of-" + user, nil
	})
	s := newSharing(t, Options{Token: token}, echo)
	equal(t, "another consistency", <-s.begin(background, "a", ConsistencyLocal), "alone")
	equal(t, "another token", <-s.begin(context.WithValue(background, userKey{}, "ann"), "a"), "alone")

	s = newSharing(t, Options{DisableSharedReads: true}, echo)
	equal(t, "without sharing", <-s.begin(background, "a"), "alone")
}

func TestSharedRequestIsCancelledWithItsLastCaller(t *testing.T) {
	closed := make(chan struct{})
	s := newSharing(t, Options{}, func(w http.ResponseWriter, r *http.Request) {
		staySilent(w, r)
		close(closed)
	})
	var cancels []context.CancelFunc
	var results []<-chan string
	for _, key := range []string{"early", "a", "b"} {
		ctx, cancel := context.WithCancel(background)
		cancels, results = append(cancels, cancel), append(results, s.gather(ctx, key))
	}

	for i, cancel := range cancels {
		equal(t, "the attempts that have ended", len(s.reported()), 0)
		cancel()
		equal(t, "the result", <-results[i], "canceled")
		s.advanceTo(gatherMax)
		s.awaitRequests(1)
	}
	<-closed
	equal(t, "the reads that were sent", sentOps(s.requests()[0].body), []sentOp{{"get", "a"}, {"get", "b"}})
}

func TestSharedRequestHedgesForItsShortestCallerAndLastsForItsLongest(t *testing.T) {
	released := make(chan struct{})
	s := newSharing(t, Options{}, staySilent, func(w http.ResponseWriter, r *http.Request) {
		<-released
		echo(w, r)
	})
	short, long := s.gather(timeoutOnly(90*ms), "a"), s.gather(background, "b")
	s.advanceTo(gatherMax)
	s.awaitRequests(1)
	s.awaitTimer(gatherMax + 30*ms + (&request{body: []byte(s.requests()[0].body)}).extension())

	s.advanceTo(90 * ms)
	equal(t, "the short read", <-short, "timeout")
	close(released)
	equal(t, "the long read", <-long, "b")
}

func TestCallerOfASharedRequestEndsWithItsLatestRefusal(t *testing.T) {
	s := newSharing(t, Options{}, refuse(429, ErrRateLimited, "", "Retry-After", "2"), echo)
	short, long := s.gather(timeoutOnly(time.Second), "a"), s.gather(background, "b")
	s.advanceTo(gatherMax)
	s.awaitTimer(gatherMax + 2*time.Second)

	s.advanceTo(time.Second)
	equal(t, "the short read", <-short, "rate-limited")
	s.advanceTo(3 * time.Second)
	equal(t, "the long read", <-long, "b")
}

func TestRefusedRequestGivesEachReadItsOwnResultAndSharingContinues(t *testing.T) {
	s := newSharing(t, Options{}, refuse(400, ErrBadRequest, ""), echo)
	first, second := s.gather(background, "a"), s.gather(background, "invalid")
	s.advanceTo(gatherMax)
	equal(t, "the refused reads", []string{<-first, <-second}, []string{"alone", "bad-request"})

	first, second = s.gather(background, "a"), s.gather(background, "b")
	s.advanceTo(2 * gatherMax)
	equal(t, "the next reads", <-first+<-second, "ab")
}

func TestLoadRequestsItsLeaseAfterASharedMiss(t *testing.T) {
	s := newSharing(t, Options{}, echo)
	s.gather(background, "a")
	load := inBackground(func() error {
		_, err := GetOrLoad(background, s.Client, "missing", LoadOptions{}, loadAnn)
		return err
	})
	s.await("the gathering", func() bool { return s.gathered() == 2 })
	s.advanceTo(gatherMax)

	succeeds(t, <-load)
	equal(t, "the requests", len(s.requests()), 3)
	equal(t, "whether the second is for the lease", strings.Contains(s.requests()[1].uri, "fill="), true)
}
