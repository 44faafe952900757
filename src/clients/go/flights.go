package quorate

import "sync"

// flight lets the callers of GetOrLoad in one client that wait for the same key share one load, or one wait at the
// cluster. The loading caller has the key's fill lease, and stores its value with a fill: a write with the lease's
// token.
//
// A caller may join after an invalidation has made the running load outdated. It may therefore use the result only if
// the cluster has accepted a fill that was sent after it joined. To ensure that order, the loading caller takes the
// flight out of the table before it sends the fill.
type flight struct {
	// token is the fill token of the latest load, or 0 while a caller only waits for another process.
	token uint64
	done  chan struct{}
	// result may be read once done is closed.
	result flightResult
}

// flightResult is what the callers of a flight get. Its zero value makes them read the key again.
type flightResult struct {
	// A shared result is the value that the cluster has accepted, or the loader's error, which may be ErrAbsent.
	isShared bool
	value    Value
	err      error
	// isAbandoned means that the caller which waited at the cluster has stopped before the other process's load ended.
	// Another caller of the flight must wait there in its place.
	isAbandoned bool
}

// end does nothing for a nil flight, which take returns if the load no longer has one.
func (f *flight) end(result flightResult) {
	if f != nil {
		f.result = result
		close(f.done)
	}
}

// flights is the table of the flights that callers can still join, by key.
type flights struct {
	mutex sync.Mutex
	byKey map[string]*flight
}

// join returns the key's flight. A caller that has created it must wait at the cluster on behalf of the others.
func (t *flights) join(key string) (f *flight, isNew bool) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return t.findOrCreate(key)
}

// beginLoad gives the key's flight to the load with this token. Tokens grow, so an earlier load has lost its lease.
func (t *flights) beginLoad(key string, token uint64) {
	t.mutex.Lock()
	defer t.mutex.Unlock()

	if f, _ := t.findOrCreate(key); token > f.token {
		f.token = token
	}
}

// take removes the key's flight if it still belongs to the load with this token. The caller must end it.
func (t *flights) take(key string, token uint64) *flight {
	t.mutex.Lock()
	defer t.mutex.Unlock()

	f := t.byKey[key]
	if f == nil || f.token != token {
		return nil
	}
	delete(t.byKey, key)
	return f
}

// leave ends the flight that a waiting caller has created, unless a load has claimed it.
func (t *flights) leave(key string, f *flight, result flightResult) {
	t.mutex.Lock()
	defer t.mutex.Unlock()

	if f.token == 0 {
		delete(t.byKey, key)
		f.end(result)
	}
}

func (t *flights) findOrCreate(key string) (f *flight, isNew bool) {
	if f := t.byKey[key]; f != nil {
		return f, false
	}

	if t.byKey == nil {
		t.byKey = map[string]*flight{}
	}
	t.byKey[key] = &flight{done: make(chan struct{})}
	return t.byKey[key], true
}
