//! `Idempotency-Key`: the name of a request that a client may send again (draft-ietf-httpapi-idempotency-key-header).

use axum::http::{HeaderMap, HeaderName};

use quorate_net::auth::Caller;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::limits::REQUEST_NAME_BYTES_MAX;
use quorate_node::RequestName;

const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Returns the name that a caller gave a request. An empty one is none.
pub(crate) fn name(headers: &HeaderMap, caller: &Caller) -> Result<Option<RequestName>> {
    let Some(value) = headers.get(IDEMPOTENCY_KEY) else { return Ok(None) };
    let name = value.as_bytes();
    let name = name.strip_prefix(b"\"").and_then(|name| name.strip_suffix(b"\"")).unwrap_or(name);
    if name.len() > REQUEST_NAME_BYTES_MAX {
        return Err(refused(format!("an Idempotency-Key has at most {REQUEST_NAME_BYTES_MAX} bytes")));
    }
    Ok((!name.is_empty()).then(|| RequestName { caller: caller.name().to_owned(), name: name.to_vec() }))
}

/// Refuses a name where a request cannot be told from the same one sent again.
pub(crate) fn refuse(headers: &HeaderMap) -> Result<()> {
    if headers.contains_key(IDEMPOTENCY_KEY) {
        return Err(refused("Idempotency-Key goes with writes of one key and with /v1/txn".into()));
    }
    Ok(())
}

fn refused(detail: String) -> Error {
    Error::not_applied(ErrorKind::BadRequest, detail)
}
