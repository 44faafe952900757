//! Single-key requests: the parsing, authorisation and execution steps that the handlers of `/v1/kv` and
//! `/v1/raw` share.
//!
//! The extractors `KeyRead` and `KeyWrite` parse a request and check the caller's permission. The handler
//! then passes them to `read_key` or `KeyWrite::write`, which call the node. A write can carry a *fence*,
//! the condition that a lock still has a given fencing token. It can also carry the token of a *fill
//! lease*, the exclusive right to fetch a missing key from its origin.

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_auth::{Caller, Denied, KeyAccess};
use quorate_cluster::ClusterNode;
use quorate_config::read_consistency::Consistency;
use quorate_node::errors::nothing_written;
use quorate_node::{
    Fence, FillLease, FillToken, LoadedKey, Read, ReadOk, RequestContext, Requesters, WriteOk,
};
use quorate_primitives::key::Key;
use quorate_state::command::{Command, Condition, Tags};
use quorate_state::map::ValuePart;
use tokio::time::Instant;

use crate::etag::EntityTags;
use crate::extract::DataRequest;
use crate::fill_lease::LeaseRequest;
use crate::header_map::find;
use crate::idempotency::Idempotency;
use crate::problem::{ApiError, ApiResult, bad_request, in_namespace};
use crate::query_string::Query;
use crate::response::{NamespacedKey, ResponseMeta};
use crate::route::headers::{HIT_HEADERS, LOCATION, WRITTEN_HEADERS};
use crate::route::parameters::{
    CONSISTENCY, FILL_LEASE, FILL_TOKEN, IF_ABSENT, IF_MATCH, IF_NONE_MATCH, MAX_STALENESS, REFRESH, WAIT,
};
use crate::route::{HttpRoute, Input, parameters};
use crate::write_request::WriteOperation;
use crate::{AppState, etag, fence, fill_lease, idempotency, key_path, response};

/// The header that requests a redirect to the leader instead of forwarding.
const ROUTE: HeaderName = HeaderName::from_static("x-quorate-route");

/// What reads and writes of a key have in common.
#[derive(Debug)]
pub(crate) struct KeyRequest {
    pub(crate) target: NamespacedKey,
    pub(crate) query: Query,
    deadline: Instant,
    requesters: Requesters,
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
    idempotency: Idempotency,
    /// The tags that a `Set` takes over from the entry that it replaces, if the client has requested that.
    kept_tags: Option<Tags>,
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
        let DataRequest { caller, query, deadline, requesters } = DataRequest::of(parts)?;
        let data_path = key_path::parse_request(parts)?;
        let target = resolve_key(node, data_path.namespace, &data_path.key, &requesters)?;
        Ok(Self { target, query, deadline, requesters, caller })
    }

    fn context(&self) -> RequestContext<'_> {
        self.requesters.until(self.deadline)
    }

    fn lease<'a>(&'a self, app: &'a AppState) -> LeaseRequest<'a> {
        LeaseRequest { node: &app.node, caller: &self.caller, target: &self.target, context: self.context() }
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
        match find(&parts.headers, &ROUTE).map(HeaderValue::as_bytes) {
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
        request
            .caller
            .check_key("get", KeyAccess::READ, &request.target.key)
            .map_err(in_namespace(&request.target.namespace))?;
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
            let denied = Denied::Forbidden("this user may not write this key".into());
            return Err(in_namespace(&target.namespace)(denied).into());
        }
        let fence = fence::parse(&app.node, &parts.headers, caller, target, &request.requesters)?;
        let fill = fill_lease::parse_fill_token(&parts.headers)?;
        let idempotency = Idempotency::parse(parts, caller)?;
        let condition = etag::put_condition(&parts.headers)?;
        request.check_route(&app.node, parts)?;
        Ok(Self { request, condition, fence, fill, idempotency, kept_tags: None })
    }
}

impl Input for KeyWrite {
    fn declare(route: HttpRoute) -> HttpRoute {
        use ErrorKind::{DiskFull, InvalidValue, QuotaExceeded, StaleFence, VersionMismatch};
        let route = Idempotency::declare(KeyRequest::declare(route))
            .params(&[&IF_MATCH, &parameters::FENCE, &parameters::FENCE_NAMESPACE, &FILL_TOKEN])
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
    /// Executes the write.
    pub(crate) async fn write(self, app: &AppState, operation: WriteOperation) -> ApiResult {
        if let Some(token) = self.fill {
            return Box::pin(self.write_with_fill_token(app, operation, token)).await;
        }

        let KeyRequest { target, caller, .. } = &self.request;
        let sent = operation.command(target.key.clone(), self.condition);
        let command = with_tags(sent.clone(), self.kept_tags.as_ref());
        caller.check_command(&command).map_err(in_namespace(&target.namespace))?;

        let write = self.idempotency.write(command, self.fence, target, |digest| {
            digest.add(&self.kept_tags.is_some());
            digest.add_command(target, &sent);
        });
        respond_to_write(target, &sent, &app.node.write(write, self.request.context()).await?)
    }

    /// Makes a `Set` keep the tags of the entry that it replaces. The condition guarantees that they do not
    /// change before the write.
    pub(crate) async fn keep_tags(&mut self, app: &AppState) -> Result<()> {
        let Condition::Version(version) = self.condition else {
            let detail = "keep_tags requires an If-Match header with the key's current version (its ETag)";
            return Err(Error::not_applied(ErrorKind::VersionMismatch, detail));
        };

        let read = Read::new(self.request.target.key.clone(), Consistency::Linearizable, ValuePart::Metadata);
        let entry = match app.node.read(read, self.request.context()).await {
            // If the version differs, the write will fail its condition, so the tags do not matter.
            Ok(found) => found.entry.filter(|entry| entry.version == version),
            // The write cannot be executed without the tags, but it may have a stored result.
            Err(error) => {
                self.idempotency.refusal.get_or_insert(Box::new(nothing_written(error)));
                None
            }
        };

        self.kept_tags = Some(entry.and_then(|entry| entry.content.tags().cloned()).unwrap_or_default());
        Ok(())
    }

    fn has_conditions(&self) -> bool {
        self.fence.is_some() || self.idempotency.key.is_some() || self.condition != Condition::None
    }

    /// With a fill token, a set stores the fetched value. A touch renews the fill lease and a delete releases
    /// it, and neither changes the key.
    async fn write_with_fill_token(
        self,
        app: &AppState,
        operation: WriteOperation,
        token: FillToken,
    ) -> ApiResult {
        let command = operation.command(self.request.target.key.clone(), self.condition);
        match &command {
            _ if self.has_conditions() => {}
            Command::Touch(touch) => return self.renew_lease(app, token, touch.ttl_ms).await,
            Command::Delete(_) => return self.renew_lease(app, token, 0).await,
            Command::Set(set) => {
                let written = self.request.lease(app).store(set.clone(), token).await?;
                return respond_to_write(&self.request.target, &command, &written);
            }
            _ => {}
        }

        Err(bad_request(
            "X-Quorate-Fill (a cache fill token) is only allowed on a PUT, a touch or a DELETE without \
                If-Match, If-None-Match, X-Quorate-Fence or Idempotency-Key",
        )
        .into())
    }

    /// Restarts the TTL of the key's fill lease, or releases it if `ttl_ms` is 0.
    async fn renew_lease(self, app: &AppState, token: FillToken, ttl_ms: u64) -> ApiResult {
        let result = self.request.lease(app).renew(token, ttl_ms).await?;
        Ok((StatusCode::NO_CONTENT, ResponseMeta::from_write(&result).headers()).into_response())
    }

    /// Deletes the key and records for `ttl_ms` that it is absent at the origin (negative caching).
    pub(crate) async fn write_absent(self, app: &AppState, ttl_ms: u64, tags: Tags) -> ApiResult {
        if self.has_conditions() {
            return Err(bad_request(
                "a PUT with `absent: true` (negative caching) cannot be combined with If-Match, \
                    If-None-Match, X-Quorate-Fence or Idempotency-Key",
            )
            .into());
        }
        let result = self.request.lease(app).store_absent(ttl_ms, tags, self.fill).await?;
        Ok((StatusCode::NO_CONTENT, ResponseMeta::from_write(&result).headers()).into_response())
    }
}

/// Gives the value of a `Set` these tags, if there are any.
fn with_tags(mut command: Command, tags: Option<&Tags>) -> Command {
    if let (Command::Set(set), Some(tags)) = (&mut command, tags) {
        set.content = set.content.clone().tagged(tags.clone());
    }
    command
}

fn respond_to_write(target: &NamespacedKey, command: &Command, written: &WriteOk) -> ApiResult {
    let meta = ResponseMeta::from_write(written);
    let response = match response::from_write(target, command, written) {
        Ok(response) => response.into_response(&meta),
        Err(rejected) => Ok((meta.headers(), ApiError(rejected)).into_response()),
    };
    idempotency::marked(response, written.is_stored)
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
            app.node.read_through().load(std::slice::from_ref(&request.target.key), request.context()).await;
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
            None => (app.node.read(read, request.context()).await?, FillLease::Busy),
        },
        Some((fill, wait)) => {
            LeaseRequest { context: request.requesters.until(request.deadline + wait), ..request.lease(app) }
                .read(read, fill)
                .await?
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

pub(crate) fn resolve_key(
    node: &ClusterNode,
    namespace: String,
    user_key: &[u8],
    requesters: &Requesters,
) -> Result<NamespacedKey> {
    let number = node.namespace(&namespace, requesters)?;
    let key = Key::new(number, user_key)
        .map_err(|error| Error::not_applied(ErrorKind::BadKey, error.to_string()))?;
    Ok(NamespacedKey { namespace, key })
}
