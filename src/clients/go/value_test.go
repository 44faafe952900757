package quorate

import (
	"encoding/json"
	"errors"
	"math"
	"math/big"
	"strings"
	"testing"
	"time"
)

func TestOnlyKeysThatNoProxyChangesTravelInThePath(t *testing.T) {
	client := newClient(t, Options{})
	equal(t, "the path", client.keyRequest(classRead, "GET", "a b%?#").path, "/v1/kv/default/a%20b%25%3F%23")

	for _, key := range []string{"", ".", "..", "a/b", "é", "\xff", "\n", strings.Repeat("k", 1025)} {
		r := client.keyRequest(classRead, "GET", key)
		equal(t, "the path", r.path, "/v1/kv/default/")
		equal(t, "the number of key headers", len(r.header.Values(headerKey)), 1)
	}
}

func TestValuesOnTheWire(t *testing.T) {
	type name string
	for expected, value := range map[string]any{
		`{"value":"<Ann>"}`:              "<Ann>",
		`{"value":"Bob"}`:                name("Bob"),
		`{"value":null}`:                 nil,
		`{"value":{"a":"<"}}`:            map[string]string{"a": "<"},
		`{"value":18446744073709551615}`: uint64(1<<64 - 1),
		`{"value_b64":"/w=="}`:           []byte{0xff},
		`{"value_b64":""}`:               []byte(nil),
	} {
		op := OpSet("k", value)
		r, err := newClient(t, Options{}).writeRequest(op)
		succeeds(t, err)
		equal(t, "the body", string(r.body), expected)

		var body entryBody
		succeeds(t, json.Unmarshal(r.body, &body))
		written, _ := valueOf(value)
		equal(t, "the value that is read back", body.value(), written)
	}
}

func TestDecodeKeepsDigitsAndFormats(t *testing.T) {
	for value, expected := range map[Value]any{
		{JSON, "9007199254740993"}: json.Number("9007199254740993"),
		{Text, "123"}:              "123",
		{Bytes, "123"}:             []byte("123"),
	} {
		var decoded any
		succeeds(t, value.Decode(&decoded))
		equal(t, "the decoded value", decoded, expected)
	}
	failsWith(t, Value{Text, "123"}.Decode(new(int)), ErrDecode)
}

func TestInputThatWouldBeChangedOrIgnoredIsRefused(t *testing.T) {
	client := newClient(t, Options{Endpoints: []string{closedEndpoint}})
	for _, op := range []Op{
		{}, OpSet("k", "\xff"), OpSet("k", 1, Tags("\xff")), OpSet("k", 1, IfPresent()), OpDelete("k", KeepTTL()),
	} {
		_, err := client.Batch(background, op)
		failsWith(t, err, ErrInvalid, ErrNotApplied)
	}
	failsWith(t, client.InvalidatePrefix(background, "\xff"), ErrInvalid, ErrNotApplied)
}

func TestValueBehindAPointerOrInsideJSONKeepsItsData(t *testing.T) {
	binary := Value{Bytes, "\xff"}
	written, err := valueOf(&binary)
	succeeds(t, err)
	var pointer *Value
	succeeds(t, written.Decode(&pointer))
	equal(t, "the value behind a pointer", pointer, &binary)

	list := []Value{{Text, "<1>"}, {JSON, `{"a":1}`}, {JSON, "null"}}
	written, err = valueOf(list)
	succeeds(t, err)
	equal(t, "the JSON", written.String(), `["<1>",{"a":1},null]`)
	var decoded []Value
	succeeds(t, written.Decode(&decoded))
	equal(t, "the values inside JSON", decoded, list)
}

func TestValueThatJSONWouldChangeIsRefused(t *testing.T) {
	type name string
	for _, value := range []any{
		&Value{}, []Value{{}}, []Value{{Bytes, "a"}}, math.Inf(1), []float64{math.NaN()},
		name("\xff"), []string{"\xff"}, map[string]int{"\xff": 1}, &struct{ Name any }{"\xff"},
		errors.New("hidden"), map[string]big.Int{"a": *big.NewInt(1)},
	} {
		_, err := valueOf(value)
		failsWith(t, err, ErrInvalid, ErrNotApplied)
	}

	type account struct {
		Balance big.Int
		Skipped error `json:"-"`
		private string
	}
	for _, value := range []any{
		struct{}{}, (*Value)(nil), time.Now(), []string{"\ufffd"}, json.RawMessage(`"\ufffd"`),
		&account{Skipped: errors.New("hidden"), private: "\xff"},
	} {
		_, err := valueOf(value)
		succeeds(t, err)
	}
}
