//! OpenAPI operations for `/v1/mirror`.

use quorate_common::error::ErrorKind::{
    BadKey, Conflict, DiskFull, InvalidValue, OperationRunning, QuotaExceeded, UnknownNamespace,
};
use serde_json::{Value, json};

use crate::handlers::mirror::{MergedView, MirrorView};
use crate::openapi::document::Document;
use crate::openapi::operation_builder::OperationSpec;
use crate::openapi::parameters::{GONE, ORIGIN, PARTS, TIMEOUT};
use crate::openapi::problems::{BODY_ERRORS, COMMON_ERRORS};
use crate::openapi::schemas::reference;

const TAG: &str = "mirror";

/// Adds the `/v1/mirror` endpoints to the OpenAPI document.
pub(super) fn add(document: &mut Document) {
    let cluster = document.schema::<MirrorView>();
    let merged = document.schema::<MergedView>();
    let show =
        base_operation("showMirrored", "Show the cluster id").json_response(200, "The cluster", &[], cluster);
    document.add("get", "/v1/mirror/{ns}", show);
    let merge = base_operation("mergeStates", "Merge key states from another cluster")
        .description("A state is applied only if it is newer than the local one. Both counts are 0 for a part that is not the last.")
        .params(&[&ORIGIN])
        .optional_body(states())
        .json_response(200, "The numbers of states applied and ignored", &[], merged)
        .errors(&[BadKey, InvalidValue, QuotaExceeded, DiskFull, Conflict, OperationRunning])
        .errors(BODY_ERRORS);
    document.add("post", "/v1/mirror/{ns}", merge);
    let read = base_operation("readStates", "Read the states of keys, for another cluster")
        .description(
            "`X-Quorate-Keys` is the number of requested keys that the response covers. The others \
             exceeded the response size limit. `X-Quorate-Large` lists the indexes of the keys whose values need \
             `parts`. Each part follows its length in four little-endian bytes, and is merged with a request of its own.",
        )
        .params(&[&GONE, &PARTS])
        .json_body(reference("MirroredKeys"), json!({ "keys": [{ "key_b64": "dXNlcjo0Mg==" }] }))
        .response(200, "The states", &[], states())
        .errors(&[BadKey, Conflict, OperationRunning, InvalidValue])
        .errors(BODY_ERRORS);
    document.add("post", "/v1/mirror/{ns}/states", read);
}

fn base_operation(id: &'static str, summary: &'static str) -> OperationSpec {
    OperationSpec::new(TAG, id, summary).params(&[&TIMEOUT]).errors(COMMON_ERRORS).errors(&[UnknownNamespace])
}

/// Key states use an internal binary format that only clusters decode.
fn states() -> Value {
    json!({ "application/octet-stream": { "schema": { "type": "string", "format": "binary" } } })
}
