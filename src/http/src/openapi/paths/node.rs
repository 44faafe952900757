//! OpenAPI operations for `/livez`, `/readyz`, `/metrics`, `/v1/log`, `/v1/slow` and `/v1/openapi.json`.

use quorate_common::api_types::ReadyView;
use quorate_common::error::ErrorKind::{BadRequest, InvalidValue, NotReady};
use serde_json::{Value, json};

use super::cluster::admin;
use crate::handlers::logs::{ClusterSlowView, LogFilterChanged, LogView, SlowView};
use crate::openapi::document::Document;
use crate::openapi::operation_builder::OperationSpec;
use crate::openapi::parameters::VERBOSE;
use crate::openapi::problems::BODY_ERRORS;

const TAG: &str = "node";

/// Adds the health, metrics, log and `/v1/openapi.json` endpoints to the OpenAPI document.
pub(super) fn add(document: &mut Document) {
    let live = OperationSpec::new(TAG, "live", "Liveness probe; needs no quorum").response(
        200,
        "The process is alive",
        &[],
        text("text/plain"),
    );
    document.add("get", "/livez", live.public());
    let view = document.schema::<ReadyView>();
    let ready = OperationSpec::new(TAG, "ready", "Readiness probe")
        .description(
            "The node is ready if each of its groups has a leader, its replicas have caught up, and its \
             disk is writable.",
        )
        .params(&[&VERBOSE])
        .response(200, "The node is ready", &[], checks(text("text/plain"), &view))
        .response(503, "The node is not ready", &[], checks(json!({}), &view))
        .errors(&[BadRequest, NotReady]);
    document.add("get", "/readyz", ready);
    log(document);
    let metrics = OperationSpec::new(TAG, "metrics", "Metrics in the Prometheus text format")
        .response(200, "The metrics", &[], text("text/plain"))
        .errors(&[NotReady]);
    document.add("get", "/metrics", metrics);
    let openapi = OperationSpec::new(TAG, "openapi", "This OpenAPI document").json_response(
        200,
        "OpenAPI 3.1",
        &[],
        json!({ "type": "object", "required": ["openapi", "paths"] }),
    );
    document.add("get", "/v1/openapi.json", openapi.public());
}

/// Describes the log filter and slow log endpoints.
fn log(document: &mut Document) {
    let view = document.schema::<LogView>();
    let changed = document.schema::<LogFilterChanged>();
    let slow = document.schema::<SlowView>();
    let show = admin(TAG, "showLog", "Show this node's log filter").json_response(
        200,
        "The filter",
        &[],
        view.clone(),
    );
    let change = admin(TAG, "changeLog", "Change this node's log filter until it restarts")
        .json_body(view, json!({ "filter": "quorate::request=debug,info" }))
        .json_response(200, "The new and the previous filter", &[], changed)
        .errors(BODY_ERRORS)
        .errors(&[InvalidValue]);
    document.add("get", "/v1/log", show);
    document.add("put", "/v1/log", change);
    let slow = admin(TAG, "showSlow", "Show this node's slow log").json_response(
        200,
        "Recent slow operations, newest first",
        &[],
        slow,
    );
    document.add("get", "/v1/slow", slow);
    let merged = document.schema::<ClusterSlowView>();
    let all = admin(TAG, "showClusterSlow", "Show the slow logs of all nodes")
        .description("Each node contributes up to 128 entries. A key is shown only if the token may read it.")
        .json_response(200, "Recent slow operations, newest first", &[], merged);
    document.add("get", "/v1/cluster/slow", all);
}

fn text(media_type: &str) -> Value {
    json!({ media_type: { "schema": { "type": "string" } } })
}

/// Adds the JSON response with all checks, which `verbose` selects.
fn checks(mut content: Value, view: &Value) -> Value {
    content["application/json"] = json!({ "schema": view });
    content
}
