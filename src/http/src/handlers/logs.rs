//! `/v1/log` and `/v1/slow`: this node's log filter and slow log. A change of the filter applies only to this
//! node, and a restart resets it to the configured value. `/v1/cluster/slow` merges the slow logs of all
//! nodes.

use axum::extract::{Request, State};
use quorate_auth::Caller;
use quorate_common::error::{Error, ErrorKind};
use quorate_common::trace::log_filter::LogFilterError;
use quorate_common::trace::{LoggedKey, SlowLogEntry, SlowRequest, log_filter};
use serde::{Deserialize, Serialize};

use super::operations::AdminRequest;
use crate::limits::LOG_FILTER_BODY_BYTES_MAX;
use crate::middleware::auth;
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

pub(crate) async fn show_filter(State(app): State<AppState>, request: Request) -> ApiResult {
    AdminRequest::parse(&app.node, request.uri())?;
    let filter = log_filter::filter().map_err(filter_error)?;
    json(&LogView { filter })
}

pub(crate) async fn change_filter(State(app): State<AppState>, request: Request) -> ApiResult {
    let (parts, mut body) = request.into_parts();
    let admin = AdminRequest::parse(&app.node, &parts.uri)?;
    let text =
        request_body::read_json(&parts.headers, &mut body, LOG_FILTER_BODY_BYTES_MAX, admin.deadline).await?;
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

/// The slow logs of all nodes.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct ClusterSlowView {
    /// The most recent slow operations, newest first.
    slow: Vec<SlowLogEntry>,
    /// The nodes that did not respond, and whose operations are therefore missing.
    unreachable: Vec<u64>,
}

pub(crate) async fn show_slow(State(app): State<AppState>, request: Request) -> ApiResult {
    AdminRequest::parse(&app.node, request.uri())?;
    let caller = auth::caller(request.extensions())?;
    let log = app.node.slow_log();
    let from_ms = log.threshold().map(|from| from.as_micros() as f64 / 1e3);
    json(&SlowView { from_ms, total: log.total(), slow: entries_for(&caller, log.last(log.len())) })
}

pub(crate) async fn show_cluster_slow(State(app): State<AppState>, request: Request) -> ApiResult {
    let (parts, _) = request.into_parts();
    AdminRequest::parse(&app.node, &parts.uri)?;
    let caller = auth::caller(&parts.extensions)?;
    let (requests, unreachable) = app.node.cluster_slow_log().await?;
    json(&ClusterSlowView { slow: entries_for(&caller, requests), unreachable })
}

/// Returns the entries with the keys that the caller may read. The `admin` permission alone allows none.
fn entries_for(caller: &Caller, requests: Vec<SlowRequest>) -> Vec<SlowLogEntry> {
    let may_read = |key: &LoggedKey| caller.may_read_all(key.namespace, &key.prefix);
    requests.into_iter().map(|request| request.into_entry(may_read)).collect()
}
