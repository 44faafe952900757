//! `/v1/locks/{ns}/{name}`: distributed locks with fencing tokens. A fencing token is a number that
//! increases with each new owner. A write that names it in `X-Quorate-Fence` succeeds only while that owner
//! holds the lock.

use std::time::Duration;

use axum::extract::{FromRequestParts, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, Method};
use quorate_api::error::Error;
use quorate_api::error::ErrorKind::{
    BadKey, DiskFull, InvalidValue, Locked, Miss, QuotaExceeded, StaleFence, UnknownNamespace,
};
use quorate_auth::KeyAccess;
use quorate_node::errors::invalid_value;
use quorate_node::{Fence, LockInfo, LockResult, LockWait, Requesters, Write, lock_key, was_released};
use quorate_primitives::limits::{LOCK_OWNER_BYTES_MAX, TTL_MS_MAX};
use quorate_state::command::{AcquireLock, Command, ReleaseLock};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::extract::{DataRequest, JsonBody, segment};
use crate::idempotency::{Idempotency, marked};
use crate::problem::{ApiError, ApiResult, bad_request, in_namespace};
use crate::query_string::Query;
use crate::response::{NamespacedKey, json};
use crate::route::RouteAccess::Keys;
use crate::route::parameters::{CANCELLED_WAIT, KEEP_PLACE, OWNER, WAIT};
use crate::route::{HttpRoute, Input};
use crate::write_request::non_null;
use crate::{AppState, fence};

/// The header of the release that follows a cancelled wait. It lacks the prefix `X-Quorate-`, because a node
/// refuses the unknown headers with that prefix, and a release without this one is better than none.
const CANCELLED_WAIT_HEADER: HeaderName = HeaderName::from_static("quorate-cancelled-wait");

/// The request body of `PUT /v1/locks/{ns}/{name}`.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct LockBody {
    /// The owner that requests the lock. If it is the current owner, the lock is renewed.
    #[cfg_attr(test, schema(min_length = 1, max_length = 256))]
    owner: String,
    /// The lock's TTL, in milliseconds.
    #[cfg_attr(test, schema(minimum = 1, maximum = 3_153_600_000_000_u64))]
    ttl_ms: u64,
    /// The fencing token that the owner got when it acquired the lock. If it is given, the request only
    /// renews that lock: it never acquires and never waits, and fails with `stale-fence` if the lock was
    /// lost.
    #[serde(default, deserialize_with = "non_null")]
    #[cfg_attr(test, schema(nullable = false))]
    fence: Option<u64>,
}

/// An acquired lock.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct LockView {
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
struct Released {
    /// Whether this owner had the lock.
    released: bool,
}

/// A parsed and authorised lock request.
struct LockRequest {
    target: NamespacedKey,
    name: String,
    query: Query,
    deadline: Instant,
    requesters: Requesters,
}

impl FromRequestParts<AppState> for LockRequest {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, app: &AppState) -> Result<Self, ApiError> {
        let DataRequest { caller, query, deadline, requesters } = DataRequest::of(parts)?;
        let namespace = segment(parts, "{ns}", UnknownNamespace)?;
        let number = app.node.namespace(&namespace, &requesters)?;
        let name = segment(parts, "{name}", BadKey)?;
        let key = lock_key(number, name.as_bytes())?;

        // Permissions are those of the equivalent Redis commands.
        let permitted = match parts.method {
            Method::PUT => caller.check_key("lock.acquire", KeyAccess::WRITE, &key),
            Method::DELETE => caller.check_key("lock.release", KeyAccess::WRITE, &key),
            _ => fence::check_may_inspect(&caller, &key),
        };
        permitted.map_err(in_namespace(&namespace))?;
        Ok(Self { target: NamespacedKey { namespace, key }, name, query, deadline, requesters })
    }
}

impl Input for LockRequest {
    fn declare(route: HttpRoute) -> HttpRoute {
        DataRequest::declare(route).errors(&[BadKey, UnknownNamespace, InvalidValue])
    }
}

impl LockRequest {
    fn write(&self, command: &Command, fence: Option<Fence>, idempotency: Idempotency) -> Write {
        idempotency
            .write(command.clone(), fence, &self.target, |sent| sent.add_command(&self.target, command))
    }

    fn respond(self, lock: LockInfo) -> ApiResult {
        let LockInfo { owner, fence, expires_in_ms, .. } = lock;
        json(&LockView { name: self.name, owner, fence, expires_in_ms })
    }
}

pub(super) fn routes() -> Vec<HttpRoute> {
    const PATH: &str = "/v1/locks/{ns}/{name}";
    vec![
        HttpRoute::get(PATH, Keys, get)
            .named("getLock", "Show a lock and its owner")
            .head("headLock", "Check whether a lock is held")
            .returns::<LockView>("The lock")
            .errors(&[Miss]),
        HttpRoute::put(PATH, Keys, put)
            .named("takeLock", "Acquire or renew a lock")
            .details(
                "The fencing token is greater than those of all previous owners. A write with \
                 `X-Quorate-Fence` succeeds only while the lock is held with that token. Requests with \
                 `wait` get the lock in the order of their arrival.",
            )
            .params(&[&WAIT, &KEEP_PLACE])
            .example(r#"{"owner": "worker-1", "ttl_ms": 10000}"#)
            .returns::<LockView>("The lock was acquired or renewed")
            .errors(&[Locked, StaleFence, QuotaExceeded, DiskFull]),
        HttpRoute::delete(PATH, Keys, delete)
            .named("releaseLock", "Release a lock")
            .params(&[&OWNER, &CANCELLED_WAIT])
            .returns::<Released>("The owner no longer holds the lock")
            .errors(&[DiskFull]),
    ]
}

async fn get(State(app): State<AppState>, request: LockRequest) -> ApiResult {
    let free = || Error::of_read(Miss, "the lock is not held");
    let lock = app
        .node
        .locks()
        .get(&request.target.key, request.requesters.until(request.deadline))
        .await?
        .ok_or_else(free)?;
    request.respond(lock)
}

async fn put(
    State(app): State<AppState>,
    request: LockRequest,
    idempotency: Idempotency,
    JsonBody(LockBody { owner, ttl_ms, fence }): JsonBody<LockBody>,
) -> ApiResult {
    let wait = request.query.wait("wait")?.unwrap_or_default();
    if owner.is_empty() || owner.len() > LOCK_OWNER_BYTES_MAX {
        return Err(invalid_value(format!("owner must be 1 to {LOCK_OWNER_BYTES_MAX} bytes long")).into());
    }
    if !(1..=TTL_MS_MAX).contains(&ttl_ms) {
        return Err(invalid_value(format!("ttl_ms must be between 1 and {TTL_MS_MAX}")).into());
    }

    // A renewal names its fencing token, and never waits.
    let key = request.target.key.clone();
    let wait = if fence.is_some() { Duration::ZERO } else { wait };
    let keeps_place = request.query.flag("keep_place")? && fence.is_none();
    let fence = fence.map(|number| Fence { lock: key.clone(), number });
    let write =
        request.write(&Command::AcquireLock(AcquireLock::new(key, owner, ttl_ms)), fence, idempotency);

    // The time spent waiting for the lock does not count towards the request timeout.
    let context = request.requesters.until(request.deadline + wait);
    let wait = LockWait { until: Instant::now() + wait, keeps_place };
    let written = app.node.locks().acquire(write, wait, context).await?;

    let is_stored = written.is_stored;
    let response = match LockResult::of(written) {
        Ok(LockResult::Acquired(lock)) => request.respond(lock),
        Ok(LockResult::Busy(LockInfo { owner, expires_in_ms, .. })) => {
            let detail = format!("locked by {owner:?} for another {expires_in_ms} ms, unless renewed");
            Err(Error::not_applied(Locked, detail).into())
        }
        Ok(LockResult::Reserved) => {
            let detail = "the lock is free, but reserved for an earlier waiter; add ?wait= to queue for it, \
                          or use another owner if this one has just cancelled a wait";
            Err(Error::not_applied(Locked, detail).into())
        }
        Err(error) => Err(error.into()),
    };
    marked(response, is_stored)
}

async fn delete(
    State(app): State<AppState>,
    request: LockRequest,
    idempotency: Idempotency,
    headers: HeaderMap,
) -> ApiResult {
    let needed = || bad_request("the owner parameter is required to release a lock");
    let owner = request.query.get("owner").filter(|owner| !owner.is_empty()).ok_or_else(needed)?;

    // No lock has a longer owner, and the leader would have to keep it in memory.
    if is_cancelled_wait(&headers)? && idempotency.refusal.is_none() && owner.len() <= LOCK_OWNER_BYTES_MAX {
        app.node.locks().cancel_wait(&request.target.key, owner, request.deadline).await;
    }

    let release =
        Command::ReleaseLock(ReleaseLock { key: request.target.key.clone(), owner: owner.to_owned() });
    let written = app
        .node
        .write(request.write(&release, None, idempotency), request.requesters.until(request.deadline))
        .await?;

    let is_stored = written.is_stored;
    let released = was_released(written).map_err(ApiError);
    marked(released.and_then(|released| json(&Released { released })), is_stored)
}

fn is_cancelled_wait(headers: &HeaderMap) -> Result<bool, Error> {
    match headers.get(CANCELLED_WAIT_HEADER) {
        None => Ok(false),
        Some(value) if value == "false" => Ok(false),
        Some(value) if value == "true" => Ok(true),
        Some(value) => {
            Err(bad_request(format!("Quorate-Cancelled-Wait must be true or false, got {value:?}")))
        }
    }
}
