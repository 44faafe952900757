//! OpenAPI operations on multiple keys: scan, watch, invalidation, batches and transactions.

use quorate_common::error::ErrorKind::{
    BadKey, DiskFull, InvalidValue, QueueFull, QuotaExceeded, UnknownNamespace, VersionMismatch,
};
use serde_json::{Value, json};

use crate::handlers::invalidate::InvalidatedBody;
use crate::openapi::document::Document;
use crate::openapi::headers::{CONSISTENCY as CONSISTENT, GROUP, STALENESS, TIME};
use crate::openapi::operation_builder::OperationSpec;
use crate::openapi::parameters::{
    AFTER, CONSISTENCY, CURSOR, FENCE, IDEMPOTENCY_KEY, LAST_EVENT_ID, LIMIT, MAX_STALENESS, ONE_KEY, PREFIX,
    PREVIEW, PROGRESS, STREAM_DURATION, TIMEOUT, VALUES,
};
use crate::openapi::problems::{BODY_ERRORS, COMMON_ERRORS};
use crate::openapi::schemas::reference;

const TAG: &str = "entries";

/// Adds the multi-key endpoints to the OpenAPI document.
pub(super) fn add(document: &mut Document) {
    document.add("get", "/v1/kv/{ns}", scan());
    document.add("get", "/v1/watch/{ns}", watch());
    let done = document.schema::<InvalidatedBody>();
    document.add("post", "/v1/invalidate", invalidate(done));
    document.add("post", "/v1/batch", batch());
    document.add("post", "/v1/txn", txn());
}

fn scan() -> OperationSpec {
    OperationSpec::new(TAG, "scan", "List a namespace's keys, page by page")
        .description("A key that exists throughout the scan appears in exactly one page.")
        .params(&[&PREFIX, &LIMIT, &CURSOR, &VALUES, &CONSISTENCY, &TIMEOUT])
        .json_response(200, "A page", &[&CONSISTENT, &STALENESS], reference("Page"))
        .link(200, "scan", json!({ "ns": "$request.path.ns", "query.cursor": "$response.body#/cursor" }))
        .errors(COMMON_ERRORS)
        .errors(&[UnknownNamespace])
}

fn watch() -> OperationSpec {
    OperationSpec::new(TAG, "watch", "Watch a namespace for key changes")
        .description(
            "The response is a stream of server-sent events: `put`, `delete`, `expire`, `evict`, \
             `invalidate`, `progress` and `reset`. Each change is delivered exactly once and in order per \
             key, even if the client resumes on another node.",
        )
        .params(&[&PREFIX, &ONE_KEY, &VALUES, &PROGRESS, &AFTER, &LAST_EVENT_ID, &STREAM_DURATION, &TIMEOUT])
        .response(200, "The events", &[], json!({ "text/event-stream": { "schema": event() } }))
        .errors(COMMON_ERRORS)
        .errors(&[BadKey, UnknownNamespace])
}

/// Returns the schema of one event. Its `data` is a JSON string.
fn event() -> Value {
    let names = ["put", "delete", "expire", "evict", "invalidate", "progress", "reset"];
    json!({
        "type": "object",
        "required": ["event", "id", "data"],
        "properties": { "event": { "enum": names }, "id": { "type": "string" }, "data": { "type": "string" } },
    })
}

fn invalidate(done: Value) -> OperationSpec {
    OperationSpec::new(TAG, "invalidate", "Invalidate all keys with a tag or a prefix")
        .description(
            "The time taken does not depend on the number of keys. Once the response is sent, no read \
             returns an invalidated value.",
        )
        .params(&[&TIMEOUT])
        .json_body(reference("InvalidateBody"), json!({ "tags": ["team:7"] }))
        .json_response(200, "The keys were invalidated", &[], done)
        .errors(COMMON_ERRORS)
        .errors(BODY_ERRORS)
        .errors(&[UnknownNamespace, InvalidValue, QueueFull, DiskFull])
}

fn batch() -> OperationSpec {
    let results = json!({ "type": "array", "items": reference("Result") });
    let schema = json!({ "type": "object", "required": ["results"], "properties": { "results": results } });
    OperationSpec::new(TAG, "batch", "Execute independent operations on any keys, in order")
        .description(
            "At most 1,000 operations. Each has its own status, and a failure does not affect the others. \
             With `values=false`, reads return empty values.",
        )
        .params(&[&TIMEOUT, &CONSISTENCY, &MAX_STALENESS, &VALUES, &PREVIEW])
        .json_body(reference("BatchBody"), batch_example())
        .json_response(200, "One result for each operation", &[], schema)
        .errors(COMMON_ERRORS)
        .errors(BODY_ERRORS)
}

fn batch_example() -> Value {
    json!({ "operations": [
        { "op": "set", "key": "user:42", "value": "Ann", "ttl_ms": 30_000 },
        { "op": "incr", "key": "visits", "by": 1, "init": 0 },
        { "op": "get", "key": "user:42" },
    ] })
}

fn txn() -> OperationSpec {
    OperationSpec::new(TAG, "txn", "Compare keys, then execute either the `then` or the `else` operations")
        .description(
            "The transaction is atomic, even across groups. With an Idempotency-Key, all keys must be in \
             one group. With X-Quorate-Fence, all keys must be in the namespace of the lock, and a stale token \
             prevents both branches. The two headers cannot be combined.",
        )
        .params(&[&TIMEOUT, &FENCE, &IDEMPOTENCY_KEY])
        .json_body(reference("TxnBody"), txn_example())
        .json_response(
            200,
            "The branch that was executed, and its results",
            &[&GROUP, &TIME, &CONSISTENT],
            reference("TxnResults"),
        )
        .errors(COMMON_ERRORS)
        .errors(BODY_ERRORS)
        .errors(&[BadKey, UnknownNamespace, InvalidValue, QueueFull, QuotaExceeded, DiskFull, VersionMismatch])
}

fn txn_example() -> Value {
    json!({
        "compare": [{ "key": "{user:42}:lock", "present": false }],
        "then": [{ "op": "set", "key": "{user:42}:lock", "value": "me", "ttl_ms": 10_000 }],
        "else": [{ "op": "get", "key": "{user:42}:lock" }],
    })
}
