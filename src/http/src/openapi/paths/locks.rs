//! `/v1/locks/{ns}/{name}`.

use serde_json::json;

use quorate_common::error::ErrorKind::{BadKey, DiskFull, InvalidValue, Locked, Miss, QuotaExceeded, UnknownNamespace};
use crate::handlers::locks::{LockBody, LockView, Released};
use crate::openapi::operation::DescribedCall;
use crate::openapi::document::Document;
use crate::openapi::parameters::{OWNER, TIMEOUT, WAIT};
use crate::openapi::problems::{BODY, FAULTS};

const LOCK: &str = "/v1/locks/{ns}/{name}";

/// Describes this path.
pub(super) fn add(document: &mut Document) {
    let (taken, view) = (document.schema::<LockBody>(), document.schema::<LockView>());
    let get =
        lock("getLock", "Show who holds a lock").gives(200, "The lock", &[], view.clone()).fails(&[Miss]);
    document.add("head", LOCK, get.clone().head("headLock", "Tell whether somebody holds a lock"));
    document.add("get", LOCK, get);
    let put = lock("takeLock", "Take a lock, or prolong it")
        .text("Its fence is above those of all owners before. A write with `X-Quorate-Fence` counts only while the lock is held with it.")
        .with(&[&WAIT])
        .takes(taken, json!({ "owner": "worker-1", "ttl_ms": 10_000 }))
        .gives(200, "You hold it", &[], view)
        .fails(BODY)
        .fails(&[Locked, QuotaExceeded, DiskFull]);
    document.add("put", LOCK, put);
    let released = document.schema::<Released>();
    let delete = lock("releaseLock", "Give a lock back")
        .with(&[&OWNER])
        .gives(200, "You do not hold it any more", &[], released)
        .fails(&[DiskFull]);
    document.add("delete", LOCK, delete);
}

fn lock(id: &'static str, summary: &'static str) -> DescribedCall {
    let call = DescribedCall::new("locks", id, summary).with(&[&TIMEOUT]);
    call.fails(FAULTS).fails(&[BadKey, UnknownNamespace, InvalidValue])
}
