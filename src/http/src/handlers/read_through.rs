//! How clients take turns to fetch a missing key: `GET …?fill=2s&wait=1s`, then `PUT` with `X-Quorate-Fill`. With `refresh=5s` they
//! begin in the last five seconds of its life.

use std::time::Duration;

use axum::http::{HeaderMap, HeaderName};
use tokio::time::Instant;

use crate::query::Query;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_node::{FillToken, WantedFill};

/// The header with the token of a turn, in the answer to a miss and in the write that follows it.
pub(crate) const FILL: HeaderName = HeaderName::from_static("x-quorate-fill");

/// Returns how a reader wants to take part in fetching a missing key, and how long it waits for others. Returns `None` if it does not.
pub(crate) fn wanted(query: &Query) -> Result<Option<(WantedFill, Duration)>> {
    let wait = query.wait("wait")?.unwrap_or_default();
    let refresh = query.duration("refresh")?.unwrap_or_default();
    let Some(within) = query.wait("fill")? else {
        let is_alone = query.get("wait").or(query.get("refresh")).is_some();
        return if is_alone { Err(refused("wait and refresh go with fill")) } else { Ok(None) };
    };
    Ok(Some((WantedFill { within, wait_until: Instant::now() + wait, refresh }, wait)))
}

/// Returns the token of the turn in which a value was fetched.
pub(crate) fn token(headers: &HeaderMap) -> Result<Option<FillToken>> {
    let Some(value) = headers.get(FILL) else { return Ok(None) };
    let token = value.to_str().ok().and_then(|text| text.parse().ok());
    token.map(Some).ok_or_else(|| refused("X-Quorate-Fill is what a GET with fill= has answered"))
}

fn refused(detail: &str) -> Error {
    Error::not_applied(ErrorKind::BadRequest, detail)
}
