// This file implements failover. A call is one operation of the application, and an attempt is one HTTP request for it.
// After a transient failure, the call retries. If its attempts are silent, it hedges: it sends another attempt without
// cancelling them. A response settles the call if it is a success, or a refusal that the cluster has stored under the
// write's idempotency key, which every other attempt would get too.
//
// Hedges are paid from a budget that all calls of the client share. An endpoint that has failed is avoided:
// all calls prefer others for a while. The request's class determines whether it may be hedged or retried
// at all.

package quorate

import (
	"context"
	"errors"
	"net/http"
	"sort"
	"time"
)

// target is an endpoint, with what one call has done there.
type target struct {
	*endpoint
	inFlight int
	tried    int
	// notBefore is the end of the wait that a 503 has requested.
	notBefore time.Time
	// isExcluded marks an endpoint that has rejected a certificate, or belongs to another cluster.
	isExcluded bool
}

// call sends the attempts of one request until one of them settles it. Only the caller's goroutine uses it.
type call struct {
	client   *Client
	request  *request
	timeout  time.Duration
	start    time.Time
	deadline time.Time
	targets  []*target

	// inFlight is ordered by age. running also counts the attempts that were cancelled and have not ended yet.
	// attempts and hedges count all that were sent.
	inFlight  []*attempt
	running   int
	ended     chan *attempt
	attempts  int
	hedges    int
	lastStart time.Time

	// needsAttempt is set at the start, and after a transient failure. Only an attempt at a target that was
	// tried before waits for backoffUntil, and backoffs counts those attempts.
	needsAttempt bool
	backoffs     int
	backoffUntil time.Time
	// notBefore is the end of the wait that a refusal other than a 503 has requested.
	notBefore time.Time
	// stopAt is set when the call sends no more attempts. It waits for those in flight until then.
	stopAt time.Time

	// refused is the latest response with a refusal, and lastErr the latest failure without a response.
	refused *response
	lastErr error
	// probeErr is the failure of the probe that should have preceded the first attempt. wasSent is set once an
	// attempt may have reached a node.
	probeErr *Error
	wasSent  bool
	// mayBeApplied is set once any attempt has the outcome unknown.
	mayBeApplied bool
}

func (c *Client) newCall(r *request, timeout time.Duration) *call {
	endpoints := r.endpoints
	if endpoints == nil {
		endpoints = c.preference(r.routingKey)
	}
	targets := make([]*target, len(endpoints))
	for i, e := range endpoints {
		targets[i] = &target{endpoint: e}
	}

	return &call{
		client: c, request: r, timeout: timeout, start: time.Now(), targets: targets,
		ended: make(chan *attempt), needsAttempt: true,
	}
}

// run makes the call. ctx must have the call's deadline. No attempt is running when run returns.
func (c *call) run(ctx context.Context) (*response, error) {
	c.deadline, _ = ctx.Deadline()
	c.client.budget.startCall()
	defer c.client.budget.endCall()

	settled := c.awaitSettlement(ctx)
	c.cancelAttempts()

	if settled == nil {
		return c.refused, c.failure(ctx)
	}
	settled.mayBeApplied = c.mayBeApplied
	if settled.refusal == nil {
		return settled, nil
	}
	return settled, settled.refusal
}

// awaitSettlement returns a success or a stored refusal, or nil if the call must end without one.
func (c *call) awaitSettlement(ctx context.Context) *response {
	for ctx.Err() == nil && c.client.lifetime.Err() == nil {
		wakeAt, ok := c.advance(ctx)
		if !ok {
			return nil
		}

		timer := time.NewTimer(time.Until(wakeAt))
		select {
		case a := <-c.ended:
			if c.settles(a) {
				timer.Stop()
				return a.response
			}
		case <-timer.C:
		case <-ctx.Done():
		case <-c.client.lifetime.Done():
		}
		timer.Stop()
	}
	return nil
}

// advance sends the attempt that is due, if any. It returns when to check again, or false if the call is over.
func (c *call) advance(ctx context.Context) (wakeAt time.Time, ok bool) {
	now := time.Now()
	if !now.Before(c.deadline) {
		return now, false
	}
	if !c.stopAt.IsZero() {
		return c.stopAt, len(c.inFlight) > 0 && now.Before(c.stopAt)
	}
	if !c.needsAttempt {
		return c.handleSilence(now)
	}

	ranked, readyAt := c.rank(now)
	if len(ranked) > 0 && ranked[0].tried > 0 {
		readyAt = later(readyAt, c.backoffUntil)
	}
	if len(ranked) == 0 || readyAt.After(now) {
		return readyAt, len(c.inFlight) > 0 || readyAt.Before(c.deadline)
	}

	next := ranked[0]
	if next.tried > 0 {
		c.backoffs++
	}
	if c.request.class.needsProbe() {
		if next = c.probe(ctx, ranked); next == nil {
			return now, false
		}
	}
	c.needsAttempt = false
	if c.attempts == 0 {
		c.send(next, AttemptFirst)
	} else {
		c.send(next, AttemptRetry)
	}
	return c.handleSilence(now)
}

// handleSilence hedges if all attempts have been silent for long enough. Its results are those of advance.
func (c *call) handleSilence(now time.Time) (wakeAt time.Time, ok bool) {
	// A read that requests the lease for loading a key has only one attempt, so silence ends the call.
	if c.request.class == classFillRead {
		limit := c.silentSince().Add(fillSilenceMax)
		if !now.Before(limit) {
			c.avoidSilentEndpoints()
		}
		return limit, now.Before(limit)
	}
	if !c.request.class.isHedged() {
		return c.deadline, true
	}

	delay := c.client.options.HedgeDelay
	if due := c.silentSince().Add(delay); now.Before(due) {
		return due, true
	}
	if ranked, readyAt := c.rank(now); len(ranked) == 0 {
		return readyAt, true
	}

	// Without budget, a call that has used half of its time may still force a hedge, so that it does not fail
	// only because of the budget. The client forces at most one in each delay.
	isForced := !c.client.budget.take()
	if isForced && (now.Sub(c.start) < c.timeout/2 || !c.client.budget.force(now, delay)) {
		return now.Add(budgetPollInterval), true
	}

	// The endpoints are ranked again, because those that are silent are now avoided.
	c.avoidSilentEndpoints()
	if ranked, _ := c.rank(now); len(ranked) > 0 {
		c.hedges++
		c.send(ranked[0], AttemptHedge).isForced = isForced
	}
	return c.silentSince().Add(delay), true
}

// silentSince returns the moment from which the silence counts. It is in the future while a node may still be
// waiting on purpose, or receiving a large body.
func (c *call) silentSince() time.Time {
	upload := time.Duration(len(c.request.body)) * time.Second / bodyBytesPerSecond
	since := c.lastStart.Add(c.request.wait + upload)
	for _, a := range c.inFlight {
		lastBytes := time.Duration(a.lastBytes.Load())

		// After the headers of a watch, the first cursor may come only with the first progress event.
		if lastBytes > 0 && c.request.streamContext != nil {
			lastBytes += watchProgress
		}
		since = later(since, a.start.Add(lastBytes))
	}
	return since
}

func (c *call) avoidSilentEndpoints() {
	for _, a := range c.inFlight {
		c.client.avoid(a.target.endpoint)
	}
}

// rank returns the targets that may get an attempt now, with the best one first. If there is none, readyAt is the
// time at which there will be one, or the deadline.
func (c *call) rank(now time.Time) (ranked []*target, readyAt time.Time) {
	readyAt = c.deadline
	isAvoided := make(map[*target]bool, len(c.targets))
	for _, t := range c.targets {
		if t.isExcluded || !t.isTrusted() {
			continue
		}

		notBefore := later(t.notBefore, c.notBefore)
		if notBefore.Before(readyAt) {
			readyAt = notBefore
		}
		if !notBefore.After(now) {
			ranked = append(ranked, t)
			isAvoided[t] = t.isAvoided(now)
		}
	}

	sort.SliceStable(ranked, func(i, j int) bool {
		a, b := ranked[i], ranked[j]
		if a.inFlight != b.inFlight {
			return a.inFlight < b.inFlight
		}
		if isAvoided[a] != isAvoided[b] {
			return isAvoided[b]
		}
		return a.tried < b.tried
	})
	return ranked, readyAt
}

// probe requests /readyz, and returns the first of the targets that responds, or nil if none does. A request that
// cannot be hedged is sent there, so that it does not go to a node that has already stopped.
func (c *call) probe(ctx context.Context, targets []*target) *target {
	endpoints := make([]*endpoint, len(targets))
	for i, t := range targets {
		endpoints[i] = t.endpoint
	}

	responder, err := c.client.probe(ctx, endpoints)
	for _, t := range targets {
		if t.endpoint == responder {
			return t
		}
	}

	if c.attempts == 0 {
		errors.As(err, &c.probeErr)
	}
	return nil
}

func (c *call) send(to *target, kind AttemptKind) *attempt {
	// The oldest attempt stays, because it is the most likely one to succeed if the whole cluster is slow.
	if len(c.inFlight) == attemptsInFlightMax {
		oldestHedge := c.inFlight[1]
		oldestHedge.cancel()
		c.remove(oldestHedge)
	}

	parent := c.request.streamContext
	if parent == nil {
		parent = context.Background()
	}
	ctx, cancel := context.WithCancel(parent)
	a := &attempt{target: to, start: time.Now(), cancel: cancel}

	c.inFlight = append(c.inFlight, a)
	c.lastStart = a.start
	c.attempts++
	c.running++
	to.inFlight++
	to.tried++

	go func() {
		a.response, a.err = c.client.exchange(ctx, c.request, a)
		c.client.reportAttempt(ctx, c.request, a, kind)
		c.ended <- a
	}()
	return a
}

// remove returns the position that the attempt had among those in flight, or -1 if it was removed before.
func (c *call) remove(a *attempt) int {
	for i, other := range c.inFlight {
		if other == a {
			c.inFlight = append(c.inFlight[:i], c.inFlight[i+1:]...)
			a.target.inFlight--
			return i
		}
	}
	return -1
}

// settles records the end of an attempt, and reports whether its response is the result of the call.
func (c *call) settles(a *attempt) bool {
	c.running--
	position := c.remove(a)
	if position < 0 {
		c.recordCancelled(a)
		return false
	}
	if a.err != nil || a.response.stream == nil {
		a.cancel()
	}
	if a.err != nil {
		c.recordLoss(a)
		return false
	}

	response := a.response
	c.wasSent = true
	c.updateHealth(response)
	if response.clusterTimeMs != 0 {
		c.client.clock.observe(response)
	}

	if !c.isFinal(response) {
		c.recordRefusal(a.target, response)
		return false
	}

	// If an earlier attempt is still silent, only its node was at fault, and the cluster is not slow. The hedges
	// have then added no load, so the budget is refunded.
	if position > 0 && a.isForced {
		c.client.budget.clear()
	} else if position > 0 {
		c.client.budget.refund(c.hedges)
	}
	return true
}

func (c *call) updateHealth(response *response) {
	if refusal := response.refusal; refusal != nil && refusal.transient && refusal.Status >= 500 {
		c.client.avoid(response.endpoint)
	} else {
		response.endpoint.setAvoidedUntil(time.Time{})
	}
}

// isFinal reports whether a response settles the call. If it does not, the response has a refusal afterwards.
func (c *call) isFinal(response *response) bool {
	isForeign := response.refusal != nil && response.refusal.Kind == ErrMisdirected

	switch {
	// A probe only needs a node that reports the cluster time (the cluster's replicated clock), even if that
	// node is not ready.
	case c.request.class == classProbe && response.clusterTimeMs != 0 && !isForeign:
		response.refusal = nil
		return true
	case response.refusal != nil:
		return c.request.class.isWrite() && response.header.Get(headerStored) == "true"
	case c.request.class == classProbe:
		response.refusal = &Error{Kind: ErrNotReady, Detail: "/readyz has no cluster time", transient: true}
		return false
	case c.request.merge != nil:
		response.refusal = c.request.merge(response)
		c.updateHealth(response)
		return response.refusal == nil
	}
	return true
}

func (c *call) recordRefusal(from *target, response *response) {
	refusal, now := response.refusal, time.Now()
	c.mayBeApplied = c.mayBeApplied || refusal.Outcome == ErrUnknownOutcome
	// Only a discovered address has a clusterID. Another cluster now responds there, but other endpoints may
	// serve.
	if refusal.Kind == ErrMisdirected && from.clusterID != "" {
		from.setVerified(false)
		from.isExcluded = true
		refusal.transient = true
	}

	if !c.stopAt.IsZero() {
		return
	}
	c.refused = response

	switch {
	case !refusal.transient && c.request.class.isWrite():
		// An attempt that is still in flight may yet bring the stored result.
		c.stopAt = now.Add(c.client.options.HedgeDelay)
		return
	case !refusal.transient:
		c.stopAt = now
		return
	case refusal.Status == http.StatusServiceUnavailable:
		from.notBefore = now.Add(refusal.RetryAfter)
	default:
		c.notBefore = later(c.notBefore, now.Add(refusal.RetryAfter))
	}
	c.scheduleRetry()
}

// recordLoss records an attempt that has ended without a well-formed response.
func (c *call) recordLoss(a *attempt) {
	c.lastErr = a.err
	c.client.avoid(a.target.endpoint)
	a.target.setVerified(false)

	if isRejectedCertificate(a.err) {
		a.target.isExcluded = true
	} else if a.connected.Load() {
		c.wasSent, c.mayBeApplied = true, true
	}
	c.scheduleRetry()
}

func (c *call) recordCancelled(a *attempt) {
	if a.connected.Load() {
		c.wasSent, c.mayBeApplied = true, true
	}
}

func (c *call) scheduleRetry() {
	now := time.Now()
	if c.request.class == classFillRead || (c.request.class == classVoterChange && c.mayBeApplied) {
		c.stopAt = now
	} else if !c.needsAttempt {
		c.needsAttempt = true
		c.backoffUntil = now.Add(backoff(c.backoffs))
	}
}

// cancelAttempts waits until the attempts have ended, because only then is it certain that one was never sent.
func (c *call) cancelAttempts() {
	for _, a := range c.inFlight {
		a.cancel()
	}
	for ; c.running > 0; c.running-- {
		c.recordCancelled(<-c.ended)
	}
}

// failure returns the error of a call that no response has settled.
func (c *call) failure(ctx context.Context) error {
	var failure Error
	switch {
	case c.client.lifetime.Err() != nil || errors.Is(ctx.Err(), context.Canceled):
		failure = *c.client.interruption(ctx)
		// By the rules that all clients share, a cancelled write has the outcome unknown, even if it was not
		// sent.
		c.mayBeApplied = true
	case c.refused != nil:
		failure = *c.refused.refusal
	case c.probeErr != nil:
		failure = *c.probeErr
	case c.wasSent || (c.attempts == 0 && !time.Now().Before(c.deadline)):
		failure = Error{Kind: ErrTimeout, Detail: "no response has arrived", transient: true, cause: c.lastErr}
	default:
		failure = Error{Kind: ErrUnreachable, Detail: "no endpoint could be reached", cause: c.lastErr}
		for _, t := range c.targets {
			failure.transient = failure.transient || !t.isExcluded
		}
	}
	failure.atDeadline = failure.transient && (c.stopAt.IsZero() || !time.Now().Before(c.deadline))

	switch {
	case !c.request.class.isWrite():
		failure.Outcome = ""
	case c.mayBeApplied:
		failure.Outcome = ErrUnknownOutcome
	default:
		failure.Outcome = ErrNotApplied
	}
	return &failure
}

// interruption returns the error for a context that has ended, or for a closed client.
func (c *Client) interruption(ctx context.Context) *Error {
	switch {
	case c.lifetime.Err() != nil:
		return &Error{Kind: ErrCanceled, Detail: "the client is closed"}
	case errors.Is(ctx.Err(), context.Canceled):
		return &Error{Kind: ErrCanceled, Detail: "the caller has stopped waiting", cause: ctx.Err()}
	}
	return &Error{Kind: ErrTimeout, Detail: "the deadline has passed", cause: context.DeadlineExceeded}
}
