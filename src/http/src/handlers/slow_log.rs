//! `/v1/slow`: the slow operations that clients sent to this node.

use crate::problem::ApiResult;
use axum::extract::{Request, State};
use axum::response::IntoResponse;
use serde::Serialize;

use crate::App;
use crate::response::json;
use super::operations::Admin;
use quorate_common::trace::Slow;

/// The answer.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct SlowView {
    /// From how long on an operation is slow, ms; `null`: none is.
    from_ms: Option<f64>,
    /// How many there were since the node started.
    total: u64,
    /// The last of them, newest first.
    slow: Vec<Slow>,
}

/// `GET /v1/slow`.
pub(crate) async fn show(State(app): State<App>, request: Request) -> ApiResult {
    Admin::parse(request.uri(), &[])?;
    let log = app.node.slow_log();
    let from_ms = log.from().map(|from| from.as_micros() as f64 / 1e3);
    Ok(json(&SlowView { from_ms, total: log.total(), slow: log.last(log.len()) })?.into_response())
}
