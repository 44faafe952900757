//! Distributed locks with fencing tokens: one owner at a time, whose fenced writes succeed only while it
//! holds the lock.

use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;

use crate::{ApiRequest, Client, ClientError, NODE_WAIT_MAX, ProblemType, after, encode, headers, millis};

/// An acquired lock.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct OwnedLock {
    /// The lock's name.
    pub name: String,
    /// The lock's owner.
    pub owner: String,
    /// The fencing token, which increases with each new owner. See [`Put::fenced_by`](super::Put::fenced_by).
    pub fence: u64,
    expires_in_ms: u64,
    /// The namespace in which a client has acquired the lock.
    #[serde(skip)]
    namespace: Option<Arc<str>>,
}

impl OwnedLock {
    /// Returns the lock's remaining TTL at the time when the request was executed.
    pub fn expires_in(&self) -> Duration {
        Duration::from_millis(self.expires_in_ms)
    }
}

/// The current owner of a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockHolder {
    /// The [label](crate::LockOptions::label): the text before the owner's last colon, if it has one.
    pub label: Option<String>,
    /// The lock's owner.
    pub owner: String,
    /// The owner's fencing token.
    pub fence: u64,
    /// The lock's remaining TTL at the time of the read.
    pub expires_in: Duration,
}

impl LockHolder {
    fn of(lock: OwnedLock) -> Self {
        let label = lock.owner.rsplit_once(':').map(|(label, _)| label.to_owned());
        Self { label, expires_in: lock.expires_in(), fence: lock.fence, owner: lock.owner }
    }
}

/// The condition that a lock still has a fencing token.
#[derive(Debug, Clone)]
pub(crate) struct Fence {
    name_and_token: String,
    namespace: Option<Arc<str>>,
}

impl Fence {
    pub(crate) fn of(lock: &OwnedLock) -> Self {
        let name_and_token = format!("{}={}", encode(lock.name.as_bytes()), lock.fence);
        Self { name_and_token, namespace: lock.namespace.clone() }
    }

    /// Adds the condition to a write in `namespace`.
    pub(crate) fn add_to(&self, write: ApiRequest, namespace: &str) -> ApiRequest {
        let write = write.header(headers::FENCE, &self.name_and_token);
        match self.namespace.as_deref() {
            Some(of_lock) if of_lock != namespace => {
                write.header(headers::FENCE_NAMESPACE, encode(of_lock.as_bytes()))
            }
            _ => write,
        }
    }
}

/// One call of a wait for a lock. Each call waits only briefly, because the client cannot distinguish a node
/// that waits from one that is paused.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LockCall {
    wait: Duration,
    /// Whether another call follows a refusal, for which the owner keeps its place in the lock's queue.
    pub(crate) keeps_place: bool,
}

impl LockCall {
    /// Returns the next call of a wait that ends at `until`.
    pub(crate) fn next(until: Instant) -> Self {
        let left = until.saturating_duration_since(Instant::now());
        Self { wait: left.min(NODE_WAIT_MAX), keeps_place: left > NODE_WAIT_MAX }
    }

    /// Returns whether the refusal of this call ends the wait. A call that has kept the place never does,
    /// even if its response is late, because the unused place would delay other waiters.
    pub(crate) fn has_ended_wait(self, until: Instant) -> bool {
        !self.keeps_place && Instant::now() >= until
    }
}

impl Client {
    /// Acquires a lock for `ttl`, or extends it if `owner` already holds it. Waits up to `wait` while another
    /// owner holds it, then returns `None`. Each owner needs a unique name, such as a random one per process.
    ///
    /// # Errors
    /// As for [`Self::put`].
    pub async fn acquire_lock(
        &self,
        name: &str,
        owner: &str,
        ttl: Duration,
        wait: Duration,
    ) -> Result<Option<OwnedLock>, ClientError> {
        let until = after(wait);
        loop {
            let call = LockCall::next(until);
            let lock = self.acquire_once(name, owner, ttl, call).await?;
            if lock.is_some() || call.has_ended_wait(until) {
                return Ok(lock);
            }
        }
    }

    /// Makes one call of a wait for a lock. Returns `None` if the lock is refused.
    pub(crate) async fn acquire_once(
        &self,
        name: &str,
        owner: &str,
        ttl: Duration,
        call: LockCall,
    ) -> Result<Option<OwnedLock>, ClientError> {
        let body = json!({ "owner": owner, "ttl_ms": millis(ttl) });
        let query = if call.keeps_place { "?keep_place=true" } else { "" };
        let request = self.lock_request(Method::PUT, name, query).json(&body).waiting(call.wait);

        match self.call_for_lock(&request).await {
            Err(error) if error.is_definitely(ProblemType::Locked) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Restarts the TTL of a lock. The renewal names the fencing token, so it never acquires a lock that was
    /// lost. Count the TTL from the start of this call.
    ///
    /// # Errors
    /// As for [`Self::put`], and [`ProblemType::StaleFence`] if the lock was lost.
    pub async fn renew_lock(&self, lock: &OwnedLock, ttl: Duration) -> Result<OwnedLock, ClientError> {
        let body = json!({ "owner": lock.owner, "ttl_ms": millis(ttl), "fence": lock.fence });
        let client = self.for_lock(lock);
        client.call_for_lock(&client.lock_request(Method::PUT, &lock.name, "").json(&body).unqueued()).await
    }

    /// Releases a lock. Returns whether the owner still held it.
    ///
    /// # Errors
    /// As for [`Self::put`].
    pub async fn release_lock(&self, lock: &OwnedLock) -> Result<bool, ClientError> {
        self.for_lock(lock).release_owner(&lock.name, &lock.owner).await
    }

    /// Like [`Self::release_lock`], for an owner that may not know whether it has the lock. An owner that is
    /// waiting loses its place in the lock's queue.
    ///
    /// # Errors
    /// As for [`Self::put`].
    pub async fn release_owner(&self, name: &str, owner: &str) -> Result<bool, ClientError> {
        #[derive(Deserialize)]
        struct ReleaseResponse {
            released: bool,
        }

        Ok(self.call_json::<ReleaseResponse>(&self.release_request(name, owner)).await?.released)
    }

    /// Releases a lock for an owner whose attempt may still be in flight. The leader then refuses that
    /// owner's attempts for ten seconds, so the owner must not be used again.
    pub(crate) async fn cancel_wait(&self, name: &str, owner: &str) {
        // If this fails, the lock and the place expire instead.
        let _ = self.call(&self.release_request(name, owner).header(headers::CANCELLED_WAIT, "true")).await;
    }

    /// Returns the current owner of a lock, or `None` if the lock is free.
    ///
    /// # Errors
    /// As for [`Self::get`].
    pub async fn lock_holder(&self, name: &str) -> Result<Option<LockHolder>, ClientError> {
        match self.call_json(&self.lock_request(Method::GET, name, "")).await {
            Ok(lock) => Ok(Some(LockHolder::of(lock))),
            Err(error) if error.is_miss() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns a client for the namespace of a lock.
    fn for_lock(&self, lock: &OwnedLock) -> Self {
        self.namespace(lock.namespace.as_deref().unwrap_or(&self.namespace))
    }

    async fn call_for_lock(&self, request: &ApiRequest) -> Result<OwnedLock, ClientError> {
        let lock: OwnedLock = self.call_json(request).await?;
        Ok(OwnedLock { namespace: Some(self.namespace.clone()), ..lock })
    }

    fn release_request(&self, name: &str, owner: &str) -> ApiRequest {
        self.lock_request(Method::DELETE, name, &format!("?owner={}", encode(owner.as_bytes()))).unqueued()
    }

    fn lock_request(&self, method: Method, name: &str, query: &str) -> ApiRequest {
        let path =
            format!("/v1/locks/{}/{}{query}", encode(self.namespace.as_bytes()), encode(name.as_bytes()));
        ApiRequest::new(method, path).routing_key(format!("lock:{name}").as_bytes()).at_most_once()
    }
}
