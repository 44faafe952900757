package quorate

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"time"
	"unicode/utf8"
)

// Format is the form in which a value is stored. The other HTTP clients distinguish the same three.
type Format int

const (
	// Text is a string.
	Text Format = iota + 1
	// JSON is any JSON value other than a string. A Redis collection, such as a hash, reads as JSON too.
	JSON
	// Bytes is a sequence of bytes. A string that a Redis client has written reads as Bytes.
	Bytes
)

// Value is a stored value. Writing it to another key keeps its format.
type Value struct {
	format Format
	data   string
}

// Format returns the value's format, or 0 for the zero Value, which stands for no value.
func (v Value) Format() Format { return v.format }

// String returns the text, the JSON text, or the bytes.
func (v Value) String() string { return v.data }

// Bytes returns the same data as String.
func (v Value) Bytes() []byte { return []byte(v.data) }

// Decode stores the value in the variable that target points to, or fails with ErrDecode.
//
// A *[]byte gets the result of Bytes, and a *Value gets the value itself. A *string or an *any gets the format
// Bytes unchanged. Everything else follows json.Unmarshal, except that a number in an interface becomes a
// json.Number, which keeps all its digits.
func (v Value) Decode(target any) error {
	switch target := target.(type) {
	case *Value:
		*target = v
		return nil
	case **Value:
		*target = &v
		return nil
	case *[]byte:
		*target = v.Bytes()
		return nil
	case *string:
		if v.format == Bytes {
			*target = v.data
			return nil
		}
	case *any:
		if v.format == Bytes {
			*target = v.Bytes()
			return nil
		}
	}

	data := v.Bytes()
	if v.format == Text {
		data, _ = encodeJSON(v.data) // Encoding a string cannot fail.
	}
	if !json.Valid(data) {
		detail := fmt.Sprintf("the value is not JSON of at most 10,000 levels, so it does not fit %T", target)
		return &Error{Kind: ErrDecode, Detail: detail}
	}

	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	if err := decoder.Decode(target); err != nil {
		return &Error{Kind: ErrDecode, Detail: fmt.Sprintf("the value does not fit %T", target), cause: err}
	}
	return nil
}

// decodeOf is Decode with an error that names the key.
func (v Value) decodeOf(key string, target any) error {
	err := v.Decode(target)

	var failure *Error
	if errors.As(err, &failure) {
		failure.Detail = fmt.Sprintf("key %q: %s", key, failure.Detail)
	}
	return err
}

// MarshalJSON lets a Value be a part of a JSON value. It fails for the format Bytes and for the zero Value, which
// JSON cannot distinguish from a string and from null.
func (v Value) MarshalJSON() ([]byte, error) {
	switch v.format {
	case Text:
		return encodeJSON(v.data)
	case JSON:
		return v.Bytes(), nil
	}
	return nil, errors.New("only a Value with the format Text or JSON can be a part of a JSON value")
}

// UnmarshalJSON is the inverse of MarshalJSON.
func (v *Value) UnmarshalJSON(encoded []byte) error {
	*v = valueOfJSON(encoded)
	return nil
}

// valueOf converts what the application writes.
func valueOf(value any) (Value, error) {
	switch value := value.(type) {
	case Value:
		if value.format == 0 {
			return Value{}, invalidWrite("the zero Value cannot be written; pass nil to write the JSON null")
		}
		return value, nil
	case *Value:
		if value != nil {
			return valueOf(*value)
		}
	case []byte:
		return Value{Bytes, string(value)}, nil
	case string:
		if !utf8.ValidString(value) {
			return Value{}, invalidWrite("the string is not valid UTF-8; write it as a []byte")
		}
		return Value{Text, value}, nil
	}

	encoded, err := encodeJSON(value)
	if err == nil {
		err = checkLossless(reflect.ValueOf(value), 0)
	}
	if err != nil {
		return Value{}, invalidWrite("a value of type %T cannot be encoded as JSON: %v", value, err)
	}
	return valueOfJSON(encoded), nil
}

func valueOfJSON(encoded []byte) Value {
	var text string
	if bytes.HasPrefix(encoded, []byte(`"`)) && json.Unmarshal(encoded, &text) == nil {
		return Value{Text, text}
	}
	return Value{JSON, string(encoded)}
}

func (v Value) addTo(fields object) {
	switch v.format {
	case Text:
		fields["value"] = v.data
	case JSON:
		fields["value"] = json.RawMessage(v.data)
	case Bytes:
		fields["value_b64"] = v.Bytes()
	}
}

// encodeJSON does not escape HTML, because the cluster stores JSON as text, and other readers would see that.
func encodeJSON(value any) ([]byte, error) {
	var buffer bytes.Buffer
	encoder := json.NewEncoder(&buffer)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(value)
	return bytes.TrimSuffix(buffer.Bytes(), []byte("\n")), err
}

// Entry is a key with its value.
type Entry struct {
	Key   string
	Value Value
	// Version increases with every change of the key, but not in steps of one.
	Version uint64
	// TTL is the remaining time to live, or 0 if the key never expires.
	TTL  time.Duration
	Tags []string
}

// entryBody has the fields that describe a key in any response: a read, a write, a scan or an event.
type entryBody struct {
	Key         string          `json:"key"`
	KeyB64      []byte          `json:"key_b64"`
	Value       json.RawMessage `json:"value"`
	ValueB64    json.RawMessage `json:"value_b64"`
	ContentType string          `json:"content_type"`
	Version     *uint64         `json:"version"`
	ExpiresInMs *int64          `json:"expires_in_ms"`
	Tags        []string        `json:"tags"`
	Created     bool            `json:"created"`
	Deleted     bool            `json:"deleted"`

	// ValueText is the text of a JSON value. No node sends it: parseDocument uses it in place of Value.
	ValueText string `json:"value_text"`
}

func (b entryBody) isComplete() bool { return b.Version != nil }

func (b entryBody) entry() Entry {
	entry := Entry{Key: b.Key, Value: b.value(), Tags: b.Tags}
	if b.KeyB64 != nil {
		entry.Key = string(b.KeyB64)
	}
	if b.Version != nil {
		entry.Version = *b.Version
	}
	if b.ExpiresInMs != nil {
		// The TTL is at least 1 ms, because 0 would mean that the key never expires.
		entry.TTL = longer(time.Duration(*b.ExpiresInMs), 1) * time.Millisecond
	}
	return entry
}

func (b entryBody) value() Value {
	if len(b.ValueB64) > 0 {
		if text, isString := unquote(b.ValueB64); isString {
			if data, err := base64.StdEncoding.DecodeString(text); err == nil {
				return Value{Bytes, string(data)}
			}
		}

		// A collection with a binary element has all its strings in base64. It keeps the name of the field, so that
		// the application cannot mistake those strings for text.
		return Value{JSON, `{"value_b64":` + string(b.ValueB64) + "}"}
	}

	text, isString := unquote(b.Value)
	switch {
	case b.ValueText != "":
		return Value{JSON, b.ValueText}
	case len(b.Value) == 0:
		return Value{}
	case !isString:
		return Value{JSON, string(b.Value)}
	case b.ContentType != "":
		return Value{Bytes, text}
	}
	return Value{Text, text}
}

// unquote takes valid JSON, and returns its text if it is a string. Without an escape, that needs no second parse.
func unquote(encoded []byte) (string, bool) {
	if len(encoded) == 0 || encoded[0] != '"' {
		return "", false
	}
	if bytes.IndexByte(encoded, '\\') < 0 {
		return string(encoded[1 : len(encoded)-1]), true
	}

	var text string
	err := json.Unmarshal(encoded, &text)
	return text, err == nil
}
