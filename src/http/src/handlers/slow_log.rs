//! `/v1/slow`: this node's slow log.

use axum::extract::{Request, State};
use axum::response::IntoResponse;
use quorate_common::trace::SlowLogEntry;
use serde::Serialize;

use super::operations::AdminRequest;
use crate::AppState;
use crate::problem::ApiResult;
use crate::response::json;

/// The slow log.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct SlowView {
    /// The duration in milliseconds from which an operation counts as slow, or `null` if the slow log is
    /// disabled.
    from_ms: Option<f64>,
    /// The number of slow operations since the node started.
    total: u64,
    /// The most recent slow operations, newest first.
    slow: Vec<SlowLogEntry>,
}

/// `GET /v1/slow`.
pub(crate) async fn show(State(app): State<AppState>, request: Request) -> ApiResult {
    AdminRequest::parse(request.uri(), &[])?;
    let log = app.node.slow_log();
    let from_ms = log.threshold().map(|from| from.as_micros() as f64 / 1e3);
    Ok(json(&SlowView { from_ms, total: log.total(), slow: log.last(log.len()) })?.into_response())
}
