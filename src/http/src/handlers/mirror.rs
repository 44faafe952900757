//! `/v1/mirror/{ns}`: what `quorate mirror` asks of both clusters. States of keys go from one to the other as they are.

use crate::problem::ApiResult;
use axum::extract::{Request, State};
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::IntoResponse;
use bytes::Bytes;
use quorate_base::key::DEFAULT_NAMESPACE;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::response::json;
use crate::fields::given;
use super::operations::segment;
use crate::query::Query;
use crate::value::decode_base64;
use crate::{App, body, path};
use crate::middleware::auth;
use quorate_net::auth::Verb;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::limits::BATCH_OPERATIONS_MAX;
use quorate_node::{KnownDeletion, MIRROR_CURSORS, MirroredState, decode_states, encode_states};

/// The position of the namespace in the path.
const NAMESPACE_SEGMENT: usize = 2;
/// The query parameters of these calls.
const QUERY: [&str; 3] = ["from", "gone", "timeout"];
/// The number of keys whose states are in an answer.
const KEYS: HeaderName = HeaderName::from_static("x-quorate-keys");
const OCTETS: HeaderValue = HeaderValue::from_static("application/octet-stream");

/// The keys whose states are asked for.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WantedKeys {
    keys: Vec<WantedKey>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WantedKey {
    key_b64: String,
    #[serde(default, deserialize_with = "given")]
    deleted_ms: Option<u64>,
    #[serde(default, deserialize_with = "given")]
    deleted_version: Option<u64>,
}

/// The cluster, for mirrors.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct MirrorView {
    /// Its id.
    cluster_id: String,
    /// The namespace in which mirrors keep how far they are.
    cursors: &'static str,
}

/// What became of states.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct MergedView {
    /// States that were newer than what was here.
    taken: usize,
    /// States that were not.
    older: usize,
}

/// `GET`: the cluster's id.
pub(crate) async fn show(State(app): State<App>, request: Request) -> ApiResult {
    call(&app, &request, Verb::Read, &QUERY)?;
    let not_ready = || Error::of_read(ErrorKind::NotReady, "this node is in no cluster yet");
    let cluster_id = app.node.cluster_id().ok_or_else(not_ready)?;
    Ok(json(&MirrorView { cluster_id, cursors: MIRROR_CURSORS })?.into_response())
}

/// `POST …/states`: the states of some keys. With `gone`, only of those that are not there.
pub(crate) async fn states(State(app): State<App>, request: Request) -> ApiResult {
    let (namespace, query, deadline) = call(&app, &request, Verb::Read, &QUERY)?;
    let only_gone = query.flag("gone")?;
    let (parts, body) = request.into_parts();
    let text = body::read_json(&parts.headers, body, app.body_bytes_max(), deadline).await?;
    let wanted: WantedKeys = body::object(&text)?;
    if wanted.keys.len() > BATCH_OPERATIONS_MAX {
        let detail = format!("at most {BATCH_OPERATIONS_MAX} keys at once");
        return Err(Error::not_applied(ErrorKind::TooLarge, detail).into());
    }
    let keys: Option<Vec<_>> = wanted.keys.iter().map(known).collect();
    let keys = keys.ok_or_else(|| Error::not_applied(ErrorKind::BadKey, "key_b64 is not base64"))?;
    let mut states = app.node.mirrored_states(&namespace, &keys, only_gone, deadline).await?;
    let headers = [(header::CONTENT_TYPE, OCTETS), (KEYS, HeaderValue::from(states.len()))];
    // Whoever was told of a change of a key that is not there any more will be told more. It may have made room.
    states.retain(|(_, state)| match state {
        MirroredState::Entry(..) => !only_gone,
        MirroredState::Deleted(..) => true,
        MirroredState::Absent(..) => only_gone,
    });
    Ok((StatusCode::OK, headers, encode_states(&states)).into_response())
}

fn known(wanted: &WantedKey) -> Option<(Bytes, Option<KnownDeletion>)> {
    let deleted = wanted.deleted_ms.zip(wanted.deleted_version);
    let deleted = deleted.map(|(time_ms, version)| KnownDeletion { time_ms, version });
    Some((decode_base64(&wanted.key_b64)?.into(), deleted))
}

/// `POST`: takes states of another cluster.
pub(crate) async fn merge(State(app): State<App>, request: Request) -> ApiResult {
    let (namespace, query, deadline) = call(&app, &request, Verb::Write, &QUERY)?;
    let from = query.get("from").unwrap_or_default().to_owned();
    let states = body::read(request.into_body(), app.body_bytes_max(), deadline).await?;
    let counts = app.node.merge(&namespace, &from.into(), decode_states(states)?, deadline).await?;
    Ok(json(&MergedView { taken: counts.taken, older: counts.older })?.into_response())
}

/// Returns the namespace, the query and the deadline of a request, if the caller has this right on all its keys.
pub(crate) fn call(
    app: &App,
    request: &Request,
    verb: Verb,
    known: &[&'static str],
) -> Result<(String, Query, Instant)> {
    let name =
        path::decode(segment(request.uri(), NAMESPACE_SEGMENT)).and_then(|name| String::from_utf8(name).ok());
    let refused = || Error::not_applied(ErrorKind::UnknownNamespace, "the name is not percent-encoded UTF-8");
    let name = name.ok_or_else(refused)?;
    let query = Query::parse(request.uri().query(), known)?;
    let deadline = query.deadline()?;
    let caller = auth::caller(&app.node, request.extensions())?;
    caller.keys(verb, app.node.namespace(&name).unwrap_or(DEFAULT_NAMESPACE), b"")?;
    app.node.namespace(&name)?;
    Ok((name, query, deadline))
}
