//! `/v1/kv/{ns}/{key}`: reading and writing entries as JSON. Also routes `/v1/kv/{ns}` to the key scan.

use axum::body::Body;
use axum::http::StatusCode;
use axum::http::request::Parts;
use quorate_base::blocking;

use super::scan;
use crate::key_request::{KeyRequest, ReadOutcome, read_key};
use crate::problem::ApiResult;
use crate::response::{ResponseMeta, hit_headers, json_with};
use crate::write_request::{OperationFields, WriteOperation};
use crate::{AppState, etag, key_path, request_body, response};

pub(crate) async fn scan(app: &AppState, parts: &Parts, _: &mut Body) -> ApiResult {
    let namespace = key_path::parse_namespace(parts.uri.path())?;
    app.node.namespace(&namespace).map_err(|error| key_path::explain_namespaces(error, parts.uri.path()))?;
    scan::scan(app, &namespace, parts).await
}

pub(crate) async fn get(app: &AppState, parts: &Parts, _: &mut Body) -> ApiResult {
    let (target, found, lease) = match read_key(app, parts).await? {
        ReadOutcome::Entry(target, found, lease) => (target, found, lease),
        ReadOutcome::Response(response) => return Ok(response),
    };
    blocking::compute_if(response::is_heavy(&found.entry), move || -> ApiResult {
        let response = response::from_read(&target, &ResponseMeta::from_read(&found), found.entry.as_ref())?;
        let headers = found.entry.as_ref().map(|entry| hit_headers(&found, entry, lease));
        json_with(StatusCode::OK, headers.unwrap_or_default(), &response.body)
    })
    .await
}

pub(crate) async fn put(app: &AppState, parts: &Parts, body: &mut Body) -> ApiResult {
    let key_request = KeyRequest::parse(&app.node, parts)?;
    let condition = etag::put_condition(&parts.headers)?;
    if let Some(redirect) = key_request.redirect(&app.node, parts)? {
        return Ok(redirect);
    }
    let text =
        request_body::read_json(&parts.headers, body, app.value_body_bytes_max(), key_request.deadline)
            .await?;
    let fields = OperationFields::parse_put(&text)?;
    if let Some((ttl_ms, tags)) = fields.absent()? {
        return key_request.write_absent(app, ttl_ms, tags, condition).await;
    }
    fields.allow_only(&["value", "value_b64", "content_type", "ttl_ms", "keep_ttl", "tags"])?;
    let operation = fields.set(app.value_bytes_max())?;
    key_request.write(app, operation, condition).await
}

pub(crate) async fn patch(app: &AppState, parts: &Parts, body: &mut Body) -> ApiResult {
    let key_request = KeyRequest::parse(&app.node, parts)?;
    let condition = etag::match_condition(&parts.headers)?;
    if let Some(redirect) = key_request.redirect(&app.node, parts)? {
        return Ok(redirect);
    }
    let text =
        request_body::read_json(&parts.headers, body, app.value_body_bytes_max(), key_request.deadline)
            .await?;
    let operation = OperationFields::parse(&text)?.patch(app.value_bytes_max())?;
    key_request.write(app, operation, condition).await
}

pub(crate) async fn delete(app: &AppState, parts: &Parts, _: &mut Body) -> ApiResult {
    let key_request = KeyRequest::parse(&app.node, parts)?;
    let condition = etag::match_condition(&parts.headers)?;
    match key_request.redirect(&app.node, parts)? {
        Some(redirect) => Ok(redirect),
        None => key_request.write(app, WriteOperation::Delete, condition).await,
    }
}
