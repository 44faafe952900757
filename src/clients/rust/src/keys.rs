//! Reads, writes and invalidations of keys.

use std::time::Duration;

use hyper::{Method, header};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{ApiRequest, Client, ClientError, FetchedEntry, ProblemType, Put, PutResult, after, millis};

/// The guarantee of a read. See `docs/concepts/guarantees.md`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Consistency {
    /// The read sees every write that was acknowledged before it began.
    #[default]
    Linearizable,
    /// The same, if clock drift is limited. The leader saves a round trip to the other voters.
    Lease,
    /// The read may be stale, and works without a quorum.
    Local,
}

impl Consistency {
    pub(crate) fn query(self) -> &'static str {
        match self {
            Self::Linearizable => "",
            Self::Lease => "?consistency=lease",
            Self::Local => "?consistency=local",
        }
    }
}

/// The result of a deletion.
#[derive(Deserialize)]
pub(crate) struct Deleted {
    pub(crate) deleted: bool,
}

/// The result of an increment.
#[derive(Deserialize)]
pub(crate) struct Counter {
    pub(crate) value: i64,
}

impl Client {
    /// Reads a key. The read is linearizable: it sees every write that was acknowledged before it began.
    /// Concurrent reads may [share a request](Self::share_reads).
    ///
    /// # Errors
    /// If no node has served the call by its deadline, or the cluster has refused it.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<FetchedEntry>, ClientError> {
        self.get_with(key, Consistency::Linearizable).await
    }

    /// Reads a key at this consistency level.
    ///
    /// # Errors
    /// As for [`Self::get`].
    pub async fn get_with(
        &self,
        key: impl AsRef<[u8]>,
        consistency: Consistency,
    ) -> Result<Option<FetchedEntry>, ClientError> {
        Ok(self.read(key.as_ref(), consistency, self.timeout).await?.entry)
    }

    /// Sets a key.
    ///
    /// # Errors
    /// As for [`Self::get`], and [`ProblemType::VersionMismatch`] if a condition is false.
    /// [`ClientError::outcome`] says whether the write may have been applied.
    pub async fn put(&self, key: impl AsRef<[u8]>, put: impl Into<Put>) -> Result<PutResult, ClientError> {
        let put = put.into();
        let mut request = self.request(Method::PUT, key.as_ref()).json(&put.body()?);
        if let Some(version) = put.if_version {
            request = request.if_version(version);
        }
        if let Some(fence) = put.fence {
            request = fence.add_to(request, &self.namespace);
        }
        if put.if_absent {
            request = request.header(header::IF_NONE_MATCH, "*");
        }
        if put.if_present {
            request = request.header(header::IF_MATCH, "*");
        }

        self.call_json(&request).await
    }

    /// Sets a key if it has this version. Returns `None` if it has another version or is missing.
    ///
    /// # Errors
    /// As for [`Self::put`].
    pub async fn compare_and_swap(
        &self,
        key: impl AsRef<[u8]>,
        version: u64,
        put: impl Into<Put>,
    ) -> Result<Option<PutResult>, ClientError> {
        match self.put(key, put.into().if_version(version)).await {
            Err(error) if error.is_definitely(ProblemType::VersionMismatch) || error.is_miss() => Ok(None),
            result => result.map(Some),
        }
    }

    /// Deletes a key. Returns whether it existed.
    ///
    /// # Errors
    /// As for [`Self::put`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, ClientError> {
        Ok(self.call_json::<Deleted>(&self.request(Method::DELETE, key.as_ref())).await?.deleted)
    }

    /// Deletes a key if it has this version. Returns whether it existed.
    ///
    /// # Errors
    /// As for [`Self::put`].
    pub async fn delete_if_version(&self, key: impl AsRef<[u8]>, version: u64) -> Result<bool, ClientError> {
        let request = self.request(Method::DELETE, key.as_ref()).if_version(version);
        Ok(self.call_json::<Deleted>(&request).await?.deleted)
    }

    /// Increments the key's integer value by `by`, starting from 0 if the key is absent. Returns the new
    /// value.
    ///
    /// # Errors
    /// As for [`Self::put`], and [`ProblemType::NotANumber`] if the value is not an integer.
    pub async fn incr(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64, ClientError> {
        let request = self.patch(key.as_ref(), &json!({ "op": "incr", "by": by, "init": 0 }));
        Ok(self.call_json::<Counter>(&request).await?.value)
    }

    /// Like [`Self::incr`], and gives the counter this TTL if the call creates it. An existing counter keeps
    /// its TTL, as a fixed-window rate limiter requires.
    ///
    /// # Errors
    /// As for [`Self::incr`].
    pub async fn incr_with_ttl(
        &self,
        key: impl AsRef<[u8]>,
        by: i64,
        ttl: Duration,
    ) -> Result<i64, ClientError> {
        let body = json!({ "op": "incr", "by": by, "init": 0, "ttl_ms": millis(ttl) });
        Ok(self.call_json::<Counter>(&self.patch(key.as_ref(), &body)).await?.value)
    }

    /// Gives a key a new TTL. Returns whether the key existed.
    ///
    /// # Errors
    /// As for [`Self::put`].
    pub async fn touch(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<bool, ClientError> {
        let request = self.patch(key.as_ref(), &json!({ "op": "touch", "ttl_ms": millis(ttl) }));
        match self.call_json::<PutResult>(&request).await {
            Err(error) if error.is_miss() => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Invalidates all keys that have any of these tags. The time taken does not depend on the number of
    /// keys.
    ///
    /// Unlike other calls, an invalidation is never sent to a second node while the first is silent,
    /// because a late copy would remove newer values. It goes to a node that has just responded to a probe.
    ///
    /// # Errors
    /// As for [`Self::put`]. If that node then stays silent, the outcome is unknown: call this again.
    pub async fn invalidate_tags<T: AsRef<str>>(
        &self,
        tags: impl IntoIterator<Item = T>,
    ) -> Result<(), ClientError> {
        let tags: Vec<String> = tags.into_iter().map(|tag| tag.as_ref().to_owned()).collect();
        self.invalidate(&json!({ "ns": &*self.namespace, "tags": tags })).await
    }

    /// Invalidates all keys with this prefix.
    ///
    /// # Errors
    /// As for [`Self::invalidate_tags`].
    pub async fn invalidate_prefix(&self, prefix: &str) -> Result<(), ClientError> {
        self.invalidate(&json!({ "ns": &*self.namespace, "prefix": prefix })).await
    }

    async fn invalidate(&self, body: &Value) -> Result<(), ClientError> {
        let request = ApiRequest::new(Method::POST, "/v1/invalidate").json(body).idempotent();
        self.call_unhedged(&request, self.timeout / 2, after(self.timeout)).await.map(drop)
    }

    fn patch(&self, key: &[u8], body: &Value) -> ApiRequest {
        self.request(Method::PATCH, key).json(body)
    }

    /// Returns a request for a key that is retried and *hedged*: also sent to another node if the first is
    /// silent. A write gets an idempotency key, so it is still applied at most once.
    pub(crate) fn request(&self, method: Method, key: &[u8]) -> ApiRequest {
        ApiRequest::for_key(method, &self.namespace, key, "").at_most_once()
    }
}
