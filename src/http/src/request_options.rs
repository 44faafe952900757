//! Request options that span several requests: fill leases and idempotency keys.
//!
//! Fill leases prevent cache stampedes. A client requests a lease with `GET …?fill=2s&wait=1s`, fetches the
//! value from the origin, and stores it with a `PUT` that has `X-Quorate-Fill`. With `refresh=5s`, a lease is
//! also granted in the last five seconds before the key expires.
//!
//! The `Idempotency-Key` header lets a client retry a write safely
//! (draft-ietf-httpapi-idempotency-key-header).

use std::time::Duration;

use axum::http::{HeaderMap, HeaderName};
use quorate_common::error::Result;
use quorate_net::auth::Caller;
use quorate_node::limits::IDEMPOTENCY_KEY_BYTES_MAX;
use quorate_node::{FillOptions, FillToken, IdempotencyKey};
use tokio::time::Instant;

use crate::problem::bad_request;
use crate::query::Query;

/// The header that carries the fill token, both in the response that grants a lease and in the write that
/// completes it.
pub(crate) const FILL: HeaderName = HeaderName::from_static("x-quorate-fill");

/// Parses the fill lease options, and how long to wait for another client's fill. Returns `None` if no lease
/// is requested.
pub(crate) fn parse_fill_options(query: &Query) -> Result<Option<(FillOptions, Duration)>> {
    let wait = query.wait("wait")?.unwrap_or_default();
    let refresh = query.duration("refresh")?.unwrap_or_default();
    let Some(within) = query.wait("fill")? else {
        let has_fill_options = query.get("wait").or(query.get("refresh")).is_some();
        return if has_fill_options {
            Err(bad_request("wait and refresh require the fill parameter"))
        } else {
            Ok(None)
        };
    };
    Ok(Some((FillOptions { lease_ttl: within, wait_until: Instant::now() + wait, refresh }, wait)))
}

pub(crate) fn parse_fill_token(headers: &HeaderMap) -> Result<Option<FillToken>> {
    let Some(value) = headers.get(FILL) else { return Ok(None) };
    let token = value.to_str().ok().and_then(|text| text.parse().ok());
    token.map(Some).ok_or_else(|| bad_request("X-Quorate-Fill must be a token returned by a GET with fill="))
}

const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Returns the request's idempotency key, scoped to the caller. An empty header counts as absent.
pub(crate) fn parse_idempotency_key(headers: &HeaderMap, caller: &Caller) -> Result<Option<IdempotencyKey>> {
    let Some(value) = headers.get(IDEMPOTENCY_KEY) else { return Ok(None) };
    let name = value.as_bytes();
    let name = name.strip_prefix(b"\"").and_then(|name| name.strip_suffix(b"\"")).unwrap_or(name);
    if name.len() > IDEMPOTENCY_KEY_BYTES_MAX {
        return Err(bad_request(format!(
            "Idempotency-Key is too long: the limit is {IDEMPOTENCY_KEY_BYTES_MAX} bytes"
        )));
    }
    Ok((!name.is_empty()).then(|| IdempotencyKey { caller: caller.name().to_owned(), name: name.to_vec() }))
}

pub(crate) fn reject_idempotency_key(headers: &HeaderMap) -> Result<()> {
    if headers.contains_key(IDEMPOTENCY_KEY) {
        return Err(bad_request("Idempotency-Key is only supported for single-key writes and /v1/txn"));
    }
    Ok(())
}
