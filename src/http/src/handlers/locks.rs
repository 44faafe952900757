//! `/v1/locks/{ns}/{name}`: distributed locks with fencing tokens, and the header for fenced writes.

use std::time::Duration;

use axum::body::Body;
use axum::http::Method;
use axum::http::request::Parts;
use quorate_auth::KeyAccess;
use quorate_base::key::Key;
use quorate_base::limits::{LOCK_OWNER_BYTES_MAX, TTL_MS_MAX};
use quorate_cluster::ClusterNode;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_node::errors::invalid_value;
use quorate_node::{LockAcquisition, LockInfo, LockResult, lock_key};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::operations::text_segment;
use crate::middleware::auth;
use crate::problem::{ApiResult, bad_request};
use crate::query_string::Query;
use crate::response::json;
use crate::{AppState, request_body};

/// Indices of the path segments.
const NAMESPACE_SEGMENT: usize = 2;
const NAME_SEGMENT: usize = 3;

/// The request body of `PUT /v1/locks/{ns}/{name}`.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct LockBody {
    /// The owner that requests the lock. If it is the current owner, the lock is renewed.
    #[cfg_attr(test, schema(min_length = 1, max_length = 256))]
    owner: String,
    /// The lock's TTL, in milliseconds.
    #[cfg_attr(test, schema(minimum = 1, maximum = 3_153_600_000_000_u64))]
    ttl_ms: u64,
}

/// An acquired lock.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct LockView {
    /// The lock name.
    name: String,
    /// The current owner.
    owner: String,
    /// The fencing token, for `X-Quorate-Fence`. It increases with each new owner.
    fence: u64,
    /// Milliseconds until the lock expires.
    expires_in_ms: u64,
}

/// The result of releasing a lock.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Released {
    /// Whether this owner had the lock.
    released: bool,
}

/// A parsed and authorised lock request.
struct LockRequest {
    key: Key,
    name: String,
    query: Query,
}

impl LockRequest {
    fn parse(node: &ClusterNode, parts: &Parts) -> Result<Self> {
        let query = Query::parse(parts.uri.query())?;
        let text = |index| text_segment(&parts.uri, index);
        let unknown = || Error::not_applied(ErrorKind::UnknownNamespace, "the namespace is not valid UTF-8");
        let namespace = node.namespace(&text(NAMESPACE_SEGMENT).ok_or_else(unknown)?)?;
        let name = text(NAME_SEGMENT);
        let name =
            name.ok_or_else(|| Error::not_applied(ErrorKind::BadKey, "the lock name is not valid UTF-8"))?;
        let key = lock_key(namespace, name.as_bytes())?;
        let (command, access) = match parts.method {
            Method::PUT => ("lock.acquire", KeyAccess::WRITE),
            Method::DELETE => ("lock.release", KeyAccess::WRITE),
            _ => ("get", KeyAccess::READ),
        };
        auth::caller(&parts.extensions)?.check_key(command, access, &key)?;
        Ok(Self { key, name, query })
    }

    fn respond(self, lock: LockInfo) -> ApiResult {
        let LockInfo { owner, fence, expires_in_ms, .. } = lock;
        json(&LockView { name: self.name, owner, fence, expires_in_ms })
    }
}

pub(crate) async fn get(app: &AppState, parts: &Parts, _: &mut Body) -> ApiResult {
    let lock_request = LockRequest::parse(&app.node, parts).map_err(Error::without_outcome)?;
    let deadline = lock_request.query.deadline(app.node.request_timeout()).map_err(Error::without_outcome)?;
    let free = || Error::of_read(ErrorKind::Miss, "the lock is not held");
    let lock = app.node.locks().get(&lock_request.key, deadline).await?.ok_or_else(free)?;
    lock_request.respond(lock)
}

pub(crate) async fn put(app: &AppState, parts: &Parts, body: &mut Body) -> ApiResult {
    let lock_request = LockRequest::parse(&app.node, parts)?;
    let deadline = lock_request.query.deadline(app.node.request_timeout())?;
    let wait = lock_request.query.wait("wait")?.unwrap_or(Duration::ZERO);
    let text = request_body::read_json(&parts.headers, body, app.body_bytes_max(), deadline).await?;
    let LockBody { owner, ttl_ms } = request_body::object(&text)?;
    if owner.is_empty() || owner.len() > LOCK_OWNER_BYTES_MAX {
        return Err(invalid_value(format!("owner must be 1 to {LOCK_OWNER_BYTES_MAX} bytes long")).into());
    }
    if !(1..=TTL_MS_MAX).contains(&ttl_ms) {
        return Err(invalid_value(format!("ttl_ms must be between 1 and {TTL_MS_MAX}")).into());
    }
    let wait_until = Instant::now() + wait;
    let acquire = LockAcquisition { key: lock_request.key.clone(), owner, ttl_ms, wait_until };
    match app.node.locks().acquire(&acquire, deadline + wait).await? {
        LockResult::Acquired(lock) => lock_request.respond(lock),
        LockResult::Busy(LockInfo { owner, expires_in_ms, .. }) => {
            let detail = format!("locked by {owner:?} for another {expires_in_ms} ms, unless renewed");
            Err(Error::not_applied(ErrorKind::Locked, detail).into())
        }
    }
}

pub(crate) async fn delete(app: &AppState, parts: &Parts, _: &mut Body) -> ApiResult {
    let lock_request = LockRequest::parse(&app.node, parts)?;
    let needed = || bad_request("the owner parameter is required to release a lock");
    let owner = lock_request.query.get("owner").filter(|owner| !owner.is_empty()).ok_or_else(needed)?;
    let released = app
        .node
        .locks()
        .release(&lock_request.key, owner, lock_request.query.deadline(app.node.request_timeout())?)
        .await?;
    json(&Released { released })
}
