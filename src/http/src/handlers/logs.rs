//! `/v1/log` and `/v1/slow`: this node's log filter and slow log. A change of the filter applies only to this
//! node, and a restart resets it to the configured value.

use axum::extract::{Request, State};
use quorate_common::error::{Error, ErrorKind};
use quorate_common::trace::log_filter::LogFilterError;
use quorate_common::trace::{SlowLogEntry, log_filter};
use serde::{Deserialize, Serialize};

use super::operations::AdminRequest;
use crate::limits::LOG_FILTER_BODY_BYTES_MAX;
use crate::problem::ApiResult;
use crate::response::json;
use crate::{AppState, request_body};

/// The log filter in use; also the request body of `PUT /v1/log`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct LogView {
    filter: String,
}

/// The new and the previous log filter.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct LogFilterChanged {
    filter: String,
    before: String,
}

pub(crate) async fn show_filter(request: Request) -> ApiResult {
    AdminRequest::parse(request.uri(), &[])?;
    let filter = log_filter::filter().map_err(filter_error)?;
    json(&LogView { filter })
}

pub(crate) async fn change_filter(State(app): State<AppState>, request: Request) -> ApiResult {
    let (parts, body) = request.into_parts();
    let admin = AdminRequest::parse(&parts.uri, &[])?;
    let text =
        request_body::read_json(&parts.headers, body, LOG_FILTER_BODY_BYTES_MAX, admin.deadline).await?;
    let LogView { filter } = request_body::object(&text)?;
    let before = log_filter::set(&filter).map_err(filter_error)?;
    tracing::warn!(node = app.node.id(), filter, before, "log filter changed");
    json(&LogFilterChanged { filter: log_filter::filter().map_err(filter_error)?, before })
}

fn filter_error(error: LogFilterError) -> Error {
    let kind = match error {
        LogFilterError::NotRegistered => ErrorKind::NotReady,
        LogFilterError::Invalid(_) => ErrorKind::InvalidValue,
    };
    Error::not_applied(kind, error.to_string())
}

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

pub(crate) async fn show_slow(State(app): State<AppState>, request: Request) -> ApiResult {
    AdminRequest::parse(request.uri(), &[])?;
    let log = app.node.slow_log();
    let from_ms = log.threshold().map(|from| from.as_micros() as f64 / 1e3);
    json(&SlowView { from_ms, total: log.total(), slow: log.last(log.len()) })
}
