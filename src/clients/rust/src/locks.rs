//! Distributed locks with fencing tokens: one owner at a time, whose fenced writes succeed only while it
//! holds the lock.

use std::time::Duration;

use hyper::Method;
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;

use crate::{ApiRequest, Client, ClientError, WAIT_DIVISOR, after, encode};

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
    /// Returns the lock's remaining TTL at the time of the response.
    pub fn expires_in(&self) -> Duration {
        Duration::from_millis(self.expires_in_ms)
    }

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
        let body = json!({ "owner": owner, "ttl_ms": ttl.as_millis() as u64 });
        let until = after(wait);
        loop {
            let left = until.saturating_duration_since(Instant::now()).min(self.timeout / WAIT_DIVISOR);
            let query =
                if left.is_zero() { String::new() } else { format!("?wait={}ms", left.as_millis() + 1) };
            let request = ApiRequest::new(Method::PUT, self.lock_path(name) + &query).json(&body);
            match self.call(&request.idempotent()).await {
                Ok(response) => return response.parse().map(Some),
                Err(ClientError::Rejected(problem)) if problem.kind() == "locked" => {
                    if Instant::now() >= until {
                        return Ok(None);
                    }
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Releases a lock. Returns whether the owner still held it.
    ///
    /// # Errors
    /// As for [`Self::put`].
    pub async fn release_lock(&self, lock: &OwnedLock) -> Result<bool, ClientError> {
        #[derive(Deserialize)]
        struct ReleaseResponse {
            released: bool,
        }
        let path = format!("{}?owner={}", self.lock_path(&lock.name), encode(lock.owner.as_bytes()));
        let response: ReleaseResponse =
            self.call(&ApiRequest::new(Method::DELETE, path).idempotent()).await?.parse()?;
        Ok(response.released)
    }

    fn lock_path(&self, name: &str) -> String {
        format!("/v1/locks/{}/{}", encode(self.namespace.as_bytes()), encode(name.as_bytes()))
    }
}
