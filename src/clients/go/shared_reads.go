// This file lets concurrent reads share a request. A read goes at once, as a GET, unless several like it are in flight.
// Later reads then gather, and leave as one batch when one of those requests ends, or after gatherMax. A read joins
// only a request that has not been sent, so it stays linearizable.
//
// The batch yields only hits and misses. For any other result, the caller sends its GET after all, and so gets what
// it would have got alone.

package quorate

import (
	"context"
	"errors"
	"net/http"
	"sync"
)

// sharedReads has the reads of a client that are in flight or gathering.
type sharedReads struct {
	// mutex also guards each lane, and the fields readers and waiting of each sharedRequest.
	mutex sync.Mutex
	// lanes has no lane without a request in flight.
	lanes map[laneKey]*lane
}

// laneKey is what the reads of one request have in common.
type laneKey struct {
	consistency Consistency
	secret      string
	// host is nil without discovery, because all reads then prefer the same node.
	host *host
}

// lane counts the requests of the reads that may share one.
type lane struct {
	key       laneKey
	inFlight  int
	gathering *sharedRequest
}

// sharedRequest is one batch of reads. It runs in a goroutine of its own, because any of its callers may leave.
type sharedRequest struct {
	readers []*reader
	// waiting counts the callers that have not left. The last one cancels the request.
	waiting int
	cancel  context.CancelFunc
	// departure ends the gathering at the latest.
	departure timer
	// inquiries lets a caller whose deadline has passed get the error that the call has so far.
	inquiries chan chan<- error
	// done is closed when the readers have their results.
	done chan struct{}
}

// reader is one read of a key.
type reader struct {
	key         string
	consistency Consistency
	token       Token
	// hosts is the order of preference.
	hosts []*host
	timing

	// hasLeft is set if the caller has stopped waiting for its shared request.
	hasLeft bool
	// shared is the result from that request. It stays zero if the read must be sent alone.
	shared readResult
}

// readResult is an entry or an error. After a hit or a miss, responder is the endpoint that has served the read.
type readResult struct {
	entry     Entry
	responder *endpoint
	err       error
}

// read reads a key with a hedged call, which it may share with other reads.
func (c *Client) read(ctx context.Context, key string, consistency Consistency) readResult {
	r := &reader{key: key, consistency: consistency, timing: c.timingOf(ctx, classRead, 0)}

	var err error
	if r.token, err = c.options.Token.current(ctx, r.deadline); err != nil {
		return readResult{err: err}
	}
	r.hosts = c.preference(&r.key)
	if c.options.DisableSharedReads || ctx.Err() != nil {
		return c.readAlone(ctx, r, r.timing)
	}

	l, shared := c.enterLane(r)
	if shared == nil {
		defer c.leaveLane(l)
		return c.readAlone(ctx, r, r.timing)
	}

	if result := c.awaitShared(ctx, shared, r); result.responder != nil || result.err != nil {
		return result
	}
	return c.readAlone(ctx, r, c.timingUntil(r.deadline))
}

func (c *Client) readAlone(ctx context.Context, r *reader, times timing) readResult {
	get := c.keyRequest(classRead, http.MethodGet, r.key).with(r.consistency)
	get.token, get.hosts, get.decode = r.token, r.hosts, decodeAs[entryBody]

	response, err := c.start(ctx, get, times)
	switch {
	case err == nil:
		return readResult{entry: response.body.(entryBody).entry(), responder: response.endpoint}
	case errors.Is(err, ErrMiss):
		return readResult{responder: response.endpoint, err: err}
	}
	return readResult{err: err}
}

// enterLane returns the request that the read has joined. If that is nil, the caller must send the read at once, and
// then call leaveLane.
func (c *Client) enterLane(r *reader) (*lane, *sharedRequest) {
	key := laneKey{consistency: r.consistency}
	if r.token.reveal != nil {
		key.secret = r.token.reveal()
	}
	if c.options.Discovery {
		key.host = firstHealthy(r.hosts, r.start)
	}

	s := &c.sharedReads
	s.mutex.Lock()
	defer s.mutex.Unlock()

	l := s.lanes[key]
	if l == nil {
		l = &lane{key: key}
		s.lanes[key] = l
	}
	if l.gathering == nil && l.inFlight < readsBeforeSharing {
		l.inFlight++
		return l, nil
	}

	if l.gathering == nil {
		l.gathering = c.newSharedRequest(l)
	}
	shared := l.gathering
	shared.readers = append(shared.readers, r)
	shared.waiting++
	if len(shared.readers) == sharedReadsMax {
		c.departLocked(l)
	}
	return l, shared
}

func (c *Client) newSharedRequest(l *lane) *sharedRequest {
	shared := &sharedRequest{inquiries: make(chan chan<- error), done: make(chan struct{})}
	shared.departure = c.system.at(c.system.now().Add(gatherMax), func() {
		c.sharedReads.mutex.Lock()
		defer c.sharedReads.mutex.Unlock()

		if l.gathering == shared {
			c.departLocked(l)
		}
	})
	return shared
}

// leaveLane records the end of a request, which the gathered reads replace.
func (c *Client) leaveLane(l *lane) {
	s := &c.sharedReads
	s.mutex.Lock()
	defer s.mutex.Unlock()

	l.inFlight--
	if l.gathering != nil {
		c.departLocked(l)
	}
	if l.inFlight == 0 {
		delete(s.lanes, l.key)
	}
}

// departLocked ends the gathering, and sends its reads.
func (c *Client) departLocked(l *lane) {
	shared := l.gathering
	l.gathering = nil
	shared.departure.Stop()

	// A single read is cheaper as a GET.
	if shared.waiting < 2 {
		close(shared.done)
		return
	}

	readers := make([]*reader, 0, shared.waiting)
	for _, r := range shared.readers {
		if !r.hasLeft {
			readers = append(readers, r)
		}
	}

	// The call itself notices when the client is closed.
	ctx, cancel := context.WithCancel(context.Background())
	shared.cancel = cancel
	l.inFlight++
	go func() {
		defer cancel()
		c.sendShared(ctx, readers, shared.inquiries)
		c.leaveLane(l)
		close(shared.done)
	}()
}

// sendShared makes one call for the readers, and gives them their results.
func (c *Client) sendShared(ctx context.Context, readers []*reader, inquiries chan chan<- error) {
	first := readers[0]
	ops, deadline, hedgeDelay := make([]Op, len(readers)), first.deadline, first.hedgeDelay
	for i, r := range readers {
		ops[i] = OpGet(r.key)
		deadline, hedgeDelay = later(deadline, r.deadline), shorter(hedgeDelay, r.hedgeDelay)
	}
	times := c.timingUntil(deadline)
	times.hedgeDelay = hedgeDelay

	batch, err := c.batchRequest(ops)
	if err != nil {
		return
	}
	batch.with(first.consistency).query.Set("shared", "true")
	batch.token, batch.hosts, batch.inquiries = first.token, first.hosts, inquiries

	response, err := c.start(ctx, batch, times)
	if err != nil {
		failShared(readers, err)
		return
	}

	for i, result := range response.body.([]opResult) {
		if r := readers[i]; result.refusal == nil {
			r.shared = readResult{entry: result.toResult(ops[i]).Entry, responder: response.endpoint}
		} else if result.refusal.Kind == ErrMiss {
			r.shared = readResult{responder: response.endpoint, err: result.refusal}
		}
	}
}

// failShared passes on a failure that the call has retried for as long as it could. Any other may concern only the
// batch, so the readers go alone.
func failShared(readers []*reader, err error) {
	var failure *Error
	if !errors.As(err, &failure) || !failure.transient {
		return
	}

	for _, r := range readers {
		own := *failure
		r.shared.err = &own
	}
}

// awaitShared returns the zero result if the read must be sent alone.
func (c *Client) awaitShared(ctx context.Context, shared *sharedRequest, r *reader) readResult {
	expired := newSignal()
	timer := c.system.at(r.deadline, expired.send)
	defer timer.Stop()

	select {
	case <-shared.done:
		return r.shared
	case <-expired:
	case <-ctx.Done():
	}

	defer c.abandon(shared, r)
	if errors.Is(ctx.Err(), context.Canceled) {
		return readResult{err: c.interruption(ctx)}
	}

	// Alone, the read would have failed with its latest refusal, or as unreachable, or with a timeout.
	failure := make(chan error, 1)
	select {
	case shared.inquiries <- failure:
		return readResult{err: <-failure}
	case <-shared.done:
		return r.shared
	}
}

func (c *Client) abandon(shared *sharedRequest, r *reader) {
	c.sharedReads.mutex.Lock()
	defer c.sharedReads.mutex.Unlock()

	r.hasLeft = true
	if shared.waiting--; shared.waiting == 0 && shared.cancel != nil {
		shared.cancel()
	}
}
