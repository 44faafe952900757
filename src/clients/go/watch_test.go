package quorate

import (
	"net/http"
	"testing"
)

func TestWatchResumesFromTheLastCompleteEvent(t *testing.T) {
	const (
		progress = "event: progress\nid: c1\ndata: {\"age_ms\":0}\n\n"
		put      = "event: put\nid: c2\ndata: {\"key\":\"a\",\"value\":1,\"version\":5}\n\n"
		torn     = "event: put\nid: c3\ndata: {\"key\":\"b\""
		reset    = "event: reset\nid: c4\ndata: {}\n\n"
		end      = "event: end\ndata: {\"type\":\"/problems/not-ready\"}\n\n"
	)
	stall := func(w http.ResponseWriter, r *http.Request) {
		respond(200, progress+put+torn)(w, r)
		w.(http.Flusher).Flush()
		staySilent(w, r)
	}
	node := newNode(t, stall, respond(200, reset+end), refuse(403, ErrForbidden, ""))

	watcher, err := newClient(t, Options{}, node).Watch(background, "")
	succeeds(t, err)
	var events []Event
	for watcher.Next() {
		events = append(events, watcher.Event())
	}

	entry := Entry{Key: "a", Value: Value{JSON, "1"}, Version: 5}
	equal(t, "the events", events, []Event{{Type: EventPut, Entry: entry, Cursor: "c2"}, {Type: EventReset, Cursor: "c4"}})
	failsWith(t, watcher.Err(), ErrForbidden)

	var cursors []string
	for _, request := range node.received() {
		cursors = append(cursors, request.header.Get("Last-Event-ID"))
	}
	equal(t, "the cursors", cursors, []string{"", "c2", "c4"})
}

func TestCloseEndsAWatchWithoutAnError(t *testing.T) {
	node := newNode(t, respond(200, "event: progress\nid: c1\ndata: {}\n\n"), staySilent)
	watcher, err := newClient(t, Options{}, node).Watch(background, "")
	succeeds(t, err)

	go watcher.Close()
	equal(t, "whether there is an event", watcher.Next(), false)
	succeeds(t, watcher.Err())
}

func TestWatchStartsAfterASavedCursor(t *testing.T) {
	node := newNode(t, respond(200, "event: progress\nid: c2\ndata: {}\n\n"))
	client := newClient(t, Options{}, node)
	watcher, err := client.WatchAfter(background, "", "c1")
	succeeds(t, err)
	defer watcher.Close()
	equal(t, "the cursor", node.received()[0].header.Get("Last-Event-ID"), "c1")

	_, err = client.WatchAfter(background, "", "c1\n")
	failsWith(t, err, ErrInvalid)
}

func TestShortCallOpensAnIdleWatch(t *testing.T) {
	progress := make(chan string, 1)
	defer close(progress)
	node := newNode(t, func(w http.ResponseWriter, r *http.Request) {
		w.(http.Flusher).Flush()
		w.Write([]byte(<-progress))
	})
	s := simulate(t, Options{Endpoints: []string{firstIP}, Timeout: 240 * ms}, map[string]*fakeNode{firstIP: node})
	opened := inBackground(func() error {
		_, err := s.Watch(background, "")
		return err
	})

	// After the headers, the hedge is due 500 ms later, which is beyond the ordinary deadline.
	s.awaitTimer(580 * ms)
	s.advanceTo(579 * ms)
	progress <- "event: progress\nid: c1\ndata: {}\n\n"
	succeeds(t, <-opened)
}
