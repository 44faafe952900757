// This file sends the request of an attempt over a connection, and reads the response.

package quorate

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"strconv"
	"time"
)

// response is the complete response to an attempt. A call, which is one operation of the application, may
// send several attempts.
type response struct {
	endpoint *endpoint
	sentAt   time.Time
	status   int
	header   http.Header
	// clusterTimeMs is the cluster's replicated clock, or 0 if the response does not report it.
	clusterTimeMs int64

	// A response has either a refusal (any status other than 2xx), or the decoded body or the stream of a success.
	refusal *Error
	body    any
	stream  *eventStream

	// mayBeApplied is set on the result of a call if another of its attempts has the outcome unknown.
	mayBeApplied bool
}

// hasExpiredWrite reports whether the request, or an operation of its batch, was refused with ErrRequestExpired.
func (r *response) hasExpiredWrite() bool {
	results, _ := r.body.([]opResult)
	for _, result := range results {
		if result.refusal != nil && result.refusal.Kind == ErrRequestExpired {
			return true
		}
	}
	return r.refusal != nil && r.refusal.Kind == ErrRequestExpired
}

// observedReader calls a function whenever bytes arrive.
type observedReader struct {
	reader  io.Reader
	onBytes func()
}

func (o observedReader) Read(buffer []byte) (int, error) {
	count, err := o.reader.Read(buffer)
	if count > 0 {
		o.onBytes()
	}
	return count, err
}

// exchange fails if no well-formed response arrives. isReusable reports whether the connection can carry another
// request.
func (a *attempt) exchange(conn *connection) (result *response, isReusable bool, err error) {
	// A failed write is not reported, because the read then gets the reason: a refusal, a TLS alert or a reset.
	written := conn.write(a.request.head(a.endpoint.host), a.request.body)
	incoming, err := conn.readResponse(a.recordResponseBytes)
	if err != nil {
		return nil, false, err
	}

	result = &response{endpoint: a.endpoint, sentAt: a.startedAt(), status: incoming.StatusCode, header: incoming.Header}
	if timeMs, err := strconv.ParseInt(incoming.Header.Get(headerClusterTime), 10, 64); err == nil {
		result.clusterTimeMs = timeMs
	}

	// The events of a watch show nothing about the endpoint's other requests, so only the attempt records them.
	if result.isSuccess() && a.request.streamContext != nil {
		a.isStreaming.Store(true)
		a.wake.send()
		go a.cancelWith(a.request.streamContext)
		result.stream, err = openEventStream(observedReader{incoming.Body, func() { a.recordBytes() }}, a.cancel)
		return result, false, err
	}

	data, err := readBody(observedReader{incoming.Body, a.recordResponseBytes}, incoming.ContentLength)
	if err != nil {
		return nil, false, err
	}
	isReusable = !incoming.Close && conn.reader.Buffered() == 0 && written.isComplete()
	return result, isReusable, result.parse(data, a.request)
}

// readBody allocates a body once if its announced length is plausible. That length is negative if there is none.
func readBody(body io.Reader, length int64) ([]byte, error) {
	if length < 0 || length > presizedBodyBytesMax {
		return io.ReadAll(body)
	}

	data := make([]byte, length)
	_, err := io.ReadFull(body, data)
	return data, err
}

func (r *response) isSuccess() bool { return r.status >= 200 && r.status < 300 }

func (r *response) parse(data []byte, to *request) (err error) {
	switch {
	case !r.isSuccess():
		var refusal problem
		if json.Unmarshal(data, &refusal) != nil {
			refusal = problem{}
		}
		r.refusal = refusal.toError(r.status, r.header)
	case to.decode != nil:
		r.body, err = to.decode(data)
	}
	return err
}

// head returns the request line and the headers. The path and the query are percent-encoded, the token and the cluster
// id are printable ASCII, and Header.Write replaces line breaks, so no input can add a header.
func (r *request) head(to *host) []byte {
	head := bytes.NewBuffer(make([]byte, 0, 256))
	add := func(parts ...string) {
		for _, part := range parts {
			head.WriteString(part)
		}
	}

	add(r.method, " ", to.pathPrefix, r.path)
	if len(r.query) > 0 {
		add("?", r.query.Encode())
	}
	add(" HTTP/1.1\r\nHost: ", to.authority, "\r\nUser-Agent: quorate-go\r\n")

	if len(r.body) > 0 {
		add("Content-Length: ", strconv.Itoa(len(r.body)), "\r\n")
	}
	if to.clusterID != "" {
		add(headerClusterID, ": ", to.clusterID, "\r\n")
	}
	if r.token.reveal != nil {
		add("Authorization: Bearer ", r.token.reveal(), "\r\n")
	}
	_ = r.header.Write(head) // Writing to a buffer cannot fail.
	add("\r\n")
	return head.Bytes()
}
