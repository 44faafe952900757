package quorate

import (
	"context"
	"errors"
	"net"
	"runtime"
	"sync"
	"testing"
	"time"
)

const ms = time.Millisecond

// simulation gives a client a clock that moves only when the test moves it, a resolver that the test operates, and a
// network in which each IP address leads to a fakeNode. A dial of any other address hangs.
type simulation struct {
	*Client
	t     *testing.T
	start time.Time
	// lookups gets each lookup when it begins.
	lookups chan fakeLookup

	mutex    sync.Mutex
	elapsed  time.Duration
	timers   map[*fakeTimer]bool
	dials    []string
	attempts []Attempt
}

type fakeTimer struct {
	owner *simulation
	at    time.Duration
	run   func()
}

func (f *fakeTimer) Stop() bool {
	f.owner.mutex.Lock()
	defer f.owner.mutex.Unlock()
	delete(f.owner.timers, f)
	return true
}

type fakeLookup struct {
	name   string
	result chan []net.IPAddr
}

// returns fails the lookup if there is no address.
func (l fakeLookup) returns(addresses ...string) {
	var ips []net.IPAddr
	for _, address := range addresses {
		ips = append(ips, net.IPAddr{IP: net.ParseIP(address)})
	}
	l.result <- ips
}

func simulate(t *testing.T, options Options, nodes map[string]*fakeNode) *simulation {
	s := &simulation{t: t, start: time.Now(), lookups: make(chan fakeLookup, 100), timers: map[*fakeTimer]bool{}}
	options.OnAttempt = func(a Attempt) { s.locked(func() { s.attempts = append(s.attempts, a) }) }
	s.Client = openClient(t, options)

	s.system = system{now: s.now, at: s.at, lookUp: s.lookUp}
	s.system.dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		ip, _, _ := net.SplitHostPort(address)
		s.locked(func() { s.dials = append(s.dials, ip) })
		if node := nodes[ip]; node != nil {
			return net.Dial(network, node.Listener.Addr().String())
		}
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return s
}

func (s *simulation) locked(f func()) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	f()
}

func (s *simulation) now() (now time.Time) {
	s.locked(func() { now = s.start.Add(s.elapsed) })
	return now
}

func (s *simulation) at(moment time.Time, run func()) timer {
	created := &fakeTimer{owner: s, at: moment.Sub(s.start), run: run}
	s.locked(func() { s.timers[created] = true })
	s.advanceTo(0)
	return created
}

func (s *simulation) lookUp(ctx context.Context, name string) ([]net.IPAddr, error) {
	lookup := fakeLookup{name, make(chan []net.IPAddr, 1)}
	s.lookups <- lookup

	select {
	case ips := <-lookup.result:
		if ips != nil {
			return ips, nil
		}
	case <-ctx.Done():
	}
	return nil, errors.New("no such host")
}

// advanceTo never moves the clock back. It runs the timers that are due.
func (s *simulation) advanceTo(elapsed time.Duration) {
	s.locked(func() {
		s.elapsed = longer(s.elapsed, elapsed)
		for pending := range s.timers {
			if pending.at <= s.elapsed {
				delete(s.timers, pending)
				go pending.run()
			}
		}
	})
}

// await yields to the client's goroutines until they have reached a state. The simulated time does not pass meanwhile.
func (s *simulation) await(subject string, isReached func() bool) {
	s.t.Helper()
	for start := time.Now(); !isReached(); runtime.Gosched() {
		if time.Since(start) > 30*time.Second {
			s.t.Fatalf("gave up waiting for %s", subject)
		}
	}
}

func (s *simulation) awaitTimer(at time.Duration) {
	s.t.Helper()
	s.await("a timer at "+at.String(), func() (exists bool) {
		s.locked(func() {
			for pending := range s.timers {
				exists = exists || pending.at == at
			}
		})
		return exists
	})
}

// awaitEndpoint evaluates its condition under the endpoint's mutex.
func (s *simulation) awaitEndpoint(e *endpoint, subject string, isReached func() bool) {
	s.t.Helper()
	s.await(subject, func() bool {
		e.mutex.Lock()
		defer e.mutex.Unlock()
		return isReached()
	})
}

func (s *simulation) awaitQueue(e *endpoint, length int) {
	s.t.Helper()
	s.awaitEndpoint(e, "the queue", func() bool { return e.pool.queue.Len() == length })
}

// finishLookup gives the next lookup its result, and waits until the client has applied that.
func (s *simulation) finishLookup(addresses ...string) {
	ended := s.names.nextLookupEnd()
	(<-s.lookups).returns(addresses...)
	<-ended
}

// endpoint returns the first endpoint of a given host.
func (s *simulation) endpoint(index int) *endpoint { return s.given[index].endpoints()[0] }

func (s *simulation) isAvoided(e *endpoint) bool {
	_, isAvoided := e.status(s.now())
	return isAvoided
}

func (s *simulation) reported() (attempts []Attempt) {
	s.locked(func() { attempts = append(attempts, s.attempts...) })
	return attempts
}

func (s *simulation) dialed() (ips []string) {
	s.locked(func() { ips = append(ips, s.dials...) })
	return ips
}

func inBackground(call func() error) <-chan error {
	done := make(chan error, 1)
	go func() { done <- call() }()
	return done
}

func (s *simulation) get(ctx context.Context, key string) <-chan error {
	return inBackground(func() error {
		_, err := s.Get(ctx, key)
		return err
	})
}

func (s *simulation) increment() <-chan error {
	return inBackground(func() error {
		_, err := s.Increment(background, "n", 1)
		return err
	})
}
