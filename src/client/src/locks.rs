//! Locks with fences: one owner at a time, and writes that count only while it is the owner.

use std::time::Duration;

use hyper::Method;
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;

use crate::{ApiRequest, Client, ClientError, WAIT_PARTS, encode};

/// A lock that its owner holds.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct OwnedLock {
    /// Its name.
    pub name: String,
    /// Who holds it.
    pub owner: String,
    /// Grows with each owner. See [`Put::under`](crate::Put::under).
    pub fence: u64,
    expires_in_ms: u64,
}

impl OwnedLock {
    /// Returns how long the lock was held when the answer was made.
    pub fn expires_in(&self) -> Duration {
        Duration::from_millis(self.expires_in_ms)
    }

    /// Returns the header of writes that are made under the lock.
    pub(crate) fn header(&self) -> String {
        format!("{}={}", encode(self.name.as_bytes()), self.fence)
    }
}

impl Client {
    /// Takes a lock for this time, or prolongs it if `owner` has it already. Waits while somebody else has it. Returns `None` if
    /// that takes longer than `wait`. Owners need names that no other one has, such as a random one for each process.
    ///
    /// # Errors
    /// As for [`Self::put`].
    pub async fn take_lock(
        &self,
        name: &str,
        owner: &str,
        ttl: Duration,
        wait: Duration,
    ) -> Result<Option<OwnedLock>, ClientError> {
        let body = json!({ "owner": owner, "ttl_ms": ttl.as_millis() as u64 });
        let until = Instant::now() + wait;
        loop {
            let left = until.saturating_duration_since(Instant::now()).min(self.timeout / WAIT_PARTS);
            let query =
                if left.is_zero() { String::new() } else { format!("?wait={}ms", left.as_millis() + 1) };
            let request = ApiRequest::new(Method::PUT, self.lock_path(name) + &query).json(&body);
            match self.call(&request.repeatable()).await {
                Ok(answer) => return answer.parse().map(Some),
                Err(ClientError::Refused(problem)) if problem.kind() == "locked" => {
                    if Instant::now() >= until {
                        return Ok(None);
                    }
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Gives a lock back. Returns whether it was still held.
    ///
    /// # Errors
    /// As for [`Self::put`].
    pub async fn release_lock(&self, lock: &OwnedLock) -> Result<bool, ClientError> {
        #[derive(Deserialize)]
        struct Answer {
            released: bool,
        }
        let path = format!("{}?owner={}", self.lock_path(&lock.name), encode(lock.owner.as_bytes()));
        let answer: Answer = self.call(&ApiRequest::new(Method::DELETE, path).repeatable()).await?.parse()?;
        Ok(answer.released)
    }

    fn lock_path(&self, name: &str) -> String {
        format!("/v1/locks/{}/{}", encode(self.namespace.as_bytes()), encode(name.as_bytes()))
    }
}
