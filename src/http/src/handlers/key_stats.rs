//! `/v1/cluster/hot-keys` and `/v1/cluster/big-keys`: reports on the keys of all namespaces.

use axum::extract::State;
use quorate_api::error::Result;
use quorate_api::types::KeyReport;
use quorate_cluster::limits::REPORTED_KEYS_MAX;

use crate::AppState;
use crate::extract::AdminRequest;
use crate::limits::REPORTED_KEYS_DEFAULT;
use crate::problem::{ApiResult, bad_request};
use crate::response::json;
use crate::route::HttpRoute;
use crate::route::RouteAccess::Admin;
use crate::route::parameters::TOP;

pub(super) fn routes() -> Vec<HttpRoute> {
    vec![
        HttpRoute::get("/v1/cluster/hot-keys", Admin, hot_keys)
            .named("showHotKeys", "List the keys with the most recent reads and writes")
            .params(&[&TOP])
            .returns::<KeyReport>("The hottest keys of all namespaces"),
        HttpRoute::get("/v1/cluster/big-keys", Admin, big_keys)
            .named("showBigKeys", "List the keys that use the most memory")
            .details("Scans all keys. Shortly before the timeout, returns the keys found so far.")
            .params(&[&TOP])
            .returns::<KeyReport>("The biggest keys of all namespaces"),
    ]
}

async fn hot_keys(State(app): State<AppState>, admin: AdminRequest) -> ApiResult {
    let top = top(&admin)?;
    json(&admin.with_deadline(app.node.key_reports().hot_keys(top)).await?)
}

async fn big_keys(State(app): State<AppState>, admin: AdminRequest) -> ApiResult {
    let top = top(&admin)?;
    json(&app.node.key_reports().big_keys(top, admin.deadline).await?)
}

fn top(admin: &AdminRequest) -> Result<usize> {
    let Some(text) = admin.query.get("top") else { return Ok(REPORTED_KEYS_DEFAULT) };
    let top = text.parse::<usize>().ok().filter(|top| (1..=REPORTED_KEYS_MAX).contains(top));
    top.ok_or_else(|| bad_request(format!("top is {text:?}, but must be between 1 and {REPORTED_KEYS_MAX}")))
}
