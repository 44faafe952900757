//! `/v1/locks/{ns}/{name}`: locks with fences, and the header of writes that are made under one.

use crate::problem::ApiResult;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName};
use axum::response::IntoResponse;
use quorate_base::key::{Key, NamespaceId};
use quorate_base::limits::TTL_MS_MAX;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::response::json;
use super::operations::segment;
use crate::query::Query;
use crate::{App, body, path};
use crate::middleware::auth;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::limits::LOCK_OWNER_BYTES_MAX;
use quorate_node::{Fence, HeldLock, LockAnswer, Node, WantedLock, lock_key};

/// The header of a write that counts only under a lock.
const FENCE: HeaderName = HeaderName::from_static("x-quorate-fence");
/// The positions of the parts of the path.
const NAMESPACE_SEGMENT: usize = 2;
const NAME_SEGMENT: usize = 3;

/// The body of `PUT`.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct LockBody {
    /// Who wants the lock. Its present owner prolongs it.
    #[cfg_attr(test, schema(min_length = 1, max_length = 256))]
    owner: String,
    /// For how long, ms.
    #[cfg_attr(test, schema(minimum = 1, maximum = 3_153_600_000_000_u64))]
    ttl_ms: u64,
}

/// A lock that is held.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct LockView {
    /// Its name.
    name: String,
    /// Who holds it.
    owner: String,
    /// The number for `X-Quorate-Fence`. It grows with each owner.
    fence: u64,
    /// How long it is still held, ms.
    expires_in_ms: u64,
}

/// The answer to `DELETE`.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Released {
    /// Whether this owner had the lock.
    released: bool,
}

/// What all calls about a lock have.
struct LockCall {
    key: Key,
    name: String,
    query: Query,
}

impl LockCall {
    fn parse(node: &Node, parts: &Parts, known: &[&str]) -> Result<Self> {
        let query = Query::parse(parts.uri.query(), &[&["timeout"], known].concat())?;
        let text = |place| {
            let decoded = path::decode(segment(&parts.uri, place));
            decoded.and_then(|bytes| String::from_utf8(bytes).ok())
        };
        let unknown = || Error::not_applied(ErrorKind::UnknownNamespace, "the namespace is not valid UTF-8");
        let namespace = node.namespace(&text(NAMESPACE_SEGMENT).ok_or_else(unknown)?)?;
        let name = text(NAME_SEGMENT);
        let name =
            name.ok_or_else(|| Error::not_applied(ErrorKind::BadKey, "the name is not valid UTF-8"))?;
        let key = lock_key(namespace, name.as_bytes())?;
        auth::caller(node, &parts.extensions)?.key(auth::verb(&parts.method), &key)?;
        Ok(Self { key, name, query })
    }

    fn view(self, held: HeldLock) -> ApiResult {
        let HeldLock { owner, fence, expires_in_ms, .. } = held;
        Ok(json(&LockView { name: self.name, owner, fence, expires_in_ms })?.into_response())
    }
}

/// `GET` and `HEAD`: who holds it.
pub(crate) async fn get(State(app): State<App>, request: Request) -> ApiResult {
    let (parts, _) = request.into_parts();
    let call = LockCall::parse(&app.node, &parts, &[]).map_err(Error::without_outcome)?;
    let deadline = call.query.deadline().map_err(Error::without_outcome)?;
    let free = || Error::of_read(ErrorKind::Miss, "nobody holds this lock");
    let held = app.node.lock(&call.key, deadline).await?.ok_or_else(free)?;
    call.view(held)
}

/// `PUT`: take it, or prolong it.
pub(crate) async fn put(State(app): State<App>, request: Request) -> ApiResult {
    let (parts, body) = request.into_parts();
    let call = LockCall::parse(&app.node, &parts, &["wait"])?;
    let deadline = call.query.deadline()?;
    let wait = call.query.wait("wait")?.unwrap_or(Duration::ZERO);
    let text = body::read_json(&parts.headers, body, app.body_bytes_max(), deadline).await?;
    let LockBody { owner, ttl_ms } = body::object(&text)?;
    if owner.is_empty() || owner.len() > LOCK_OWNER_BYTES_MAX {
        return Err(invalid(format!("an owner has 1 to {LOCK_OWNER_BYTES_MAX} bytes")).into());
    }
    if !(1..=TTL_MS_MAX).contains(&ttl_ms) {
        return Err(invalid(format!("ttl_ms is from 1 to {TTL_MS_MAX}")).into());
    }
    let wait_until = Instant::now() + wait;
    let wanted = WantedLock { key: call.key.clone(), owner, ttl_ms, wait_until };
    match app.node.take_lock(&wanted, deadline + wait).await? {
        LockAnswer::Yours(held) => call.view(held),
        LockAnswer::Others(HeldLock { owner, expires_in_ms, .. }) => {
            let detail = format!("{owner:?} holds it for {expires_in_ms} ms, unless it prolongs that");
            Err(Error::not_applied(ErrorKind::Locked, detail).into())
        }
    }
}

/// `DELETE`: give it back.
pub(crate) async fn delete(State(app): State<App>, request: Request) -> ApiResult {
    let (parts, _) = request.into_parts();
    let call = LockCall::parse(&app.node, &parts, &["owner"])?;
    let needed = || Error::not_applied(ErrorKind::BadRequest, "owner= says who gives the lock back");
    let owner = call.query.get("owner").filter(|owner| !owner.is_empty()).ok_or_else(needed)?;
    let released = app.node.release_lock(&call.key, owner, call.query.deadline()?).await?;
    Ok(json(&Released { released })?.into_response())
}

/// Returns the lock under which a write is made: `X-Quorate-Fence: <name>=<fence>`, with the name percent-encoded.
pub(crate) fn fence(headers: &HeaderMap, namespace: NamespaceId) -> Result<Option<Fence>> {
    let Some(value) = headers.get(FENCE) else { return Ok(None) };
    let wrong = || Error::not_applied(ErrorKind::BadRequest, "X-Quorate-Fence is <lock>=<fence>");
    let (name, number) = value.to_str().ok().and_then(|text| text.rsplit_once('=')).ok_or_else(wrong)?;
    let lock = lock_key(namespace, &path::decode(name).ok_or_else(wrong)?)?;
    Ok(Some(Fence { lock, number: number.parse().map_err(|_| wrong())? }))
}

fn invalid(detail: String) -> Error {
    Error::not_applied(ErrorKind::InvalidValue, detail)
}
