//! `/v1/raw/{ns}/{key}`: an entry as bytes with their content type.

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_node::{FillLease, ReadOk};
use quorate_state::command::{Content, Expiry};
use quorate_state::map::Entry;

use crate::collections::CollectionView;
use crate::extract::RequestBody;
use crate::key_request::{KeyRead, KeyWrite, ReadOutcome, read_key};
use crate::problem::ApiResult;
use crate::query_string::Query;
use crate::response::hit_headers;
use crate::route::RouteAccess::Keys;
use crate::route::parameters::{CACHE_CONTROL, KEEP_TAGS, TTL};
use crate::route::{HttpRoute, OCTETS, Schema};
use crate::value_encoding::{HttpValue, content_type};
use crate::write_request::WriteOperation;
use crate::{AppState, ttl};

/// The header with the type of a collection, such as `hash`. The body is then the collection as JSON.
const TYPE: HeaderName = HeaderName::from_static("x-quorate-type");
/// The Content Security Policy for client-supplied content such as HTML or SVG. Browsers may display it but
/// not run its scripts, which could steal the token of the console on the same origin.
const SANDBOX: &str = "sandbox; default-src 'none'";

pub(super) fn routes() -> Vec<HttpRoute> {
    use crate::route::headers::{
        CACHE_STATUS, CONSISTENCY, ETAG, FILL, GROUP, NOSNIFF, STALENESS, TIME, TYPE,
    };
    const PATH: &str = "/v1/raw/{ns}/{*key}";
    let headers = &[&GROUP, &TIME, &CONSISTENCY, &STALENESS, &ETAG, &CACHE_STATUS, &FILL, &NOSNIFF, &TYPE];
    vec![
        HttpRoute::get(PATH, Keys, get)
            .named("getBytes", "Read an entry as bytes with their content type")
            .head("headBytes", "Read the headers of an entry's bytes")
            .response(200, "The bytes", headers, &[OCTETS, ("*/*", Schema::Bytes)]),
        HttpRoute::put(PATH, Keys, put)
            .named("setBytes", "Set an entry to bytes with their content type")
            .details(
                "Any Content-Type is accepted and stored. Content-Encoding is not supported. A request without \
                 a body stores an empty value.",
            )
            .params(&[&TTL, &KEEP_TAGS, &CACHE_CONTROL]),
        super::kv::delete_route(PATH, "deleteBytes"),
    ]
}

async fn get(State(app): State<AppState>, read: KeyRead) -> ApiResult {
    match read_key(&app, read).await? {
        ReadOutcome::Response(response) => Ok(response),
        ReadOutcome::Entry(_, found, lease) => {
            let is_heavy = crate::response::is_heavy(&found.entry);
            Ok(quorate_primitives::blocking::compute_if(is_heavy, move || hit_response(found, lease)).await)
        }
    }
}

async fn put(
    State(app): State<AppState>,
    mut write: KeyWrite,
    headers: HeaderMap,
    body: RequestBody,
) -> ApiResult {
    reject_content_encoding(&headers)?;
    let expiry = expiry(&write.request.query, &headers)?;
    let bytes = body.bytes(app.value_bytes_max()).await?;
    let value = HttpValue::from_raw(headers.get(header::CONTENT_TYPE), bytes)?;
    if write.request.query.flag("keep_tags")? {
        write.keep_tags(&app).await?;
    }
    write.write(&app, WriteOperation::Set(value, expiry)).await
}

/// Rejects any `Content-Encoding` but `identity`: it is not stored, so reads could not report it.
fn reject_content_encoding(headers: &HeaderMap) -> Result<()> {
    let identity = |value: &HeaderValue| value.as_bytes().trim_ascii().eq_ignore_ascii_case(b"identity");
    if headers.get_all(header::CONTENT_ENCODING).iter().all(identity) {
        return Ok(());
    }
    Err(Error::not_applied(ErrorKind::MediaType, "Content-Encoding other than identity is not supported"))
}

/// Returns the expiry of a `PUT`. `?ttl=` overrides `Cache-Control: max-age`. With neither, the namespace's
/// default applies.
fn expiry(query: &Query, headers: &HeaderMap) -> Result<Expiry> {
    match query.get("ttl") {
        Some(text) => ttl::from_query(text),
        None => Ok(ttl::from_cache_control(headers)?.unwrap_or(Expiry::Default)),
    }
}

fn hit_response(found: ReadOk, lease: FillLease) -> Response {
    let headers = found.entry.as_ref().map(|entry| headers(&found, entry, lease)).unwrap_or_default();
    let value = match found.entry {
        Some(Entry { content: Content::Collection(collection), .. }) => {
            return (StatusCode::OK, headers, Json(CollectionView::new(&collection))).into_response();
        }
        entry => entry.map(|entry| entry.value).unwrap_or_default(),
    };
    (StatusCode::OK, headers, value).into_response()
}

fn headers(found: &ReadOk, entry: &Entry, lease: FillLease) -> HeaderMap {
    let mut headers = hit_headers(found, entry, lease);
    headers.insert(header::CONTENT_TYPE, content_type(&entry.content));
    if let Content::Collection(collection) = &entry.content {
        headers.insert(TYPE, HeaderValue::from_static(collection.kind().name()));
    }
    // The content type is client-supplied, so browsers must not sniff a different one.
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    if matches!(entry.content.base(), Content::Media(_)) {
        headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(SANDBOX));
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
        reject_content_encoding(&headers)
    }

    #[test]
    fn a_body_in_another_encoding_is_refused() {
        assert_eq!((encoded(&[]), encoded(&["Identity"])), (Ok(()), Ok(())));
        for bad in [&["gzip"][..], &["identity", "br"], &["identity, gzip"], &[""]] {
            assert_eq!(encoded(bad).unwrap_err().kind, ErrorKind::MediaType, "{bad:?}");
        }
    }
}
