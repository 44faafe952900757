//! Calls about many entries at once: scans, batches and transactions.

use serde_json::{Value, json};

use quorate_common::error::ErrorKind::{BadKey, DiskFull, InvalidValue, QueueFull, QuotaExceeded, UnknownNamespace};
use crate::handlers::invalidate::InvalidatedBody;
use crate::openapi::operation::DescribedCall;
use crate::openapi::document::Document;
use crate::openapi::headers::{CONSISTENCY as CONSISTENT, GROUP, STALENESS, TIME};
use crate::openapi::parameters::{AFTER, CONSISTENCY, CURSOR, ENDS, IDEMPOTENCY_KEY, LAST_EVENT_ID, LIMIT, MAX_STALENESS, ONE_KEY, PREFIX, PROGRESS, TIMEOUT, VALUES};
use crate::openapi::problems::{BODY, FAULTS};
use crate::openapi::schemas::reference;

const TAG: &str = "entries";

/// Describes these calls.
pub(super) fn add(document: &mut Document) {
    document.add("get", "/v1/kv/{ns}", scan());
    document.add("get", "/v1/watch/{ns}", watch());
    let done = document.schema::<InvalidatedBody>();
    document.add("post", "/v1/invalidate", invalidate(done));
    document.add("post", "/v1/batch", batch());
    document.add("post", "/v1/txn", txn());
}

fn scan() -> DescribedCall {
    DescribedCall::new(TAG, "scan", "List a namespace's keys, page by page")
        .text("A key that is there from the first page to the last is in exactly one of them.")
        .with(&[&PREFIX, &LIMIT, &CURSOR, &VALUES, &CONSISTENCY, &TIMEOUT])
        .gives(200, "A page", &[&CONSISTENT, &STALENESS], reference("Page"))
        .link(200, "scan", json!({ "ns": "$request.path.ns", "query.cursor": "$response.body#/cursor" }))
        .fails(FAULTS)
        .fails(&[UnknownNamespace])
}

fn watch() -> DescribedCall {
    DescribedCall::new(TAG, "watch", "Hear what changes in a namespace's keys")
        .text(
            "The answer is a stream of server-sent events: `put`, `delete`, `expire`, `evict`, `invalidate`, `progress` and \
             `reset`. Each change comes once, and those of a key in order, also when a client goes on at another node.",
        )
        .with(&[&PREFIX, &ONE_KEY, &VALUES, &PROGRESS, &AFTER, &LAST_EVENT_ID, &ENDS, &TIMEOUT])
        .answers(200, "The events", &[], json!({ "text/event-stream": { "schema": event() } }))
        .fails(FAULTS)
        .fails(&[BadKey, UnknownNamespace])
}

/// Describes one event. Its data is JSON again.
fn event() -> Value {
    let names = ["put", "delete", "expire", "evict", "invalidate", "progress", "reset"];
    json!({
        "type": "object",
        "required": ["event", "id", "data"],
        "properties": { "event": { "enum": names }, "id": { "type": "string" }, "data": { "type": "string" } },
    })
}

fn invalidate(done: Value) -> DescribedCall {
    DescribedCall::new(TAG, "invalidate", "Let everything disappear that has a tag, or begins alike")
        .text("Takes as long for millions of keys as for one. Once it is answered, nobody reads what was there before.")
        .with(&[&TIMEOUT])
        .takes(reference("InvalidateBody"), json!({ "tags": ["team:7"] }))
        .gives(200, "It is gone", &[], done)
        .fails(FAULTS)
        .fails(BODY)
        .fails(&[UnknownNamespace, InvalidValue, QueueFull, DiskFull])
}

fn batch() -> DescribedCall {
    let results = json!({ "type": "array", "items": reference("Result") });
    let schema = json!({ "type": "object", "required": ["results"], "properties": { "results": results } });
    DescribedCall::new(TAG, "batch", "Carry out independent operations on any keys, in order")
        .text("Each has its own status; one that fails hinders no other. At most 1,000.")
        .with(&[&TIMEOUT, &CONSISTENCY, &MAX_STALENESS])
        .takes(reference("BatchBody"), batch_example())
        .gives(200, "One result for each operation", &[], schema)
        .fails(FAULTS)
        .fails(BODY)
}

fn batch_example() -> Value {
    json!({ "operations": [
        { "op": "set", "key": "user:42", "value": "Ann", "ttl_ms": 30_000 },
        { "op": "incr", "key": "visits", "by": 1, "init": 0 },
        { "op": "get", "key": "user:42" },
    ] })
}

fn txn() -> DescribedCall {
    DescribedCall::new(TAG, "txn", "Compare keys, then carry out one list of operations or the other")
        .text("All in one atomic step, whichever groups the keys are in. With an Idempotency-Key they must be in one.")
        .with(&[&TIMEOUT, &IDEMPOTENCY_KEY])
        .takes(reference("TxnBody"), txn_example())
        .gives(
            200,
            "Which list was taken, and its results",
            &[&GROUP, &TIME, &CONSISTENT],
            reference("TxnResults"),
        )
        .fails(FAULTS)
        .fails(BODY)
        .fails(&[BadKey, UnknownNamespace, InvalidValue, QueueFull, QuotaExceeded, DiskFull])
}

fn txn_example() -> Value {
    json!({
        "compare": [{ "key": "{user:42}:lock", "present": false }],
        "then": [{ "op": "set", "key": "{user:42}:lock", "value": "me", "ttl_ms": 10_000 }],
        "else": [{ "op": "get", "key": "{user:42}:lock" }],
    })
}
