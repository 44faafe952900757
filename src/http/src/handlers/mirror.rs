//! `/v1/mirror/{ns}`: the endpoints that `quorate mirror` uses on both clusters. Key states are passed from
//! one cluster to the other as opaque bytes.

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, StatusCode, Uri, header};
use axum::response::IntoResponse;
use bytes::Bytes;
use futures_util::stream;
use quorate_auth::{KeyAccess, Right};
use quorate_base::key::DEFAULT_NAMESPACE;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_node::errors::invalid_value;
use quorate_node::{
    KnownDeletion, MIRROR_CURSORS, MirroredParts, MirroredState, decode_states, encode_states,
    is_mirrored_part,
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::operations::text_segment;
use crate::limits::{BATCH_OPERATIONS_MAX, BODY_BYTES_MAX};
use crate::middleware::auth;
use crate::problem::ApiResult;
use crate::query_string::Query;
use crate::response::json;
use crate::value_encoding::decode_base64;
use crate::write_request::non_null;
use crate::{AppState, request_body};

const NAMESPACE_SEGMENT: usize = 2;
/// The header that reports how many of the requested keys a response covers.
const KEYS: HeaderName = HeaderName::from_static("x-quorate-keys");
/// The header that lists the indexes of the requested keys whose values are too large for the response.
const LARGE: HeaderName = HeaderName::from_static("x-quorate-large");
const OCTETS: HeaderValue = HeaderValue::from_static("application/octet-stream");

/// The keys whose states are requested.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StatesRequest {
    keys: Vec<RequestedKey>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RequestedKey {
    key_b64: String,
    #[serde(default, deserialize_with = "non_null")]
    deleted_ms: Option<u64>,
    #[serde(default, deserialize_with = "non_null")]
    deleted_version: Option<u64>,
}

/// Information about this cluster that a mirror needs.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct MirrorView {
    /// The cluster id.
    cluster_id: String,
    /// The namespace in which mirrors store their cursors.
    cursors: &'static str,
}

/// The result of merging key states.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct MergedView {
    /// Number of states that were newer than the local ones, and were applied.
    applied: usize,
    /// Number of states that were not newer, and were ignored.
    stale: usize,
}

pub(crate) async fn show(app: &AppState, parts: &Parts, _: &mut Body) -> ApiResult {
    parse_namespace_request(app, parts, KeyAccess::READ)?;
    let not_ready = || Error::of_read(ErrorKind::NotReady, "this node has not joined a cluster yet");
    let cluster_id = app.node.storage().cluster_id().ok_or_else(not_ready)?;
    json(&MirrorView { cluster_id, cursors: MIRROR_CURSORS })
}

/// `POST …/states`: returns the states of the given keys. With `gone`, returns only those of keys that do not
/// exist. With `parts`, streams the state of a single key, whose value may have any size.
pub(crate) async fn states(app: &AppState, parts: &Parts, body: &mut Body) -> ApiResult {
    let NamespaceRequest { name: namespace, query, deadline } =
        parse_namespace_request(app, parts, KeyAccess::READ)?;
    let only_gone = query.flag("gone")?;
    let requested: StatesRequest = request_body::read_object_of(app, parts, body, deadline).await?;
    if requested.keys.len() > BATCH_OPERATIONS_MAX {
        let detail = format!("too many keys: the limit is {BATCH_OPERATIONS_MAX} per request");
        return Err(Error::not_applied(ErrorKind::TooLarge, detail).into());
    }
    let keys: Option<Vec<_>> = requested.keys.iter().map(decode_key).collect();
    let keys = keys.ok_or_else(|| Error::not_applied(ErrorKind::BadKey, "key_b64 is not base64"))?;
    if query.flag("parts")? {
        let [(key, deleted)] = &keys[..] else {
            return Err(invalid_value("parts requires exactly one key").into());
        };
        let parts = app.node.mirror().parts(&namespace, key, *deleted, deadline).await?;
        let body = Body::from_stream(stream::try_unfold(parts, next_frame));
        return Ok(([(header::CONTENT_TYPE, OCTETS)], body).into_response());
    }
    let mut states = app.node.mirror().states(&namespace, &keys, only_gone, deadline).await?;
    let headers = [(header::CONTENT_TYPE, OCTETS), (KEYS, HeaderValue::from(states.len()))];
    let large = states.iter().enumerate().filter(|(_, (_, state))| !only_gone && state.is_large());
    let large = large.map(|(index, _)| index.to_string()).collect::<Vec<_>>().join(",");
    // Omit absent keys unless `gone` is set. A changed key that no longer exists causes a later event, and it
    // may only have been evicted.
    states.retain(|(_, state)| match state {
        MirroredState::Entry(..) => !only_gone && !state.is_large(),
        MirroredState::Deleted(..) => true,
        MirroredState::Absent(..) => only_gone,
    });
    Ok((StatusCode::OK, headers, [(LARGE, large)], encode_states(&states)).into_response())
}

/// Returns the next part, after its length in four little-endian bytes.
async fn next_frame(mut parts: MirroredParts) -> Result<Option<(Bytes, MirroredParts)>> {
    let Some(part) = parts.next_part().await? else { return Ok(None) };
    let frame = [&(part.len() as u32).to_le_bytes()[..], &part[..]].concat();
    Ok(Some((frame.into(), parts)))
}

fn decode_key(requested: &RequestedKey) -> Option<(Bytes, Option<KnownDeletion>)> {
    let deleted = requested.deleted_ms.zip(requested.deleted_version);
    let deleted = deleted.map(|(time_ms, version)| KnownDeletion { time_ms, version });
    Some((decode_base64(&requested.key_b64)?.into(), deleted))
}

pub(crate) async fn merge(app: &AppState, parts: &Parts, body: &mut Body) -> ApiResult {
    let NamespaceRequest { name: namespace, query, deadline } =
        parse_namespace_request(app, parts, KeyAccess::WRITE)?;
    let from = Bytes::from(query.get("from").unwrap_or_default().to_owned());
    let body = request_body::read(body, BODY_BYTES_MAX, deadline).await?;
    let counts = if is_mirrored_part(&body) {
        app.node.mirror().merge_part(&namespace, &from, body, deadline).await?
    } else {
        app.node.mirror().merge(&namespace, &from, decode_states(body)?, deadline).await?
    };
    json(&MergedView { applied: counts.applied, stale: counts.stale })
}

/// A request for a whole namespace.
pub(crate) struct NamespaceRequest {
    /// The namespace's name.
    pub(crate) name: String,
    pub(crate) query: Query,
    pub(crate) deadline: Instant,
}

/// Parses the namespace, query and deadline of a request, and checks that the caller may replicate it, and
/// has this access to all of its keys.
pub(crate) fn parse_namespace_request(
    app: &AppState,
    parts: &Parts,
    access: KeyAccess,
) -> Result<NamespaceRequest> {
    let name = namespace_name(&parts.uri)?;
    let query = Query::parse(parts.uri.query())?;
    let deadline = query.deadline(app.node.request_timeout())?;
    let caller = auth::caller(&parts.extensions)?;
    let namespace = app.node.namespace(&name).unwrap_or(DEFAULT_NAMESPACE);
    caller.check_prefix(if access.writes { "restore" } else { "dump" }, access, namespace, b"")?;
    caller.check_right(Right::Replicate)?;
    app.node.namespace(&name)?;
    Ok(NamespaceRequest { name, query, deadline })
}

/// Returns the name of the namespace in a request's path.
pub(crate) fn namespace_name(uri: &Uri) -> Result<String> {
    let invalid_name =
        || Error::not_applied(ErrorKind::UnknownNamespace, "the namespace is not percent-encoded UTF-8");
    text_segment(uri, NAMESPACE_SEGMENT).ok_or_else(invalid_name)
}
