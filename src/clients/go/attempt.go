package quorate

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"strconv"
	"strings"
	"sync/atomic"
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

// attempt is one HTTP request. Its goroutine sets response or err, and then passes it to the call.
type attempt struct {
	target *target
	start  time.Time
	cancel context.CancelFunc
	// isForced marks a hedge (an extra attempt, sent because the earlier ones are silent) that was sent although the
	// client's hedge budget was empty.
	isForced bool

	// connected is set once the attempt has a connection. Until then, no node can have received it.
	connected atomic.Bool
	// lastBytes is the time.Duration from the start to the latest bytes of the response, or 0.
	lastBytes atomic.Int64

	response *response
	err      error
}

func (a *attempt) recordBytes() { a.lastBytes.Store(int64(time.Since(a.start))) }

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

// exchange sends an attempt and reads its response. It fails if no well-formed response arrives.
func (c *Client) exchange(ctx context.Context, r *request, a *attempt) (*response, error) {
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GotConn: func(httptrace.GotConnInfo) { a.connected.Store(true) },
	})
	outgoing, err := c.httpRequest(ctx, r, a.target.endpoint)
	if err != nil {
		return nil, err
	}
	incoming, err := c.transport.RoundTrip(outgoing)
	if err != nil {
		return nil, err
	}

	a.recordBytes()
	body := observedReader{incoming.Body, a.recordBytes}
	result := &response{endpoint: a.target.endpoint, sentAt: a.start, status: incoming.StatusCode, header: incoming.Header}
	if timeMs, err := strconv.ParseInt(incoming.Header.Get(headerClusterTime), 10, 64); err == nil {
		result.clusterTimeMs = timeMs
	}

	// The attempt's context closes the body of a stream, whether the stream opens or not.
	isSuccess := incoming.StatusCode >= 200 && incoming.StatusCode < 300
	if isSuccess && r.streamContext != nil {
		result.stream, err = openEventStream(body, a.cancel)
		return result, err
	}

	defer incoming.Body.Close()
	data, err := io.ReadAll(body)
	if err != nil {
		return nil, err
	}

	switch {
	case !isSuccess:
		var refusal problem
		if json.Unmarshal(data, &refusal) != nil {
			refusal = problem{}
		}
		result.refusal = refusal.toError(incoming.StatusCode, incoming.Header)
	case r.decode != nil:
		result.body, err = r.decode(data)
	}
	return result, err
}

func (c *Client) httpRequest(ctx context.Context, r *request, to *endpoint) (*http.Request, error) {
	// net/http replays a GET, or a request with an idempotency key, if a reused connection breaks. That would hide
	// an attempt from the outcome, and repeat a read with ?fill=. It never replays a body that it cannot rewind,
	// so every request gets one. The encoding "identity" sends an empty body as no body.
	outgoing, err := http.NewRequestWithContext(ctx, r.method, to.base+r.path, io.NopCloser(bytes.NewReader(r.body)))
	if err != nil {
		return nil, err
	}
	outgoing.ContentLength = int64(len(r.body))
	if len(r.body) == 0 {
		outgoing.TransferEncoding = []string{"identity"}
	}

	outgoing.URL.RawQuery = r.query.Encode()
	outgoing.Header = r.header.Clone()
	if to.clusterID != "" {
		outgoing.Header.Set(headerClusterID, to.clusterID)
	}
	if r.token.reveal != nil {
		outgoing.Header.Set("Authorization", "Bearer "+r.token.reveal())
	}
	return outgoing, nil
}

// isRejectedCertificate reports whether either side has refused the other's certificate, which no retry changes.
func isRejectedCertificate(err error) bool {
	// In TLS 1.3, the server's alert arrives after the client has finished its handshake. crypto/tls does not export
	// the type of an alert, so only its text shows the reason.
	var alert *net.OpError
	if errors.As(err, &alert) && alert.Op == "remote error" {
		return strings.Contains(alert.Err.Error(), "certificate")
	}

	return errors.As(err, new(x509.UnknownAuthorityError)) || errors.As(err, new(x509.HostnameError)) ||
		errors.As(err, new(x509.CertificateInvalidError)) || errors.As(err, new(x509.SystemRootsError))
}
