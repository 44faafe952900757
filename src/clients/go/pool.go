// This file limits the connections to an endpoint, and queues the attempts that find none free.

package quorate

import (
	"container/list"
	"time"
)

// pool has the connections of an endpoint, whose mutex guards it. A slot is the right to have one connection within
// Options.MaxConnections.
type pool struct {
	// slots counts the connections that are idle, being dialled or in use, except those of requests without a limit.
	slots int
	// idle has the most recently used connection last. It is empty while queue is not.
	idle []*connection
	// queue has the waiting attempts, oldest first.
	queue list.List
	// nextWakeAt limits how often an endpoint that alternates between failures and successes wakes its whole queue.
	nextWakeAt time.Time
}

// submit runs an attempt with an idle connection or a new one, or else queues it.
func (e *endpoint) submit(a *attempt) {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	p, now := &e.pool, a.createdAt

	for len(p.idle) > 0 && now.Sub(p.idle[0].idleSince) > idleTimeout {
		e.discardIdleLocked(0)
	}

	a.hasSlot = a.request.obeysConnectionLimit()
	switch last := len(p.idle) - 1; {
	case last >= 0:
		conn := p.idle[last]
		p.idle, conn.idleSince = p.idle[:last], time.Time{}
		if !a.hasSlot {
			p.slots--
		}
		e.dispatchLocked(a, conn, now)
	case !a.hasSlot || e.takeSlotLocked():
		e.dispatchLocked(a, nil, now)
	default:
		a.queued = p.queue.PushBack(a)
	}
}

// dispatchLocked runs an attempt, which dials if conn is nil. An attempt that needs a lookup first starts after that.
func (e *endpoint) dispatchLocked(a *attempt, conn *connection, now time.Time) {
	if conn != nil || !(e.isRemoved || e.host.name.isOutdated(now)) {
		e.startLocked(a, now)
	}
	go a.run(conn)
}

// start starts an attempt that has waited for a lookup. It returns false if the address was removed.
func (e *endpoint) start(a *attempt) bool {
	e.mutex.Lock()
	defer e.mutex.Unlock()

	if !e.isRemoved {
		e.startLocked(a, e.host.client.system.now())
	}
	return !e.isRemoved
}

// dequeue returns false if the attempt is not in the queue.
func (e *endpoint) dequeue(a *attempt) bool {
	e.mutex.Lock()
	defer e.mutex.Unlock()

	if a.queued == nil {
		return false
	}
	e.pool.queue.Remove(a.queued)
	a.queued = nil
	return true
}

// wakeQueueLocked lets the queued attempts move to another endpoint. Each also checks that once in a hedge delay.
func (e *endpoint) wakeQueueLocked() {
	now := e.host.client.system.now()
	if e.pool.queue.Len() == 0 || (now.Before(e.pool.nextWakeAt) && !e.isRemoved) {
		return
	}

	e.pool.nextWakeAt = now.Add(e.host.client.options.HedgeDelay)
	for element := e.pool.queue.Front(); element != nil; element = element.Next() {
		element.Value.(*attempt).wake.send()
	}
}

func (e *endpoint) takeSlot() bool {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	return e.takeSlotLocked()
}

func (e *endpoint) takeSlotLocked() bool {
	if e.pool.slots >= e.host.client.options.MaxConnections {
		return false
	}
	e.pool.slots++
	return true
}

// release returns a slot, with its connection unless that is nil. The oldest queued attempt gets both.
func (e *endpoint) release(conn *connection) {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	p, client := &e.pool, e.host.client

	isClosed := e.isRemoved || client.lifetime.Err() != nil
	if conn != nil && isClosed {
		conn.close()
	} else if conn != nil {
		go conn.monitor(e)
	}

	switch {
	case isClosed || (conn == nil && p.queue.Len() == 0):
		p.slots--
	case p.queue.Len() == 0:
		conn.idleSince = client.system.now()
		p.idle = append(p.idle, conn)
	default:
		a := p.queue.Remove(p.queue.Front()).(*attempt)
		a.queued = nil
		e.dispatchLocked(a, conn, client.system.now())
		a.wake.send()
	}
}

func (e *endpoint) discardIfIdle(conn *connection) {
	e.mutex.Lock()
	defer e.mutex.Unlock()

	for i := 0; !conn.idleSince.IsZero(); i++ {
		if e.pool.idle[i] == conn {
			e.discardIdleLocked(i)
		}
	}
}

func (e *endpoint) discardIdleLocked(index int) {
	p := &e.pool
	conn := p.idle[index]
	p.idle, conn.idleSince = append(p.idle[:index], p.idle[index+1:]...), time.Time{}
	p.slots--
	conn.close()
}

// remove closes the idle connections. The attempts in flight continue, and the queued ones move to other endpoints.
func (e *endpoint) remove() {
	e.mutex.Lock()
	defer e.mutex.Unlock()

	e.isRemoved = true
	for len(e.pool.idle) > 0 {
		e.discardIdleLocked(len(e.pool.idle) - 1)
	}
	e.wakeQueueLocked()
}
