//! Fill leases prevent cache stampedes. A client requests a lease with `GET …?fill=2s&wait=1s`, fetches the
//! value from the origin, and stores it with a `PUT` that has `X-Quorate-Fill`. With `refresh=5s`, a lease is
//! also granted in the last five seconds before the key expires.

use std::time::Duration;

use axum::http::{HeaderMap, HeaderName};
use quorate_api::error::Result;
use quorate_node::{FillOptions, FillToken};
use tokio::time::Instant;

use crate::problem::bad_request;
use crate::query_string::Query;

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
            Err(bad_request(
                "the query parameters `wait` and `refresh` are only valid with `fill`, which \
                requests a lease to fetch a missing key",
            ))
        } else {
            Ok(None)
        };
    };
    Ok(Some((FillOptions { lease_ttl: within, wait_until: Instant::now() + wait, refresh }, wait)))
}

pub(crate) fn parse_fill_token(headers: &HeaderMap) -> Result<Option<FillToken>> {
    let Some(value) = headers.get(FILL) else { return Ok(None) };
    let token = value.to_str().ok().and_then(|text| text.parse().ok());
    token.map(Some).ok_or_else(|| {
        bad_request(
            "invalid X-Quorate-Fill header: expected the fill token returned by a GET with ?fill=DURATION",
        )
    })
}
