//! `/v1/cluster/hot-keys` and `/v1/cluster/big-keys`: reports on the keys of all namespaces.

use axum::extract::{Request, State};
use quorate_cluster::limits::REPORTED_KEYS_MAX;
use quorate_common::error::Result;

use super::operations::AdminRequest;
use crate::AppState;
use crate::limits::REPORTED_KEYS_DEFAULT;
use crate::problem::{ApiResult, bad_request};
use crate::response::json;

pub(crate) async fn hot_keys(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let top = top(&admin)?;
    json(&admin.with_deadline(app.node.key_reports().hot_keys(top)).await?)
}

pub(crate) async fn big_keys(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let top = top(&admin)?;
    json(&app.node.key_reports().big_keys(top, admin.deadline).await?)
}

fn top(admin: &AdminRequest) -> Result<usize> {
    let Some(text) = admin.query.get("top") else { return Ok(REPORTED_KEYS_DEFAULT) };
    let top = text.parse::<usize>().ok().filter(|top| (1..=REPORTED_KEYS_MAX).contains(top));
    top.ok_or_else(|| bad_request(format!("top is {text:?}, but must be between 1 and {REPORTED_KEYS_MAX}")))
}
