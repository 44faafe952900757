package quorate

import (
	"net/http"
	"strconv"
	"time"
	"unicode/utf8"
)

// Option is a TTL, a list of tags or a condition of a write. A write that does not take the option fails with
// ErrInvalid.
type Option struct {
	name  string
	field string
	value any
}

// TTL makes the key expire after this time, which is rounded up to milliseconds. Without it, Set gives the key
// the namespace's default TTL. Increment applies it only to a key that it creates.
func TTL(ttl time.Duration) Option { return Option{"TTL", "ttl_ms", milliseconds(ttl)} }

// KeepTTL makes Set keep the TTL of an existing key.
func KeepTTL() Option { return Option{"KeepTTL", "keep_ttl", true} }

// Tags gives the value tags, by which Client.InvalidateTags can remove it.
func Tags(tags ...string) Option { return Option{"Tags", "tags", append([]string{}, tags...)} }

// IfVersion makes a write fail with ErrVersionMismatch unless the key has this version.
func IfVersion(version uint64) Option { return Option{"IfVersion", "if_version", version} }

// IfAbsent makes Set fail with ErrVersionMismatch if the key exists.
func IfAbsent() Option { return Option{"IfAbsent", "if_absent", true} }

// IfPresent makes Set fail with ErrVersionMismatch if the key is missing. A batch or a transaction does not take it.
func IfPresent() Option { return Option{"IfPresent", "if_present", true} }

// FencedBy makes the write of one key fail with ErrLockLost if the lock was lost, atomically with the write. The lock
// may come from a client of another namespace. Without the option TTL, Set then keeps the TTL of the key. A transaction
// has the field Txn.FencedBy instead.
func FencedBy(lock *Lock) Option { return Option{name: "FencedBy", value: lock} }

// Op is one operation of a batch or a transaction.
type Op struct {
	// name is the operation's name in the HTTP API.
	name   string
	key    string
	fields object
	// lock fences the write, unless it is nil.
	lock *Lock
	// err is reported by the call that gets the operation.
	err error
}

// OpGet reads a key, like Client.Get.
func OpGet(key string) Op { return Op{name: "get", key: key} }

// OpSet writes a value, like Client.Set.
func OpSet(key string, value any, options ...Option) Op {
	op := newWrite("set", key, options, "TTL", "KeepTTL", "Tags", "IfVersion", "IfAbsent", "IfPresent")
	converted, err := valueOf(value)
	if err != nil {
		op.err = err
	}
	converted.addTo(op.fields)

	if op.lock != nil && op.fields["ttl_ms"] == nil {
		op.fields["keep_ttl"] = true
	}
	return op
}

// OpDelete deletes a key, like Client.Delete.
func OpDelete(key string, options ...Option) Op { return newWrite("delete", key, options, "IfVersion") }

// OpIncrement adds to a counter, like Client.Increment.
func OpIncrement(key string, by int64, options ...Option) Op {
	op := newWrite("incr", key, options, "TTL", "IfVersion")
	op.fields["by"], op.fields["init"] = by, 0
	return op
}

// OpTouch sets the TTL of a key, like Client.Touch.
func OpTouch(key string, ttl time.Duration, options ...Option) Op {
	op := newWrite("touch", key, options, "IfVersion")
	op.fields["ttl_ms"] = milliseconds(ttl)
	return op
}

func newWrite(name, key string, options []Option, accepted ...string) Op {
	op := Op{name: name, key: key, fields: object{}}
	for _, option := range options {
		if lock, isFence := option.value.(*Lock); isFence {
			if op.lock = lock; lock == nil {
				op.err = invalidWrite("the lock of FencedBy is nil; pass the result of Client.Lock")
			}
			continue
		}

		isAccepted := false
		for _, other := range accepted {
			isAccepted = isAccepted || option.name == other
		}
		if !isAccepted {
			op.err = invalidWrite("%s does not take the option %q, but only %v", name, option.name, accepted)
		}

		if tags, ok := option.value.([]string); ok && op.err == nil {
			op.err = withOutcome(checkUTF8("tag", tags...), ErrNotApplied)
		}
		op.fields[option.field] = option.value
	}
	return op
}

// checkUTF8 refuses text that the HTTP API cannot express. encoding/json would silently replace its invalid bytes.
func checkUTF8(subject string, texts ...string) error {
	for _, text := range texts {
		if !utf8.ValidString(text) {
			return invalid("the %s %q must be valid UTF-8", subject, text)
		}
	}
	return nil
}

func (op Op) isWrite() bool { return op.name != "get" }

// writeRequest returns the request for a write of a single key, whose conditions travel in headers.
func (c *Client) writeRequest(op Op) (*request, error) {
	if op.err != nil {
		return nil, op.err
	}
	if op.fields["if_version"] != nil && op.fields["if_present"] != nil {
		return nil, invalidWrite("IfVersion implies IfPresent; pass only one of them")
	}

	r := c.keyRequest(classWrite, http.MethodPut, op.key)
	body := object{}
	for field, value := range op.fields {
		switch field {
		case "if_version":
			r.header.Set("If-Match", `"`+strconv.FormatUint(value.(uint64), 10)+`"`)
		case "if_present":
			r.header.Set("If-Match", "*")
		case "if_absent":
			r.header.Set("If-None-Match", "*")
		default:
			body[field] = value
		}
	}

	switch op.name {
	case "delete":
		r.method = http.MethodDelete
		return r, nil
	case "incr", "touch":
		r.method = http.MethodPatch
		body["op"] = op.name
	}
	return r, r.setBody(body)
}

// getBody is the usual read. It is encoded several times as fast as an object, whose names must be sorted.
type getBody struct {
	Op        string `json:"op"`
	Namespace string `json:"ns"`
	Key       string `json:"key"`
}

// encodeOps returns the operations as they appear in a batch or a transaction.
func (c *Client) encodeOps(ops []Op) ([]any, error) {
	encoded := make([]any, len(ops))
	for i, op := range ops {
		switch {
		case op.err != nil:
			return nil, op.err
		case op.name == "":
			return nil, invalidWrite("operation %d is the zero Op; create it with a function such as OpGet", i)
		case op.fields["if_present"] != nil:
			return nil, invalidWrite("operation %d has IfPresent; use a transaction with the comparison Exists", i)
		case op.lock != nil:
			return nil, invalidWrite("operation %d has FencedBy; use a transaction with the field FencedBy", i)
		}

		if !op.isWrite() && utf8.ValidString(op.key) {
			encoded[i] = &getBody{op.name, c.options.Namespace, op.key}
			continue
		}

		fields := c.keyFields(op.key)
		fields["op"] = op.name
		for field, value := range op.fields {
			fields[field] = value
		}
		encoded[i] = fields
	}
	return encoded, nil
}

func (c *Client) keyFields(key string) object {
	if utf8.ValidString(key) {
		return object{"ns": c.options.Namespace, "key": key}
	}
	return object{"ns": c.options.Namespace, "key_b64": []byte(key)}
}

// classOf returns the class of a batch or a transaction, which determines how its request may be repeated.
// One that only reads needs no idempotency key.
func classOf(lists ...[]Op) class {
	for _, ops := range lists {
		for _, op := range ops {
			if op.isWrite() {
				return classWrite
			}
		}
	}
	return classRead
}
