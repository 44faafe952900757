//! Read-through with cache stampede protection: of all clients that miss a key, one fetches it from the
//! origin and the others wait.

use std::time::Duration;

use hyper::header::HeaderName;
use hyper::{HeaderMap, Method};
use serde_json::json;
use tokio::time::Instant;

use crate::{
    CACHE_STATUS, Client, ClientError, EntryValue, FILL, FetchedEntry, ProblemDetails, Put, WAIT_DIVISOR,
};

/// The duration of the fill lease. After it, another client may fetch the key too.
const FILL_LEASE: Duration = Duration::from_secs(10);

/// The result of fetching a key from the origin.
#[derive(Debug, Clone)]
pub enum OriginResult {
    /// A value to store.
    Value(Put),
    /// The key does not exist at the origin. This is cached for the given time, or until the key is written
    /// or deleted.
    Absent(Duration),
}

impl From<Put> for OriginResult {
    fn from(put: Put) -> Self {
        Self::Value(put)
    }
}

/// The error of a read-through.
#[derive(Debug, thiserror::Error)]
pub enum OriginError<E> {
    /// The request to the cluster failed.
    #[error(transparent)]
    Client(ClientError),
    /// Fetching the key from the origin failed.
    #[error("read-through failed: the loader could not fetch the key from the origin")]
    Load(#[source] E),
}

/// The response to a read that also requests the fill lease.
struct FillResponse {
    found: Option<FetchedEntry>,
    /// The fill token, if this client was granted the fill lease.
    token: Option<String>,
    is_known_absent: bool,
}

impl Client {
    /// Reads a key. On a miss, `load` fetches it from the origin and the value is stored. If several clients
    /// miss at the same time, one loads and the others wait. If the key is changed or deleted during the
    /// load, the loaded value is returned but not stored. Returns `None` if the key does not exist at the
    /// origin.
    ///
    /// # Errors
    /// If no node could serve the request, or `load` fails.
    pub async fn get_or_load<E, L: Into<OriginResult>, F: Future<Output = Result<L, E>>>(
        &self,
        key: impl AsRef<[u8]>,
        load: impl FnOnce() -> F,
    ) -> Result<Option<EntryValue>, OriginError<E>> {
        self.get_or_refresh(key, Duration::ZERO, load).await
    }

    /// Like [`Self::get_or_load`], but also reloads a key whose remaining TTL is below `refresh`. Other
    /// clients read the old value meanwhile.
    ///
    /// # Errors
    /// If no node could serve the request, or `load` fails and there is no cached value.
    pub async fn get_or_refresh<E, L: Into<OriginResult>, F: Future<Output = Result<L, E>>>(
        &self,
        key: impl AsRef<[u8]>,
        refresh: Duration,
        load: impl FnOnce() -> F,
    ) -> Result<Option<EntryValue>, OriginError<E>> {
        let (key, until) = (key.as_ref(), Instant::now() + FILL_LEASE);
        let FillResponse { found, token, .. } = loop {
            let response = self.get_or_acquire_fill_lease(key, refresh).await.map_err(OriginError::Client)?;
            let should_load = response.token.is_some() || Instant::now() >= until;
            match response.found {
                Some(entry) if response.token.is_none() => return Ok(Some(entry.value)),
                None if response.is_known_absent => return Ok(None),
                _ if should_load => break response,
                _ => {}
            }
        };
        let loaded = match (load().await, found) {
            (Ok(loaded), _) => loaded.into(),
            // The refresh failed. Serve the cached value until it expires.
            (Err(_), Some(entry)) => return Ok(Some(entry.value)),
            (Err(error), None) => return Err(OriginError::Load(error)),
        };
        let value = if let OriginResult::Value(put) = &loaded { Some(put.value.clone()) } else { None };
        if let Some(token) = token {
            // Ignore errors: the caller gets the value anyway, and the next reader can store it.
            let _ = match loaded {
                OriginResult::Value(put) => self.put(key, put.with_fill_token(token)).await.map(drop),
                OriginResult::Absent(ttl) => self.put_absent(key, ttl, token).await,
            };
        }
        Ok(value)
    }

    async fn get_or_acquire_fill_lease(
        &self,
        key: &[u8],
        refresh: Duration,
    ) -> Result<FillResponse, ClientError> {
        let wait = (self.timeout / WAIT_DIVISOR).max(Duration::from_millis(1));
        let [fill, wait, refresh] = [FILL_LEASE, wait, refresh].map(|time| time.as_millis());
        let query = format!("?fill={fill}ms&wait={wait}ms&refresh={refresh}ms");
        match self.call(&self.request_with(Method::GET, key, &query)).await {
            Ok(response) => {
                let (found, token) =
                    (Some(FetchedEntry::parse(&response.body)?), header_text(&response.headers, &FILL));
                Ok(FillResponse { found, token, is_known_absent: false })
            }
            Err(ClientError::Rejected(problem)) if problem.kind() == "miss" => Ok(FillResponse {
                found: None,
                token: problem.fill,
                is_known_absent: problem.is_known_absent,
            }),
            Err(error) => Err(error),
        }
    }

    async fn put_absent(&self, key: &[u8], ttl: Duration, token: String) -> Result<(), ClientError> {
        let body = json!({ "absent": true, "ttl_ms": ttl.as_millis().max(1) as u64 });
        let request = self.request_with(Method::PUT, key, "").json(&body).header(FILL, token);
        self.call(&request).await.map(drop)
    }
}

impl ProblemDetails {
    pub(crate) fn with_headers(self, headers: &HeaderMap) -> Self {
        let is_known_absent =
            header_text(headers, &CACHE_STATUS).is_some_and(|status| status.contains("absent"));
        Self { fill: header_text(headers, &FILL), is_known_absent, ..self }
    }
}

fn header_text(headers: &HeaderMap, name: &HeaderName) -> Option<String> {
    headers.get(name).and_then(|value| value.to_str().ok()).map(str::to_owned)
}
