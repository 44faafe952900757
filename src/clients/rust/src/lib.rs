//! The Rust client library for Quorate. It uses only the HTTP API, and depends on none of the server's code
//! for storage or consensus. Start with [`Client`]:
//!
//! ```no_run
//! # async fn example() -> Result<(), quorate_client::ClientError> {
//! use std::time::Duration;
//! use quorate_client::{Client, Put};
//!
//! let client = Client::connect(["127.0.0.1:7070", "127.0.0.1:7071"])?;
//! client.put("user:42", Put::new("Ann").expires_in(Duration::from_secs(600))).await?;
//! if let Some(entry) = client.get("user:42").await? {
//!     println!("{} at version {}", entry.value.text().unwrap_or("?"), entry.version);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Each request goes to the leader of its key's slot, and fails over to another node if that one does not
//! respond. A request is retried only if it certainly had no effect, or if it cannot be applied twice.
//!
//! | Feature | Start at |
//! |---|---|
//! | Reading and writing keys | [`Client`], [`Put`] |
//! | Routing and retries | [`Router`], [`ApiRequest`] |
//! | Custom transports | [`PeerClient`] |
//! | Watching keys | [`ChangeStream`] |
//! | Loading missing keys without a stampede | [`Cache`] |
//! | Distributed locks | [`Client::lock`] |
//! | Client-side caching with bounded staleness | [`NearCache`] |
//! | Mirroring to another cluster | [`Mirror`] |

#![forbid(unsafe_code)]

mod cache;
mod endpoint;
mod entry;
mod error;
mod http_transport;
mod lock_guard;
mod locks;
mod mirror;
mod near_cache;
mod retry;
mod router;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use hyper::header::{self, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
pub use quorate_primitives::outcome::Outcome;
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;

pub use self::cache::{Cache, Json, LoadError, Serializer, SerializerError};
pub use self::endpoint::{ENDPOINT_DEFAULT, EndpointError, parse as parse_endpoint};
pub use self::entry::{EntryValue, FetchedEntry, Put, PutResult, decode_key};
pub use self::error::{ClientError, ProblemDetails};
pub use self::http_transport::{HttpPeers, PeerClient, PeerError, ResponseBody};
pub use self::lock_guard::{LockError, LockGuard};
pub use self::locks::OwnedLock;
pub use self::mirror::{
    ClusterDestination, KeyStates, KeysPage, MergedStates, Mirror, MirrorDestination, MirrorError,
    MirrorErrorScope, MirrorStats, StateParts,
};
pub use self::near_cache::{NearCache, NearCacheOptions, NearRead};
pub use self::retry::{ApiRequest, ApiResponse};
pub use self::router::{Router, SlotRouter};
pub use self::watch::{ChangeEvent, ChangeStream, RawEvent, RemovalCause, WatchOptions};

/// Compiles the example in the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

/// The characters to percent-encode: all except the unreserved ones of RFC 3986.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const NAMESPACE: &str = "default";
const FENCE: HeaderName = HeaderName::from_static("x-quorate-fence");
const FILL: HeaderName = HeaderName::from_static("x-quorate-fill");
/// The header that says whether the response came from the cache (RFC 9211).
const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// A node's wait for a key or lock is the request timeout divided by this number, which leaves the client
/// time to try another node.
const WAIT_DIVISOR: u32 = 8;
/// How often a fill lease or a lock is renewed within its TTL, so that it survives a failed renewal.
const RENEWALS_PER_TTL: u32 = 3;
/// The longest wait. A longer one could overflow an `Instant`.
const WAIT_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
const TIMEOUT: Duration = Duration::from_secs(5);

/// The connection options of a client.
#[derive(Debug, Clone)]
pub struct ClientOptions {
    /// Addresses of nodes, such as `10.0.0.1:7070` or `https://node-1:7070`. One reachable node is enough.
    pub endpoints: Vec<String>,
    /// The access token, if the cluster requires authentication.
    pub token: Option<String>,
    /// The TLS configuration for `https` endpoints: the trusted CAs, and a client certificate if nodes
    /// require one.
    pub tls: Option<Arc<rustls::ClientConfig>>,
    /// The request timeout, including all retries.
    pub timeout: Duration,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self { endpoints: vec![ENDPOINT_DEFAULT.to_owned()], token: None, tls: None, timeout: TIMEOUT }
    }
}

/// A client of a cluster. Clones share their connections.
#[derive(Debug, Clone)]
pub struct Client {
    router: Arc<dyn Router>,
    peers: Arc<dyn PeerClient>,
    token: Option<HeaderValue>,
    timeout: Duration,
    namespace: Arc<str>,
}

impl Client {
    /// Creates a client for these nodes, with the default options. It connects with the first request.
    ///
    /// # Errors
    /// If an address is malformed.
    pub fn connect<E: Into<String>>(endpoints: impl IntoIterator<Item = E>) -> Result<Self, ClientError> {
        let endpoints = endpoints.into_iter().map(Into::into).collect();
        Self::new(ClientOptions { endpoints, ..ClientOptions::default() })
    }

    /// Creates a client.
    ///
    /// # Errors
    /// If an address is malformed, no address is given, or the token contains invalid characters.
    pub fn new(options: ClientOptions) -> Result<Self, ClientError> {
        let endpoints: Result<Vec<_>, _> =
            options.endpoints.iter().map(|text| parse_endpoint(text)).collect();
        let endpoints = endpoints.map_err(|error| ClientError::Invalid(error.to_string()))?;
        if endpoints.is_empty() {
            return Err(ClientError::Invalid("no endpoint is configured".into()));
        }
        let token = options.token.as_deref().map(bearer).transpose()?;
        let peers = Arc::new(HttpPeers::new(options.tls));
        let seed_client =
            Self::from_parts(Arc::new(endpoints.clone()), peers).token(token).timeout(options.timeout);
        let router = Arc::new(SlotRouter::new(endpoints, seed_client.clone()));
        Ok(Self { router, ..seed_client })
    }

    /// Creates a client with a custom router and transport.
    pub fn from_parts(router: Arc<dyn Router>, peers: Arc<dyn PeerClient>) -> Self {
        Self { router, peers, token: None, timeout: TIMEOUT, namespace: NAMESPACE.into() }
    }

    /// Sets the value of the `Authorization` header.
    pub fn token(self, token: Option<HeaderValue>) -> Self {
        Self { token, ..self }
    }

    /// Sets the request timeout.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Returns a client for the keys of another namespace.
    pub fn namespace(&self, name: &str) -> Self {
        Self { namespace: name.into(), ..self.clone() }
    }

    /// Reads a key. The read is linearizable: it sees every write that was acknowledged before it began.
    ///
    /// # Errors
    /// If no node responded in time, or the cluster rejected the request.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<FetchedEntry>, ClientError> {
        match self.call(&self.request(Method::GET, key.as_ref())).await {
            Ok(response) => FetchedEntry::parse(&response.body).map(Some),
            Err(error) if error.is_miss() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Sets a key.
    ///
    /// # Errors
    /// As for [`Self::get`], and [`ClientError::is_version_mismatch`] if the condition did not hold.
    /// [`ClientError::outcome`] says whether the write may have been applied.
    pub async fn put(&self, key: impl AsRef<[u8]>, put: impl Into<Put>) -> Result<PutResult, ClientError> {
        let put = put.into();
        let mut request = self.request(Method::PUT, key.as_ref()).json(&put.body()?);
        if let Some(version) = put.if_version {
            request = request.if_version(version);
        }
        if let Some(fence) = put.fence {
            request = request.header(FENCE, fence);
        }
        if put.if_absent {
            request = request.header(header::IF_NONE_MATCH, "*");
        }
        self.call(&request).await?.parse()
    }

    /// Deletes a key. Returns whether it existed.
    ///
    /// # Errors
    /// As for [`Self::put`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, ClientError> {
        #[derive(Deserialize)]
        struct IncrResponse {
            deleted: bool,
        }
        let response: IncrResponse = self.call(&self.request(Method::DELETE, key.as_ref())).await?.parse()?;
        Ok(response.deleted)
    }

    /// Increments the key's integer value by `by`, starting from 0 if the key is absent. Returns the new
    /// value. Retries never apply it twice.
    ///
    /// # Errors
    /// As for [`Self::put`]. The cluster rejects the request if the value is not an integer.
    pub async fn incr(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64, ClientError> {
        #[derive(Deserialize)]
        struct IncrResponse {
            value: i64,
        }
        let body = json!({ "op": "incr", "by": by, "init": 0 });
        let request = self.request(Method::PATCH, key.as_ref()).json(&body).with_idempotency_key();
        let response: IncrResponse = self.call(&request).await?.parse()?;
        Ok(response.value)
    }

    /// Invalidates all keys that have any of these tags. The time taken does not depend on the number of
    /// keys.
    ///
    /// # Errors
    /// As for [`Self::put`].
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
    /// As for [`Self::put`].
    pub async fn invalidate_prefix(&self, prefix: &str) -> Result<(), ClientError> {
        self.invalidate(&json!({ "ns": &*self.namespace, "prefix": prefix })).await
    }

    async fn invalidate(&self, body: &serde_json::Value) -> Result<(), ClientError> {
        let request = ApiRequest::new(Method::POST, "/v1/invalidate").json(body).idempotent();
        self.call(&request).await.map(drop)
    }

    /// Returns the name of the client's namespace.
    pub fn namespace_name(&self) -> &str {
        &self.namespace
    }

    /// Creates a namespace unless it exists. Requires the `admin` permission.
    ///
    /// # Errors
    /// As for [`Self::put`].
    pub async fn create_namespace(&self, name: &str) -> Result<(), ClientError> {
        let path = format!("/v1/namespaces/{}", encode(name.as_bytes()));
        match self.call(&ApiRequest::new(Method::GET, path.as_str())).await {
            Err(ClientError::Rejected(problem)) if problem.kind() == "unknown-namespace" => {
                self.call(&ApiRequest::new(Method::PUT, path).json(&json!({})).idempotent()).await.map(drop)
            }
            found => found.map(drop),
        }
    }

    /// Watches keys for changes.
    pub fn changes(&self, options: WatchOptions) -> ChangeStream {
        ChangeStream::new(self.clone(), options)
    }

    fn request(&self, method: Method, key: &[u8]) -> ApiRequest {
        self.request_with(method, key, "")
    }

    fn request_with(&self, method: Method, key: &[u8], query: &str) -> ApiRequest {
        ApiRequest::for_key(method, &self.namespace, key, query)
    }
}

/// Percent-encodes all characters that may have a meaning in a URL.
pub fn encode(bytes: &[u8]) -> String {
    percent_encode(bytes, ENCODED).to_string()
}

/// Returns the end of a wait that begins now.
fn after(wait: Duration) -> Instant {
    Instant::now() + wait.min(WAIT_MAX)
}

/// Rounds a duration up to milliseconds, so that a short one does not become zero.
fn millis(time: Duration) -> u64 {
    time.as_micros().div_ceil(1000).try_into().unwrap_or(u64::MAX)
}

fn bearer(token: &str) -> Result<HeaderValue, ClientError> {
    let mut value = HeaderValue::try_from(format!("Bearer {token}"))
        .map_err(|_| ClientError::Invalid("the token contains invalid characters".into()))?;
    value.set_sensitive(true);
    Ok(value)
}
