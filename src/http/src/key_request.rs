//! Single-key requests: the parsing, authorisation and execution steps that the handlers of `/v1/kv` and
//! `/v1/raw` share.
//!
//! The extractors `KeyRead` and `KeyWrite` parse a request and check the caller's permission. The handler
//! then passes them to `read_key` or `KeyWrite::write`, which call the node. A write can carry a *fence*,
//! the condition that a lock still has a given fencing token. It can also carry the token of a *fill
//! lease*, the exclusive right to fetch a missing key from its origin.

use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::idempotency::IdempotencyKey;
use quorate_auth::{Caller, Denied, KeyAccess};
use quorate_cluster::ClusterNode;
use quorate_config::read_consistency::Consistency;
use quorate_node::errors::invalid_value;
use quorate_node::{Fence, FillLease, FillToken, LoadedKey, Read, ReadOk, lock_key};
use quorate_primitives::key::{Key, NamespaceId};
use quorate_state::command::{Command, Condition, Delete, Tags};
use quorate_state::map::ValuePart;
use quorate_transport::limits::REQUEST_TIMEOUT_MAX;
use tokio::time::Instant;

use crate::etag::EntityTags;
use crate::extract::DataRequest;
use crate::idempotency::Idempotency;
use crate::problem::{ApiError, ApiResult, bad_request};
use crate::query_string::Query;
use crate::response::{NamespacedKey, ResponseMeta};
use crate::route::headers::{HIT_HEADERS, LOCATION, WRITTEN_HEADERS};
use crate::route::parameters::{
    CONSISTENCY, FILL_LEASE, FILL_TOKEN, IF_ABSENT, IF_MATCH, IF_NONE_MATCH, MAX_STALENESS, REFRESH, WAIT,
};
use crate::route::{HttpRoute, Input, parameters};
use crate::write_request::WriteOperation;
use crate::{AppState, etag, fill_lease, idempotency, key_path, response};

/// The header that requests a redirect to the leader instead of forwarding.
const ROUTE: HeaderName = HeaderName::from_static("x-quorate-route");

/// What reads and writes of a key have in common.
#[derive(Debug)]
pub(crate) struct KeyRequest {
    pub(crate) target: NamespacedKey,
    pub(crate) query: Query,
    pub(crate) deadline: Instant,
    caller: Caller,
}

/// A parsed and authorised read of a key.
#[derive(Debug)]
pub(crate) struct KeyRead {
    request: KeyRequest,
    /// The versions that the client has cached.
    cached: Option<EntityTags>,
}

/// A parsed write of a key. The caller's permission for the key has been checked, but the command is not
/// known until the body has been read.
#[derive(Debug)]
pub(crate) struct KeyWrite {
    pub(crate) request: KeyRequest,
    pub(crate) condition: Condition,
    fence: Option<Fence>,
    fill: Option<FillToken>,
    idempotency_key: Option<IdempotencyKey>,
}

/// The result of a read.
#[derive(Debug)]
pub(crate) enum ReadOutcome {
    /// A hit, and the state of the key's fill lease, which may be granted to refresh a value that expires
    /// soon.
    Entry(NamespacedKey, ReadOk, FillLease),
    /// A complete response: a miss or 304 Not Modified.
    Response(Response),
}

/// The reason why a node does not execute a request for a key.
pub(crate) enum KeyRejection {
    Error(Error),
    /// The client has requested a redirect to the leader, which has this URL.
    Redirect(HeaderValue),
}

impl<E: Into<Error>> From<E> for KeyRejection {
    fn from(error: E) -> Self {
        Self::Error(error.into())
    }
}

impl IntoResponse for KeyRejection {
    fn into_response(self) -> Response {
        match self {
            Self::Error(error) => ApiError(error).into_response(),
            Self::Redirect(url) => {
                (StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, url)]).into_response()
            }
        }
    }
}

impl KeyRequest {
    fn parse(node: &ClusterNode, parts: &Parts) -> Result<Self> {
        let DataRequest { caller, query, deadline } = DataRequest::of(parts)?;
        let data_path = key_path::parse_request(parts)?;
        Ok(Self { target: resolve_key(node, data_path.namespace, &data_path.key)?, query, deadline, caller })
    }

    fn declare(route: HttpRoute) -> HttpRoute {
        DataRequest::declare(route)
            .params(&[&parameters::KEY, &parameters::ROUTE])
            .response(
                307,
                "Another node leads the key's group (X-Quorate-Route: redirect)",
                &[&LOCATION],
                &[],
            )
            .errors(&[ErrorKind::BadKey, ErrorKind::UnknownNamespace, ErrorKind::NotFound])
    }

    /// Fails with a redirect to the leader, if the client requested one and another node is the leader.
    fn check_route(&self, node: &ClusterNode, parts: &Parts) -> Result<(), KeyRejection> {
        match parts.headers.get(ROUTE).map(HeaderValue::as_bytes) {
            None | Some(b"forward") => return Ok(()),
            Some(b"redirect") => {}
            Some(_) => return Err(bad_request("X-Quorate-Route must be forward or redirect").into()),
        }
        let Some((_, leader)) = node.leader_of(&self.target.key).filter(|(id, _)| *id != node.id()) else {
            return Ok(());
        };
        let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
        let url = HeaderValue::from_str(&format!("{}://{leader}{path}", node.http_scheme()));
        let detail = "cannot redirect to the leader: its address is not a valid Location header";
        Err(KeyRejection::Redirect(url.map_err(|_| Error::not_applied(ErrorKind::Internal, detail))?))
    }
}

impl FromRequestParts<AppState> for KeyRead {
    type Rejection = KeyRejection;

    async fn from_request_parts(parts: &mut Parts, app: &AppState) -> Result<Self, KeyRejection> {
        let request = KeyRequest::parse(&app.node, parts)?;
        request.caller.check_key("get", KeyAccess::READ, &request.target.key)?;
        let cached = etag::cached_versions(&parts.headers)?;
        request.check_route(&app.node, parts)?;
        Ok(Self { request, cached })
    }
}

impl Input for KeyRead {
    fn declare(route: HttpRoute) -> HttpRoute {
        KeyRequest::declare(route)
            .params(&[&CONSISTENCY, &MAX_STALENESS, &IF_NONE_MATCH, &FILL_LEASE, &WAIT, &REFRESH])
            .response(304, "The client's cached version is current", HIT_HEADERS, &[])
            .errors(&[ErrorKind::Miss, ErrorKind::TooStale, ErrorKind::OriginFailed])
    }
}

impl FromRequestParts<AppState> for KeyWrite {
    type Rejection = KeyRejection;

    async fn from_request_parts(parts: &mut Parts, app: &AppState) -> Result<Self, KeyRejection> {
        let request = KeyRequest::parse(&app.node, parts)?;
        let KeyRequest { caller, target, .. } = &request;
        if !caller.any_selector(|selector| selector.allows_stored_key(KeyAccess::WRITE, &target.key)) {
            return Err(Denied::Forbidden("this user may not write this key".into()).into());
        }
        let fence = parse_fence(&parts.headers, caller, target.key.namespace())?;
        let fill = fill_lease::parse_fill_token(&parts.headers)?;
        let idempotency_key = idempotency::parse_idempotency_key(parts, caller)?;
        let condition = etag::put_condition(&parts.headers)?;
        request.check_route(&app.node, parts)?;
        Ok(Self { request, condition, fence, fill, idempotency_key })
    }
}

impl Input for KeyWrite {
    fn declare(route: HttpRoute) -> HttpRoute {
        use ErrorKind::{DiskFull, InvalidValue, QuotaExceeded, StaleFence, VersionMismatch};
        let route = Idempotency::declare(KeyRequest::declare(route))
            .params(&[&IF_MATCH, &parameters::FENCE, &FILL_TOKEN])
            .errors(&[VersionMismatch, StaleFence, QuotaExceeded, DiskFull, InvalidValue]);
        if route.method != Method::PUT {
            return route;
        }
        route
            .params(&[&IF_ABSENT])
            .json_response(201, "The entry was created", WRITTEN_HEADERS, "Written")
            .json_response(200, "The entry was replaced", WRITTEN_HEADERS, "Written")
    }
}

impl KeyWrite {
    /// Executes the write. With a fill token, a touch renews the fill lease and a delete releases it, and
    /// neither changes the key.
    pub(crate) async fn write(self, app: &AppState, edit: WriteOperation) -> ApiResult {
        let condition = self.condition;
        let has_conditions =
            self.fence.is_some() || self.idempotency_key.is_some() || condition != Condition::None;
        match (self.fill.filter(|_| !has_conditions), &edit) {
            (Some(token), WriteOperation::Touch(ttl_ms)) => {
                return self.renew_lease(app, token, *ttl_ms).await;
            }
            (Some(token), WriteOperation::Delete) => return self.renew_lease(app, token, 0).await,
            _ => {}
        }

        let command = edit.command(self.request.target.key.clone(), condition);
        self.request.caller.check_command(&command)?;

        let mut is_stored = false;
        let result = match (&self.fence, self.fill, &self.idempotency_key, &command) {
            (None, None, None, _) => app.node.write(command.clone(), self.request.deadline).await?,
            (fence, None, Some(key), _) => {
                let writing =
                    app.node.write_idempotent(command.clone(), fence.as_ref(), key, self.request.deadline);
                let result = writing.await?;
                is_stored = result.is_stored;
                result.written
            }
            (Some(fence), None, None, _) => {
                app.node.locks().write_fenced(vec![command.clone()], fence, self.request.deadline).await?
            }
            (None, Some(token), None, Command::Set(set)) if condition == Condition::None => {
                app.node.fill_leases().write_filled(set.clone(), token, self.request.deadline).await?
            }
            (_, Some(_), ..) => {
                return Err(bad_request(
                    "X-Quorate-Fill (a cache fill token) is only allowed on a PUT, a touch or a DELETE without \
                        If-Match, If-None-Match, X-Quorate-Fence or Idempotency-Key",
                )
                .into());
            }
        };

        let meta = ResponseMeta::from_write(&result);
        let response = match response::from_write(&self.request.target, &command, &result) {
            Ok(response) => response.into_response(&meta),
            Err(rejected) => Ok((meta.headers(), ApiError(rejected)).into_response()),
        };
        idempotency::marked(response, is_stored)
    }

    /// Restarts the TTL of the key's fill lease, or releases it if `ttl_ms` is 0.
    async fn renew_lease(self, app: &AppState, token: FillToken, ttl_ms: u64) -> ApiResult {
        let key = &self.request.target.key;
        let ttl = Duration::from_millis(ttl_ms);
        if ttl > REQUEST_TIMEOUT_MAX {
            let limit = REQUEST_TIMEOUT_MAX.as_millis();
            let detail =
                format!("ttl_ms is {ttl_ms}, but a fill lease lasts at most {limit} ms; renew it more often");
            return Err(invalid_value(detail).into());
        }
        self.request.caller.check_key(
            if ttl_ms == 0 { "cache.release" } else { "cache.renew" },
            KeyAccess::WRITE,
            key,
        )?;
        let result = app.node.fill_leases().renew(key, token, ttl, self.request.deadline).await?;
        Ok((StatusCode::NO_CONTENT, ResponseMeta::from_write(&result).headers()).into_response())
    }

    /// Deletes the key and records for `ttl_ms` that it is absent at the origin (negative caching).
    pub(crate) async fn write_absent(self, app: &AppState, ttl_ms: u64, tags: Tags) -> ApiResult {
        let condition = self.condition;
        if self.fence.is_some() || self.idempotency_key.is_some() || condition != Condition::None {
            return Err(bad_request(
                "a PUT with `absent: true` (negative caching) cannot be combined with If-Match, \
                    If-None-Match, X-Quorate-Fence or Idempotency-Key",
            )
            .into());
        }
        let command = Command::Delete(Delete { key: self.request.target.key.clone(), condition });
        self.request.caller.check_command(&command)?;
        let result = app
            .node
            .fill_leases()
            .write_absent(&self.request.target.key, ttl_ms, tags, self.fill, self.request.deadline)
            .await?;
        Ok((StatusCode::NO_CONTENT, ResponseMeta::from_write(&result).headers()).into_response())
    }
}

pub(crate) async fn read_key(app: &AppState, KeyRead { request, cached }: KeyRead) -> Result<ReadOutcome> {
    let (consistency, max_staleness) = request.query.freshness()?;
    let mut read =
        Read { key: request.target.key.clone(), consistency, max_staleness, part: ValuePart::Full };
    let fill_request = fill_lease::parse_fill_options(&request.query)?;

    // Read-through: if the namespace has a loader, the node itself fetches a missing key from the origin.
    let mut loaded = LoadedKey::Unchanged;
    if fill_request.is_none() && app.node.read_through().has_loader(request.target.key.namespace()) {
        let mut results =
            app.node.read_through().load(std::slice::from_ref(&request.target.key), request.deadline).await;
        loaded = results.pop().unwrap_or(Ok(loaded))?;
        if loaded != LoadedKey::Unchanged {
            // A local replica may not have applied the loaded value yet.
            read.consistency = Consistency::Linearizable;
            read.max_staleness = None;
        }
    }

    // Without `?fill`, the client gets no lease, which `Busy` stands for. `bypassed` returns the origin's
    // response if the cache is unavailable.
    let (mut found, lease) = match fill_request {
        None => match loaded.bypassed() {
            Some(found) => (found, FillLease::Busy),
            None => (app.node.read(read, request.deadline).await?, FillLease::Busy),
        },
        Some((fill, wait)) => {
            // A fill lease blocks other readers, so it requires write permission.
            request.caller.check_key("cache.get", KeyAccess::BOTH, &request.target.key)?;
            app.node.fill_leases().read_or_fill(read, fill, request.deadline + wait).await?
        }
    };

    // A value that came from the origin without being cached always has version 0, so an ETag cannot
    // validate the client's copy of it.
    let known = cached.filter(|_| found.entry.as_ref().is_some_and(|entry| entry.version > 0));

    // After a miss, use the origin's value if it was fetched but not cached.
    loaded.complete(&mut found);
    match &found.entry {
        None => Ok(ReadOutcome::Response(response::miss_response(&found, lease))),
        Some(entry) if known.is_some_and(|tags| tags.contains(entry.version)) => {
            Ok(ReadOutcome::Response(response::not_modified(&found, entry, lease)))
        }
        Some(_) => Ok(ReadOutcome::Entry(request.target, found, lease)),
    }
}

pub(crate) fn resolve_key(node: &ClusterNode, namespace: String, user_key: &[u8]) -> Result<NamespacedKey> {
    let number = node.namespace(&namespace)?;
    let key = Key::new(number, user_key)
        .map_err(|error| Error::not_applied(ErrorKind::BadKey, error.to_string()))?;
    Ok(NamespacedKey { namespace, key })
}

/// The header that makes a write conditional on a lock's fencing token.
const FENCE: HeaderName = HeaderName::from_static("x-quorate-fence");

/// Parses `X-Quorate-Fence: <name>=<fence>`, in which the lock name is percent-encoded.
/// The caller must be allowed to read the lock.
pub(crate) fn parse_fence(
    headers: &HeaderMap,
    caller: &Caller,
    namespace: NamespaceId,
) -> Result<Option<Fence>> {
    let Some(value) = headers.get(FENCE) else { return Ok(None) };
    let wrong = || bad_request("X-Quorate-Fence must have the form <lock name>=<fencing token>");
    let (name, number) = value.to_str().ok().and_then(|text| text.rsplit_once('=')).ok_or_else(wrong)?;
    let lock = lock_key(namespace, &key_path::decode(name).ok_or_else(wrong)?)?;
    caller.check_key("get", KeyAccess::READ, &lock)?;
    Ok(Some(Fence { lock, number: number.parse().map_err(|_| wrong())? }))
}
