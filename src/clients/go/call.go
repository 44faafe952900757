// This file implements failover. A call is one operation of the application, and an attempt is one HTTP request for it.
// After a transient failure, the call retries. If its attempts are silent, it hedges: it sends another attempt without
// cancelling them. A response settles the call if it is a success, or a refusal that the cluster has stored under the
// write's idempotency key, which every other attempt would get too.
//
// Hedges are paid from a budget that all calls of the client share. An endpoint that has failed is avoided:
// all calls prefer others until it has recovered. The request's class determines whether it may be hedged or retried
// at all.

package quorate

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"
)

// call sends the attempts of one request until one of them settles it. Only the caller's goroutine uses it.
type call struct {
	client  *Client
	request *request
	timing
	quickCalls *quickCalls

	// hosts is the order of preference, and targets has their current endpoints. favorite precedes that order.
	hosts    []*host
	targets  []*target
	favorite *endpoint
	// lacksAddress is set while a given name has no address.
	lacksAddress bool

	// inFlight is ordered by age. running also counts the attempts that were cancelled and have not ended yet.
	// attempts and hedges count all that were sent.
	inFlight []*attempt
	running  int
	ended    chan *attempt
	attempts int
	hedges   int
	// wake interrupts the wait of the call, which then checks its timers and its queued attempt.
	wake signal

	// needed is the kind of the attempt that is due, or empty. It is set at the start, after a transient failure, and
	// when an attempt moves. Only a retry at a target that was tried before waits for backoffUntil, and backoffs counts
	// those retries.
	needed       AttemptKind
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
	// wasQueued is set if an attempt was cancelled in the queue for a connection.
	wasQueued bool
	// mayBeApplied is set once any attempt has the outcome unknown.
	mayBeApplied bool
}

func (c *Client) newCall(r *request, times timing) *call {
	created := &call{
		client: c, request: r, timing: times, ended: make(chan *attempt), wake: newSignal(), needed: AttemptFirst,
		quickCalls: c.quickCallsOf(r),
	}
	if created.hosts = r.hosts; r.hosts == nil && r.endpoints == nil {
		created.hosts = c.preference(r.routingKey)
	}
	for _, e := range r.endpoints {
		created.targets = append(created.targets, &target{endpoint: e})
	}
	return created
}

// run makes the call. No attempt is running when run returns.
func (c *call) run(ctx context.Context) (*response, error) {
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
		// The channel is taken first, so that the call cannot miss a lookup that ends while it advances.
		lookupEnded := c.client.names.nextLookupEnd()
		wakeAt, ok := c.advance(ctx)
		if !ok {
			return nil
		}

		var ended *attempt
		timer := c.client.system.at(earlier(wakeAt, c.currentDeadline()), c.wake.send)
		select {
		case ended = <-c.ended:
		case inquirer := <-c.request.inquiries:
			inquirer <- c.failureSoFar()
		case <-c.wake:
		case <-lookupEnded:
		case <-ctx.Done():
		case <-c.client.lifetime.Done():
		}
		timer.Stop()

		if ended != nil && c.settles(ended) {
			return ended.response
		}
	}
	return nil
}

// currentDeadline gives a watch that a node has accepted time for its first event, or no short call could open an idle
// one.
func (c *call) currentDeadline() time.Time {
	for _, a := range c.inFlight {
		if a.isStreaming.Load() {
			return c.deadline.Add(watchProgress)
		}
	}
	return c.deadline
}

// advance sends the attempt that is due, if any. It returns when to check again, or false if the call is over.
func (c *call) advance(ctx context.Context) (wakeAt time.Time, ok bool) {
	now := c.client.system.now()
	if !now.Before(c.currentDeadline()) {
		return now, false
	}

	c.leaveQueues(now)
	if !c.stopAt.IsZero() {
		return c.stopAt, len(c.inFlight) > 0 && now.Before(c.stopAt)
	}
	if c.needed == "" {
		return c.handleSilence(now)
	}

	c.client.startBackgroundWork(now)
	ranked, readyAt := c.rank(now)
	if len(ranked) == 0 {
		lookupAt, isLookingUp := c.nextLookup()
		readyAt = earlier(readyAt, later(lookupAt, c.notBefore))
		return readyAt, len(c.inFlight) > 0 || readyAt.Before(c.deadline) || (isLookingUp && c.notBefore.Before(c.deadline))
	}

	next := ranked[0]
	if next.tried > 0 && c.needed == AttemptRetry {
		if now.Before(c.backoffUntil) {
			return c.backoffUntil, len(c.inFlight) > 0 || c.backoffUntil.Before(c.deadline)
		}
		c.backoffs++
	}
	if c.request.class.needsProbe() {
		if next = c.probe(ctx, ranked); next == nil {
			return now, false
		}
	}

	c.send(next, c.needed)
	c.needed = ""
	return c.handleSilence(now)
}

// leaveQueues withdraws each queued attempt that must not be sent, or that has a better endpoint to move to.
func (c *call) leaveQueues(now time.Time) {
	for i := len(c.inFlight) - 1; i >= 0; i-- {
		a := c.inFlight[i]
		if !a.startedAt().IsZero() {
			continue
		}

		if (!c.stopAt.IsZero() || c.shouldLeave(a.target, now)) && a.endpoint.dequeue(a) {
			c.running--
			c.remove(a)
			c.recordWithdrawal(a)
		}
	}
}

// recordWithdrawal lets the call repeat an attempt that has never started, as if that one had not existed.
func (c *call) recordWithdrawal(a *attempt) {
	a.target.tried--
	if c.request.class == classFillRead {
		c.stopAt = c.client.system.now()
	} else if c.needed == "" {
		c.needed = a.kind
	}
}

// handleSilence hedges if all attempts have been silent for long enough. Its results are those of advance.
func (c *call) handleSilence(now time.Time) (wakeAt time.Time, ok bool) {
	delay := c.hedgeDelay
	if c.hedges == 0 {
		delay = c.quickCalls.firstHedgeDelay(delay)
	}

	// The time in a queue is not silence. The call only needs to notice when that endpoint becomes avoided.
	for _, a := range c.inFlight {
		if a.startedAt().IsZero() {
			return a.endpoint.nextSilenceCheck(now), true
		}
	}

	// A read that requests the lease for loading a key has only one attempt, so silence ends the call.
	if c.request.class == classFillRead {
		limit := c.silentSince().Add(fillSilenceMax)
		return limit, now.Before(limit)
	}
	if !c.request.class.isHedged() {
		return c.deadline, true
	}

	if due := c.silentSince().Add(delay); now.Before(due) {
		return due, true
	}
	c.client.startBackgroundWork(now)
	ranked, readyAt := c.rank(now)
	if len(ranked) == 0 {
		return readyAt, true
	}

	// Without budget, a call that has used half of its time may still force a hedge, so that it does not fail
	// only because of the budget. The client forces at most one in each delay.
	isForced := !c.client.budget.take()
	if isForced && (now.Sub(c.start) < c.timeout/2 || !c.client.budget.force(now, c.client.options.HedgeDelay)) {
		return now.Add(budgetPollInterval), true
	}

	c.hedges++
	c.send(ranked[0], AttemptHedge).isForced = isForced
	return c.handleSilence(now)
}

// silentSince returns the moment from which the silence counts. It is in the future while a node may still be
// waiting on purpose, or receiving a large body.
func (c *call) silentSince() (since time.Time) {
	for _, a := range c.inFlight {
		lastBytes := a.lastBytesAt()

		// After the headers of a watch, the first cursor may come only with the first progress event.
		if !lastBytes.IsZero() && c.request.streamContext != nil {
			lastBytes = lastBytes.Add(watchProgress)
		}
		since = later(since, later(a.startedAt().Add(c.request.extension()), lastBytes))
	}
	return since
}

// probe requests /readyz, and returns the first of the targets that responds, or nil if none does. A request that
// cannot be hedged is sent there, so that it does not go to a node that has already stopped.
func (c *call) probe(ctx context.Context, targets []*target) *target {
	var responder *endpoint
	var err error
	if c.needed == AttemptFirst {
		responder, err = c.client.sharedProbe(ctx, c.request.routingKey, c.timing)
	} else {
		r := newProbe()
		for _, t := range targets {
			r.endpoints = append(r.endpoints, t.endpoint)
		}
		responder, err = c.client.probe(ctx, r, c.timing)
	}

	if err == nil {
		return c.targetOf(responder)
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
		c.cancel(oldestHedge)
		c.remove(oldestHedge)
	}

	a := newAttempt(c.request, to.endpoint, c.ended)
	a.target, a.kind, a.hedgeDelay, a.wake = to, kind, c.hedgeDelay, c.wake

	c.inFlight = append(c.inFlight, a)
	c.attempts++
	c.running++
	to.inFlight++
	to.tried++

	to.submit(a)
	return a
}

func (c *call) cancel(a *attempt) {
	if !a.endpoint.dequeue(a) {
		a.cancel()
		return
	}

	// A queued attempt has no goroutine that would report its end.
	c.running--
	c.wasQueued = true
	a.err = errAttemptCanceled
	a.report()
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
	if a.err == errAddressRemoved {
		c.recordWithdrawal(a)
		return false
	}
	if a.err != nil {
		c.recordLoss(a)
		return false
	}

	response := a.response
	c.wasSent = true
	if response.clusterTimeMs != 0 {
		c.client.clock.observe(response, c.client.system.now())
	}

	if response.refusal == nil && c.request.merge != nil {
		response.refusal = c.request.merge(response)
	}
	response.endpoint.recordResult(response.refusal)

	if !c.isFinal(response) {
		c.recordRefusal(a.target, response)
		if !response.refusal.transient {
			c.recordDuration(a)
		}
		return false
	}
	c.recordDuration(a)

	// If an earlier attempt is still silent, only its node was at fault, and the cluster is not slow. The hedges
	// have then added no load, so the budget is refunded.
	if position > 0 && a.isForced {
		c.client.budget.clear()
	} else if position > 0 {
		c.client.budget.refund(c.hedges)
	}
	return true
}

// recordDuration counts the call as quick or slow, after the response to this attempt has decided its result.
func (c *call) recordDuration(a *attempt) {
	if a.kind == AttemptFirst {
		c.quickCalls.record(a.lastBytesAt().Sub(a.startedAt()))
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
	}
	return true
}

func (c *call) recordRefusal(from *target, response *response) {
	refusal, now := response.refusal, c.client.system.now()
	c.mayBeApplied = c.mayBeApplied || refusal.Outcome == ErrUnknownOutcome
	// Only a discovered address has a clusterID. Another cluster now responds there, but other endpoints may
	// serve.
	if refusal.Kind == ErrMisdirected && from.host.clusterID != "" {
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
	a.endpoint.avoid()
	a.target.setVerified(false)

	if isRejectedCertificate(a.err) {
		a.target.isExcluded = true
	} else if a.isConnected {
		c.wasSent, c.mayBeApplied = true, true
	}
	c.scheduleRetry()
}

func (c *call) recordCancelled(a *attempt) {
	if a.isConnected {
		c.wasSent, c.mayBeApplied = true, true
	}
}

func (c *call) scheduleRetry() {
	now := c.client.system.now()
	if c.request.class == classFillRead || (c.request.class == classVoterChange && c.mayBeApplied) {
		c.stopAt = now
	} else if c.needed == "" {
		c.needed = AttemptRetry
		c.backoffUntil = now.Add(backoff(c.backoffs))
	}
}

// cancelAttempts waits until the attempts have ended, because only then is it certain that one was never sent.
func (c *call) cancelAttempts() {
	for _, a := range c.inFlight {
		c.cancel(a)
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
	case c.wasSent || (c.attempts == 0 && !c.lacksAddress && !c.client.system.now().Before(c.deadline)):
		failure = Error{Kind: ErrTimeout, Detail: "no response has arrived", transient: true, cause: c.lastErr}
	default:
		failure = c.connectionFailure()
	}
	failure.atDeadline = failure.transient && (c.stopAt.IsZero() || !c.client.system.now().Before(c.deadline))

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

// failureSoFar returns the error for a caller of a shared read whose own deadline has passed. The call continues.
func (c *call) failureSoFar() error {
	ended := *c
	ended.deadline = c.client.system.now()
	for _, a := range c.inFlight {
		ended.wasSent = ended.wasSent || a.hasConnection()
		ended.wasQueued = ended.wasQueued || a.startedAt().IsZero()
	}
	return ended.failure(context.Background())
}

// connectionFailure returns the error of a call that has sent nothing.
func (c *call) connectionFailure() Error {
	failure := Error{Kind: ErrUnreachable, Detail: "no endpoint could be reached", cause: c.lastErr}
	if c.wasQueued && c.lastErr == nil {
		failure.Detail = fmt.Sprintf("all %d connections were busy; make fewer concurrent calls, or raise "+
			"Options.MaxConnections", c.client.options.MaxConnections)
	}
	for _, h := range c.hosts {
		if failure.cause == nil && len(h.endpoints()) == 0 {
			failure.cause = h.name.failure()
		}
	}

	failure.transient = c.lacksAddress
	for _, t := range c.targets {
		failure.transient = failure.transient || !t.isExcluded
	}
	return failure
}

// interruption returns the error for a context that has ended, or for a closed client.
func (c *Client) interruption(ctx context.Context) *Error {
	switch {
	case c.lifetime.Err() != nil:
		return closedError()
	case errors.Is(ctx.Err(), context.Canceled):
		return &Error{Kind: ErrCanceled, Detail: "the caller has stopped waiting", cause: ctx.Err()}
	}
	return &Error{Kind: ErrTimeout, Detail: "the deadline has passed", cause: context.DeadlineExceeded}
}
