//! `/v1/mirror`.

use serde_json::{Value, json};

use quorate_common::error::ErrorKind::{BadKey, Conflict, DiskFull, InvalidValue, OperationRunning, QuotaExceeded, UnknownNamespace};
use crate::handlers::mirror::{MergedView, MirrorView};
use crate::openapi::operation::DescribedCall;
use crate::openapi::document::Document;
use crate::openapi::parameters::{GONE, ORIGIN, TIMEOUT};
use crate::openapi::problems::{BODY, FAULTS};
use crate::openapi::schemas::reference;

const TAG: &str = "mirror";

/// Describes these paths.
pub(super) fn add(document: &mut Document) {
    let (cluster, merged) = (document.schema::<MirrorView>(), document.schema::<MergedView>());
    let show = call("showMirrored", "Show which cluster this is").gives(200, "The cluster", &[], cluster);
    document.add("get", "/v1/mirror/{ns}", show);
    let merge = call("mergeStates", "Take states of keys of another cluster")
        .text("Each is taken if it is newer than what is here.")
        .with(&[&ORIGIN])
        .may_take(states())
        .gives(200, "What became of them", &[], merged)
        .fails(&[BadKey, InvalidValue, QuotaExceeded, DiskFull, Conflict, OperationRunning])
        .fails(BODY);
    document.add("post", "/v1/mirror/{ns}", merge);
    let read = call("readStates", "Read the states of keys, for another cluster")
        .text("`X-Quorate-Keys` is the number of keys that the answer is about; there was no room for the others.")
        .with(&[&GONE])
        .takes(reference("MirroredKeys"), json!({ "keys": [{ "key_b64": "dXNlcjo0Mg==" }] }))
        .answers(200, "The states", &[], states())
        .fails(&[BadKey, Conflict, OperationRunning, InvalidValue])
        .fails(BODY);
    document.add("post", "/v1/mirror/{ns}/states", read);
}

fn call(id: &'static str, summary: &'static str) -> DescribedCall {
    DescribedCall::new(TAG, id, summary).with(&[&TIMEOUT]).fails(FAULTS).fails(&[UnknownNamespace])
}

/// States have a form of their own, which only clusters read.
fn states() -> Value {
    json!({ "application/octet-stream": { "schema": { "type": "string", "format": "binary" } } })
}
