//! `/v1/raw/{ns}/{key}`: an entry as bytes with their content type.

use crate::problem::ApiResult;
use axum::Json;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use quorate_state::command::{Condition, Content, Expiry, Tags};
use quorate_state::map::{Entry, ValuePart};

use crate::response::{ascii, hit_headers, left_ms};
use crate::key_request::{FoundKey, HttpCall, find};
use crate::fields::FieldEdit;
use crate::collections::PartsView;
use crate::query::Query;
use crate::value::{HttpValue, content_type};
use crate::{App, body, etag, ttl};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_util::outcome::Outcome;
use quorate_common::config::consistency::Consistency;
use quorate_node::{FillTurn, Read, ReadOk};

/// What the key holds, if it is a collection.
const TYPE: HeaderName = HeaderName::from_static("x-quorate-type");
/// The policy for a page or drawing that a client stored. Browsers may show it, but it cannot act for the
/// user. This matters because the console of this origin may hold a token.
const SANDBOX: &str = "sandbox; default-src 'none'";

/// `GET` and `HEAD`: read.
pub(crate) async fn get(State(app): State<App>, request: Request) -> ApiResult {
    let (parts, _) = request.into_parts();
    match find(&app, &parts).await? {
        FoundKey::Answered(response) => Ok(response),
        FoundKey::Entry(_, found, turn) => Ok(show(found, turn)),
    }
}

/// `PUT`: set.
pub(crate) async fn put(State(app): State<App>, request: Request) -> ApiResult {
    let (parts, body) = request.into_parts();
    let call = HttpCall::parse(&app.node, &parts, &["ttl", "keep_tags"])?;
    let condition = etag::put_condition(&parts.headers)?;
    refuse_encoded(&parts.headers)?;
    let expiry = expiry(&call.query, &parts.headers)?;
    if let Some(redirect) = call.redirect(&app.node, &parts)? {
        return Ok(redirect);
    }
    let bytes = body::read(body, app.value_bytes_max(), call.deadline).await?;
    let mut value = HttpValue::from_raw(parts.headers.get(header::CONTENT_TYPE), bytes)?;
    if call.query.flag("keep_tags")? {
        value.content = value.content.tagged(current_tags(&app, &call, condition).await?);
    }
    call.change(&app, FieldEdit::Set(value, expiry), condition).await
}

/// Reads the tags of the entry that a `PUT` replaces. The condition guarantees that they do not change before the write.
async fn current_tags(app: &App, call: &HttpCall, condition: Condition) -> Result<Tags> {
    let Condition::Version(version) = condition else {
        let detail = "keep_tags requires If-Match with the version that is replaced";
        return Err(Error::not_applied(ErrorKind::VersionMismatch, detail));
    };
    let (consistency, part) = (Consistency::Linearizable, ValuePart::Head);
    let read = Read { key: call.at.key.clone(), consistency, max_staleness: None, part };
    let found = app.node.read(read, call.deadline).await;
    let found = found.map_err(|error| Error { outcome: Some(Outcome::NotApplied), ..error })?;
    let entry = found.entry.filter(|entry| entry.version == version);
    Ok(entry.and_then(|entry| entry.content.tags().cloned()).unwrap_or_default())
}

/// Refuses encoded bodies. The encoding is not stored, so the bytes would come back without their
/// `Content-Encoding`.
fn refuse_encoded(headers: &HeaderMap) -> Result<()> {
    let identity = |value: &HeaderValue| value.as_bytes().trim_ascii().eq_ignore_ascii_case(b"identity");
    if headers.get_all(header::CONTENT_ENCODING).iter().all(identity) {
        return Ok(());
    }
    Err(Error::not_applied(ErrorKind::MediaType, "a raw value has no Content-Encoding but identity"))
}

/// Returns the expiry of a `PUT`. `?ttl=` takes precedence over `Cache-Control: max-age`. Without both, the
/// namespace's default holds.
fn expiry(query: &Query, headers: &HeaderMap) -> Result<Expiry> {
    match query.get("ttl") {
        Some(text) => ttl::from_query(text),
        None => Ok(ttl::from_cache_control(headers)?.unwrap_or(Expiry::Default)),
    }
}

fn show(found: ReadOk, turn: FillTurn) -> Response {
    let headers = found.entry.as_ref().map(|entry| headers(&found, entry, turn)).unwrap_or_default();
    let value = match found.entry {
        Some(Entry { content: Content::Collection(collection), .. }) => {
            return (StatusCode::OK, headers, Json(PartsView::of(&collection))).into_response();
        }
        entry => entry.map(|entry| entry.value).unwrap_or_default(),
    };
    (StatusCode::OK, headers, value).into_response()
}

fn headers(found: &ReadOk, entry: &Entry, turn: FillTurn) -> HeaderMap {
    let mut headers = hit_headers(found, entry, turn);
    headers.insert(header::CONTENT_TYPE, content_type(&entry.content));
    if let Content::Collection(collection) = &entry.content {
        headers.insert(TYPE, HeaderValue::from_static(collection.kind().name()));
    }
    // The type is whatever a client sent, and a browser must not guess another.
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    if matches!(entry.content.of_plain(), Content::Media(_)) {
        headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(SANDBOX));
    }
    headers.insert(header::AGE, HeaderValue::from(found.time_ms.saturating_sub(entry.modified_ms) / 1000));
    if let Some(left_ms) = left_ms(entry.deadline, found.time_ms) {
        headers.insert(header::CACHE_CONTROL, ascii(format!("max-age={}", left_ms / 1000)));
    }
    headers
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(names: &[&'static str]) -> Result<()> {
        let mut headers = HeaderMap::new();
        for name in names {
            headers.append(header::CONTENT_ENCODING, HeaderValue::from_static(name));
        }
        refuse_encoded(&headers)
    }

    #[test]
    fn a_body_in_another_encoding_is_refused() {
        assert_eq!((encoded(&[]), encoded(&["Identity"])), (Ok(()), Ok(())));
        for bad in [&["gzip"][..], &["identity", "br"], &["identity, gzip"], &[""]] {
            assert_eq!(encoded(bad).unwrap_err().kind, ErrorKind::MediaType, "{bad:?}");
        }
    }
}
