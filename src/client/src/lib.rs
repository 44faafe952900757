//! A client for applications. With `default-features = false` the package is only this, without the server's dependencies.
//!
//! ```no_run
//! # async fn example() -> Result<(), quorate::client::ClientError> {
//! use std::time::Duration;
//! use quorate::client::{Client, Put};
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
//! Each request goes to the leader of its key's slot, and to another node if that one does not answer. It is sent again only if
//! it certainly did nothing, or if a condition keeps it from being applied twice.
//!
//! | Part | File |
//! |---|---|
//! | What can be asked of keys | `mod.rs`, `entry.rs` |
//! | Which nodes are asked, in which order, and when another one is | `call.rs`, `router.rs` |
//! | How a request reaches a node | `peer.rs` |
//! | What changes in keys | `changes.rs` |
//! | Reads that fetch what is missing | `load.rs` |
//! | Locks | `locks.rs` |
//! | A cache inside the application that is never older than it says | `near.rs` |
//! | Keys that are kept in another cluster, too | `mirror.rs` |

mod retry;
mod watch;
mod endpoint;
mod entry;
mod error;
mod read_through;
mod locks;
mod mirror;
mod near_cache;
mod connection;
mod router;

use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use hyper::header::{self, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use serde::Deserialize;
use serde_json::json;

pub use self::retry::{ApiAnswer, ApiRequest};
pub use self::watch::ReceivedEvent;
pub use self::watch::{ChangeEvent, ChangeStream, ChangesOf, GoneCause};
pub use self::endpoint::{ENDPOINT_DEFAULT, parse as parse_endpoint};
pub use self::entry::key_of;
pub use self::entry::{EntryValue, FetchedEntry, Put, WrittenKey};
pub use self::error::{ClientError, ReceivedProblem};
pub use self::read_through::{OriginAnswer, OriginError};
pub use self::locks::OwnedLock;
pub use self::mirror::{Mirror, MirrorFigures};
pub use self::near_cache::{NearCache, NearOptions, NearRead};
pub use self::connection::{AnswerBody, HttpPeers, PeerClient, PeerError};
pub use self::router::{Router, SlotRouter};
pub use quorate_util::outcome::Outcome;

/// All characters except the unreserved ones of RFC 3986.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// The namespace of those who name none.
const NAMESPACE: &str = "default";
/// The header of a write that is made under a lock.
const FENCE: HeaderName = HeaderName::from_static("x-quorate-fence");
/// The header with the token of a turn to fetch a missing key.
const FILL: HeaderName = HeaderName::from_static("x-quorate-fill");
/// The header that says whether the answer comes from the cache (RFC 9211).
const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");
/// The header with the name of a write that is carried out once, however often it comes.
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// A node waits for a key or a lock for this part of a request's time, so that another node can be asked.
const WAIT_PARTS: u32 = 8;
/// How long a request may take by default.
const TIMEOUT: Duration = Duration::from_secs(5);

/// How a client reaches its cluster.
#[derive(Debug, Clone)]
pub struct ClientOptions {
    /// Addresses of nodes, such as `10.0.0.1:7070` or `https://node-1:7070`. One that answers is enough.
    pub endpoints: Vec<String>,
    /// The access token, if the cluster wants one.
    pub token: Option<String>,
    /// What is needed for `https` endpoints: the authorities to trust, and a certificate if nodes ask for one.
    pub tls: Option<Arc<rustls::ClientConfig>>,
    /// How long a request may take, with all its attempts.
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
    /// If an address is not one.
    pub fn connect<E: Into<String>>(endpoints: impl IntoIterator<Item = E>) -> Result<Self, ClientError> {
        let endpoints = endpoints.into_iter().map(Into::into).collect();
        Self::new(ClientOptions { endpoints, ..ClientOptions::default() })
    }

    /// Creates a client.
    ///
    /// # Errors
    /// If an address is not one, there is none, or the token has characters that no token has.
    pub fn new(options: ClientOptions) -> Result<Self, ClientError> {
        let endpoints: Result<Vec<_>, _> =
            options.endpoints.iter().map(|text| parse_endpoint(text)).collect();
        let endpoints = endpoints.map_err(ClientError::Invalid)?;
        if endpoints.is_empty() {
            return Err(ClientError::Invalid("no endpoint is given".into()));
        }
        let token = options.token.as_deref().map(bearer).transpose()?;
        let peers = Arc::new(HttpPeers::new(options.tls));
        let plain = Self::with(Arc::new(endpoints.clone()), peers).token(token).timeout(options.timeout);
        let router = Arc::new(SlotRouter::new(endpoints, plain.clone()));
        Ok(Self { router, ..plain })
    }

    /// Creates a client with a choice of nodes, and a way to them, of your own.
    pub fn with(router: Arc<dyn Router>, peers: Arc<dyn PeerClient>) -> Self {
        Self { router, peers, token: None, timeout: TIMEOUT, namespace: NAMESPACE.into() }
    }

    /// Returns the same client with this value of the header `Authorization`.
    pub fn token(self, token: Option<HeaderValue>) -> Self {
        Self { token, ..self }
    }

    /// Returns the same client with another time limit for requests.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Returns a client for the keys of another namespace.
    pub fn namespace(&self, name: &str) -> Self {
        Self { namespace: name.into(), ..self.clone() }
    }

    /// Reads a key. Sees every write that was acknowledged before.
    ///
    /// # Errors
    /// If no node could answer in time, or the cluster refuses the request.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<FetchedEntry>, ClientError> {
        match self.call(&self.request(Method::GET, key.as_ref())).await {
            Ok(answer) => FetchedEntry::parse(&answer.body).map(Some),
            Err(error) if error.is_miss() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Sets a key.
    ///
    /// # Errors
    /// As for [`Self::get`], and [`ClientError::is_version_mismatch`] if the condition did not hold. [`ClientError::outcome`]
    /// says whether the write may have been applied.
    pub async fn put(&self, key: impl AsRef<[u8]>, put: impl Into<Put>) -> Result<WrittenKey, ClientError> {
        let put = put.into();
        let mut request = self.request(Method::PUT, key.as_ref()).json(&put.body()?);
        if let Some(version) = put.if_version {
            request = request.if_version(version);
        }
        if let Some(fence) = put.fence {
            request = request.header(FENCE, fence);
        }
        if let Some(token) = put.fill {
            request = request.header(FILL, token);
        }
        if put.if_absent {
            request = request.header(header::IF_NONE_MATCH, "*");
        }
        self.call(&request).await?.parse()
    }

    /// Deletes a key. Returns whether it was there.
    ///
    /// # Errors
    /// As for [`Self::put`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, ClientError> {
        #[derive(Deserialize)]
        struct Answer {
            deleted: bool,
        }
        let answer: Answer = self.call(&self.request(Method::DELETE, key.as_ref())).await?.parse()?;
        Ok(answer.deleted)
    }

    /// Adds to the number that a key has, or to 0 if it is absent. Returns the sum. Counts once, whatever happens on the way.
    ///
    /// # Errors
    /// As for [`Self::put`]. The cluster refuses it if the value is not an integer.
    pub async fn incr(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64, ClientError> {
        #[derive(Deserialize)]
        struct Answer {
            value: i64,
        }
        let body = json!({ "op": "incr", "by": by, "init": 0 });
        let request = self.request(Method::PATCH, key.as_ref()).json(&body).once();
        let answer: Answer = self.call(&request).await?.parse()?;
        Ok(answer.value)
    }

    /// Lets everything disappear that has one of these tags. Takes as long for millions of keys as for one.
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

    /// Lets all keys disappear that begin so.
    ///
    /// # Errors
    /// As for [`Self::put`].
    pub async fn invalidate_prefix(&self, prefix: &str) -> Result<(), ClientError> {
        self.invalidate(&json!({ "ns": &*self.namespace, "prefix": prefix })).await
    }

    async fn invalidate(&self, body: &serde_json::Value) -> Result<(), ClientError> {
        let request = ApiRequest::new(Method::POST, "/v1/invalidate").json(body).repeatable();
        self.call(&request).await.map(drop)
    }

    /// Returns the name of the client's namespace.
    pub fn name(&self) -> &str {
        &self.namespace
    }

    /// Makes a namespace, if there is none of this name. It needs the right `admin`.
    ///
    /// # Errors
    /// As for [`Self::put`].
    pub async fn make_namespace(&self, name: &str) -> Result<(), ClientError> {
        let path = format!("/v1/namespaces/{}", encode(name.as_bytes()));
        match self.call(&ApiRequest::new(Method::GET, path.as_str())).await {
            Err(ClientError::Refused(problem)) if problem.kind() == "unknown-namespace" => {
                self.call(&ApiRequest::new(Method::PUT, path).json(&json!({})).repeatable()).await.map(drop)
            }
            found => found.map(drop),
        }
    }

    /// Follows what changes in keys from now on.
    pub fn changes(&self, of: ChangesOf) -> ChangeStream {
        ChangeStream::new(self.clone(), of)
    }

    /// Returns a request for a key.
    fn request(&self, method: Method, key: &[u8]) -> ApiRequest {
        self.request_with(method, key, "")
    }

    /// Returns a request for a key with a query.
    fn request_with(&self, method: Method, key: &[u8], query: &str) -> ApiRequest {
        let path = format!("/v1/kv/{}/{}{query}", encode(self.namespace.as_bytes()), encode(key));
        ApiRequest::new(method, path).about_key(key)
    }
}

/// Percent-encodes all characters that may have a meaning in a URL.
pub fn encode(bytes: &[u8]) -> String {
    percent_encode(bytes, ENCODED).to_string()
}

fn bearer(token: &str) -> Result<HeaderValue, ClientError> {
    let mut value = HeaderValue::try_from(format!("Bearer {token}"))
        .map_err(|_| ClientError::Invalid("the token has characters that no token has".into()))?;
    value.set_sensitive(true);
    Ok(value)
}
