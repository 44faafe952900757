package quorate

import (
	"context"
	"net"
	"time"
)

// system is the clock and the network on which failover depends. The tests replace it, so that they control the time.
type system struct {
	now func() time.Time
	// at runs a function at a time, in another goroutine.
	at     func(time.Time, func()) timer
	lookUp func(ctx context.Context, name string) ([]net.IPAddr, error)
	dial   func(ctx context.Context, network, address string) (net.Conn, error)
}

type timer interface{ Stop() bool }

func realSystem() system {
	return system{
		now:    time.Now,
		at:     func(moment time.Time, f func()) timer { return time.AfterFunc(time.Until(moment), f) },
		lookUp: net.DefaultResolver.LookupIPAddr,
		// An idle client must send nothing, so TCP keep-alives are off.
		dial: (&net.Dialer{KeepAlive: -1}).DialContext,
	}
}

// signal wakes a goroutine. Sending never blocks, and the signals that arrive before the goroutine waits count as one.
type signal chan struct{}

func newSignal() signal { return make(signal, 1) }

func (s signal) send() {
	select {
	case s <- struct{}{}:
	default:
	}
}
