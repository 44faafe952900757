//! `GET /v1/kv/{ns}`: lists the keys of a namespace, page by page.
//!
//! A cursor never expires and works on any node. A key that exists throughout the scan appears in exactly one
//! page. Each page is read at the requested consistency level, but the pages do not form a snapshot.

use axum::extract::State;
use axum::http::Uri;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64_URL;
use quorate_api::error::{Error, Result};
use quorate_auth::KeyAccess;
use quorate_node::{Consistency, Scan, ScanPage, Scope};
use quorate_primitives::blocking;

use crate::AppState;
use crate::extract::{DataRequest, NamespacePath};
use crate::json_object::{field, write_object};
use crate::key_path::explain_namespaces;
use crate::limits::{SCAN_LIMIT_DEFAULT, SCAN_LIMIT_MAX};
use crate::problem::{ApiResult, bad_request, in_namespace};
use crate::query_string::Query;
use crate::response::{self, add_entry, add_key, freshness_headers, is_heavy};
use crate::route::parameters::{CONSISTENCY, CURSOR, LIMIT, PREFIX, VALUES};
use crate::route::{HttpRoute, RouteAccess, headers};

/// The first byte of a cursor: its format version.
const CURSOR_FORMAT: u8 = 1;

pub(super) fn routes() -> Vec<HttpRoute> {
    vec![
        HttpRoute::get("/v1/kv/{ns}", RouteAccess::Keys, scan)
            .named("scan", "List a namespace's keys, page by page")
            .details("A key that exists throughout the scan appears in exactly one page.")
            .params(&[&PREFIX, &LIMIT, &CURSOR, &VALUES, &CONSISTENCY])
            .json_response(200, "A page", &[&headers::CONSISTENCY, &headers::STALENESS], "Page")
            .link("scan", r#"{"ns": "$request.path.ns", "query.cursor": "$response.body#/cursor"}"#),
    ]
}

async fn scan(
    State(app): State<AppState>,
    request: DataRequest,
    NamespacePath(namespace): NamespacePath,
    uri: Uri,
) -> ApiResult {
    let DataRequest { caller, query, deadline, requesters } = request;
    let (consistency, _) = query.freshness()?;
    let scan = Scan {
        namespace: app
            .node
            .namespace(&namespace, &requesters)
            .map_err(|error| explain_namespaces(error, uri.path()))?,
        scope: Scope::All,
        cursor: query.get("cursor").map_or(Ok(0), decode_cursor)?,
        limit: limit(&query)?,
        values: query.get("values").is_none() || query.flag("values")?,
        consistency,
    };
    let prefix = query.get("prefix").unwrap_or_default();
    for command in if scan.values { &["scan", "get"][..] } else { &["scan"] } {
        caller
            .check_prefix(command, KeyAccess::READ, scan.namespace, prefix.as_bytes())
            .map_err(in_namespace(&namespace))?;
    }
    let page = app
        .node
        .scan_prefix(scan, prefix.as_bytes(), requesters.until(deadline))
        .await
        .map_err(Error::without_outcome)?;
    let is_heavy = is_heavy(page.found.iter().filter_map(|(_, entry)| entry.as_ref()));
    blocking::compute_if(is_heavy, move || page_response(&namespace, &page, consistency)).await
}

fn page_response(namespace: &str, page: &ScanPage, consistency: Consistency) -> ApiResult {
    response::object(freshness_headers(consistency, page.staleness_ms), |object| {
        object.value(field!("ns"), namespace);
        object.array(
            field!("entries"),
            page.found.iter().zip(&page.times_ms),
            |out, ((key, entry), &time_ms)| {
                write_object(out, |row| {
                    add_key(row, key.user_key());
                    if let Some(entry) = entry {
                        add_entry(row, entry, time_ms);
                    }
                })
            },
        );

        // Position 0 is the start of a scan, and as `next` it means that the scan is complete.
        object.value(field!("cursor"), &(page.next != 0).then(|| encode_cursor(page.next)));
    })
}

fn limit(query: &Query) -> Result<usize> {
    let Some(text) = query.get("limit") else { return Ok(SCAN_LIMIT_DEFAULT) };
    let limit = text.parse().ok().filter(|limit| (1..=SCAN_LIMIT_MAX).contains(limit));
    limit.ok_or_else(|| bad_request(format!("limit must be between 1 and {SCAN_LIMIT_MAX}")))
}

fn encode_cursor(position: u64) -> String {
    let mut bytes = position.to_be_bytes();
    // A scan position has 46 bits, so the first byte is free for the cursor format.
    bytes[0] = CURSOR_FORMAT;
    BASE64_URL.encode(bytes)
}

fn decode_cursor(text: &str) -> Result<u64> {
    let bytes = BASE64_URL.decode(text).ok().and_then(|bytes| <[u8; 8]>::try_from(bytes).ok());
    match bytes {
        Some([CURSOR_FORMAT, position @ ..]) => {
            let number = position.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
            Some(number).filter(|&number| number != 0)
        }
        _ => None,
    }
    .ok_or_else(|| bad_request("invalid cursor: use the one returned with the previous page".to_owned()))
}

#[cfg(test)]
mod tests {
    use quorate_api::error::ErrorKind;

    use super::*;

    #[test]
    fn cursor_round_trips_and_garbage_is_rejected() {
        for position in [1, 0xff, 0x3fff_ffff_ffff] {
            assert_eq!(decode_cursor(&encode_cursor(position)), Ok(position));
        }

        // A cursor is 8 bytes in unpadded base64: the format 1, and a position other than 0. The long texts
        // here have position 0, format 2, a ninth byte, and padding.
        for bad in ["", "0", "AQ", "AQAAAAAAAAA", "AgAAAAAAAAE", "AQAAAAAAAAEA", "AQAAAAAAAAE=", "?"] {
            assert_eq!(decode_cursor(bad).unwrap_err().kind, ErrorKind::BadRequest, "{bad}");
        }
    }
}
