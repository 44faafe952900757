package quorate

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
)

func TestEndpointForms(t *testing.T) {
	for text, expected := range map[string]string{
		"node1":                              "http://node1:7070",
		"node1:7071":                         "http://node1:7071",
		"[::1]":                              "http://[::1]:7070",
		"http://node1":                       "http://node1",
		"https://node1:443":                  "https://node1",
		"https://node1:80":                   "https://node1:80",
		"https://cache.example.com/quorate/": "https://cache.example.com/quorate",
	} {
		base, err := parseEndpoint(text)
		succeeds(t, err)
		equal(t, text, base, expected)
	}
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
