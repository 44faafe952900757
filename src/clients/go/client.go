package quorate

import (
	"context"
	"crypto/tls"
	"fmt"
	"strings"
	"time"
)

// Options configures a Client. The zero value of each field selects its default.
type Options struct {
	// Endpoints are the nodes or load balancers, in order of preference. Each is a host with an optional port
	// (7070), or an http or https URL with an optional path prefix. The default is 127.0.0.1:7070.
	Endpoints []string
	// Namespace is the namespace of all keys. The default is "default".
	Namespace string
	// Token authenticates the client. Create it with NewToken or TokenFunc.
	Token Token
	// TLS has the CAs (RootCAs) and the client certificate for https. By default, the system's CAs are trusted.
	// If it is set, an endpoint without a scheme uses https, and an http endpoint is refused.
	TLS *tls.Config
	// Timeout is the time for a call, with all its attempts. The default is 5 seconds. An earlier deadline of the
	// context shortens it, and WithCallTimeout replaces it.
	Timeout time.Duration
	// HedgeDelay is the silence after which a call sends another attempt. The default is 300 ms, and 80 ms for a
	// call's first hedge while the recent calls were quick. A delay that is set here stays fixed. Raise it if the
	// round trip to the cluster is longer than 100 ms. A short call hedges after a third of its time instead.
	HedgeDelay time.Duration
	// VoterTimeout replaces Timeout for AddVoter and RemoveVoter. The default is 60 seconds.
	VoterTimeout time.Duration
	// MaxConnections is the most connections to one address. The default is 64. Further attempts queue for a
	// connection, except those of watches, waits, renewals, releases and probes.
	MaxConnections int
	// Discovery makes the client learn the other nodes, and send each call to a node that stores its key.
	Discovery bool
	// DisableSharedReads gives each Get, and each read of GetOrLoad, a request of its own. By default, concurrent
	// reads share requests, and each keeps its own deadline, cancellation and result.
	DisableSharedReads bool
	// OnAttempt is called at the end of each attempt, for example to feed metrics. It must be safe for concurrent
	// use, and quick, because the call waits for it. A panic in it is ignored.
	OnAttempt func(Attempt)
}

// Client is a client of one namespace of one cluster. It is safe for concurrent use.
type Client struct {
	options Options
	given   []*host
	system  system

	// lifetime ends when the client is closed. Background work runs in it.
	lifetime context.Context
	close    context.CancelFunc

	clock       clusterClock
	probes      sharedProbes
	names       hostNames
	budget      hedgeBudget
	discovery   discovery
	flights     flights
	breaker     breaker
	releases    pendingReleases
	sharedReads sharedReads

	// Reads and writes count separately, because only writes wait for the disks. Both are nil if the hedge delay is fixed.
	quickReads, quickWrites *quickCalls
}

// New checks the options, and fails with ErrInvalid if one is wrong. It does not connect, so it succeeds even if
// the cluster is down.
func New(options Options) (*Client, error) {
	if options.Timeout < 0 || options.HedgeDelay < 0 || options.VoterTimeout < 0 {
		return nil, invalid("Timeout (%v), HedgeDelay (%v) and VoterTimeout (%v) must not be negative",
			options.Timeout, options.HedgeDelay, options.VoterTimeout)
	}
	if options.MaxConnections < 0 {
		return nil, invalid("MaxConnections is %d, but must be at least 1; leave it 0 for the default of %d",
			options.MaxConnections, defaultMaxConnections)
	}
	if err := options.Token.check(); err != nil {
		return nil, err
	}

	isHedgeDelayFixed := options.HedgeDelay != 0
	options.Timeout = orDefault(options.Timeout, defaultTimeout)
	options.HedgeDelay = orDefault(options.HedgeDelay, defaultHedgeDelay)
	options.VoterTimeout = orDefault(options.VoterTimeout, defaultVoterTimeout)
	if options.MaxConnections == 0 {
		options.MaxConnections = defaultMaxConnections
	}
	if options.Namespace == "" {
		options.Namespace = "default"
	}
	if len(options.Endpoints) == 0 {
		options.Endpoints = []string{defaultEndpoint}
	}

	defaultScheme := "http"
	if options.TLS != nil {
		defaultScheme = "https"
	}

	c := &Client{options: options, system: realSystem(), sharedReads: sharedReads{lanes: map[laneKey]*lane{}}}
	if !isHedgeDelayFixed {
		c.quickReads, c.quickWrites = newQuickCalls(), newQuickCalls()
	}
	for _, text := range options.Endpoints {
		base, err := parseEndpoint(text, defaultScheme)
		if err != nil {
			return nil, err
		}
		if options.TLS != nil && !strings.HasPrefix(base, "https:") {
			return nil, invalid("the endpoint %q is not encrypted, but Options.TLS is set; use https", text)
		}
		if c.givenHost(base) == nil {
			c.given = append(c.given, c.newHost(base, ""))
		}
	}

	c.lifetime, c.close = context.WithCancel(context.Background())
	return c, nil
}

// Close ends all calls and watches with ErrCanceled, and closes the connections. Locks are no longer renewed, and
// are reported as lost, so release them first.
//
// Close first cancels the waits for locks, and waits up to a second for pending releases. Call it before the process
// exits, or the lock of a cancelled wait can stay acquired for its TTL.
func (c *Client) Close() {
	c.releases.close()
	c.close()
	for _, h := range c.hosts() {
		h.remove()
	}
}

// String returns the endpoints and the namespace.
func (c *Client) String() string {
	bases := make([]string, len(c.given))
	for i, given := range c.given {
		bases[i] = given.base
	}
	return fmt.Sprintf("quorate.Client(%s, namespace %q)", strings.Join(bases, " "), c.options.Namespace)
}

// GoString returns the same text as String.
func (c *Client) GoString() string { return c.String() }

func (c *Client) givenHost(base string) *host {
	for _, given := range c.given {
		if given.base == base {
			return given
		}
	}
	return nil
}
