package quorate

import (
	"net"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"
)

// endpoint is a node or a load balancer, with what the client knows about its health.
type endpoint struct {
	// base is the URL that precedes every route. It has no trailing slash.
	base string
	// clusterID is the cluster id that an address from discovery must report before it is trusted. It is empty for an
	// endpoint from Options.Endpoints.
	clusterID string

	mutex        sync.Mutex
	avoidedUntil time.Time
	verified     bool
}

// parseEndpoint returns the base URL of an endpoint, without the default port of its scheme. An endpoint that is
// written without a scheme gets defaultScheme.
func parseEndpoint(text, defaultScheme string) (string, error) {
	// This error does not quote the endpoint, because each of these parts may contain a secret.
	if strings.ContainsAny(text, "@?#") {
		return "", invalid("an endpoint must not have a user, a password, a query or a fragment; " +
			"pass credentials in Options.Token")
	}

	full, hasScheme := text, strings.Contains(text, "://")
	if !hasScheme {
		full = defaultScheme + "://" + text
	}
	parsed, err := url.Parse(full)
	if err != nil || (parsed.Scheme != "http" && parsed.Scheme != "https") || parsed.Hostname() == "" ||
		(strings.Contains(parsed.Hostname(), ":") && !strings.HasPrefix(parsed.Host, "[")) {
		return "", invalid("the endpoint %q is not HOST, HOST:PORT, [IPV6]:PORT, or an http or https URL", text)
	}

	schemePort := "80"
	if parsed.Scheme == "https" {
		schemePort = "443"
	}
	port := parsed.Port()
	if port == "" && hasScheme {
		port = schemePort
	} else if port == "" {
		port = defaultPort
	}
	if number, err := strconv.ParseUint(port, 10, 16); err != nil || number == 0 {
		return "", invalid("the port of the endpoint %q must be between 1 and 65535", text)
	}

	parsed.Host = strings.TrimSuffix(net.JoinHostPort(parsed.Hostname(), port), ":"+schemePort)
	return strings.TrimRight(parsed.String(), "/"), nil
}

func (e *endpoint) isAvoided(now time.Time) bool {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	return now.Before(e.avoidedUntil)
}

func (e *endpoint) setAvoidedUntil(until time.Time) {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	e.avoidedUntil = until
}

// isTrusted reports whether the endpoint may get the token and the application's requests.
func (e *endpoint) isTrusted() bool {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	return e.clusterID == "" || e.verified
}

func (e *endpoint) setVerified(verified bool) {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	e.verified = verified
}

// avoid makes calls prefer other endpoints for a while. The endpoint is still used if there is no better one.
func (c *Client) avoid(e *endpoint) {
	e.setAvoidedUntil(time.Now().Add(avoidFor))
	c.discovery.sawFault.Store(true)
}
