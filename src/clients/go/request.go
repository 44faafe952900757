package quorate

import (
	"context"
	"encoding/base64"
	"errors"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
)

const (
	headerClusterID   = "X-Quorate-Cluster-Id"
	headerClusterTime = "X-Quorate-Cluster-Time-Ms"
	headerFence       = "X-Quorate-Fence"
	headerFill        = "X-Quorate-Fill"
	headerKey         = "X-Quorate-Key"
	headerStored      = "X-Quorate-Stored"
	headerValidUntil  = "X-Quorate-Valid-Until-Ms"
	headerIdempotency = "Idempotency-Key"

	headerFenceNamespace = "X-Quorate-Fence-Namespace"
	// headerCancelledWait marks the release that follows a cancelled wait. The API names it without the usual prefix.
	headerCancelledWait = "Quorate-Cancelled-Wait"
)

// class determines how a request may be repeated. A hedged request is sent again, preferably to another node, while its
// earlier attempts are still silent. A probe is a request for /readyz, which finds a node that responds. A fill read
// requests the lease for loading a missing key, and a fill write uses that lease's token.
type class int

const (
	classRead         class = iota // It is hedged.
	classProbe                     // It is hedged, has no token, and succeeds with any cluster time.
	classWrite                     // It is hedged, under an idempotency key.
	classFillWrite                 // It is hedged, because its fill token makes copies harmless.
	classFillRead                  // It has one attempt.
	classInvalidation              // It has one attempt at a time, each after a probe.
	classVoterChange               // Like an invalidation, but it is retried only if it was not applied.
)

func (c class) isWrite() bool    { return c != classRead && c != classProbe && c != classFillRead }
func (c class) needsProbe() bool { return c == classInvalidation || c == classVoterChange }
func (c class) isHedged() bool   { return c != classFillRead && !c.needsProbe() }

// request is what all attempts of a call send. A call is one operation of the application, and an attempt
// is one HTTP request for it.
type request struct {
	class  class
	method string
	// path is percent-encoded.
	path   string
	query  url.Values
	header http.Header
	body   []byte
	// token has a fixed secret. A probe has none.
	token Token

	// routingKey is the key whose replicas are preferred, if there is one.
	routingKey *string
	// hosts is the client's order of preference, if the caller has already determined it.
	hosts []*host
	// endpoints replaces the client's order of preference.
	endpoints []*endpoint
	// wait is the time for which a node may delay its response on purpose.
	wait time.Duration
	// isUrgent marks a renewal or a release, which must not queue behind other requests.
	isUrgent bool
	// isBackground marks a request that belongs to no call of the application, and so is not reported to the hook.
	isBackground bool

	// decode parses the body of a success. An error makes the response count as lost.
	decode func([]byte) (any, error)
	// merge collects the results of a batch. It returns a transient refusal if the batch must be repeated.
	merge func(*response) *Error
	// inquiries has the channels to which the call must send the error that it would have if its deadline were now.
	inquiries <-chan chan<- error
	// streamContext is the lifetime of a watch, whose response outlives the call.
	streamContext context.Context
}

func newRequest(class class, method, path string) *request {
	return &request{class: class, method: method, path: path, query: url.Values{}, header: http.Header{}}
}

// obeysConnectionLimit reports whether the request counts towards Options.MaxConnections, and queues for a connection.
func (r *request) obeysConnectionLimit() bool {
	return !r.isUrgent && r.wait == 0 && r.streamContext == nil && r.class != classProbe
}

// extension is the time in which no response is expected, because the node waits on purpose or receives the body.
func (r *request) extension() time.Duration {
	return r.wait + time.Duration(len(r.body))*time.Second/bodyBytesPerSecond
}

// keyRequest returns a request for one key. A key that a proxy might normalise travels in a header.
func (c *Client) keyRequest(class class, method, key string) *request {
	r := newRequest(class, method, c.namespacePath("kv")+"/")
	r.routingKey = &key

	if key != "" && key != "." && key != ".." && len(key) <= pathKeyBytesMax &&
		isPrintableASCII(key) && !strings.Contains(key, "/") {
		r.path += url.PathEscape(key)
	} else {
		r.header.Set(headerKey, base64.StdEncoding.EncodeToString([]byte(key)))
	}
	return r
}

func (c *Client) namespacePath(resource string) string {
	return "/v1/" + resource + "/" + url.PathEscape(c.options.Namespace)
}

func isPrintableASCII(text string) bool {
	for i := 0; i < len(text); i++ {
		if text[i] < ' ' || text[i] > '~' {
			return false
		}
	}
	return true
}

// object is a JSON object in the body of a request.
type object map[string]any

func (r *request) setBody(body object) error {
	encoded, err := encodeJSON(body)
	if err != nil {
		return invalidWrite("the request cannot be encoded as JSON: %v", err)
	}

	r.body = encoded
	r.header.Set("Content-Type", "application/json")
	return nil
}

// setWait lets the node wait for at most serverWaitMax, so that a silent node is soon noticed.
func (r *request) setWait(wait time.Duration) {
	if wait > 0 {
		r.wait = shorter(wait, serverWaitMax)
		r.query.Set("wait", queryDuration(r.wait))
	}
}

// responseBody is the body of a success. JSON that lacks its required fields is not from Quorate.
type responseBody interface{ isComplete() bool }

func decodeAs[B responseBody](data []byte) (any, error) {
	var body B
	if err := parseDocument(data, &body); err != nil {
		return nil, err
	}
	if !body.isComplete() {
		return nil, errors.New("the response lacks a required field")
	}
	return body, nil
}

// fetch makes a call, and returns the body of its success.
func fetch[B responseBody](ctx context.Context, c *Client, r *request) (body B, err error) {
	r.decode = decodeAs[B]
	response, err := c.do(ctx, r)
	if err != nil {
		return body, err
	}
	return response.body.(B), nil
}

type callTimeoutKey struct{}

// WithCallTimeout is like context.WithTimeout, but a call with the returned context may also take longer than
// Options.Timeout or Options.VoterTimeout. An ordinary deadline can only shorten a call.
func WithCallTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithValue(ctx, callTimeoutKey{}, timeout), timeout)
}

// timeoutOf returns the time for a call, without the time for which its request waits on purpose.
func (c *Client) timeoutOf(ctx context.Context, class class) time.Duration {
	timeout := c.options.Timeout
	if own, ok := ctx.Value(callTimeoutKey{}).(time.Duration); ok {
		timeout = own
	} else if class == classVoterChange {
		timeout = c.options.VoterTimeout
	}

	if class == classWrite {
		timeout = shorter(timeout, writeTimeoutMax)
	}
	if deadline, ok := ctx.Deadline(); ok {
		timeout = shorter(timeout, time.Until(deadline))
	}
	return timeout
}

// timing has the times of a call. A probe that precedes the call's attempts has the same ones.
type timing struct {
	start    time.Time
	deadline time.Time
	timeout  time.Duration
	// hedgeDelay is the call's own, which is shorter than the client's if the call has little time.
	hedgeDelay time.Duration
}

// timingOf takes the time for which the request waits on purpose.
func (c *Client) timingOf(ctx context.Context, class class, wait time.Duration) timing {
	t := timing{start: c.system.now(), timeout: c.timeoutOf(ctx, class)}
	t.deadline = t.start.Add(t.timeout + wait)
	if deadline, ok := ctx.Deadline(); ok {
		t.deadline = earlier(t.deadline, deadline)
	}

	t.hedgeDelay = c.hedgeDelayWithin(t.deadline.Sub(t.start) - wait)
	return t
}

// timingUntil returns the times of a call that has only what is left until a deadline.
func (c *Client) timingUntil(deadline time.Time) timing {
	now := c.system.now()
	left := deadline.Sub(now)
	return timing{start: now, deadline: deadline, timeout: left, hedgeDelay: c.hedgeDelayWithin(left)}
}

func (c *Client) hedgeDelayWithin(timeout time.Duration) time.Duration {
	return shorter(c.options.HedgeDelay, longer(timeout/3, hedgeDelayMin))
}

// do makes a call. If a refusal has ended it, that response is returned with the error.
func (c *Client) do(ctx context.Context, r *request) (*response, error) {
	times := c.timingOf(ctx, r.class, r.wait)

	var err error
	if r.token, err = c.options.Token.current(ctx, times.deadline); err != nil && r.class.isWrite() {
		return nil, withOutcome(err, ErrNotApplied)
	} else if err != nil {
		return nil, err
	}
	return c.start(ctx, r, times)
}

// start is do for a request that has its token.
func (c *Client) start(ctx context.Context, r *request, times timing) (*response, error) {
	// The node's own timeout is shorter, so that its refusal arrives before the deadline. A fill read or an
	// invalidation is not hedged, so it gets only half, which leaves time for a second node.
	serverTimeout := times.timeout / 5 * 4
	if r.class == classFillRead || r.class == classInvalidation {
		serverTimeout = times.timeout / 2
	}
	r.query.Set("timeout", queryDuration(shorter(serverTimeout, serverTimeoutMax)))

	c.refreshTopologyIfDue()
	if r.class == classWrite {
		return c.doIdempotent(ctx, r, times)
	}
	return c.newCall(r, times).run(ctx)
}

// doIdempotent gives a write its idempotency key and its validity, and makes the call. The validity is the
// cluster time (the cluster's replicated clock) after which no node may execute the write. If the estimate
// of the cluster time is missing or outdated, a probe fetches it first.
func (c *Client) doIdempotent(ctx context.Context, r *request, times timing) (*response, error) {
	call := c.newCall(r, times)
	if c.clock.needsSample(c.system.now()) {
		responder, err := c.sharedProbe(ctx, r.routingKey, times)
		if errors.Is(err, ErrCanceled) {
			return nil, withOutcome(err, ErrUnknownOutcome)
		} else if err != nil {
			return nil, withOutcome(err, ErrNotApplied)
		}

		// An early hedge of the probe leaves the silent endpoint unmarked, and a short call has no time for it again.
		call.favorite = responder
	}

	key, err := randomID()
	if err != nil {
		return nil, err
	}
	validUntilMs := c.clock.at(times.deadline) + validityMargin.Milliseconds()
	r.header.Set(headerIdempotency, key)
	r.header.Set(headerValidUntil, strconv.FormatInt(validUntilMs, 10))

	return call.run(ctx)
}
