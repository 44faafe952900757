//! Distributed locks with fencing tokens: one owner at a time, whose fenced writes succeed only while it
//! holds the lock.

use std::time::Duration;

use hyper::Method;
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;

use crate::{ApiRequest, Client, ClientError, NODE_WAIT_MAX, ProblemType, after, encode, millis};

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
}

impl OwnedLock {
    /// Returns the lock's remaining TTL at the time when the request was executed.
    pub fn expires_in(&self) -> Duration {
        Duration::from_millis(self.expires_in_ms)
    }

    /// Returns the value of the header that makes a write conditional on this lock.
    pub(crate) fn header(&self) -> String {
        format!("{}={}", encode(self.name.as_bytes()), self.fence)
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
        let body = json!({ "owner": owner, "ttl_ms": millis(ttl) });
        let request = self.lock_request(Method::PUT, name, "").json(&body);
        let until = after(wait);
        loop {
            let left = until.saturating_duration_since(Instant::now());

            // Each call waits only briefly, because the client cannot distinguish a node that waits from
            // one that is paused.
            match self.call_json(&request.clone().waiting(left.min(NODE_WAIT_MAX))).await {
                Err(error) if error.is_definitely(ProblemType::Locked) => {}
                result => return result.map(Some),
            }

            if Instant::now() >= until {
                return Ok(None);
            }
        }
    }

    /// Restarts the TTL of a lock. The renewal names the fencing token, so it never acquires a lock that was
    /// lost. Count the TTL from the start of this call.
    ///
    /// # Errors
    /// As for [`Self::put`], and [`ProblemType::StaleFence`] if the lock was lost.
    pub async fn renew_lock(&self, lock: &OwnedLock, ttl: Duration) -> Result<OwnedLock, ClientError> {
        let body = json!({ "owner": lock.owner, "ttl_ms": millis(ttl), "fence": lock.fence });
        self.call_json(&self.lock_request(Method::PUT, &lock.name, "").json(&body).unqueued()).await
    }

    /// Releases a lock. Returns whether the owner still held it.
    ///
    /// # Errors
    /// As for [`Self::put`].
    pub async fn release_lock(&self, lock: &OwnedLock) -> Result<bool, ClientError> {
        self.release_owner(&lock.name, &lock.owner).await
    }

    pub(crate) async fn release_owner(&self, name: &str, owner: &str) -> Result<bool, ClientError> {
        #[derive(Deserialize)]
        struct ReleaseResponse {
            released: bool,
        }

        let request =
            self.lock_request(Method::DELETE, name, &format!("?owner={}", encode(owner.as_bytes())));
        Ok(self.call_json::<ReleaseResponse>(&request.unqueued()).await?.released)
    }

    fn lock_request(&self, method: Method, name: &str, query: &str) -> ApiRequest {
        let path =
            format!("/v1/locks/{}/{}{query}", encode(self.namespace.as_bytes()), encode(name.as_bytes()));
        ApiRequest::new(method, path).routing_key(format!("lock:{name}").as_bytes()).at_most_once()
    }
}
