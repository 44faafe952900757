package quorate

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestEndpointForms(t *testing.T) {
	for text, expected := range map[string]string{
		"node1":                              "http://node1:7070",
		"node1:7071":                         "http://node1:7071",
		"[::1]":                              "http://[::1]:7070",
		"[fe80::1%eth0]:7071":                "http://[fe80::1%25eth0]:7071",
		"[fe80::1%25]":                       "http://[fe80::1%2525]:7070",
		"http://[fe80::1%25eth0]/a%20b":      "http://[fe80::1%25eth0]/a%20b",
		"http://[::1]/a%20b":                 "http://[::1]/a%20b",
		"http://node1":                       "http://node1",
		"https://node1:443":                  "https://node1",
		"https://node1:80":                   "https://node1:80",
		"https://cache.example.com/quorate/": "https://cache.example.com/quorate",
	} {
		base, err := parseEndpoint(text, "http")
		succeeds(t, err)
		equal(t, text, base, expected)
	}
}

func TestZoneIsDialledButNeitherSentNorVerified(t *testing.T) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		equal(t, "the header Host", r.Host, "[::1]:7070")
		respond(200, counterResponse)(w, r)
	}))
	t.Cleanup(server.Close)

	options := Options{Endpoints: []string{"[::1%eth0]:7070"}, TLS: &tls.Config{RootCAs: x509.NewCertPool()}}
	options.TLS.RootCAs.AddCert(server.Certificate())
	s := simulate(t, options, map[string]*fakeNode{"::1%eth0": {Server: server}})
	succeeds(t, <-s.get(background, "k"))
}

func TestBadEndpointIsRefusedWithoutItsCredentials(t *testing.T) {
	for _, text := range []string{
		"", "::1", "redis://node1", "node1:0", "node1:70000", "node1:x",
		"http://ann:secret@node1", "ann:secret@node1", "node1?token=secret", "node1#secret",
	} {
		_, err := New(Options{Endpoints: []string{text}})
		failsWith(t, err, ErrInvalid)
		equal(t, "whether the error shows the secret", strings.Contains(fmt.Sprint(err), "secret"), false)
	}
}

func TestTokenIsNeverPrinted(t *testing.T) {
	options := Options{Token: NewToken("secret")}
	_, err := New(Options{Token: NewToken("secret\n")})
	failsWith(t, err, ErrInvalid)

	encoded, _ := json.Marshal(options.Token)
	for _, subject := range []any{options, newClient(t, options), struct{ hidden Options }{options}, err, string(encoded)} {
		if text := fmt.Sprintf("%v %+v %#v %s", subject, subject, subject, subject); strings.Contains(text, "secret") {
			t.Errorf("the token appears in %s", text)
		}
	}
}

func TestClientWithTLSNeverUsesHTTP(t *testing.T) {
	for _, config := range []*tls.Config{{RootCAs: x509.NewCertPool()}, {Certificates: []tls.Certificate{{}}}} {
		client := newClient(t, Options{TLS: config, Endpoints: []string{"a", "b:80", "c:443", "https://d"}})
		var bases []string
		for _, given := range client.given {
			bases = append(bases, given.base)
		}
		equal(t, "the endpoints", bases, []string{"https://a:7070", "https://b:80", "https://c", "https://d"})
		equal(t, "the default endpoint", newClient(t, Options{TLS: config}).given[0].base, "https://127.0.0.1:7070")

		for _, text := range []string{"http://b", "HTTP://b:443"} {
			_, err := New(Options{TLS: config, Endpoints: []string{"https://a", text}})
			failsWith(t, err, ErrInvalid)
		}
	}
}
