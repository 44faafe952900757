//! Reads through the cache: one of all clients that miss a key fetches it, and the others wait for what it brings.

use std::time::Duration;

use hyper::header::HeaderName;
use hyper::{HeaderMap, Method};
use serde_json::json;
use tokio::time::Instant;

use crate::{CACHE_STATUS, Client, ClientError, EntryValue, FILL, FetchedEntry, Put, ReceivedProblem, WAIT_PARTS};

/// How long fetching a key may take. Then another client fetches it, too.
const LOAD_WITHIN: Duration = Duration::from_secs(10);

/// What was found where a key comes from.
#[derive(Debug, Clone)]
pub enum OriginAnswer {
    /// A value to set.
    Value(Put),
    /// Nothing. Nobody looks again for so long, unless the key is written or deleted.
    Absent(Duration),
}

impl From<Put> for OriginAnswer {
    fn from(put: Put) -> Self {
        Self::Value(put)
    }
}

/// Why a key could not be had.
#[derive(Debug, thiserror::Error)]
pub enum OriginError<E> {
    /// The cluster could not be asked.
    #[error(transparent)]
    Client(ClientError),
    /// Where the key comes from it could not be had.
    #[error("the key could not be loaded")]
    Load(#[source] E),
}

/// What a node answers about a key that may be missing.
struct FillAnswer {
    found: Option<FetchedEntry>,
    /// The token, if this client has the turn.
    token: Option<String>,
    is_known_absent: bool,
}

impl Client {
    /// Reads a key. If it is missing, `load` fetches it from where it comes from, and it is set for the next ones. Of all clients
    /// that miss it at the same time one does that, and the others wait. A value that was loaded before the key was changed or
    /// deleted is returned, but not set. Returns `None` if there is nothing where the key comes from.
    ///
    /// # Errors
    /// If no node could answer, or `load` fails.
    pub async fn get_or_load<E, L: Into<OriginAnswer>, F: Future<Output = Result<L, E>>>(
        &self,
        key: impl AsRef<[u8]>,
        load: impl FnOnce() -> F,
    ) -> Result<Option<EntryValue>, OriginError<E>> {
        self.get_or_refresh(key, Duration::ZERO, load).await
    }

    /// Does the same as [`Self::get_or_load`], and loads a key anew in this last part of its life. The others read it meanwhile.
    ///
    /// # Errors
    /// If no node could answer, or `load` fails while there is nothing to read.
    pub async fn get_or_refresh<E, L: Into<OriginAnswer>, F: Future<Output = Result<L, E>>>(
        &self,
        key: impl AsRef<[u8]>,
        refresh: Duration,
        load: impl FnOnce() -> F,
    ) -> Result<Option<EntryValue>, OriginError<E>> {
        let (key, until) = (key.as_ref(), Instant::now() + LOAD_WITHIN);
        let FillAnswer { found, token, .. } = loop {
            let answer = self.turn(key, refresh).await.map_err(OriginError::Client)?;
            let is_over = answer.token.is_some() || Instant::now() >= until;
            match answer.found {
                Some(entry) if answer.token.is_none() => return Ok(Some(entry.value)),
                None if answer.is_known_absent => return Ok(None),
                _ if is_over => break answer,
                _ => {}
            }
        };
        let loaded = match (load().await, found) {
            (Ok(loaded), _) => loaded.into(),
            // It stays until its time is over.
            (Err(_), Some(entry)) => return Ok(Some(entry.value)),
            (Err(error), None) => return Err(OriginError::Load(error)),
        };
        let value = if let OriginAnswer::Value(put) = &loaded { Some(put.value().clone()) } else { None };
        if let Some(token) = token {
            // The caller has its value in any case, and the next one may set it.
            let _ = match loaded {
                OriginAnswer::Value(put) => self.put(key, put.filled(token)).await.map(drop),
                OriginAnswer::Absent(ttl) => self.put_absent(key, ttl, token).await,
            };
        }
        Ok(value)
    }

    async fn turn(&self, key: &[u8], refresh: Duration) -> Result<FillAnswer, ClientError> {
        let wait = (self.timeout / WAIT_PARTS).max(Duration::from_millis(1));
        let [fill, wait, refresh] = [LOAD_WITHIN, wait, refresh].map(|time| time.as_millis());
        let query = format!("?fill={fill}ms&wait={wait}ms&refresh={refresh}ms");
        match self.call(&self.request_with(Method::GET, key, &query)).await {
            Ok(answer) => {
                let (found, token) =
                    (Some(FetchedEntry::parse(&answer.body)?), text_of(&answer.headers, &FILL));
                Ok(FillAnswer { found, token, is_known_absent: false })
            }
            Err(ClientError::Refused(problem)) if problem.kind() == "miss" => {
                Ok(FillAnswer { found: None, token: problem.fill, is_known_absent: problem.is_known_absent })
            }
            Err(error) => Err(error),
        }
    }

    async fn put_absent(&self, key: &[u8], ttl: Duration, token: String) -> Result<(), ClientError> {
        let body = json!({ "absent": true, "ttl_ms": ttl.as_millis().max(1) as u64 });
        let request = self.request_with(Method::PUT, key, "").json(&body).header(FILL, token);
        self.call(&request).await.map(drop)
    }
}

impl ReceivedProblem {
    /// Notes the token of a miss.
    pub(crate) fn with_headers(self, headers: &HeaderMap) -> Self {
        let is_known_absent = text_of(headers, &CACHE_STATUS).is_some_and(|status| status.contains("absent"));
        Self { fill: text_of(headers, &FILL), is_known_absent, ..self }
    }
}

fn text_of(headers: &HeaderMap, name: &HeaderName) -> Option<String> {
    headers.get(name).and_then(|value| value.to_str().ok()).map(str::to_owned)
}
