//! OpenAPI operations for `/v1/locks/{ns}/{name}`.

use quorate_common::error::ErrorKind::{
    BadKey, DiskFull, InvalidValue, Locked, Miss, QuotaExceeded, UnknownNamespace,
};
use serde_json::json;

use crate::handlers::locks::{LockBody, LockView, Released};
use crate::openapi::document::Document;
use crate::openapi::operation_builder::OperationSpec;
use crate::openapi::parameters::{OWNER, TIMEOUT, WAIT};
use crate::openapi::problems::{BODY_ERRORS, COMMON_ERRORS};

const LOCK: &str = "/v1/locks/{ns}/{name}";

/// Adds the lock endpoints to the OpenAPI document.
pub(super) fn add(document: &mut Document) {
    let taken = document.schema::<LockBody>();
    let view = document.schema::<LockView>();
    let get = lock("getLock", "Show a lock and its owner")
        .json_response(200, "The lock", &[], view.clone())
        .errors(&[Miss]);
    document.add("head", LOCK, get.clone().head("headLock", "Check whether a lock is held"));
    document.add("get", LOCK, get);
    let put = lock("takeLock", "Acquire or renew a lock")
        .description(
            "The fencing token is greater than those of all previous owners. A write with \
             `X-Quorate-Fence` succeeds only while the lock is held with that token.",
        )
        .params(&[&WAIT])
        .json_body(taken, json!({ "owner": "worker-1", "ttl_ms": 10_000 }))
        .json_response(200, "The lock was acquired or renewed", &[], view)
        .errors(BODY_ERRORS)
        .errors(&[Locked, QuotaExceeded, DiskFull]);
    document.add("put", LOCK, put);
    let released = document.schema::<Released>();
    let delete = lock("releaseLock", "Release a lock")
        .params(&[&OWNER])
        .json_response(200, "The owner no longer holds the lock", &[], released)
        .errors(&[DiskFull]);
    document.add("delete", LOCK, delete);
}

fn lock(id: &'static str, summary: &'static str) -> OperationSpec {
    let operation = OperationSpec::new("locks", id, summary).params(&[&TIMEOUT]);
    operation.errors(COMMON_ERRORS).errors(&[BadKey, UnknownNamespace, InvalidValue])
}
