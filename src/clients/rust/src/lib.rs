//! The Rust client library for Quorate. It uses only the HTTP API, and depends on none of the server's
//! crates. Start with [`Client`]:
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
//! The client hides the failure of any one node. If a node refuses a call or stays silent, the call is sent
//! to another one, and an idempotency key ensures that a write is still applied at most once. The error of a
//! write has an [`Outcome`]. A write whose future is dropped may or may not be applied.
//! `docs/reference/http-clients.md` has the rules, which the clients for all languages share.
//!
//! | Feature | Start at |
//! |---|---|
//! | Endpoints, TLS, timeouts and discovery | [`ClientOptions`] |
//! | Reading and writing keys | [`Client`], [`Put`] |
//! | Many keys at once | [`Client::get_many`], [`Client::set_many`], [`Client::delete_many`] |
//! | Rotated tokens, and metrics | [`Client::token_from`], [`Client::on_attempt`] |
//! | Batches and transactions | [`Client::batch`], [`Transaction`] |
//! | Scanning and watching keys | [`Client::scan`], [`Client::watch`] |
//! | Loading missing keys without a stampede | [`Cache`] |
//! | Distributed locks | [`Client::lock`], [`LockOptions`], [`Client::lock_holder`] |
//! | Adding and removing voters | [`Client::voters`] |
//! | Errors | [`ClientError`], [`ProblemType`] |
//! | Client-side caching with bounded staleness | [`NearCache`] |
//! | Other routes, and custom transports | [`ApiRequest`], [`PeerClient`] |
//!
//! # Cryptography
//!
//! TLS uses the [provider](rustls::crypto::CryptoProvider) that the application has installed as the default
//! of its process, or else `ring`. An application that uses rustls with another provider, such as the default
//! `aws-lc-rs`, must disable this crate's default feature `ring`, because rustls cannot choose between two.
//! The client then takes rustls's choice, which panics at the first use of TLS if there is no provider.

#![forbid(unsafe_code)]

mod base64;
mod batch;
mod cache;
mod call;
mod clock;
mod endpoint;
mod entry;
mod error;
mod finite;
mod headers;
mod http_transport;
mod keys;
mod lock_guard;
mod lock_options;
mod locks;
mod many;
mod near_cache;
mod operation;
mod options;
#[expect(unreachable_pub, reason = "the transport's crate exports the same file")]
mod pem;
mod pool;
mod problem_type;
mod random;
mod releases;
mod request;
mod routing;
mod scan;
#[cfg(feature = "simulation")]
pub mod simulation;
mod tls;
mod token;
mod transaction;
mod voters;
mod watch;
mod watch_stream;

use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use hyper::header::HeaderValue;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use serde::Serialize;
use serde_json::json;
use tokio::time::Instant;

pub use self::cache::{Cache, Json, LoadError, Serializer, SerializerError};
use self::call::{AttemptHook, ClusterClock, HedgeBudget, QuickCalls, SharedProbes, SharedReads};
pub use self::call::{AttemptKind, AttemptReport, AttemptResult};
pub use self::endpoint::{
    ENDPOINT_DEFAULT, EndpointError, HOST_DEFAULT, TlsPolicy, parse as parse_endpoint,
    parse_with as parse_endpoint_with,
};
pub use self::entry::{EntryValue, FetchedEntry, Put, PutResult, decode_key};
pub use self::error::{ClientError, Outcome, ProblemDetails};
pub use self::http_transport::{HttpPeers, PeerClient, PeerError, Resolver, ResponseBody};
pub use self::keys::Consistency;
pub use self::lock_guard::{LockError, LockGuard};
pub use self::lock_options::LockOptions;
pub use self::locks::{LockHolder, OwnedLock};
pub use self::near_cache::{NearCache, NearCacheOptions, NearRead};
pub use self::operation::{Operation, OperationResult};
pub use self::options::ClientOptions;
pub use self::problem_type::ProblemType;
use self::releases::Releases;
pub use self::request::{ApiRequest, ApiResponse};
use self::routing::Endpoints;
pub use self::scan::Scan;
pub use self::tls::tls_from_files;
use self::token::Token;
pub use self::transaction::{Compare, Transaction, TransactionResult};
pub use self::voters::Voters;
pub use self::watch::{ChangeEvent, ChangeStream, RawEvent, RemovalCause, WatchOptions};
pub use self::watch_stream::Watch;

/// Compiles the example in the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

/// Compiles the example in the book's page "Clients".
#[cfg(doctest)]
#[doc = include_str!("../../../../docs/getting-started/clients.md")]
struct BookPage;

/// The characters to percent-encode: all except the unreserved ones of RFC 3986.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const NAMESPACE: &str = "default";
/// The longest time for which one call waits at a node for a key or a lock. It is short because the client
/// cannot distinguish a node that waits from one that is paused.
const NODE_WAIT_MAX: Duration = Duration::from_secs(1);
/// How often a lock or a fill lease (the right to load a missing key) is renewed within its TTL, so that it
/// survives a failed renewal.
const RENEWALS_PER_TTL: u32 = 3;
/// The hedge delay, unless the options have one.
const HEDGE_DELAY_DEFAULT: Duration = Duration::from_millis(300);
/// The longest wait. A longer one could overflow an `Instant`.
const WAIT_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// A client of a cluster. Clones share their connections, and what they know about the nodes.
#[derive(Debug, Clone)]
pub struct Client {
    shared: Arc<Shared>,
    peers: Arc<dyn PeerClient>,
    token: Token,
    on_attempt: Option<AttemptHook>,
    namespace: Arc<str>,
    timeout: Duration,
    membership_timeout: Duration,
    /// The silence after which a call *hedges*: it sends another attempt without waiting for the first to
    /// fail.
    hedge_delay: Duration,
    /// Whether calls count as quick or slow, and hedge early after quick ones.
    counts_quick_calls: bool,
    /// Whether the client learns the other nodes from the cluster.
    has_discovery: bool,
    fails_fast: bool,
    shares_reads: bool,
    /// The id of the only cluster that may serve the requests.
    cluster_id: Option<HeaderValue>,
}

/// The state that all calls of a client update.
#[derive(Debug)]
struct Shared {
    endpoints: Endpoints,
    /// The client's estimate of the cluster time, taken from response headers. A write with an idempotency
    /// key uses this clock to state how long it is valid.
    clock: ClusterClock,
    /// The limit on hedges.
    budget: HedgeBudget,
    /// Reads and writes count separately, because only writes wait for the disks.
    quick_reads: QuickCalls,
    quick_writes: QuickCalls,
    probes: SharedProbes,
    reads: SharedReads,
    releases: Releases,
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
    /// If an address is malformed, no address is given, the token contains invalid characters, the CA file
    /// cannot be used, an address has `http://` although `ca_file` or `tls` is set, or the timeout, the
    /// hedge delay or the connection limit is zero.
    pub fn new(options: ClientOptions) -> Result<Self, ClientError> {
        let invalid = |detail: &str| Err(ClientError::Invalid(detail.to_owned()));
        let has_tls = options.ca_file.is_some() || options.tls.is_some();
        let policy = if has_tls { TlsPolicy::Required } else { TlsPolicy::Optional };
        let endpoints: Result<Vec<_>, _> =
            options.endpoints.iter().map(|text| parse_endpoint_with(text, policy)).collect();
        let endpoints = endpoints.map_err(|error| ClientError::Invalid(error.to_string()))?;
        if endpoints.is_empty() {
            return invalid("no endpoint is configured");
        }
        if options.timeout.is_zero() || options.hedge_delay == Some(Duration::ZERO) {
            return invalid("`timeout` and `hedge_delay` must be greater than zero");
        }
        if options.max_connections == 0 {
            return invalid(
                "`max_connections` is 0, but must be at least 1; raise it, or keep the default of 64",
            );
        }

        let tls = match (&options.ca_file, &options.tls) {
            (Some(_), Some(_)) => return invalid("`ca_file` and `tls` are both set; use only one of them"),
            (Some(ca_file), None) => Some(tls_from_files(Some(ca_file), None)?),
            (None, tls) => tls.clone(),
        };
        let token = options.token.as_deref().map(bearer).transpose()?;
        Ok(Self::assemble(endpoints, Arc::new(HttpPeers::new(tls)), &options).token(token))
    }

    /// Creates a client with a custom transport and the default options. The endpoints are in the form that
    /// [`parse_endpoint`] returns.
    pub fn from_parts(endpoints: Vec<String>, peers: Arc<dyn PeerClient>) -> Self {
        let mut options = ClientOptions::default();
        if peers.is_in_process() {
            options.max_connections = usize::MAX;
            options.hedge_delay = Some(WAIT_MAX);
        }
        Self::assemble(endpoints, peers, &options)
    }

    fn assemble(endpoints: Vec<String>, peers: Arc<dyn PeerClient>, options: &ClientOptions) -> Self {
        let endpoints = Endpoints::new(endpoints, &*peers, options.max_connections);
        Self {
            shared: Arc::new(Shared {
                endpoints,
                clock: ClusterClock::default(),
                budget: HedgeBudget::default(),
                quick_reads: QuickCalls::default(),
                quick_writes: QuickCalls::default(),
                probes: SharedProbes::default(),
                reads: SharedReads::default(),
                releases: Releases::default(),
            }),
            peers,
            token: Token::Fixed(None),
            on_attempt: None,
            namespace: NAMESPACE.into(),
            timeout: options.timeout,
            membership_timeout: options.membership_timeout,
            hedge_delay: options.hedge_delay.unwrap_or(HEDGE_DELAY_DEFAULT).min(WAIT_MAX),
            counts_quick_calls: options.hedge_delay.is_none(),
            has_discovery: options.discovery,
            fails_fast: false,
            shares_reads: true,
            cluster_id: None,
        }
    }

    /// Sets the value of the `Authorization` header.
    pub fn token(self, mut token: Option<HeaderValue>) -> Self {
        if let Some(token) = &mut token {
            token.set_sensitive(true);
        }
        Self { token: Token::Fixed(token), ..self }
    }

    /// Sets the time for a call, with all its attempts. Clones are cheap, so one call can have its own:
    /// `client.clone().timeout(time).get(key)`.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Makes a call fail as soon as no endpoint accepts a connection, instead of retrying until its deadline.
    /// This suits interactive tools, whose user may have mistyped the address.
    pub fn fail_fast(self) -> Self {
        Self { fails_fast: true, ..self }
    }

    /// Returns a client whose requests name a cluster. An address that belongs to another cluster then
    /// counts as unreachable. Mirrors need this.
    #[doc(hidden)]
    pub fn in_cluster(&self, id: HeaderValue) -> Self {
        // A shared read could be sent by a clone that names no cluster.
        Self { cluster_id: Some(id), shares_reads: false, ..self.clone() }
    }

    /// Returns a client for requests that no call waits for, which the attempt hook does not report.
    fn for_background(&self) -> Self {
        Self { on_attempt: None, counts_quick_calls: false, ..self.clone() }
    }

    /// Returns a client for the keys of another namespace.
    pub fn namespace(&self, name: &str) -> Self {
        Self { namespace: name.into(), ..self.clone() }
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
            Err(ClientError::Rejected(problem))
                if problem.problem_type() == ProblemType::UnknownNamespace =>
            {
                // Unlike `PUT`, this keeps the settings if another client has created the namespace
                // meanwhile.
                self.call(&ApiRequest::new(Method::PATCH, path).json(&json!({})).idempotent()).await.map(drop)
            }
            found => found.map(drop),
        }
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

fn to_json(body: &impl Serialize) -> Result<String, ClientError> {
    serde_json::to_string(body).map_err(|error| ClientError::Invalid(error.to_string()))
}

fn bearer(token: &str) -> Result<HeaderValue, ClientError> {
    HeaderValue::try_from(format!("Bearer {token}"))
        .map_err(|_| ClientError::Invalid("the token contains invalid characters".into()))
}
