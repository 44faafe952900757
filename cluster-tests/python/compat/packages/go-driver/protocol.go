// These are the JSON forms of the requests that the test scenarios send to the driver, and of its replies.
// ../README.md describes them.

package main

import (
	"encoding/json"
	"errors"
	"strconv"
	"unicode/utf8"

	"example.com/quorate"
)

type object map[string]any

// request is a request of a scenario, or an operation or a comparison inside one. Copies is the number of
// concurrent executions. Handle is the id of the request that created a lock or a watch. Count is a number
// of watch events, or of timed reads. Lossy makes the loader return a value that JSON does not preserve.
type request struct {
	ID        int64  `json:"id"`
	Op        string `json:"op"`
	Copies    int    `json:"copies"`
	Handle    int64  `json:"handle"`
	Count     int    `json:"count"`
	TimeoutMs int64  `json:"timeout_ms"`

	Key       key             `json:"key"`
	Keys      []key           `json:"keys"`
	Prefix    key             `json:"prefix"`
	Name      string          `json:"name"`
	Value     json.RawMessage `json:"value"`
	Tags      tags            `json:"tags"`
	By        json.Number     `json:"by"`
	Version   *uint64         `json:"version,string"`
	IfVersion *uint64         `json:"if_version,string"`
	IfAbsent  bool            `json:"if_absent"`
	IfPresent bool            `json:"if_present"`
	Present   bool            `json:"present"`
	KeepTTL   bool            `json:"keep_ttl"`
	PageSize  int             `json:"page_size"`

	TTLMs       *int64 `json:"ttl_ms"`
	WaitMs      *int64 `json:"wait_ms"`
	AbsentTTLMs *int64 `json:"absent_ttl_ms"`
	RefreshMs   int64  `json:"refresh_ms"`
	FailOpen    bool   `json:"fail_open"`
	Lossy       bool   `json:"lossy"`

	Consistency quorate.Consistency `json:"consistency"`

	Label       *string `json:"label"`
	Namespace   string  `json:"namespace"`
	Cancellable bool    `json:"cancellable"`
	// Lock is the handle of the lock that fences a write.
	Lock int64 `json:"lock"`

	Operations []request `json:"operations"`
	Compare    []request `json:"compare"`
	Then       []request `json:"then"`
	Else       []request `json:"else"`

	Group uint32 `json:"group"`
	Node  uint64 `json:"node"`
}

// key is a string, or an object with its bytes in base64.
type key string

func (k *key) UnmarshalJSON(data []byte) error {
	if data[0] != '{' {
		return json.Unmarshal(data, (*string)(k))
	}

	var binary struct{ B64 []byte }
	err := json.Unmarshal(data, &binary)
	*k = key(binary.B64)
	return err
}

func (k key) MarshalJSON() ([]byte, error) {
	if utf8.ValidString(string(k)) {
		return json.Marshal(string(k))
	}
	return json.Marshal(object{"b64": []byte(k)})
}

// tags is a list of tags, or a single one.
type tags []string

func (t *tags) UnmarshalJSON(data []byte) error {
	if data[0] == '"' {
		data = []byte("[" + string(data) + "]")
	}
	return json.Unmarshal(data, (*[]string)(t))
}

// value returns what an application would pass to the client for the request's value.
func (r request) value() (any, error) {
	var value struct {
		Text, JSON *string
		B64        *[]byte
	}
	if err := json.Unmarshal(r.Value, &value); err != nil {
		return nil, err
	}

	switch {
	case value.Text != nil:
		return *value.Text, nil
	case value.JSON != nil:
		return json.RawMessage(*value.JSON), nil
	case value.B64 != nil:
		return *value.B64, nil
	}
	return nil, errors.New("the value has none of text, json and b64")
}

func (r request) options() []quorate.Option {
	var options []quorate.Option
	// A touch takes its TTL as an argument instead.
	if r.TTLMs != nil && r.Op != "touch" && r.Op != "kv_touch" {
		options = append(options, quorate.TTL(duration(*r.TTLMs)))
	}
	if r.KeepTTL {
		options = append(options, quorate.KeepTTL())
	}
	if r.Tags != nil {
		options = append(options, quorate.Tags(r.Tags...))
	}
	if r.IfVersion != nil {
		options = append(options, quorate.IfVersion(*r.IfVersion))
	}
	if r.IfAbsent {
		options = append(options, quorate.IfAbsent())
	}
	if r.IfPresent {
		options = append(options, quorate.IfPresent())
	}
	return options
}

func orElse(field *int64, fallback int64) int64 {
	if field == nil {
		return fallback
	}
	return *field
}

func valueReply(value quorate.Value) object {
	switch value.Format() {
	case quorate.Text:
		return object{"text": value.String()}
	case quorate.JSON:
		return object{"json": value.String()}
	}
	return object{"b64": value.Bytes()}
}

func entryReply(entry quorate.Entry) object {
	reply := object{"key": key(entry.Key), "value": valueReply(entry.Value), "version": decimal(entry.Version)}
	reply["expires_in_ms"] = nil
	if entry.TTL != 0 {
		reply["expires_in_ms"] = entry.TTL.Milliseconds()
	}
	return reply
}

func writtenReply(written quorate.Written) object {
	return object{"version": decimal(written.Version), "created": written.Created}
}

func holderReply(holder *quorate.LockHolder) any {
	if holder == nil {
		return nil
	}

	reply := object{"label": nil, "owner": holder.Owner, "fence": holder.Fence, "expires_in_ms": holder.TTL.Milliseconds()}
	if holder.Label != "" {
		reply["label"] = holder.Label
	}
	return reply
}

func eventReply(event quorate.Event) object {
	reply := object{"type": event.Type}
	if event.Type != quorate.EventReset {
		reply["version"] = decimal(event.Version)
	}
	if event.Type != quorate.EventReset && event.Type != quorate.EventInvalidate {
		reply["key"] = key(event.Key)
	}
	// The format is 0 if the event has no value.
	if event.Value.Format() != 0 {
		reply["value"] = valueReply(event.Value)
	}
	if event.Large {
		reply["large"] = true
	}
	return reply
}

func attemptReply(attempt quorate.Attempt) object {
	reply := object{"kind": attempt.Kind, "result": attempt.Status, "duration_ms": attempt.Duration.Seconds() * 1000}
	switch attempt.Result {
	case quorate.AttemptFailed:
		reply["result"] = "failed"
	case quorate.AttemptCanceled:
		reply["result"] = "cancelled"
	}
	return reply
}

func decimal(number uint64) string { return strconv.FormatUint(number, 10) }

func replyOf(op string, result any, err error) object {
	if err == nil {
		return object{"ok": result}
	}

	reply := object{"error": errorName(op, err), "message": err.Error()}
	var failure *quorate.Error
	if errors.As(err, &failure) && failure.Outcome != "" {
		reply["outcome"] = failure.Outcome
	}
	return reply
}

// errorName returns the name under which a reply reports an error. Loads, invalidations and locks are also
// tested with Redis clients, so their errors get the few names that those clients can distinguish.
func errorName(op string, err error) string {
	var failure *quorate.Error
	if errors.Is(err, errLoad) {
		return "load"
	} else if !errors.As(err, &failure) {
		return "other"
	} else if failure.Kind == quorate.ErrCanceled {
		return "cancelled"
	}

	switch op {
	case "get", "get_many", "invalidate", "delete", "lock", "unlock", "lock_set", "lock_holder":
	default:
		return string(failure.Kind)
	}

	switch {
	case failure.Kind == quorate.ErrLockLost || failure.Kind == quorate.ErrWaitTimeout:
		return string(failure.Kind)
	case failure.Kind == quorate.ErrLocked:
		return "lock-timeout"
	case errors.Is(err, quorate.ErrUnavailable):
		return "unavailable"
	}
	return "other"
}
