//! `/console`: the web console, embedded in the binary. It uses the HTTP API like any other client.
//!
//! The files do not depend on the node, so they are served during startup too. They contain no secrets and
//! require no token. The Content Security Policy restricts scripts, styles, images and requests to this
//! origin, forbids framing, and prevents text from being parsed as markup (`require-trusted-types-for`), so a
//! key or zone name cannot inject code.

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Redirect};
use axum::routing::get;
use quorate_api::error::{Error, ErrorKind};

use crate::header_map::ascii;
use crate::problem::ApiResult;
use crate::route::HttpRoute;
use crate::route::RouteAccess::Open;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                      require-trusted-types-for 'script'; trusted-types 'none'";

/// Headers sent with every file, in addition to `Content-Type` and `ETag`.
const HEADERS: [(HeaderName, &str); 6] = [
    (header::CONTENT_SECURITY_POLICY, POLICY),
    (header::X_FRAME_OPTIONS, "DENY"),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    // Browsers may cache the files but must revalidate them, so a page never runs with scripts of another
    // version. Proxies must not compress them, because that rewrites the `ETag`.
    (header::CACHE_CONTROL, "no-cache, no-transform"),
];

/// The page itself, which is served at `/console`.
const INDEX: &str = "index.html";

macro_rules! files {
    ($($name:literal)*) => {
        &[$(($name, include_bytes!(concat!("../console/", $name)))),*]
    };
}

/// The name and content of each embedded file.
const FILES: &[(&str, &[u8])] = files! {
    "keys.css" "key_details.js" "key_tree.js" "shown_key.js" "collection.js" "collection_types.js"
    "redis.js" "command_line.js" "command_syntax.js"
    "index.html" "icon.svg" "base.css" "components.css"
    "report.js" "hot_keys.js" "slow_log.js" "tokens.js" "backups.js"
    "app.js" "route.js" "state.js" "poll.js" "api.js" "token.js" "theme.js"
    "dom.js" "table.js" "dialog.js" "confirm.js" "token_dialog.js" "problem.js" "banner.js" "pill.js"
    "format.js" "value.js" "fields.js" "transfers.js" "samples.js" "chart.js" "live.js"
    "overview.js" "nodes.js" "groups.js" "actions.js" "slots.js" "namespaces.js" "keys.js" "entry.js" "operations.js"
};

/// Returns the routes of the console. All links are relative, so that a proxy can serve the console under a
/// path prefix. The page's links therefore work only at `/console`, and its other paths redirect there.
pub(crate) fn routes() -> Vec<HttpRoute> {
    let redirect = |path, to: &'static str| {
        let handler = move || async move { Redirect::temporary(to) };
        HttpRoute::get(path, Open, handler).while_starting(get(handler))
    };
    vec![
        redirect("/", "console"),
        redirect("/console/", "../console"),
        redirect("/console/index.html", "../console"),
        HttpRoute::get("/console", Open, page).while_starting(get(page)),
        HttpRoute::get("/console/{file}", Open, file).while_starting(get(file)),
    ]
}

async fn page(headers: HeaderMap) -> ApiResult {
    serve_file(INDEX, &headers)
}

async fn file(uri: Uri, headers: HeaderMap) -> ApiResult {
    serve_file(uri.path().trim_start_matches("/console/"), &headers)
}

fn serve_file(name: &str, request_headers: &HeaderMap) -> ApiResult {
    let found = FILES.iter().find(|(known, _)| *known == name);
    let &(name, bytes) = found
        .ok_or_else(|| Error::of_read(ErrorKind::NotFound, "the web console has no file at this path"))?;
    let tag = ascii(format!("\"{:016x}\"", fingerprint(bytes)).as_bytes());
    let known = request_headers.get_all(header::IF_NONE_MATCH).iter().any(|tags| matches_etag(tags, &tag));
    let mut response = if known {
        StatusCode::NOT_MODIFIED.into_response()
    } else {
        (StatusCode::OK, bytes).into_response()
    };
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type(name)));
    headers.insert(header::ETAG, tag);
    headers.extend(HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))));
    Ok(response)
}

fn media_type(name: &str) -> &'static str {
    match name.rsplit_once('.').map(|(_, extension)| extension) {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        _ => "image/svg+xml",
    }
}

/// Returns whether `If-None-Match` lists the tag, weak or not (RFC 9110 section 13.1.2).
fn matches_etag(tags: &HeaderValue, tag: &HeaderValue) -> bool {
    tags.as_bytes()
        .split(|byte| *byte == b',')
        .map(<[u8]>::trim_ascii)
        .any(|listed| listed == b"*" || listed.strip_prefix(b"W/").unwrap_or(listed) == tag.as_bytes())
}

/// Returns the 64-bit FNV-1a hash of a file, for use as its ETag. Not collision-resistant.
fn fingerprint(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests;
