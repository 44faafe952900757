package quorate

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"
)

// streamEvent is a server-sent event of the change feed. Its cursor is the position from which a watch can resume.
type streamEvent struct {
	name   string
	cursor string
	data   []byte
}

// eventBody is the data of an event. Large means that the value was left out because of its size. AgeMs, in a
// progress event, means that all changes up to that long ago have been sent.
type eventBody struct {
	entryBody
	Large bool  `json:"large"`
	AgeMs int64 `json:"age_ms"`
}

// body fails with ErrDecode. The event has arrived completely, so resuming would only bring it again.
func (e *streamEvent) body() (body eventBody, err error) {
	if err := parseDocument(e.data, &body); err != nil {
		const format = "the watch cannot read the event %.100q: upgrade the nodes, or resume after its cursor %q"
		return body, &Error{Kind: ErrDecode, Detail: fmt.Sprintf(format, e.data, e.cursor), cause: err}
	}
	return body, nil
}

// eventStream parses the response of a watch. It reads only on demand, so the time that the application spends on
// an event does not count as silence.
type eventStream struct {
	body   io.Reader
	lines  *bufio.Reader
	cancel context.CancelFunc
	// first is the event that has completed the opening, until next returns it.
	first  *streamEvent
	isOpen bool
}

// openEventStream waits for the first cursor, without which the watch could not resume.
func openEventStream(body io.Reader, cancel context.CancelFunc) (*eventStream, error) {
	s := &eventStream{body: body, cancel: cancel}
	s.lines = bufio.NewReader(s)

	first, err := s.next()
	s.first, s.isOpen = first, true
	return s, err
}

// Read reads the body, and breaks the connection if an open stream is silent. Until the first event has arrived, the
// retry loop in call.go handles silence instead: it sends another attempt, without ending this one.
func (s *eventStream) Read(buffer []byte) (int, error) {
	if s.isOpen {
		timer := time.AfterFunc(watchSilenceMax, s.cancel)
		defer timer.Stop()
	}
	return s.body.Read(buffer)
}

// next returns the next complete event, which has a cursor. After an error, the watch must resume elsewhere.
func (s *eventStream) next() (*streamEvent, error) {
	if first := s.first; first != nil {
		s.first = nil
		return first, nil
	}

	var event streamEvent
	for {
		line, err := s.lines.ReadString('\n')
		if err != nil {
			return nil, err
		}

		line = strings.TrimRight(line, "\r\n")
		field, value, _ := strings.Cut(line, ":")
		value = strings.TrimPrefix(value, " ")
		switch {
		case field == "event":
			event.name = value
		case field == "id":
			event.cursor = value
		case field == "data":
			event.data = append(append(event.data, value...), '\n')
		case line == "" && event.data != nil && event.cursor == "":
			// Only the event "end" has no cursor.
			return nil, errors.New("the node has ended the stream: " + strings.TrimSpace(string(event.data)))
		case line == "" && event.data != nil:
			return &event, nil
		}
	}
}
