//! OpenAPI operations for single entries, as JSON (`/v1/kv/{ns}/{key}`) and as raw bytes
//! (`/v1/raw/{ns}/{key}`).

use quorate_common::error::ErrorKind::{
    InvalidValue, MediaType, Miss, NotANumber, QueueFull, TooLarge, TooStale,
};
use serde_json::{Value, json};

use crate::openapi::document::Document;
use crate::openapi::headers::{
    AGE, CACHE_CONTROL as CACHED, CACHE_STATUS, CONSISTENCY as CONSISTENT, ETAG, FILL, GROUP, HeaderSpec,
    LOCATION, NOSNIFF, STALENESS, TIME, TYPE,
};
use crate::openapi::operation_builder::OperationSpec;
use crate::openapi::parameters::{
    CACHE_CONTROL, CONSISTENCY, FENCE, FILL_LEASE, FILL_TOKEN, IDEMPOTENCY_KEY, IF_ABSENT, IF_MATCH,
    IF_NONE_MATCH, KEEP_TAGS, MAX_STALENESS, REFRESH, ROUTE, TIMEOUT, TTL, WAIT,
};
use crate::openapi::problems::{BODY_ERRORS, COMMON_ERRORS, KEY_ERRORS, WRITE_ERRORS};
use crate::openapi::schemas::reference;

const TAG: &str = "entries";
const KV: &str = "/v1/kv/{ns}/{key}";
const RAW: &str = "/v1/raw/{ns}/{key}";
/// The headers of every response served by a group.
const GROUP_HEADERS: &[&HeaderSpec] = &[&GROUP, &TIME, &CONSISTENT];
const WRITTEN: &[&HeaderSpec] = &[&GROUP, &TIME, &CONSISTENT, &ETAG];
const FOUND: &[&HeaderSpec] = &[&GROUP, &TIME, &CONSISTENT, &STALENESS, &ETAG, &CACHE_STATUS, &FILL];
const FOUND_RAW: &[&HeaderSpec] =
    &[&GROUP, &TIME, &CONSISTENT, &STALENESS, &ETAG, &CACHE_STATUS, &FILL, &CACHED, &AGE, &NOSNIFF, &TYPE];

/// Adds the single-key `/v1/kv` and `/v1/raw` endpoints to the OpenAPI document.
pub(super) fn add(document: &mut Document) {
    let get = read("getEntry", "Read an entry").json_response(200, "The entry", FOUND, reference("Entry"));
    document.add("head", KV, get.clone().head("headEntry", "Read an entry's headers"));
    document.add("get", KV, get);
    document.add("put", KV, linked(set_entry()));
    document.add("patch", KV, patch());
    document.add("delete", KV, delete("deleteEntry"));
    let get = read("getBytes", "Read an entry as bytes with their content type");
    let get = get.response(200, "The bytes", FOUND_RAW, json!({ "*/*": {} }));
    document.add("head", RAW, get.clone().head("headBytes", "Read the headers of an entry's bytes"));
    document.add("get", RAW, get);
    document.add("put", RAW, put_raw());
    document.add("delete", RAW, delete("deleteBytes"));
}

fn key_operation(id: &'static str, summary: &'static str) -> OperationSpec {
    OperationSpec::new(TAG, id, summary)
        .params(&[&TIMEOUT, &ROUTE])
        .response(
            307,
            "Another node leads the key's group (X-Quorate-Route: redirect)",
            &[&LOCATION],
            Value::Null,
        )
        .errors(COMMON_ERRORS)
        .errors(KEY_ERRORS)
}

fn read(id: &'static str, summary: &'static str) -> OperationSpec {
    key_operation(id, summary)
        .params(&[&CONSISTENCY, &MAX_STALENESS, &IF_NONE_MATCH, &FILL_LEASE, &WAIT, &REFRESH])
        .response(304, "The client's cached version is current", FOUND, Value::Null)
        .errors(&[Miss, TooStale])
}

fn write(id: &'static str, summary: &'static str) -> OperationSpec {
    key_operation(id, summary)
        .params(&[&IF_MATCH, &FENCE, &IDEMPOTENCY_KEY])
        .errors(WRITE_ERRORS)
        .errors(&[InvalidValue, QueueFull])
}

fn set(id: &'static str, summary: &'static str) -> OperationSpec {
    write(id, summary)
        .params(&[&IF_ABSENT, &FILL_TOKEN])
        .json_response(201, "The entry was created", WRITTEN, reference("Written"))
        .json_response(200, "The entry was replaced", WRITTEN, reference("Written"))
        .errors(BODY_ERRORS)
        .errors(&[InvalidValue])
}

fn set_entry() -> OperationSpec {
    set("setEntry", "Set an entry")
        .json_body(reference("SetBody"), set_example())
        .description(
            "With `absent`, the key is deleted and recorded as missing at the origin (negative caching), \
             which is reported to reads with `fill`.",
        )
        .response(204, "The key was recorded as absent", GROUP_HEADERS, Value::Null)
}

fn set_example() -> Value {
    json!({ "value": { "name": "Ann" }, "ttl_ms": 30_000, "tags": ["team:7"] })
}

/// Adds OpenAPI links from a `set` operation to reading, modifying and deleting the same key.
fn linked(set: OperationSpec) -> OperationSpec {
    let same = json!({ "ns": "$request.path.ns", "key": "$request.path.key" });
    let link = |set: OperationSpec, to| set.link(201, to, same.clone()).link(200, to, same.clone());
    ["getEntry", "headEntry", "patchEntry", "deleteEntry", "getBytes"].into_iter().fold(set, link)
}

fn patch() -> OperationSpec {
    write("patchEntry", "Change an entry: incr, append, touch, persist")
        .params(&[&FILL_TOKEN])
        .response(204, "The fill lease was renewed", GROUP_HEADERS, Value::Null)
        .json_body(reference("PatchBody"), json!({ "op": "incr", "by": 5, "init": 0 }))
        .json_response(200, "The entry was modified", WRITTEN, reference("Written"))
        .errors(BODY_ERRORS)
        .errors(&[Miss, InvalidValue, NotANumber])
}

fn delete(id: &'static str) -> OperationSpec {
    write(id, "Delete an entry; succeeds even if it does not exist")
        .params(&[&FILL_TOKEN])
        .response(204, "The fill lease was released", GROUP_HEADERS, Value::Null)
        .json_response(200, "The entry no longer exists", GROUP_HEADERS, reference("Deleted"))
}

fn put_raw() -> OperationSpec {
    let bytes = json!({ "schema": { "type": "string", "format": "binary" } });
    set("setBytes", "Set an entry to bytes with their content type")
        .params(&[&TTL, &KEEP_TAGS, &CACHE_CONTROL])
        .optional_body(json!({ "application/octet-stream": bytes }))
        .description(
            "Any Content-Type is accepted and stored. Content-Encoding is not supported. A request without \
             a body stores an empty value.",
        )
        .errors(&[MediaType, TooLarge])
}
