package quorate

import (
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
