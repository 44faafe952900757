package quorate

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"
)

// Lock is a distributed lock that the client renews until it is released or lost. It is safe for concurrent use.
type Lock struct {
	client *Client
	name   string
	owner  string
	ttl    time.Duration
	fence  uint64

	ctx    context.Context
	cancel context.CancelFunc

	mutex      sync.Mutex
	lost       *Error
	isReleased bool

	releaseOnce sync.Once
	releaseErr  error
}

// Lock acquires the lock with this name, and waits for at most wait if another owner has it. It then fails with
// ErrLocked. Waiters get the lock in the order of their arrival. The lock expires ttl after its last renewal, so it is
// freed even if this process crashes.
//
// The context limits only the acquisition. The lock is renewed until Release is called. Lock takes the option Label.
func (c *Client) Lock(ctx context.Context, name string, ttl, wait time.Duration, options ...LockOption) (*Lock, error) {
	if name == "" || ttl < time.Millisecond {
		return nil, invalidWrite("a lock needs a name and a TTL of at least 1ms, but has %q and %v", name, ttl)
	}
	owner, err := newOwner(options)
	if err != nil {
		return nil, err
	}
	l := &Lock{client: c, name: name, owner: owner, ttl: ttl}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	end := c.releases.begin(cancel)
	if c.releases.hasBegunClosing() {
		end()
		return nil, withOutcome(closedError(), ErrNotApplied)
	}

	start, needsRelease, err := l.wait(ctx, wait)
	if c.releases.hasBegunClosing() {
		err = withOutcome(closedError(), ErrUnknownOutcome)
	}
	if err != nil && needsRelease {
		go func() {
			defer end()
			l.cancelWait()
		}()
		return nil, err
	}
	end()
	if err != nil {
		return nil, err
	}

	l.ctx, l.cancel = context.WithCancel(c.lifetime)
	go l.keepRenewed(start)
	return l, nil
}

// wait makes calls until the owner has the lock, and returns the moment from which its TTL counts. needsRelease is true
// if the owner has or may have the lock, or a place in its queue.
func (l *Lock) wait(ctx context.Context, wait time.Duration) (start time.Time, needsRelease bool, err error) {
	// A wait delays the call's hedge, so the first call leaves half of the context's time for another node.
	waitUntil, callWaitMax := time.Now().Add(wait), serverWaitMax
	if deadline, ok := ctx.Deadline(); ok {
		callWaitMax = shorter(callWaitMax, time.Until(deadline)/2)
	}

	for hasPlace := false; ; callWaitMax = serverWaitMax {
		left := time.Until(waitUntil)
		isLast := left <= 0 || left <= callWaitMax
		start, err = l.acquire(ctx, shorter(left, callWaitMax), !isLast)
		if err == nil || errors.Is(err, ErrUnknownOutcome) {
			return start, true, err
		}

		// ErrStaleFence means that a slow acquisition had expired before its first renewal, so the lock is
		// requested again.
		if !errors.Is(err, ErrLocked) && !errors.Is(err, ErrStaleFence) {
			return start, hasPlace, err
		}

		// Only a last call ends the wait, because any other one leaves the owner a place in the queue.
		if isLast && !time.Now().Before(waitUntil) {
			return start, false, err
		}
		hasPlace = !isLast
	}
}

// Fence returns the fencing token, which is greater than those of all earlier owners.
func (l *Lock) Fence() uint64 { return l.fence }

// Context returns a context that is cancelled when the lock is lost or released. Run the protected work in it.
func (l *Lock) Context() context.Context { return l.ctx }

// Err returns ErrLockLost, with the reason, if the lock was lost before its release. Otherwise it returns nil.
func (l *Lock) Err() error {
	if l.client.lifetime.Err() != nil {
		l.markLost(l.client.interruption(l.ctx))
	}

	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.lost == nil {
		return nil
	}
	return l.lost
}

// Set is Client.Set, atomically with a check of the lock. It fails with ErrLockLost if the lock was lost.
// Without the option TTL, the key keeps the TTL that it has.
func (l *Lock) Set(ctx context.Context, key string, value any, options ...Option) (Written, error) {
	return l.client.Set(ctx, key, value, append(append([]Option{}, options...), FencedBy(l))...)
}

// Txn is Client.Txn, atomically with a check of the lock. It fails with ErrLockLost if the lock was lost.
// An OpSet replaces the TTL of its key, because the HTTP API cannot keep a TTL in a transaction.
func (l *Lock) Txn(ctx context.Context, txn Txn) (TxnResult, error) {
	txn.FencedBy = l
	return l.client.Txn(ctx, txn)
}

// Release stops the renewals and frees the lock. It fails with ErrLockLost if the lock was lost before. After any
// other error, the lock expires within its TTL. A second call only returns the same result.
//
// Release ignores the context's deadline and cancellation, because a deferred call often runs after the context has
// ended, and the lock would then stay for its whole TTL. It takes at most Options.Timeout.
func (l *Lock) Release(context.Context) error {
	l.releaseOnce.Do(func() { l.releaseErr = l.release() })
	return l.releaseErr
}

func (l *Lock) release() error {
	end := l.client.releases.begin(nil)
	defer end()

	l.mutex.Lock()
	l.isReleased = true
	l.mutex.Unlock()

	// A lock that counts as lost may still have this owner, so it is released in any case. A renewal in flight is
	// harmless, because it names the fencing token.
	l.cancel()
	wasOwner, err := l.sendRelease(l.request(http.MethodDelete))

	l.mutex.Lock()
	defer l.mutex.Unlock()
	if err == nil && !wasOwner && l.lost == nil {
		l.lost = l.lossError(errors.New("it had expired or was deleted"))
	}
	if l.lost != nil {
		return l.lost
	}
	return err
}

// acquire makes one call for the lock, and returns the moment from which its TTL counts. That is the start of the
// call, because a replayed response does not show when it was executed. With keepPlace, the owner keeps its place
// in the lock's queue for the next call.
func (l *Lock) acquire(ctx context.Context, wait time.Duration, keepPlace bool) (time.Time, error) {
	r := l.request(http.MethodPut)
	r.setWait(wait)
	if keepPlace {
		r.query.Set("keep_place", "true")
	}
	if err := r.setBody(object{"owner": l.owner, "ttl_ms": milliseconds(l.ttl)}); err != nil {
		return time.Time{}, err
	}

	start := time.Now()
	body, err := fetch[lockBody](ctx, l.client, r)
	if err != nil {
		return start, err
	}
	l.fence = *body.Fence
	if time.Since(start) <= l.ttl/3 {
		return start, nil
	}

	// The acquisition was slow, so little of the TTL may be left, and the lock is renewed at once. If the renewal
	// fails, this owner may still have the lock, unless the failure shows that the lock has expired.
	start = time.Now()
	if err = l.renew(ctx); err != nil && !errors.Is(err, ErrStaleFence) {
		err = withOutcome(err, ErrUnknownOutcome)
	}
	return start, err
}

// keepRenewed renews the lock after each third of its TTL. start is the moment from which the TTL counts.
func (l *Lock) keepRenewed(start time.Time) {
	for sleep(l.ctx, time.Until(start.Add(l.ttl/3))) {
		var err error
		if start, err = l.renewBefore(start.Add(l.ttl)); err != nil {
			l.markLost(err)
			return
		}
	}
}

// renewBefore retries until the lock expires, and returns the start of the call that has succeeded.
func (l *Lock) renewBefore(expiry time.Time) (time.Time, error) {
	ctx, cancel := context.WithDeadline(l.ctx, expiry)
	defer cancel()

	for waits := 0; ; waits++ {
		start := time.Now()
		err := l.renew(ctx)

		var refusal *Error
		if !errors.As(err, &refusal) || !refusal.transient || !sleep(ctx, longer(backoff(waits), refusal.RetryAfter)) {
			return start, err
		}
	}
}

func (l *Lock) renew(ctx context.Context) error {
	r := l.request(http.MethodPut)
	r.isUrgent = true
	if err := r.setBody(object{"owner": l.owner, "ttl_ms": milliseconds(l.ttl), "fence": l.fence}); err != nil {
		return err
	}

	_, err := fetch[lockBody](ctx, l.client, r)
	return err
}

// cancelWait gives up the lock or the place that a wait may have got. The release can overtake an attempt of the wait,
// so its header makes the leader refuse such an attempt. If the release fails, the place and the lock expire.
func (l *Lock) cancelWait() {
	r := l.request(http.MethodDelete)
	r.header.Set(headerCancelledWait, "true")
	_, _ = l.sendRelease(r)
}

func (l *Lock) sendRelease(r *request) (wasOwner bool, err error) {
	r.isUrgent = true
	r.query.Set("owner", l.owner)

	body, err := fetch[releasedBody](l.client.lifetime, l.client, r)
	return err == nil && *body.Released, err
}

func (l *Lock) request(method string) *request {
	return l.client.lockRequest(classWrite, method, l.name)
}

// lockRequest returns a request for a lock. The cluster stores a lock in the slot of the key "lock:NAME".
func (c *Client) lockRequest(class class, method, name string) *request {
	key := "lock:" + name
	r := newRequest(class, method, c.namespacePath("locks")+"/"+escapeLockName(name))
	r.routingKey = &key
	return r
}

// escapeLockName also escapes dots, so that the names "." and ".." do not look like steps of a path.
func escapeLockName(name string) string { return strings.ReplaceAll(url.PathEscape(name), ".", "%2E") }

func (l *Lock) markLost(reason error) {
	l.mutex.Lock()
	defer l.mutex.Unlock()

	if l.lost == nil && !l.isReleased {
		l.lost = l.lossError(reason)
	}
	l.cancel()
}

// lossError does not wrap its reason, whose outcome would be mistaken for that of a fenced write.
func (l *Lock) lossError(reason error) *Error {
	return &Error{Kind: ErrLockLost, Detail: fmt.Sprintf("the lock %q was lost: %v", l.name, withOutcome(reason, ""))}
}

// doFenced makes a call with the fencing token of a lock, or without one if the lock is nil.
func (c *Client) doFenced(ctx context.Context, r *request, lock *Lock) (*response, error) {
	if lock == nil {
		return c.do(ctx, r)
	}
	if err := lock.Err(); err != nil {
		return nil, withOutcome(err, ErrNotApplied)
	}

	r.header.Set(headerFence, escapeLockName(lock.name)+"="+strconv.FormatUint(lock.fence, 10))
	if namespace := lock.client.options.Namespace; namespace != c.options.Namespace {
		r.header.Set(headerFenceNamespace, url.PathEscape(namespace))
	}
	response, err := c.do(ctx, r)

	// The refusal is wrapped, so that the error also matches ErrStaleFence.
	var refusal *Error
	if errors.As(err, &refusal) && refusal.Kind == ErrStaleFence {
		lock.markLost(refusal)
		lost := lock.lossError(errors.New("a fenced write was refused"))
		lost.Status, lost.Outcome, lost.cause = refusal.Status, refusal.Outcome, withOutcome(refusal, "")
		return nil, lost
	}
	return response, err
}

type lockBody struct {
	Fence *uint64 `json:"fence"`
}

func (b lockBody) isComplete() bool { return b.Fence != nil }

type releasedBody struct {
	Released *bool `json:"released"`
}

func (b releasedBody) isComplete() bool { return b.Released != nil }
