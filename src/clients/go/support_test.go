package quorate

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

const (
	fakeClusterTime = "1000000"
	counterResponse = `{"version":1,"value":7}`
	// Port 1 is outside the range of free ports, so no other test can listen on it.
	closedEndpoint = "127.0.0.1:1"
)

var background = context.Background()

type received struct {
	method, uri, body string
	header            http.Header
}

// fakeNode serves /readyz, and passes each other request to the next of its handlers. The last handler repeats.
type fakeNode struct {
	*httptest.Server
	mutex            sync.Mutex
	requests, probes []received
	// notReady makes /readyz respond with 503.
	notReady atomic.Bool
}

func newNode(t *testing.T, handlers ...http.HandlerFunc) *fakeNode {
	node := &fakeNode{}
	node.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(bytes.NewReader(body))
		request := received{r.Method, r.RequestURI, string(body), r.Header}

		node.mutex.Lock()
		handler := respond(200, "", headerClusterTime, fakeClusterTime, headerClusterID, "ours")
		if r.URL.Path == "/readyz" {
			node.probes = append(node.probes, request)
			if node.notReady.Load() {
				handler = refuse(503, ErrNotReady, "")
			}
		} else {
			handler = handlers[len(handlers)-1]
			if len(node.requests) < len(handlers) {
				handler = handlers[len(node.requests)]
			}
			node.requests = append(node.requests, request)
		}
		node.mutex.Unlock()
		handler(w, r)
	}))
	t.Cleanup(node.Close)
	return node
}

func (n *fakeNode) received() []received {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	return append([]received{}, n.requests...)
}

func (n *fakeNode) probeCount() int {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	return len(n.probes)
}

// respond returns a handler with a fixed response. The headers are pairs of a name and a value.
func respond(status int, body string, headers ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		for i := 0; i < len(headers); i += 2 {
			w.Header().Set(headers[i], headers[i+1])
		}
		w.WriteHeader(status)
		io.WriteString(w, body)
	}
}

func refuse(status int, kind Kind, outcome Outcome, headers ...string) http.HandlerFunc {
	body := fmt.Sprintf(`{"type":"/problems/%s","outcome":"%s"}`, string(kind), string(outcome))
	return respond(status, body, headers...)
}

// sentOp is an operation of a batch that a node has received.
type sentOp struct{ Op, Key string }

func sentOps(body string) []sentOp {
	var batch struct{ Operations []sentOp }
	_ = json.Unmarshal([]byte(body), &batch) // Any other body has no operations.
	return batch.Operations
}

// respondToEach returns a handler for a batch. The function returns the result of one operation.
func respondToEach(resultOf func(sentOp) string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		var results []string
		for _, op := range sentOps(string(body)) {
			results = append(results, resultOf(op))
		}
		respond(200, `{"results":[`+strings.Join(results, ",")+"]}")(w, r)
	}
}

func staySilent(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }

func breakConnection(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }

// newClient returns a client that never hedges (sends another attempt because of silence), unless the
// options have a hedge delay.
func newClient(t *testing.T, options Options, nodes ...*fakeNode) *Client {
	for _, node := range nodes {
		options.Endpoints = append(options.Endpoints, node.URL)
	}
	options.HedgeDelay = orDefault(options.HedgeDelay, time.Hour)
	return openClient(t, options)
}

// openClient returns a client that is closed when the test ends.
func openClient(t *testing.T, options Options) *Client {
	client, err := New(options)
	succeeds(t, err)
	t.Cleanup(client.Close)
	return client
}

func equal[T any](t *testing.T, subject string, actual, expected T) {
	t.Helper()
	if !reflect.DeepEqual(actual, expected) {
		t.Errorf("%s: expected %v, got %v", subject, expected, actual)
	}
}

func succeeds(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func failsWith(t *testing.T, err error, targets ...error) {
	t.Helper()
	for _, target := range targets {
		if !errors.Is(err, target) {
			t.Errorf("expected an error that matches %q, got %v", target, err)
		}
	}
}
