//! `/v1/log` and `/v1/slow`: this node's log filter and slow log. A change of the filter applies only to this
//! node, and a restart resets it to the configured value. `/v1/cluster/slow` merges the slow logs of all
//! nodes.

use axum::extract::State;
use quorate_api::error::{Error, ErrorKind};
use quorate_auth::Caller;
use quorate_config::log_filter;
use quorate_config::log_filter::LogFilterError;
use quorate_telemetry::trace::{LoggedKey, SlowLogEntry, SlowRequest};
use serde::{Deserialize, Serialize};

use crate::AppState;
use crate::audit::RequestAudit;
use crate::extract::{AdminRequest, JsonBody};
use crate::problem::ApiResult;
use crate::response::json;
use crate::route::HttpRoute;
use crate::route::RouteAccess::Admin;

/// The log filter in use; also the request body of `PUT /v1/log`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct LogView {
    /// Which messages this node logs: a comma-separated list of `LEVEL` or `TARGET=LEVEL`, such as
    /// `quorate::request=debug,info`.
    filter: String,
}

/// The new and the previous log filter.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct LogFilterChanged {
    /// The filter now in use, such as `quorate::request=debug,info`.
    filter: String,
    /// The filter that was replaced. Send it as `filter` to undo the change.
    before: String,
}

pub(super) fn routes() -> Vec<HttpRoute> {
    vec![
        HttpRoute::get("/v1/log", Admin, show_filter)
            .named("showLog", "Show this node's log filter")
            .returns::<LogView>("The filter"),
        HttpRoute::put("/v1/log", Admin, change_filter)
            .named("changeLog", "Change this node's log filter until it restarts")
            .example(r#"{"filter": "quorate::request=debug,info"}"#)
            .returns::<LogFilterChanged>("The new and the previous filter")
            .errors(&[ErrorKind::InvalidValue]),
        HttpRoute::get("/v1/slow", Admin, show_slow)
            .named("showSlow", "Show this node's slow log")
            .returns::<SlowView>("Recent slow operations, newest first"),
        HttpRoute::get("/v1/cluster/slow", Admin, show_cluster_slow)
            .named("showClusterSlow", "Show the slow logs of all nodes")
            .details("Each node contributes up to 128 entries. A key is shown only if the token may read it.")
            .returns::<ClusterSlowView>("Recent slow operations, newest first"),
    ]
}

async fn show_filter(_: AdminRequest) -> ApiResult {
    let filter = log_filter::filter().map_err(filter_error)?;
    json(&LogView { filter })
}

async fn change_filter(
    State(app): State<AppState>,
    _: AdminRequest,
    audit: RequestAudit,
    JsonBody(LogView { filter }): JsonBody<LogView>,
) -> ApiResult {
    audit.name("node", app.node.id());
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
struct SlowView {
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
struct ClusterSlowView {
    /// The most recent slow operations, newest first.
    slow: Vec<SlowLogEntry>,
    /// The nodes that did not respond, and whose operations are therefore missing.
    unreachable: Vec<u64>,
}

async fn show_slow(State(app): State<AppState>, admin: AdminRequest) -> ApiResult {
    let log = app.node.slow_log();
    let from_ms = log.threshold().map(|from| from.as_micros() as f64 / 1e3);
    json(&SlowView { from_ms, total: log.total(), slow: entries_for(&admin.caller, log.last(log.len())) })
}

async fn show_cluster_slow(State(app): State<AppState>, admin: AdminRequest) -> ApiResult {
    let (requests, unreachable) = app.node.cluster_slow_log().await?;
    json(&ClusterSlowView { slow: entries_for(&admin.caller, requests), unreachable })
}

/// Converts slow requests to log entries, which show a key only if the caller may read it. The `admin`
/// permission alone does not allow reading any key.
fn entries_for(caller: &Caller, requests: Vec<SlowRequest>) -> Vec<SlowLogEntry> {
    let may_read = |key: &LoggedKey| caller.may_read_all(key.namespace, &key.prefix);
    requests.into_iter().map(|request| request.into_entry(may_read)).collect()
}
