//! `/v1/kv/{ns}/{key}`: the JSON view of an entry. It also passes `/v1/kv/{ns}`, the keys of a namespace, on
//! to `scan`.

use crate::problem::ApiResult;
use axum::extract::{Request, State};
use axum::http::StatusCode;

use crate::response;
use crate::response::{Meta, hit_headers, json_with};
use crate::key_request::{FoundKey, HttpCall, find};
use crate::fields::{FieldEdit, Fields};
use crate::{App, body, etag, path};
use super::scan;

/// `GET` of a namespace: answers a page of its keys.
pub(crate) async fn scan(State(app): State<App>, request: Request) -> ApiResult {
    let (parts, _) = request.into_parts();
    let namespace = path::collection(parts.uri.path())?;
    scan::scan(&app, &namespace, &parts).await
}

/// `GET` and `HEAD`: read an entry.
pub(crate) async fn get(State(app): State<App>, request: Request) -> ApiResult {
    let (parts, _) = request.into_parts();
    let (at, found, turn) = match find(&app, &parts).await? {
        FoundKey::Entry(at, found, turn) => (at, found, turn),
        FoundKey::Answered(response) => return Ok(response),
    };
    let answer = response::of_read(&at, &Meta::of_read(&found), found.entry.as_ref())?;
    let headers = found.entry.as_ref().map(|entry| hit_headers(&found, entry, turn));
    json_with(StatusCode::OK, headers.unwrap_or_default(), &answer.body)
}

/// `PUT`: set.
pub(crate) async fn put(State(app): State<App>, request: Request) -> ApiResult {
    let (parts, body) = request.into_parts();
    let call = HttpCall::parse(&app.node, &parts, &[])?;
    let condition = etag::put_condition(&parts.headers)?;
    if let Some(redirect) = call.redirect(&app.node, &parts)? {
        return Ok(redirect);
    }
    let text = body::read_json(&parts.headers, body, app.body_bytes_max(), call.deadline).await?;
    let fields = Fields::parse(&text)?;
    if let Some(ttl_ms) = fields.absent()? {
        return call.absent(&app, ttl_ms, condition).await;
    }
    fields.permit(&["value", "value_b64", "ttl_ms", "tags"])?;
    let edit = fields.set(app.value_bytes_max())?;
    call.change(&app, edit, condition).await
}

/// `PATCH`: incr, append, touch, persist.
pub(crate) async fn patch(State(app): State<App>, request: Request) -> ApiResult {
    let (parts, body) = request.into_parts();
    let call = HttpCall::parse(&app.node, &parts, &[])?;
    let condition = etag::match_condition(&parts.headers)?;
    if let Some(redirect) = call.redirect(&app.node, &parts)? {
        return Ok(redirect);
    }
    let text = body::read_json(&parts.headers, body, app.body_bytes_max(), call.deadline).await?;
    let edit = Fields::parse(&text)?.patch(app.value_bytes_max())?;
    call.change(&app, edit, condition).await
}

/// `DELETE` in both views.
pub(crate) async fn delete(State(app): State<App>, request: Request) -> ApiResult {
    let (parts, _) = request.into_parts();
    let call = HttpCall::parse(&app.node, &parts, &[])?;
    let condition = etag::match_condition(&parts.headers)?;
    match call.redirect(&app.node, &parts)? {
        Some(redirect) => Ok(redirect),
        None => call.change(&app, FieldEdit::Delete, condition).await,
    }
}
