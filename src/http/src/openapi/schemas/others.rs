//! JSON schemas of Redis commands, watch events and settings.

use quorate_config::namespace::{LoaderSettings, NamespaceSettings};
use serde_json::{Value, json};
use utoipa::PartialSchema;

use super::{base64, reference, string};

pub(super) fn all() -> [(&'static str, Value); 9] {
    let argument = json!({
        "type": ["string", "number", "boolean", "object"],
        "description": "Binary data is an object with the bytes in base64",
        "properties": { "value_b64": base64("The bytes") },
        "required": ["value_b64"],
        "additionalProperties": false,
    });
    let reply = json!({
        "result": { "description": "The command's reply" },
        "error": string("The Redis error message, present instead of `result` if the command failed"),
        "type": { "type": "string", "description": "The problem type, unless the command itself is at fault" },
    });
    let names = ["put", "delete", "expire", "evict", "invalidate", "progress", "reset", "end"];
    let kind = "The kind of change, or `progress` (the stream's position), `reset` (changes may have been \
                missed) or `end` (the node cannot continue the stream)";
    let event = json!({
        "event": { "enum": names, "description": kind },
        "id": string("An opaque cursor. Send it as `Last-Event-ID` to resume after this event"),
        "data": string("The event's details, as the text of a JSON object. For `end`, an error response"),
    });

    [
        ("RedisCommand", json!({ "type": "array", "minItems": 1, "items": argument })),
        ("RedisCommands", json!({ "type": "array", "items": reference("RedisCommand") })),
        ("RedisReply", json!({ "type": "object", "properties": reply })),
        ("RedisReplies", json!({ "type": "array", "items": reference("RedisReply") })),
        ("WatchEvent", json!({ "type": "object", "required": ["event", "data"], "properties": event })),
        (
            "SettingChanges",
            json!({ "type": "object", "additionalProperties": { "type": ["string", "null"] } }),
        ),
        ("NamespaceBody", namespace_body()),
        ("NamespacePatch", namespace_patch()),
        ("OpenApiDocument", json!({ "type": "object", "required": ["openapi", "paths"] })),
    ]
}

/// Returns the schema of the settings with the additional field `db`.
fn namespace_body() -> Value {
    let mut schema = json!(NamespaceSettings::schema());
    schema["properties"]["db"] = json!({
        "type": ["integer", "null"],
        "minimum": 0,
        "maximum": u16::MAX,
        "description": "The Redis database that gets this name, with its keys. Default: a new one, from 1024 up.",
    });
    schema
}

/// Like [`namespace_body`], but the loader's `url` is optional, because the current one is kept.
fn namespace_patch() -> Value {
    let mut schema = namespace_body();
    let mut loader = json!(LoaderSettings::schema());
    loader["required"] = json!([]);
    schema["properties"]["loader"] = json!({ "oneOf": [{ "type": "null" }, loader] });
    schema
}
