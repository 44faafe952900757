//! `/v1/kv/{ns}/{key}` and `/v1/raw/{ns}/{key}`: the two views of an entry.

use serde_json::{Value, json};

use quorate_common::error::ErrorKind::{InvalidValue, MediaType, Miss, NotANumber, QueueFull, TooLarge, TooStale};
use crate::openapi::operation::DescribedCall;
use crate::openapi::document::Document;
use crate::openapi::headers::{AGE, CACHE_CONTROL as CACHED, CACHE_STATUS, CONSISTENCY as CONSISTENT, DescribedHeader, ETAG, FILL, GROUP, LOCATION, NOSNIFF, STALENESS, TIME, TYPE};
use crate::openapi::parameters::{CACHE_CONTROL, CONSISTENCY, FENCE, FILL_TOKEN, FILLING, IDEMPOTENCY_KEY, IF_ABSENT, IF_MATCH, IF_NONE_MATCH, KEEP_TAGS, MAX_STALENESS, REFRESH, ROUTE, TIMEOUT, TTL, WAIT};
use crate::openapi::problems::{BODY, CHANGE, FAULTS, KEY};
use crate::openapi::schemas::reference;

const TAG: &str = "entries";
const KV: &str = "/v1/kv/{ns}/{key}";
const RAW: &str = "/v1/raw/{ns}/{key}";
/// The headers of every answer from a group.
const ANSWERED: &[&DescribedHeader] = &[&GROUP, &TIME, &CONSISTENT];
const WRITTEN: &[&DescribedHeader] = &[&GROUP, &TIME, &CONSISTENT, &ETAG];
const FOUND: &[&DescribedHeader] = &[&GROUP, &TIME, &CONSISTENT, &STALENESS, &ETAG, &CACHE_STATUS, &FILL];
const FOUND_RAW: &[&DescribedHeader] =
    &[&GROUP, &TIME, &CONSISTENT, &STALENESS, &ETAG, &CACHE_STATUS, &FILL, &CACHED, &AGE, &NOSNIFF, &TYPE];

/// Describes these paths.
pub(super) fn add(document: &mut Document) {
    let get = read("getEntry", "Read an entry").gives(200, "The entry", FOUND, reference("Entry"));
    document.add("head", KV, get.clone().head("headEntry", "Read an entry's headers"));
    document.add("get", KV, get);
    document.add("put", KV, linked(set_entry()));
    document.add("patch", KV, patch());
    document.add("delete", KV, delete("deleteEntry"));
    let get = read("getBytes", "Read an entry as bytes with their content type");
    let get = get.answers(200, "The bytes", FOUND_RAW, json!({ "*/*": {} }));
    document.add("head", RAW, get.clone().head("headBytes", "Read the headers of an entry's bytes"));
    document.add("get", RAW, get);
    document.add("put", RAW, put_raw());
    document.add("delete", RAW, delete("deleteBytes"));
}

fn one(id: &'static str, summary: &'static str) -> DescribedCall {
    DescribedCall::new(TAG, id, summary)
        .with(&[&TIMEOUT, &ROUTE])
        .answers(
            307,
            "Another node leads the key's group (X-Quorate-Route: redirect)",
            &[&LOCATION],
            Value::Null,
        )
        .fails(FAULTS)
        .fails(KEY)
}

fn read(id: &'static str, summary: &'static str) -> DescribedCall {
    one(id, summary)
        .with(&[&CONSISTENCY, &MAX_STALENESS, &IF_NONE_MATCH, &FILLING, &WAIT, &REFRESH])
        .answers(304, "The client has this version", FOUND, Value::Null)
        .fails(&[Miss, TooStale])
}

fn change(id: &'static str, summary: &'static str) -> DescribedCall {
    one(id, summary)
        .with(&[&IF_MATCH, &FENCE, &IDEMPOTENCY_KEY])
        .fails(CHANGE)
        .fails(&[InvalidValue, QueueFull])
}

fn set(id: &'static str, summary: &'static str) -> DescribedCall {
    change(id, summary)
        .with(&[&IF_ABSENT, &FILL_TOKEN])
        .gives(201, "It was absent", WRITTEN, reference("Written"))
        .gives(200, "It was replaced", WRITTEN, reference("Written"))
        .fails(BODY)
        .fails(&[InvalidValue])
}

fn set_entry() -> DescribedCall {
    set("setEntry", "Set an entry")
        .takes(reference("SetBody"), set_example())
        .text("With `absent` there is nothing where the key comes from: it is deleted, and who asks with `fill` hears so.")
        .answers(204, "It is noted as absent", ANSWERED, Value::Null)
}

fn set_example() -> Value {
    json!({ "value": { "name": "Ann" }, "ttl_ms": 30_000, "tags": ["team:7"] })
}

/// Links a set to the calls that may follow it: the same key can be read, changed and deleted.
fn linked(set: DescribedCall) -> DescribedCall {
    let same = json!({ "ns": "$request.path.ns", "key": "$request.path.key" });
    let link = |set: DescribedCall, to| set.link(201, to, same.clone()).link(200, to, same.clone());
    ["getEntry", "headEntry", "patchEntry", "deleteEntry", "getBytes"].into_iter().fold(set, link)
}

fn patch() -> DescribedCall {
    change("patchEntry", "Change an entry: incr, append, touch, persist")
        .takes(reference("PatchBody"), json!({ "op": "incr", "by": 5, "init": 0 }))
        .gives(200, "It was changed", WRITTEN, reference("Written"))
        .fails(BODY)
        .fails(&[Miss, InvalidValue, NotANumber])
}

fn delete(id: &'static str) -> DescribedCall {
    change(id, "Delete an entry; an absent one is no error").gives(
        200,
        "It is not there",
        ANSWERED,
        reference("Deleted"),
    )
}

fn put_raw() -> DescribedCall {
    let bytes = json!({ "schema": { "type": "string", "format": "binary" } });
    set("setBytes", "Set an entry to bytes with their content type")
        .with(&[&TTL, &KEEP_TAGS, &CACHE_CONTROL])
        .may_take(json!({ "application/octet-stream": bytes }))
        .text("The body may have any Content-Type, which is kept; it has no Content-Encoding. Without a body: no bytes.")
        .fails(&[MediaType, TooLarge])
}
