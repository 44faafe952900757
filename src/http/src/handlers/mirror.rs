//! `/v1/mirror/{ns}`: the endpoints with which `quorate mirror` copies a namespace to another cluster.
//!
//! The mirror reads the *states* of changed keys from the source cluster, and passes them as opaque bytes
//! to the destination, which merges them. A state is a key's entry or its deletion, with a rank that
//! decides which write is newer. A large value is sent in several *parts*, each of which is merged by its
//! own request.

use axum::body::Body;
use axum::extract::{FromRequestParts, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::response::IntoResponse;
use bytes::Bytes;
use futures_util::stream;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_auth::{KeyAccess, Right};
use quorate_node::errors::invalid_value;
use quorate_node::{
    KnownDeletion, MIRROR_CURSORS, MirroredParts, MirroredState, ReadState, Requesters, decode_states,
    encode_states, is_mirrored_part,
};
use quorate_primitives::key::{DEFAULT_NAMESPACE, Key, NamespaceId};
use quorate_primitives::time::GroupTime;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::AppState;
use crate::extract::{DataRequest, NamespacePath, RequestBody};
use crate::limits::{BATCH_OPERATIONS_MAX, BODY_BYTES_MAX};
use crate::problem::{ApiError, ApiResult, in_namespace};
use crate::query_string::Query;
use crate::response::json;
use crate::route::RouteAccess::Keys;
use crate::route::parameters::{GONE, NAMESPACE_ID, ORIGIN, PARTS};
use crate::route::{HttpRoute, Input, OCTETS};
use crate::value_encoding::decode_base64;
use crate::write_request::non_null;

/// The header that reports how many of the requested keys a response covers.
const KEYS: HeaderName = HeaderName::from_static("x-quorate-keys");
/// The header that lists the indexes of the requested keys whose values are too large for the response.
const LARGE: HeaderName = HeaderName::from_static("x-quorate-large");
/// The header with one letter for each covered key, which says whether the key exists.
const PRESENCE: HeaderName = HeaderName::from_static("x-quorate-presence");
/// The header with the id that the namespace had at the mirror's start. It lacks the prefix `X-Quorate-`,
/// because a node refuses such a header if it does not know it.
const NAMESPACE_ID_HEADER: HeaderName = HeaderName::from_static("quorate-namespace-id");

/// The keys whose states are requested.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StatesRequest {
    keys: Vec<RequestedKey>,
}

/// A key, and the time and version of its deletion if the mirror has seen one in the source's change feed.
/// The time is in group time.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RequestedKey {
    key_b64: String,
    #[serde(default, deserialize_with = "non_null")]
    deleted_ms: Option<GroupTime>,
    #[serde(default, deserialize_with = "non_null")]
    deleted_version: Option<u64>,
}

/// What a mirror (a process that copies changes from one cluster to another) needs to know about this
/// cluster.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct MirrorView {
    /// The cluster id.
    cluster_id: String,
    /// An id that changes when the namespace is deleted and created again.
    namespace_id: String,
    /// The namespace's Redis database number.
    #[cfg_attr(test, schema(value_type = u16))]
    db: NamespaceId,
    /// The namespace in which mirrors store their cursors: the positions from which they resume copying.
    cursors: &'static str,
    /// The group time (replicated clock) of each data group that has responded, in ms. Mirroring uses it to
    /// decide which of two writes is newer, so it should be close to the Unix time.
    #[cfg_attr(test, schema(value_type = Vec<u64>))]
    group_times_ms: Vec<GroupTime>,
}

/// The result of merging key states from another cluster. A state is a key's entry or its deletion.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct MergedView {
    /// Number of states that were newer than the local ones, and were applied.
    applied: usize,
    /// Number of states that were not newer, and were ignored.
    stale: usize,
}

pub(super) fn routes() -> Vec<HttpRoute> {
    use ErrorKind::{BadKey, Conflict, DiskFull, InvalidValue, OperationRunning, QuotaExceeded};
    vec![
        HttpRoute::get("/v1/mirror/{ns}", Keys, show).named("showMirrored", "Show the cluster id").params(&[&NAMESPACE_ID]).returns::<MirrorView>("The cluster"),
        HttpRoute::post("/v1/mirror/{ns}/states", Keys, states)
            .named("readStates", "Read the states of keys, for another cluster")
            .details(
                "`X-Quorate-Keys` is the number of requested keys that the response covers. The others \
                 exceeded the response size limit. `X-Quorate-Large` lists the indexes of the keys whose values need \
                 `parts`. Each part follows its length in four little-endian bytes, and is merged with a request of its own. \
                 With `gone`, `X-Quorate-Presence` has a letter for each key: `p` if it is present, `r` if a mirror has \
                 written it and it was removed before it could expire, and otherwise `a`.",
            )
            .params(&[&GONE, &PARTS, &NAMESPACE_ID])
            .json_body("MirroredKeys", r#"{"keys": [{"key_b64": "dXNlcjo0Mg=="}]}"#)
            .response(200, "The states", &[], &[OCTETS])
            .errors(&[BadKey, Conflict, OperationRunning, InvalidValue]),
        HttpRoute::post("/v1/mirror/{ns}", Keys, merge)
            .named("mergeStates", "Merge key states from another cluster")
            .details(
                "A state is applied only if it is newer than the local one. Both counts are 0 for a part that is \
                 not the last.",
            )
            .params(&[&ORIGIN, &NAMESPACE_ID])
            .returns::<MergedView>("The numbers of states applied and ignored")
            .errors(&[BadKey, InvalidValue, QuotaExceeded, DiskFull, Conflict, OperationRunning]),
    ]
}

async fn show(State(app): State<AppState>, request: NamespaceRead, headers: HeaderMap) -> ApiResult {
    // The group of any key can confirm that this node has not missed the namespace's deletion.
    let namespace_id = request.check_id(&app, &headers)?;
    let any_key = Key::new(request.id, b"").map_err(Error::internal)?;
    app.node.namespaces().confirm(&any_key, request.requesters.until(request.deadline)).await?;

    let not_ready = || Error::of_read(ErrorKind::NotReady, "this node has not joined a cluster yet");
    let cluster_id = app.node.storage().cluster_id().ok_or_else(not_ready)?;
    let group_times_ms = app.node.mirror().group_times().await;
    json(&MirrorView { cluster_id, namespace_id, db: request.id, cursors: MIRROR_CURSORS, group_times_ms })
}

/// `POST …/states`: returns the states of the given keys. With `gone`, returns only those of keys that do not
/// exist. With `parts`, streams the state of a single key, whose value may have any size.
async fn states(
    State(app): State<AppState>,
    request: NamespaceRead,
    headers: HeaderMap,
    body: RequestBody,
) -> ApiResult {
    request.check_id(&app, &headers)?;
    let NamespaceRead { name: namespace, query, deadline, requesters, .. } = request;
    let context = requesters.until(deadline);
    let only_gone = query.flag("gone")?;
    let requested: StatesRequest = body.object(&app).await?;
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
        let parts = app.node.mirror().parts(&namespace, key, *deleted, context).await?;
        let body = Body::from_stream(stream::try_unfold(parts, next_frame));
        return Ok(([(header::CONTENT_TYPE, OCTETS.0)], body).into_response());
    }

    let states = app.node.mirror().states(&namespace, &keys, only_gone, context).await?;
    let headers = [(header::CONTENT_TYPE, OCTETS.0.to_owned()), (KEYS, states.len().to_string())];

    // `state.is_large()` means that the value must be requested with `parts`.
    let large = states.iter().enumerate().filter(|(_, read)| !only_gone && read.state.is_large());
    let large = large.map(|(index, _)| index.to_string()).collect::<Vec<_>>().join(",");
    let presence: String =
        if only_gone { states.iter().map(presence_letter).collect() } else { String::new() };

    // Omit absent keys unless `gone` is set. If a changed key no longer exists, the mirror gets a later
    // watch event for its removal. The key may also have been evicted rather than deleted.
    let mut states: Vec<_> = states.into_iter().map(|read| (read.key, read.state)).collect();
    states.retain(|(_, state)| match state {
        MirroredState::Entry(..) => !only_gone && !state.is_large(),
        MirroredState::Deleted(..) => true,
        MirroredState::Absent(..) => only_gone,
    });
    Ok((StatusCode::OK, headers, [(LARGE, large), (PRESENCE, presence)], encode_states(&states))
        .into_response())
}

fn presence_letter(read: &ReadState) -> char {
    match read.state {
        MirroredState::Entry(..) => 'p',
        _ if read.is_removed => 'r',
        _ => 'a',
    }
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

async fn merge(
    State(app): State<AppState>,
    request: NamespaceWrite,
    headers: HeaderMap,
    body: RequestBody,
) -> ApiResult {
    request.check_id(&app, &headers)?;
    let NamespaceWrite { name: namespace, query, deadline, requesters, .. } = request;
    let context = requesters.until(deadline);

    // The id of the source cluster.
    let from = Bytes::from(query.get("from").unwrap_or_default().to_owned());
    let body = body.bytes(BODY_BYTES_MAX).await?;
    let counts = if is_mirrored_part(&body) {
        app.node.mirror().merge_part(&namespace, &from, body, context).await?
    } else {
        app.node.mirror().merge(&namespace, &from, decode_states(body)?, context).await?
    };
    json(&MergedView { applied: counts.applied, stale: counts.stale })
}

/// A request whose caller may replicate a namespace, and may read or write all of its keys.
pub(super) struct NamespaceRequest<const WRITES: bool> {
    pub(super) name: String,
    pub(super) id: NamespaceId,
    pub(super) query: Query,
    pub(super) deadline: Instant,
    pub(super) requesters: Requesters,
}

type NamespaceRead = NamespaceRequest<false>;
pub(super) type NamespaceWrite = NamespaceRequest<true>;

impl<const WRITES: bool> NamespaceRequest<WRITES> {
    /// Returns the namespace's id, or fails if the request names another. If this node has missed a deletion,
    /// the request's reads fail, and it is checked again with newer metadata.
    fn check_id(&self, app: &AppState, headers: &HeaderMap) -> Result<String> {
        let id = app.node.mirror().namespace_id(self.id)?;
        if headers.get_all(NAMESPACE_ID_HEADER).iter().all(|named| *named == id) {
            return Ok(id);
        }

        let detail =
            format!("the namespace {} was deleted and created again since the mirror started", self.name);
        Err(Error::not_applied(ErrorKind::UnknownNamespace, detail))
    }
}

impl<const WRITES: bool> FromRequestParts<AppState> for NamespaceRequest<WRITES> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, app: &AppState) -> Result<Self, ApiError> {
        let DataRequest { caller, query, deadline, requesters } = DataRequest::of(parts)?;
        let NamespacePath(name) = NamespacePath::from_request_parts(parts, app).await?;
        let id = app.node.namespace(&name, &requesters);
        let (command, access) =
            if WRITES { ("restore", KeyAccess::WRITE) } else { ("dump", KeyAccess::READ) };

        // The permission is checked before an unknown namespace is reported. An unknown name is checked as
        // if it were the default namespace.
        caller
            .check_prefix(command, access, *id.as_ref().unwrap_or(&DEFAULT_NAMESPACE), b"")
            .map_err(in_namespace(&name))?;
        caller.check_right(Right::Replicate)?;
        Ok(Self { name, id: id?, query, deadline, requesters })
    }
}

impl<const WRITES: bool> Input for NamespaceRequest<WRITES> {
    fn declare(route: HttpRoute) -> HttpRoute {
        NamespacePath::declare(DataRequest::declare(route))
    }
}
