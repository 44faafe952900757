package quorate

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"
)

func TestRefusedRenewalCancelsTheContextOfTheLock(t *testing.T) {
	node := newNode(t, respond(200, `{"fence":18446744073709551615}`), refuse(412, ErrStaleFence, ErrNotApplied))
	lock, err := newClient(t, Options{}, node).Lock(background, "job", 3*time.Second, 0)
	succeeds(t, err)

	<-lock.Context().Done()
	failsWith(t, lock.Err(), ErrLockLost)
	renewal := node.received()[1].body
	equal(t, "whether the renewal names the fence", strings.Contains(renewal, `"fence":18446744073709551615`), true)

	_, err = lock.Set(background, "k", 1)
	failsWith(t, err, ErrLockLost, ErrNotApplied)
	failsWith(t, lock.Release(background), ErrLockLost)
}

func TestWaitThatIsCancelledBetweenItsCallsGivesUpItsPlace(t *testing.T) {
	ctx, cancel := context.WithCancel(background)
	defer cancel()
	released := make(chan struct{})
	node := newNode(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodDelete {
			respond(200, `{"released":false}`)(w, r)
			close(released)
			return
		}
		refuse(423, ErrLocked, ErrNotApplied)(w, r)
	})
	cancelAfterRefusal := func(a Attempt) {
		if a.Status == 423 {
			cancel()
		}
	}

	_, err := newClient(t, Options{OnAttempt: cancelAfterRefusal}, node).Lock(ctx, "job", time.Hour, time.Hour)
	failsWith(t, err, ErrCanceled)
	<-released
}

func TestShortContextLeavesALockTimeForAnotherNode(t *testing.T) {
	silent, working := newNode(t, staySilent), newNode(t, respond(200, `{"fence":1}`))
	ctx, cancel := context.WithTimeout(background, serverWaitMax)
	defer cancel()

	_, err := newClient(t, Options{}, silent, working).Lock(ctx, "job", time.Hour, time.Hour)
	succeeds(t, err)
}

func TestReleaseDoesNotDependOnItsContext(t *testing.T) {
	expired, cancel := context.WithTimeout(background, 0)
	defer cancel()
	node := newNode(t, respond(200, `{"fence":1,"released":true}`))
	client := newClient(t, Options{}, node)

	lock, err := client.Lock(background, "job", time.Hour, 0)
	succeeds(t, err)
	succeeds(t, lock.Release(expired))

	lock, err = client.Lock(background, "job", time.Hour, 0)
	succeeds(t, err)
	succeeds(t, lock.Release(lock.Context()))
	equal(t, "the requests", len(node.received()), 4)
}

func TestFencedWriteWithoutATTLKeepsThatOfTheKey(t *testing.T) {
	node := newNode(t, respond(200, `{"fence":1,"version":1,"succeeded":true,"results":[{"version":1}]}`))
	client := newClient(t, Options{}, node)
	lock, err := client.Lock(background, "job", time.Hour, 0)
	succeeds(t, err)

	keepsTTL := func(_ any, err error) bool {
		succeeds(t, err)
		requests := node.received()
		return strings.Contains(requests[len(requests)-1].body, `"keep_ttl":true`)
	}
	equal(t, "Set", keepsTTL(lock.Set(background, "k", 1)), true)
	equal(t, "Set with a TTL", keepsTTL(lock.Set(background, "k", 1, TTL(time.Second))), false)

	// The cluster refuses keep_ttl in a transaction.
	equal(t, "Txn", keepsTTL(lock.Txn(background, Txn{Then: []Op{OpSet("k", 1)}})), false)
}

func TestFencedByIsRefusedWhereItWouldNotFence(t *testing.T) {
	node := newNode(t, respond(200, `{"fence":1}`))
	client := newClient(t, Options{}, node)
	lock, err := client.Lock(background, "job", time.Hour, 0)
	succeeds(t, err)

	_, err = client.Set(background, "k", 1, FencedBy(nil))
	failsWith(t, err, ErrInvalid, ErrNotApplied)
	_, err = client.Batch(background, OpSet("k", 1, FencedBy(lock)))
	failsWith(t, err, ErrInvalid, ErrNotApplied)
	_, err = client.Txn(background, Txn{Then: []Op{OpDelete("k", FencedBy(lock))}})
	failsWith(t, err, ErrInvalid, ErrNotApplied)
	failsWith(t, client.SetMany(background, map[string]any{"k": 1}, FencedBy(lock)), ErrInvalid, ErrNotApplied)
	equal(t, "the requests", len(node.received()), 1)
}

func TestLabelMustBeUTF8(t *testing.T) {
	_, err := newClient(t, Options{}, newNode(t, staySilent)).Lock(background, "job", time.Hour, 0, Label("\xff"))
	failsWith(t, err, ErrInvalid, ErrNotApplied)
}
