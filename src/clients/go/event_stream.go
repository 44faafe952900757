package quorate

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"strings"
	"time"
)

// streamEvent is a server-sent event of the change feed. Its cursor is the position from which a watch can
// resume. Large means that the value was left out because of its size. AgeMs, in a progress event, means
// that all changes up to that long ago have been sent.
type streamEvent struct {
	name   string
	cursor string
	data   struct {
		entryBody
		Large bool  `json:"large"`
		AgeMs int64 `json:"age_ms"`
	}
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
	var data []byte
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
			data = append(append(data, value...), '\n')
		case line == "" && data != nil && event.cursor == "":
			// Only the event "end" has no cursor.
			return nil, errors.New("the node has ended the stream: " + strings.TrimSpace(string(data)))
		case line == "" && data != nil:
			return &event, json.Unmarshal(data, &event.data)
		}
	}
}
