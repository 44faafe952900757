package quorate

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"
)

func addressesOf(h *host) (addresses []string) {
	for _, e := range h.endpoints() {
		addresses = append(addresses, e.address)
	}
	return addresses
}

func TestEachAddressIsAnEndpointWithTheNameInHostAndTLS(t *testing.T) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		equal(t, "the names", []string{r.Host, r.TLS.ServerName}, []string{"example.com:7070", "example.com"})
		respond(200, counterResponse)(w, r)
	}))
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	t.Cleanup(server.Close)

	options := Options{Endpoints: []string{"example.com"}, TLS: &tls.Config{RootCAs: x509.NewCertPool()}}
	options.TLS.RootCAs.AddCert(server.Certificate())
	s := simulate(t, options, map[string]*fakeNode{secondIP: {Server: server}})

	call := s.get(background, "k")
	s.finishLookup(firstIP, secondIP)
	s.awaitTimer(300 * ms)
	s.advanceTo(300 * ms)
	succeeds(t, <-call)
	equal(t, "the address of the hedge", s.reported()[0].Address, "10.0.0.2:7070")
}

func TestHedgePrefersAnotherName(t *testing.T) {
	s := simulate(t, Options{Endpoints: []string{"a", thirdIP}}, map[string]*fakeNode{thirdIP: healthyNode(t)})
	s.startBackgroundWork(s.now())
	s.finishLookup(firstIP, secondIP)

	call := s.get(background, "k")
	s.awaitTimer(300 * ms)
	s.advanceTo(300 * ms)
	succeeds(t, <-call)
	equal(t, "the address of the hedge", s.reported()[0].Address, "10.0.0.3:7070")
}

func TestNameHasOneLookupInFlightAndOneASecond(t *testing.T) {
	options := Options{Endpoints: []string{"a:1", "a:2", secondIP}}
	s := simulate(t, options, map[string]*fakeNode{secondIP: healthyNode(t)})
	lastLookupAfterCallAt := func(at time.Duration) time.Duration {
		s.advanceTo(at)
		succeeds(t, <-s.get(background, "k"))
		_, nextAt := s.given[0].name.schedule()
		return nextAt.Sub(s.start) - time.Second
	}

	equal(t, "the first lookup", lastLookupAfterCallAt(0), 0)
	s.finishLookup()
	equal(t, "the lookup before a second", lastLookupAfterCallAt(999*ms), 0)
	equal(t, "the lookup after a second", lastLookupAfterCallAt(1000*ms), 1000*ms)
	equal(t, "the lookup while one is in flight", lastLookupAfterCallAt(9000*ms), 1000*ms)
	s.finishLookup()
	equal(t, "the other lookups", len(s.lookups), 0)
}

func TestLookupAfterAFailureUpdatesTheAddressesUnlessItFails(t *testing.T) {
	s := simulate(t, Options{Endpoints: []string{"a"}}, nil)
	addressesAfterLookupAt := func(at time.Duration, ips ...string) []string {
		s.advanceTo(at)
		s.startBackgroundWork(s.now())
		s.finishLookup(ips...)
		return addressesOf(s.given[0])
	}

	known := addressesAfterLookupAt(0, firstIP, secondIP)
	first, second := s.given[0].endpoints()[0], s.given[0].endpoints()[1]
	first.avoid()
	equal(t, "the addresses after a failure", addressesAfterLookupAt(time.Second), known)
	equal(t, "the addresses after a rotation", addressesAfterLookupAt(2*time.Second, secondIP, firstIP), known)
	equal(t, "the addresses after a move", addressesAfterLookupAt(3*time.Second, thirdIP, firstIP),
		[]string{"10.0.0.1:7070", "10.0.0.3:7070"})

	isUsable, _ := second.status(s.now())
	equal(t, "whether the removed address is usable", isUsable, false)
	equal(t, "whether the kept address is still avoided", s.isAvoided(s.endpoint(0)), true)
}

func TestCallWithoutAnAddressRepeatsTheLookupAndIsNotApplied(t *testing.T) {
	s := simulate(t, Options{Endpoints: []string{"a"}, Timeout: 1500 * ms}, nil)
	call := s.increment()
	s.finishLookup()
	s.awaitTimer(time.Second)
	s.advanceTo(time.Second)
	s.finishLookup()
	failsWith(t, <-call, ErrUnreachable, ErrUnavailable, ErrNotApplied)
}

func TestDialOfAnOldAddressWaitsForALookupForAtMostAHedgeDelay(t *testing.T) {
	resolvedAgo := func(age time.Duration) *simulation {
		nodes := map[string]*fakeNode{firstIP: healthyNode(t), secondIP: healthyNode(t)}
		s := simulate(t, Options{Endpoints: []string{"a"}}, nodes)
		s.startBackgroundWork(s.now())
		s.finishLookup(firstIP)
		s.advanceTo(age)
		return s
	}

	recent := resolvedAgo(30_000 * ms)
	succeeds(t, <-recent.get(background, "k"))
	equal(t, "the lookups for a recent address", len(recent.lookups), 0)

	moved := resolvedAgo(30_001 * ms)
	call := moved.get(background, "k")
	moved.finishLookup(secondIP)
	succeeds(t, <-call)
	equal(t, "the dials after a move", moved.dialed(), []string{secondIP})

	slow := resolvedAgo(30_001 * ms)
	call = slow.get(background, "k")
	slow.await("the timers of the call and of its wait", func() (exist bool) {
		slow.locked(func() { exist = len(slow.timers) == 2 })
		return exist
	})
	slow.advanceTo(30_300 * ms)
	equal(t, "the dials before the delay", len(slow.dialed()), 0)
	slow.advanceTo(30_301 * ms)
	succeeds(t, <-call)
	equal(t, "whether the wait has counted as silence", slow.isAvoided(slow.endpoint(0)), false)
}
