package quorate

import (
	"crypto/tls"
	"net"
	"net/netip"
	"net/url"
	"strconv"
	"strings"
	"sync"
)

// host is an element of Options.Endpoints, or a node's URL from discovery. It has an endpoint for each address of its
// name.
type host struct {
	client *Client
	// base is the URL that precedes every route. It has no trailing slash.
	base string
	// authority is the value of the header Host, and pathPrefix the percent-encoded path of base.
	authority  string
	pathPrefix string
	port       string
	// tls is nil for http.
	tls *tls.Config
	// name is nil if the URL has an IP address.
	name *hostName
	// clusterID is the cluster id that the addresses of a discovered host must report before they are trusted. It is
	// empty for a host from Options.Endpoints.
	clusterID string

	mutex sync.Mutex
	// current has the endpoints for the addresses of source. The slice is replaced as a whole, and never changed.
	current []*endpoint
	source  *resolution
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
	parsed, err := url.Parse(escapeZone(full))
	if err != nil || (parsed.Scheme != "http" && parsed.Scheme != "https") || parsed.Hostname() == "" ||
		(strings.Contains(parsed.Hostname(), ":") && !strings.HasPrefix(parsed.Host, "[")) {
		return "", invalid("the endpoint %q is not HOST, HOST:PORT, [IPV6]:PORT, or an http or https URL", text)
	}

	schemePort := defaultPortOf(parsed.Scheme)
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

// escapeZone converts the zone of an IPv6 address, as in [fe80::1%eth0], to the form for a URL, which has "%25".
func escapeZone(text string) string {
	address, zone, hasZone := strings.Cut(text, "%")
	isEscaped := strings.HasPrefix(zone, "25") && !strings.HasPrefix(zone, "25]")
	if !hasZone || isEscaped || !strings.Contains(address, "://[") || strings.Contains(address, "]") {
		return text
	}
	return address + "%25" + zone
}

// newHost takes a result of parseEndpoint.
func (c *Client) newHost(base, clusterID string) *host {
	parsed, _ := url.Parse(base)
	h := &host{
		client: c, base: base, pathPrefix: parsed.EscapedPath(), port: parsed.Port(), clusterID: clusterID,
	}
	if h.port == "" {
		h.port = defaultPortOf(parsed.Scheme)
	}

	// A zone names an interface of this machine, so only the dial uses it.
	serverName, zone, _ := strings.Cut(parsed.Hostname(), "%")
	h.authority = strings.Replace(parsed.Host, "%"+zone, "", 1)

	if parsed.Scheme == "https" {
		h.tls = &tls.Config{}
		if c.options.TLS != nil {
			h.tls = c.options.TLS.Clone()
		}
		// The client speaks only HTTP/1.1, so it must not offer another protocol.
		h.tls.NextProtos = nil
		if h.tls.ServerName == "" {
			h.tls.ServerName = serverName
		}
	}

	if _, err := netip.ParseAddr(parsed.Hostname()); err == nil {
		h.current = []*endpoint{{host: h, address: net.JoinHostPort(parsed.Hostname(), h.port)}}
	} else {
		h.name = c.nameOf(parsed.Hostname())
	}
	return h
}

func defaultPortOf(scheme string) string {
	if scheme == "https" {
		return "443"
	}
	return "80"
}

// endpoints returns the endpoints for the latest addresses of the host's name.
func (h *host) endpoints() []*endpoint {
	if h.name == nil {
		return h.current
	}

	h.mutex.Lock()
	defer h.mutex.Unlock()
	if latest := h.name.resolution.Load(); latest != h.source {
		h.current, h.source = h.endpointsFor(latest.ips), latest
	}
	return h.current
}

// endpointsFor keeps the state and the order of the known addresses, so that a resolver which rotates its results
// does not move the calls to another node.
func (h *host) endpointsFor(ips []net.IPAddr) (next []*endpoint) {
	isUnassigned := map[string]bool{}
	for _, ip := range ips {
		isUnassigned[net.JoinHostPort(ip.String(), h.port)] = true
	}

	for _, e := range h.current {
		if isUnassigned[e.address] {
			next = append(next, e)
			delete(isUnassigned, e.address)
		} else {
			e.remove()
		}
	}

	for _, ip := range ips {
		if address := net.JoinHostPort(ip.String(), h.port); isUnassigned[address] {
			next = append(next, &endpoint{host: h, address: address})
			delete(isUnassigned, address)
		}
	}
	return next
}

func (h *host) remove() {
	for _, e := range h.endpoints() {
		e.remove()
	}
}
