package quorate

import (
	"net/http"
	"testing"
	"time"
)

func TestExpiredWriteFailsAsUnknownAndCorrectsTheNextOne(t *testing.T) {
	node := newNode(t, refuse(410, ErrRequestExpired, "", headerClusterTime, "5000000"), respond(200, counterResponse))
	client := newClient(t, Options{}, node)

	_, err := client.Increment(background, "n", 1)
	failsWith(t, err, ErrRequestExpired, ErrUnknownOutcome)
	equal(t, "the attempts", len(node.received()), 1)

	_, err = client.Increment(background, "n", 1)
	succeeds(t, err)
	equal(t, "the start of the next validity", node.received()[1].header.Get(headerValidUntil)[:3], "500")
}

func TestSlowResponseReplacesTheEstimateOnlyIfAWriteHasExpired(t *testing.T) {
	expired := problem{Type: "/problems/request-expired"}.toError(http.StatusGone, nil)
	for name, test := range map[string]struct {
		response   response
		expectedMs int64
	}{
		"success":        {response{}, 1},
		"410":            {response{refusal: expired}, 2},
		"410 in a batch": {response{body: []opResult{{}, {refusal: expired}}}, 2},
	} {
		client := newClient(t, Options{})
		sentAt := time.Now().Add(-2 * clockSampleMax)
		client.clock.set(1, sentAt)

		call, to := client.newCall(newRequest(classWrite, http.MethodPost, "/"), timing{}), client.given[0].endpoints()[0]
		test.response.endpoint, test.response.sentAt, test.response.clusterTimeMs = to, sentAt, 2
		slow := &attempt{target: call.targetOf(to), response: &test.response}
		call.inFlight = []*attempt{slow}
		call.settles(slow)
		equal(t, "the estimate after a slow "+name, client.clock.timeMs, test.expectedMs)
	}
}

func TestWriteProbesFirstIfTheEstimateIsOutdated(t *testing.T) {
	for name, test := range map[string]struct {
		monotonicAge, wallAge time.Duration
		probes                int
	}{
		"recent":                  {30 * time.Second, 30 * time.Second, 0},
		"old":                     {61 * time.Second, 61 * time.Second, 1},
		"in the future":           {-2 * time.Minute, -2 * time.Minute, 1},
		"machine has slept":       {0, 2 * time.Second, 1},
		"wall clock was set back": {0, -2 * time.Second, 1},
	} {
		node := newNode(t, respond(200, counterResponse))
		client := newClient(t, Options{}, node)
		now := time.Now()
		client.clock.set(1, now.Add(-test.monotonicAge))
		client.clock.sentAtWall = now.Add(-test.wallAge).Round(0)

		for i := 0; i < 2; i++ {
			_, err := client.Increment(background, "n", 1)
			succeeds(t, err)
		}
		equal(t, name+": the probes", len(node.probes), test.probes)
	}
}
