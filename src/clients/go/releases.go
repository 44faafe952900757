package quorate

import (
	"context"
	"sync"
	"time"
)

// pendingReleases has the releases of locks that Close waits for. A wait for a lock is pending too, because it needs a
// release if it is cancelled.
type pendingReleases struct {
	mutex     sync.Mutex
	entries   map[*pendingRelease]struct{}
	isClosing bool
}

type pendingRelease struct {
	// cancelWait is nil for the release of an acquired lock.
	cancelWait context.CancelFunc
	ended      chan struct{}
}

// begin registers a release, or a wait that cancelWait ends. A wait must check hasBegunClosing afterwards. The caller
// must call end.
func (p *pendingReleases) begin(cancelWait context.CancelFunc) (end func()) {
	entry := &pendingRelease{cancelWait: cancelWait, ended: make(chan struct{})}

	p.mutex.Lock()
	defer p.mutex.Unlock()
	if p.entries == nil {
		p.entries = map[*pendingRelease]struct{}{}
	}
	p.entries[entry] = struct{}{}

	return func() {
		p.mutex.Lock()
		defer p.mutex.Unlock()
		delete(p.entries, entry)
		close(entry.ended)
	}
}

func (p *pendingReleases) hasBegunClosing() bool {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	return p.isClosing
}

// close cancels the waits, and waits for at most closeWaitMax until all releases have ended.
func (p *pendingReleases) close() {
	p.mutex.Lock()
	p.isClosing = true
	var ends []chan struct{}
	for entry := range p.entries {
		if entry.cancelWait != nil {
			entry.cancelWait()
		}
		ends = append(ends, entry.ended)
	}
	p.mutex.Unlock()

	limit := time.NewTimer(closeWaitMax)
	defer limit.Stop()
	for _, ended := range ends {
		select {
		case <-ended:
		case <-limit.C:
			return
		}
	}
}
