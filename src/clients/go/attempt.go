package quorate

import (
	"container/list"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

var (
	errAttemptCanceled = errors.New("the attempt was cancelled")
	errAddressRemoved  = errors.New("the address no longer belongs to its name")
)

// attempt is one HTTP request. Once it has left the endpoint's queue, it runs in a goroutine of its own, which sets
// response or err, and then sends the attempt to ended.
type attempt struct {
	request   *request
	endpoint  *endpoint
	createdAt time.Time
	ended     chan<- *attempt

	// These fields come from the call. A background probe has none.
	target     *target
	kind       AttemptKind
	hedgeDelay time.Duration
	wake       signal
	// isForced marks a hedge (an extra attempt, sent because the earlier ones are silent) that was sent although the
	// client's hedge budget was empty.
	isForced bool

	// The endpoint's mutex guards queued and isUnanswered.
	queued       *list.Element
	isUnanswered bool
	// hasSlot is set if the attempt's connection counts towards the connection limit.
	hasSlot bool

	// mutex guards the fields of this paragraph. start is zero while the attempt waits in the queue or for a lookup.
	mutex     sync.Mutex
	start     time.Time
	lastBytes time.Time
	conn      *connection
	canceled  chan struct{}

	// isStreaming is set once the node has accepted a watch.
	isStreaming atomic.Bool

	// isConnected is set once the attempt has a connection. Until then, no node can have received it.
	isConnected bool
	response    *response
	err         error
}

func newAttempt(r *request, to *endpoint, ended chan<- *attempt) *attempt {
	return &attempt{
		request: r, endpoint: to, createdAt: to.host.client.system.now(), ended: ended, canceled: make(chan struct{}),
	}
}

// run dials if conn is nil.
func (a *attempt) run(conn *connection) {
	if conn == nil {
		conn, a.err = a.connect()
	}
	if a.err == nil {
		a.response, a.err = a.use(conn)
	}

	a.endpoint.stopExpecting(a)
	if a.err != nil && a.isCanceled() {
		a.err = errAttemptCanceled
	} else if a.err != nil {
		a.cancel()
	}
	if a.hasSlot {
		a.endpoint.release(nil)
	}

	a.report()
	a.ended <- a
}

// connect returns a new connection.
func (a *attempt) connect() (*connection, error) {
	e := a.endpoint
	if a.startedAt().IsZero() {
		if e.host.name.isOutdated(e.host.client.system.now()) {
			e.host.name.awaitLookup(a.hedgeDelay, a.canceled)
		}
		if a.isCanceled() || !e.start(a) {
			return nil, errAddressRemoved
		}
		a.wake.send()
	}

	ctx, stopDial := context.WithCancel(e.host.client.lifetime)
	dialed := make(chan dialResult, 1)
	go func() {
		defer stopDial()
		conn, err := e.dial(ctx)
		dialed <- dialResult{conn, err}
	}()

	select {
	case result := <-dialed:
		if result.err == nil {
			go result.conn.monitor(e)
		}
		return result.conn, result.err
	case <-a.canceled:
		a.abandonDial(dialed, stopDial)
		return nil, errAttemptCanceled
	}
}

type dialResult struct {
	conn *connection
	err  error
}

// abandonDial lets a dial continue for the pool, which calls that are shorter than a dial could never fill otherwise.
// The dial needs a slot for that, so a silent node cannot collect more dials than the connection limit.
func (a *attempt) abandonDial(dialed <-chan dialResult, stopDial func()) {
	e, system := a.endpoint, a.endpoint.host.client.system
	if !a.hasSlot && !e.takeSlot() {
		stopDial()
		if result := <-dialed; result.err == nil {
			result.conn.close()
		}
		return
	}

	a.hasSlot = false
	timer := system.at(system.now().Add(dialGrace), stopDial)
	go func() {
		defer timer.Stop()
		e.release((<-dialed).conn)
	}()
}

// use sends the request. Afterwards, the connection belongs to the pool or to the stream of a watch, or is closed.
func (a *attempt) use(conn *connection) (*response, error) {
	if a.isConnected = a.setConnection(conn); !a.isConnected {
		conn.close()
		return nil, errAttemptCanceled
	}

	result, isReusable, err := a.exchange(conn)
	switch {
	case err == nil && result.stream != nil:
	case err == nil && isReusable && a.setConnection(nil) && (a.hasSlot || a.endpoint.takeSlot()):
		a.hasSlot = false
		a.endpoint.release(conn)
	default:
		conn.close()
	}
	return result, err
}

// setConnection sets the connection that cancel closes. It returns false if the attempt is already cancelled.
func (a *attempt) setConnection(conn *connection) bool {
	a.mutex.Lock()
	defer a.mutex.Unlock()

	a.conn = conn
	return !a.isCanceled()
}

func (a *attempt) hasConnection() bool {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	return a.conn != nil
}

// cancel interrupts an attempt that has left the queue, or ends its stream.
func (a *attempt) cancel() {
	a.mutex.Lock()
	defer a.mutex.Unlock()

	if a.isCanceled() {
		return
	}
	close(a.canceled)
	if a.conn != nil {
		a.conn.close()
	}
}

// cancelWith blocks until the attempt is cancelled, and cancels it when the context ends.
func (a *attempt) cancelWith(ctx context.Context) {
	select {
	case <-ctx.Done():
		a.cancel()
	case <-a.canceled:
	}
}

func (a *attempt) isCanceled() bool {
	select {
	case <-a.canceled:
		return true
	default:
		return false
	}
}

func (a *attempt) setStart(now time.Time) {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	a.start = now
}

func (a *attempt) startedAt() time.Time {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	return a.start
}

func (a *attempt) lastBytesAt() time.Time {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	return a.lastBytes
}

// recordBytes ends the silence of the attempt, and returns the time.
func (a *attempt) recordBytes() time.Time {
	a.mutex.Lock()
	defer a.mutex.Unlock()

	a.lastBytes = a.endpoint.host.client.system.now()
	return a.lastBytes
}

// recordResponseBytes also ends the silence of the endpoint.
func (a *attempt) recordResponseBytes() { a.endpoint.recordResponseBytes(a, a.recordBytes()) }
