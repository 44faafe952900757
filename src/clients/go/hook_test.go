package quorate

import (
	"sync"
	"testing"
)

// recordAttempts returns a hook that appends each attempt, without its duration and address.
func recordAttempts(t *testing.T, attempts *[]Attempt) func(Attempt) {
	var mutex sync.Mutex
	return func(a Attempt) {
		mutex.Lock()
		defer mutex.Unlock()

		equal(t, "whether the duration is positive", a.Duration > 0, true)
		equal(t, "the address", "http://"+a.Address, a.Endpoint)
		a.Duration, a.Address = 0, ""
		*attempts = append(*attempts, a)
	}
}

func TestHookReportsProbesFailuresAndRetries(t *testing.T) {
	broken, refusing := newNode(t, breakConnection), newNode(t, refuse(503, ErrNoLeader, ErrNotApplied))
	healthy := newNode(t, respond(200, counterResponse))
	var attempts []Attempt
	client := newClient(t, Options{OnAttempt: recordAttempts(t, &attempts)}, broken, refusing, healthy)

	_, err := client.Increment(background, "n", 1)
	succeeds(t, err)
	equal(t, "the attempts", attempts, []Attempt{
		{Endpoint: broken.URL, Kind: AttemptFirst, Result: AttemptResponded, Status: 200, IsProbe: true},
		{Endpoint: broken.URL, Kind: AttemptFirst, Result: AttemptFailed},
		{Endpoint: refusing.URL, Kind: AttemptRetry, Result: AttemptResponded, Status: 503},
		{Endpoint: healthy.URL, Kind: AttemptRetry, Result: AttemptResponded, Status: 200},
	})
}

func TestPanicOfTheHookDoesNotAffectTheCall(t *testing.T) {
	options := Options{OnAttempt: func(Attempt) { panic("a broken hook") }}
	_, err := newClient(t, options, newNode(t, respond(200, counterResponse))).Get(background, "n")
	succeeds(t, err)
}
