//! The `Idempotency-Key` header lets a client retry a write safely
//! (draft-ietf-httpapi-idempotency-key-header).

use axum::http::{HeaderMap, HeaderName};
use quorate_api::error::Result;
use quorate_api::idempotency::IdempotencyKey;
use quorate_auth::Caller;
use quorate_primitives::limits::IDEMPOTENCY_KEY_BYTES_MAX;

use crate::problem::bad_request;

const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Returns the request's idempotency key, scoped to the caller.
pub(crate) fn parse_idempotency_key(headers: &HeaderMap, caller: &Caller) -> Result<Option<IdempotencyKey>> {
    let Some(value) = headers.get(IDEMPOTENCY_KEY) else { return Ok(None) };
    let name = value.as_bytes();
    let name = name.strip_prefix(b"\"").and_then(|name| name.strip_suffix(b"\"")).unwrap_or(name);
    if name.len() > IDEMPOTENCY_KEY_BYTES_MAX {
        return Err(bad_request(format!(
            "Idempotency-Key is too long: the limit is {IDEMPOTENCY_KEY_BYTES_MAX} bytes"
        )));
    }
    if name.is_empty() {
        return Err(bad_request("Idempotency-Key is empty; send a unique value, or omit the header"));
    }
    Ok(Some(IdempotencyKey { caller: caller.id(), name: name.to_vec(), arguments: None }))
}
