//! The client's transport: HTTP over a shared connection pool.

use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response, Uri};
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tower::timeout::Timeout;
use tower::util::BoxCloneSyncService;

use crate::tls::{system_roots, trusting};

/// How long a node may take to accept a connection, with the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an idle connection stays in the pool. The nodes' own idle timeout is longer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The streaming body of a response.
pub type ResponseBody = UnsyncBoxBody<Bytes, io::Error>;
/// Connects to the host of a URI.
type NodeConnector = BoxCloneSyncService<Uri, MaybeHttpsStream<TokioIo<TcpStream>>, tower::BoxError>;
type Pool = legacy::Client<NodeConnector, Full<Bytes>>;

/// A transport error: no response was received.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// No connection could be made, so no byte was sent.
    #[error("{0}")]
    Unreachable(String),
    /// The node's certificate was not accepted, so no byte of the request was sent.
    #[error("{0}")]
    Untrusted(String),
    /// The request, or a part of it, may have arrived.
    #[error("{0}")]
    NoResponse(String),
}

/// Sends requests to nodes. Implement it to use a custom transport.
pub trait PeerClient: fmt::Debug + Send + Sync {
    /// Sends a request to the node in its URI, without retries. The caller applies the timeout.
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, Result<Response<ResponseBody>, PeerError>>;
}

/// Sends requests over HTTP/1.1, and over TLS for `https`. Clones share their connections.
#[derive(Clone)]
pub struct HttpPeers {
    tls: Option<Arc<ClientConfig>>,
    unencrypted: Pool,
    /// The pool for `https`. It is created on first use, because reading the system's CAs takes milliseconds.
    encrypted: Arc<OnceLock<Pool>>,
}

impl fmt::Debug for HttpPeers {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("HttpPeers")
    }
}

impl HttpPeers {
    /// Creates a transport with an empty connection pool. Without `tls`, it trusts the system's CAs.
    pub fn new(tls: Option<Arc<ClientConfig>>) -> Self {
        // The connector requires a TLS configuration, but this pool never uses it.
        let unencrypted = new_pool(Arc::new(trusting(RootCertStore::empty()).with_no_client_auth()));
        Self { tls, unencrypted, encrypted: Arc::default() }
    }

    fn pool_for(&self, uri: &Uri) -> &Pool {
        if uri.scheme_str() != Some("https") {
            return &self.unencrypted;
        }
        let system = || Arc::new(trusting(system_roots()).with_no_client_auth());
        self.encrypted.get_or_init(|| new_pool(self.tls.clone().unwrap_or_else(system)))
    }
}

fn new_pool(tls: Arc<ClientConfig>) -> Pool {
    let mut tcp = HttpConnector::new();

    // Let `https` URIs pass, because the connector around this one adds TLS.
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    let connector = NodeConnector::new(Timeout::new(HttpsConnector::from((tcp, tls)), CONNECT_TIMEOUT));

    legacy::Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(IDLE_TIMEOUT)
        .retry_canceled_requests(false)
        .build(connector)
}

impl PeerClient for HttpPeers {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, Result<Response<ResponseBody>, PeerError>> {
        let response = self.pool_for(request.uri()).request(request.map(Full::new));
        Box::pin(async {
            match response.await {
                Ok(response) => Ok(response.map(|body| body.map_err(io::Error::other).boxed_unsync())),
                Err(error) if error.is_connect() && is_untrusted(&error) => {
                    Err(PeerError::Untrusted(root_cause(&error)))
                }
                Err(error) if error.is_connect() => Err(PeerError::Unreachable(root_cause(&error))),
                Err(error) => Err(PeerError::NoResponse(root_cause(&error))),
            }
        })
    }
}

fn is_untrusted(error: &(dyn std::error::Error + 'static)) -> bool {
    // The `source` of an I/O error skips the error that it wraps.
    match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        Some(wrapped) => is_untrusted(wrapped),
        None if matches!(error.downcast_ref(), Some(rustls::Error::InvalidCertificate(_))) => true,
        None => error.source().is_some_and(is_untrusted),
    }
}

/// Returns the text of an error's innermost cause. hyper's own text hides the system's error.
fn root_cause(error: &dyn std::error::Error) -> String {
    match error.source() {
        Some(cause) => root_cause(cause),
        None => error.to_string(),
    }
}
