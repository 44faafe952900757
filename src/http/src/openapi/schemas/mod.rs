//! Hand-written JSON schemas that cannot be derived from a type: entries, whose keys and values have two
//! encodings, and writes, whose fields depend on `op`.
//!
//! Client generators turn `anyOf` into a union without the fields beside it, so an object states its
//! constraints with `not` and `dependentRequired`, which they ignore.

mod others;
mod requests;
mod responses;

use quorate_primitives::limits::{KEY_BYTES_MAX, TTL_MS_MAX};
use serde_json::{Value, json};

use crate::limits::BATCH_OPERATIONS_MAX;

/// Matches canonical, padded base64.
const BASE64: &str = "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/][AQgw]==|[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=)?$";

/// A pair of field names, of which a JSON object must have exactly one.
type Either = [&'static str; 2];
const ONE_KEY: Either = ["key", "key_b64"];
const ONE_VALUE: Either = ["value", "value_b64"];
const ONE_COMPARISON: Either = ["version", "present"];

/// A reference to a schema by its name.
pub(super) fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

/// Returns the hand-written schemas with their names.
pub(super) fn hand_written() -> impl Iterator<Item = (&'static str, Value)> {
    responses::all().into_iter().chain(requests::all()).chain(others::all())
}

/// Returns the schema of an object with `properties` and exactly one field of each of `pairs`.
fn object(required: &[&str], properties: Value, pairs: &[Either]) -> Value {
    let one = |[a, b]: &Either| json!({ "oneOf": [{ "required": [a] }, { "required": [b] }] });
    let mut object = json!({ "type": "object", "properties": properties });
    if !required.is_empty() {
        object["required"] = json!(required);
    }
    if !pairs.is_empty() {
        object["allOf"] = pairs.iter().map(one).collect();
    }
    object
}

/// Like `object`, but rejects additional properties. Used for requests.
fn closed(required: &[&str], properties: Value, pairs: &[Either]) -> Value {
    let mut object = object(required, properties, pairs);
    object["additionalProperties"] = false.into();
    object
}

/// Merges the fields of several objects.
fn fields(parts: &[Value]) -> Value {
    let all = parts.iter().filter_map(Value::as_object).flatten();
    Value::Object(all.map(|(name, schema)| (name.clone(), schema.clone())).collect())
}

fn array(items: Value, text: &str) -> Value {
    json!({ "type": "array", "items": items, "maxItems": BATCH_OPERATIONS_MAX, "description": text })
}

fn string(text: &str) -> Value {
    json!({ "type": "string", "description": text })
}

fn base64(text: &str) -> Value {
    json!({ "type": "string", "contentEncoding": "base64", "pattern": BASE64, "description": text })
}

fn count(text: &str) -> Value {
    json!({ "type": "integer", "minimum": 0, "description": text })
}

fn integer(text: &str) -> Value {
    let minimum = i64::MIN;
    let maximum = i64::MAX;
    json!({ "type": ["integer", "null"], "minimum": minimum, "maximum": maximum, "description": text })
}

fn namespace() -> Value {
    json!({ "ns": { "type": "string", "description": "The namespace", "examples": ["default"] } })
}

/// Returns the two fields that can name a key.
fn name() -> Value {
    let key = json!({ "type": "string", "maxLength": KEY_BYTES_MAX, "description": "The key" });
    json!({ "key": key, "key_b64": base64("The key, if it is not valid UTF-8") })
}

fn content() -> Value {
    let content_type = "The media type of a string `value` or of `value_b64`. A response omits it for plain \
                        text, JSON and untyped binary data. Send it back with the value to keep the type";
    json!({
        "value": { "description": "Any JSON. A value that is valid UTF-8 and not stored as JSON is a string" },
        "value_b64": base64("The value's bytes. A response uses this field only if they are not valid UTF-8"),
        "content_type": {
            "type": "string",
            "pattern": "^[ -~]*/[ -~]*$",
            "maxLength": quorate_primitives::limits::CONTENT_TYPE_BYTES_MAX,
            "description": content_type,
        },
    })
}

fn ttl() -> Value {
    let text = "Time to live in milliseconds. Null: never expires. Omitted: the namespace's default";
    json!({ "type": ["integer", "null"], "minimum": 1, "maximum": TTL_MS_MAX, "description": text })
}

fn remaining_ttl() -> Value {
    let text = "Remaining time to live in milliseconds, or null if the entry never expires";
    json!({ "type": ["integer", "null"], "minimum": 0, "description": text })
}
