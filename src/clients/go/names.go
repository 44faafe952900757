// This file looks up host names. Calls start the lookups, so an idle client makes none.

package quorate

import (
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// hostNames has one hostName for each name, which all hosts with that name share.
type hostNames struct {
	mutex  sync.Mutex
	byText map[string]*hostName
	// lookupEnded is closed and replaced at the end of each lookup.
	lookupEnded chan struct{}
}

// resolution is the result of a successful lookup. It is never changed.
type resolution struct {
	ips []net.IPAddr
	at  time.Time
}

type hostName struct {
	client *Client
	text   string
	// resolution is nil until a lookup has succeeded.
	resolution atomic.Pointer[resolution]

	mutex sync.Mutex
	// inFlight is nil between lookups, and is closed at the end of one.
	inFlight  chan struct{}
	lastStart time.Time
	lastErr   error
}

func (c *Client) nameOf(text string) *hostName {
	names, text := &c.names, strings.ToLower(text)
	names.mutex.Lock()
	defer names.mutex.Unlock()

	if names.byText == nil {
		names.byText, names.lookupEnded = map[string]*hostName{}, make(chan struct{})
	}
	if names.byText[text] == nil {
		names.byText[text] = &hostName{client: c, text: text}
	}
	return names.byText[text]
}

// nextLookupEnd returns a channel that is closed when any lookup ends, or nil if the client has no names.
func (n *hostNames) nextLookupEnd() <-chan struct{} {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	return n.lookupEnded
}

func (n *hostNames) announceLookupEnd() {
	n.mutex.Lock()
	defer n.mutex.Unlock()

	close(n.lookupEnded)
	n.lookupEnded = make(chan struct{})
}

// isOutdated reports whether a dial needs a new lookup. It is false for nil, the name of a host with an IP address.
func (n *hostName) isOutdated(now time.Time) bool {
	if n == nil {
		return false
	}
	latest := n.resolution.Load()
	return latest != nil && now.Sub(latest.at) > addressAgeMax
}

// lookUpIfDue starts a lookup, unless one is in flight or has started recently. It returns the lookup in flight, if
// there is one.
func (n *hostName) lookUpIfDue(now time.Time) (done <-chan struct{}, start time.Time) {
	n.mutex.Lock()
	defer n.mutex.Unlock()

	if n.inFlight == nil && now.Sub(n.lastStart) >= lookupInterval {
		n.inFlight, n.lastStart = make(chan struct{}), now
		go n.lookUp()
	}
	return n.inFlight, n.lastStart
}

func (n *hostName) lookUp() {
	c := n.client
	ips, err := c.system.lookUp(c.lifetime, n.text)
	if err == nil && len(ips) > 0 {
		n.resolution.Store(&resolution{ips: ips, at: c.system.now()})
	}

	// The hosts apply the result at once, so that no waiting attempt dials an address that was removed.
	for _, h := range c.hosts() {
		h.endpoints()
	}

	n.mutex.Lock()
	close(n.inFlight)
	n.inFlight, n.lastErr = nil, err
	n.mutex.Unlock()
	c.names.announceLookupEnd()
}

// awaitLookup starts a lookup if one is due, and waits until the lookup in flight has ended or has taken the limit.
func (n *hostName) awaitLookup(limit time.Duration, canceled <-chan struct{}) {
	system := n.client.system
	done, start := n.lookUpIfDue(system.now())
	if done == nil {
		return
	}

	expired := newSignal()
	defer system.at(start.Add(limit), expired.send).Stop()
	select {
	case <-done:
	case <-expired:
	case <-canceled:
	}
}

// schedule reports whether a lookup is in flight, and the earliest time for the next one.
func (n *hostName) schedule() (isInFlight bool, nextAt time.Time) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	return n.inFlight != nil, n.lastStart.Add(lookupInterval)
}

// failure returns the reason why the name has no address.
func (n *hostName) failure() error {
	n.mutex.Lock()
	defer n.mutex.Unlock()

	if n.lastErr == nil {
		return fmt.Errorf("the lookup of %s has not returned an address yet", n.text)
	}
	return n.lastErr
}
