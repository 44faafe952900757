package quorate

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"
)

// A read with ?fill= requests the fill lease, the exclusive right to load a missing key. missAndLease
// grants it with the token 12, and the fill is the write that then stores the loaded value.
var (
	miss         = refuse(404, ErrMiss, "")
	missAndLease = refuse(404, ErrMiss, "", headerFill, "12")
)

func loadAnn(context.Context) (string, error) { return "Ann", nil }

// net/http would replay the read with ?fill=, because it breaks on a connection that was used before.
func TestBrokenFillReadStartsAgainWithAPlainRead(t *testing.T) {
	node := newNode(t, miss, breakConnection, miss, missAndLease, refuse(412, ErrVersionMismatch, ErrNotApplied))
	name, err := GetOrLoad(background, newClient(t, Options{}, node), "k", LoadOptions{}, loadAnn)
	succeeds(t, err)
	equal(t, "the value after a refused fill", name, "Ann")

	var hasFill []bool
	for _, request := range node.received() {
		hasFill = append(hasFill, strings.Contains(request.uri, "fill="))
	}
	equal(t, "the requests with ?fill=", hasFill, []bool{false, true, false, true, false})
}

func TestFullCacheReturnsTheLoadedValueUnstored(t *testing.T) {
	full := refuse(507, ErrQuotaExceeded, ErrNotApplied)
	for name, script := range map[string][]http.HandlerFunc{
		"the lease is refused": {miss, full},
		"the fill is refused":  {miss, missAndLease, full, respond(204, "")},
	} {
		value, err := GetOrLoad(background, newClient(t, Options{}, newNode(t, script...)), "k", LoadOptions{}, loadAnn)
		succeeds(t, err)
		equal(t, "the value if "+name, value, "Ann")
	}
}

func TestCachedValueOfAnotherTypeIsNotReplaced(t *testing.T) {
	node := newNode(t, respond(200, counterResponse))
	_, err := GetOrLoad(background, newClient(t, Options{}, node), "k", LoadOptions{}, loadAnn)
	failsWith(t, err, ErrDecode)
	equal(t, "the requests", len(node.received()), 1)
}

func TestPanicOfTheLoaderReleasesTheLease(t *testing.T) {
	released := make(chan string, 1)
	client := newClient(t, Options{}, newNode(t, miss, missAndLease, func(_ http.ResponseWriter, r *http.Request) {
		released <- r.Method + " " + r.Header.Get(headerFill)
	}))

	defer func() {
		equal[any](t, "the panic", recover(), "broken")
		equal(t, "the next request", <-released, "DELETE 12")
	}()
	GetOrLoad(background, client, "k", LoadOptions{}, func(context.Context) (int, error) { panic("broken") })
}

func TestOnlyFailuresOfTheClusterCountForTheCircuitBreaker(t *testing.T) {
	failuresAfterLoad := func(timeout time.Duration, handler http.HandlerFunc) int64 {
		ctx, cancel := context.WithTimeout(background, timeout)
		defer cancel()
		client := newClient(t, Options{}, newNode(t, handler))
		client.breaker.failures.Store(1)

		GetOrLoad(ctx, client, "k", LoadOptions{FailOpen: true}, loadAnn)
		return client.breaker.failures.Load()
	}

	// The wait that these refusals request ends the call before its deadline.
	timeout := refuse(504, ErrTimeout, "", "Retry-After", "60")
	noLeader := refuse(503, ErrNoLeader, "", "Retry-After", "60")

	equal(t, "an expired context", failuresAfterLoad(0, staySilent), 1)
	equal(t, "a context that expires", failuresAfterLoad(10*time.Millisecond, staySilent), 1)
	equal(t, "a node's timeout that the context has shortened", failuresAfterLoad(4*time.Second, timeout), 1)
	equal(t, "a node's full timeout", failuresAfterLoad(time.Hour, timeout), 2)
	equal(t, "no leader", failuresAfterLoad(4*time.Second, noLeader), 2)
	equal(t, "a response", failuresAfterLoad(4*time.Second, respond(200, counterResponse)), 0)
}
