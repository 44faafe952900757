// This file has the connections to an endpoint. The client does not use http.Transport, because that hides its queue,
// lets dials outlive their requests without a limit, and replays a request if a reused connection breaks, which would
// hide an attempt from the outcome. The client speaks only HTTP/1.1, in which a cancelled attempt closes its
// connection, so that no later call is sent into a connection that has gone silent.

package quorate

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/http"
	"strings"
	"time"
)

// connection carries one request at a time.
type connection struct {
	// socket is the TCP connection, and stream is either the same or its TLS session.
	socket net.Conn
	stream net.Conn
	reader *bufio.Reader
	// readable gets the result of monitor, which reads from the connection until the next response begins.
	readable chan error

	// idleSince is zero while an attempt has the connection. The endpoint's mutex guards it.
	idleSince time.Time
}

// dial connects to the endpoint's address, and checks the certificate against the host's name.
func (e *endpoint) dial(ctx context.Context) (*connection, error) {
	socket, err := e.host.client.system.dial(ctx, "tcp", e.address)
	if err != nil {
		return nil, err
	}

	stream := socket
	if e.host.tls != nil {
		session := tls.Client(socket, e.host.tls)
		if err := session.HandshakeContext(ctx); err != nil {
			socket.Close()
			return nil, err
		}
		stream = session
	}
	return &connection{socket: socket, stream: stream, reader: bufio.NewReader(stream), readable: make(chan error, 1)}, nil
}

// monitor waits for the next bytes, and must run once before each request. If the connection is still idle when the
// wait ends, the node has closed it, and it must leave the pool before an attempt is lost in it.
func (c *connection) monitor(owner *endpoint) {
	_, err := c.reader.Peek(1)
	owner.discardIfIdle(c)
	c.readable <- err
}

// upload reports the end of a write.
type upload chan error

// isComplete reports whether the whole request was written. The node can respond just before the writing goroutine
// has reported that, so the function waits for a moment.
func (u upload) isComplete() bool {
	if len(u) > 0 {
		return <-u == nil
	}

	timer := time.NewTimer(uploadEndWait)
	defer timer.Stop()
	select {
	case err := <-u:
		return err == nil
	case <-timer.C:
		return false
	}
}

// write sends a large body in the background, because a node or a proxy may refuse it without reading it.
func (c *connection) write(head, body []byte) upload {
	done := make(upload, 1)
	if len(body) <= inlineBodyBytesMax {
		_, err := c.stream.Write(append(head, body...))
		done <- err
		return done
	}

	go func() {
		_, err := (&net.Buffers{head, body}).WriteTo(c.stream)
		done <- err
	}()
	return done
}

// readResponse reads the status and the headers. It calls onBytes when the response begins.
func (c *connection) readResponse(onBytes func()) (*http.Response, error) {
	if err := <-c.readable; err != nil {
		return nil, err
	}
	onBytes()

	// A proxy may send informational responses first.
	for {
		incoming, err := http.ReadResponse(c.reader, nil)
		if err != nil || incoming.StatusCode >= http.StatusOK {
			return incoming, err
		}
	}
}

// close does not end the TLS session, because that write could block at a silent node.
func (c *connection) close() { c.socket.Close() }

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
