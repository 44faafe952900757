//! The client's transport: the traits that a custom one implements, and HTTP/1.1 over TCP or TLS.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{fmt, io, thread};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::client::conn::http1;
use hyper::header::{HOST, HeaderValue};
use hyper::{Request, Response, Uri};
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy::connect::HttpConnector;
use parking_lot::Mutex;
use rustls::ClientConfig;
use tokio::sync::oneshot;
use tower::timeout::Timeout;
use tower::{BoxError, ServiceExt};

use crate::pool::{Connection, Pool, PoolAccess};
use crate::tls::{system_roots, trusting};

/// How long a node may take to accept a connection, with the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The streaming body of a response.
pub type ResponseBody = UnsyncBoxBody<Bytes, io::Error>;

/// A transport error: no response was received.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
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
    /// The transport has ended for good, and has not sent the request.
    #[error("{0}")]
    Closed(String),
}

/// Sends requests to nodes. Implement it to use a custom transport.
pub trait PeerClient: fmt::Debug + Send + Sync {
    /// Sends a request to the node in its URI, without retries. The caller applies the timeout.
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, Result<Response<ResponseBody>, PeerError>>;

    /// Returns the resolver of host names. Without one, which is the default, each URL is one endpoint. A
    /// transport that wraps [`HttpPeers`] returns that one's resolver, and keeps the extensions of requests.
    fn resolver(&self) -> Option<&dyn Resolver> {
        None
    }

    /// Returns whether the transport calls a node in this process. No request is then lost, and there are no
    /// connections, so the client neither hedges nor queues. The default is `false`.
    fn is_in_process(&self) -> bool {
        false
    }
}

/// Finds the addresses of host names.
pub trait Resolver {
    /// Starts a lookup, which returns the addresses in order of preference. This method must not block.
    fn look_up(&self, host: &str) -> BoxFuture<'static, io::Result<Vec<IpAddr>>>;
}

/// Sends requests over HTTP/1.1, and over TLS for `https`.
#[derive(Clone)]
pub struct HttpPeers {
    /// The configuration for `https`. The default is created on first use, because reading the system's CAs
    /// takes milliseconds.
    tls: Arc<OnceLock<Arc<ClientConfig>>>,
    /// The connections for requests that do not come from a client, by scheme and authority. A client has
    /// its own pool for each endpoint.
    pools: Arc<Mutex<BTreeMap<String, Arc<Pool>>>>,
}

/// A connection that a request is using. Dropping it returns it to its pool if it is reusable.
struct InUse {
    connection: Option<Connection>,
    access: PoolAccess,
    /// Whether the connection has no unfinished request.
    is_reusable: bool,
}

/// The body of a response, which holds its connection until its end.
struct PooledBody {
    body: Incoming,
    in_use: Option<InUse>,
}

impl fmt::Debug for HttpPeers {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("HttpPeers")
    }
}

impl HttpPeers {
    /// Creates a transport without connections. Without `tls`, it trusts the system's CAs.
    pub fn new(tls: Option<Arc<ClientConfig>>) -> Self {
        Self { tls: Arc::new(tls.map(OnceLock::from).unwrap_or_default()), pools: Arc::default() }
    }

    async fn exchange(&self, mut request: Request<Bytes>) -> Result<Response<ResponseBody>, PeerError> {
        let access = request.extensions_mut().remove().unwrap_or_else(|| self.unlimited_pool(request.uri()));
        let uri = move_host_to_header(&mut request)?;
        let mut request = request.map(Full::new);

        loop {
            let idle = access.pool.take_idle();
            let is_reused = idle.is_some();
            let mut in_use = match idle {
                Some(idle) => InUse { connection: Some(idle), access: access.clone(), is_reusable: true },
                None => {
                    access.dialling.set(true);
                    let dialled = self.dial(&uri, access.clone()).await?;
                    access.dialling.set(false);
                    dialled
                }
            };

            // The node may have closed an idle connection. Another one is tried only if no byte was sent.
            in_use.is_reusable = false;
            let connection = in_use.connection.as_mut().expect("only `drop` takes the connection");
            let error = match connection.ready().await {
                Err(error) => error,
                Ok(()) => match connection.try_send_request(request).await {
                    Ok(response) => return Ok(response.map(|body| PooledBody::boxed(body, in_use))),
                    Err(mut error) => match error.take_message() {
                        Some(unsent) => {
                            request = unsent;
                            error.into_error()
                        }
                        None => return Err(PeerError::NoResponse(root_cause(&error.into_error()))),
                    },
                },
            };
            if !is_reused {
                return Err(PeerError::NoResponse(root_cause(&error)));
            }
        }
    }

    fn unlimited_pool(&self, uri: &Uri) -> PoolAccess {
        let origin = format!("{:?} {:?}", uri.scheme(), uri.authority());
        let mut pools = self.pools.lock();
        pools.retain(|_, pool| Arc::strong_count(pool) > 1 || pool.has_idle());

        let pool = pools.entry(origin).or_insert_with(|| Pool::new(None, usize::MAX));
        PoolAccess::new(pool, None)
    }

    /// Opens a connection. A task of its own does that, so that the connection still joins the pool if the
    /// call ends first. Otherwise, calls that are shorter than a dial would never get a connection.
    async fn dial(&self, uri: &Uri, access: PoolAccess) -> Result<InUse, PeerError> {
        let default = || Arc::new(trusting(system_roots()).with_no_client_auth());
        let tls = (uri.scheme_str() == Some("https")).then(|| self.tls.get_or_init(default).clone());

        let uri = uri.clone();
        let dial = tokio::spawn(async move {
            let connection = connect(uri, access.pool.address, tls).await?;
            Ok::<_, BoxError>(InUse { connection: Some(connection), access, is_reusable: true })
        });
        match dial.await.unwrap_or_else(|error| Err(error.into())) {
            Ok(in_use) => Ok(in_use),
            Err(error) if is_untrusted(&*error) => Err(PeerError::Untrusted(root_cause(&*error))),
            Err(error) => Err(PeerError::Unreachable(root_cause(&*error))),
        }
    }
}

impl PeerClient for HttpPeers {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, Result<Response<ResponseBody>, PeerError>> {
        Box::pin(self.exchange(request))
    }

    fn resolver(&self) -> Option<&dyn Resolver> {
        Some(self)
    }
}

impl Resolver for HttpPeers {
    fn look_up(&self, host: &str) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> {
        let host = host.to_owned();
        Box::pin(async move {
            // The system's resolver blocks. It gets a thread of its own, because a runtime that shuts down
            // waits for its blocking tasks.
            let (sender, receiver) = oneshot::channel();
            thread::Builder::new()
                .name("quorate-lookup".to_owned())
                .spawn(move || drop(sender.send((host, 0).to_socket_addrs())))?;

            let addresses = receiver.await.map_err(io::Error::other)??;
            Ok(addresses.map(|address| address.ip()).collect())
        })
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        if self.is_reusable
            && let Some(connection) = self.connection.take()
        {
            self.access.release(connection);
        }
    }
}

impl PooledBody {
    fn boxed(body: Incoming, in_use: InUse) -> ResponseBody {
        let mut pooled = Self { body, in_use: Some(in_use) };
        if pooled.body.is_end_stream() {
            pooled.release();
        }
        pooled.boxed_unsync()
    }

    fn release(&mut self) {
        if let Some(mut in_use) = self.in_use.take() {
            in_use.is_reusable = true;
        }
    }
}

impl Body for PooledBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        match &frame {
            Some(Err(_)) => self.in_use = None,
            Some(Ok(_)) if !self.body.is_end_stream() => {}
            _ => self.release(),
        }
        Poll::Ready(frame.map(|frame| frame.map_err(io::Error::other)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Connects to `address`, or else to the host of the URI. With `tls`, the certificate must be for that host.
async fn connect(
    uri: Uri,
    address: Option<IpAddr>,
    tls: Option<Arc<ClientConfig>>,
) -> Result<Connection, BoxError> {
    let target = match address {
        Some(address) => {
            let port = uri.port_u16().unwrap_or(default_port(&uri));
            format!("http://{}", SocketAddr::new(address, port)).parse()?
        }
        None => uri.clone(),
    };

    let uri = match uri.authority().and_then(|authority| without_zone(authority.as_str())) {
        Some(authority) => format!("{}://{authority}", uri.scheme_str().unwrap_or("http")).parse()?,
        None => uri,
    };

    // Let `https` URIs pass, because the connector around this one adds TLS.
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    let tcp = tcp.map_request(move |_: Uri| Uri::clone(&target));
    let dial: BoxFuture<'_, _> = match tls {
        Some(tls) => Box::pin(Timeout::new(HttpsConnector::from((tcp, tls)), CONNECT_TIMEOUT).oneshot(uri)),
        None => {
            Box::pin(Timeout::new(tcp.map_response(MaybeHttpsStream::Http), CONNECT_TIMEOUT).oneshot(uri))
        }
    };

    // The task ends when the connection is dropped or closed. Its error reaches the request in flight.
    let (connection, driver) = http1::handshake(dial.await?).await?;
    tokio::spawn(driver);
    Ok(connection)
}

/// Gives a request the form that HTTP/1.1 sends to a server, and returns its original URI.
fn move_host_to_header(request: &mut Request<Bytes>) -> Result<Uri, PeerError> {
    let path = request.uri().path_and_query().cloned().map(Uri::from).unwrap_or_default();
    let uri = std::mem::replace(request.uri_mut(), path);

    let authority = uri.authority().map_or("", |authority| authority.as_str());
    let host = match uri.port_u16() {
        Some(port) if port != default_port(&uri) => authority.rsplit('@').next(),
        _ => uri.host(),
    };
    let host =
        host.and_then(|host| HeaderValue::from_str(without_zone(host).as_deref().unwrap_or(host)).ok());
    let host = host.ok_or_else(|| PeerError::Unreachable("the URL has no host".to_owned()))?;

    request.headers_mut().entry(HOST).or_insert(host);
    Ok(uri)
}

/// Removes the zone of an IPv6 address, if there is one. It names an interface of this machine, so only the
/// dial uses it.
fn without_zone(authority: &str) -> Option<String> {
    let (address, rest) = authority.split_once('%')?;
    Some(format!("{address}]{}", rest.split_once(']')?.1))
}

fn default_port(uri: &Uri) -> u16 {
    if uri.scheme_str() == Some("https") { 443 } else { 80 }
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

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::future::join_all;
    use hyper::Method;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioIo;
    use rustls::RootCertStore;
    use tokio::net::TcpListener;

    use super::*;
    use crate::{ApiRequest, Client, ClientError, ClientOptions};

    /// Starts a server whose values are the `Host` of the request. Returns its port, and the number of
    /// connections that it has accepted.
    async fn serve() -> (u16, Arc<AtomicUsize>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (port, accepted) = (listener.local_addr().unwrap().port(), Arc::new(AtomicUsize::new(0)));
        let respond = async |request: Request<Incoming>| {
            let body = format!(r#"{{"version":1,"value":{:?}}}"#, request.headers()[HOST]);
            io::Result::Ok(Response::new(Full::new(Bytes::from(body))))
        };

        let count = accepted.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                count.fetch_add(1, Ordering::Relaxed);
                let server = hyper::server::conn::http1::Builder::new();
                tokio::spawn(server.serve_connection(TokioIo::new(stream), service_fn(respond)));
            }
        });
        (port, accepted)
    }

    #[tokio::test]
    async fn burst_opens_no_more_connections_than_the_limit_and_sends_the_name() {
        let (port, accepted) = serve().await;
        let (host, minute) = (format!("localhost:{port}"), Duration::from_secs(60));
        let endpoints = vec![host.clone()];
        let options = ClientOptions {
            endpoints,
            max_connections: 3,
            timeout: 3 * minute,
            hedge_delay: Some(minute),
            ..Default::default()
        };
        let client = Client::new(options).unwrap().share_reads(false);

        for entry in join_all((0..200).map(|_| client.get("k"))).await {
            assert_eq!(entry.unwrap().unwrap().value.text(), Some(host.as_str()));
        }
        assert!(accepted.load(Ordering::Relaxed) <= 3, "{accepted:?}");
    }

    #[test]
    fn zone_does_not_reach_the_host_header() {
        for (url, host) in
            [("http://[fe80::1%eth0]:7070/", "[fe80::1]:7070"), ("http://[::1%1]:80/", "[::1]")]
        {
            let mut request = Request::get(url).body(Bytes::new()).unwrap();
            assert_eq!(move_host_to_header(&mut request).unwrap(), url);
            assert_eq!(request.headers()[HOST], host);
        }
    }

    #[tokio::test]
    async fn write_whose_handshake_does_not_finish_is_not_applied() {
        // The system accepts connections for this listener, but nothing responds to them.
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let tls = Arc::new(trusting(RootCertStore::empty()).with_no_client_auth());
        let endpoints = vec![format!("https://{}", listener.local_addr().unwrap())];
        let client = Client::from_parts(endpoints, Arc::new(HttpPeers::new(Some(tls))));

        let write = ApiRequest::new(Method::PUT, "/v1/x").timeout(Duration::from_millis(50));
        for request in [write.clone().hedged(), write] {
            let error = client.call(&request).await.unwrap_err();
            assert!(matches!(error, ClientError::Unreachable { .. }), "{error}");
        }
    }

    #[tokio::test]
    async fn uncounted_connection_is_kept_only_within_the_limit() {
        let (port, accepted) = serve().await;
        let (peers, pool) = (HttpPeers::new(None), Pool::new(None, 1));
        let send_twice = async || {
            for _ in 0..2 {
                let access = PoolAccess::new(&pool, None);
                let request = Request::get(format!("http://127.0.0.1:{port}/")).extension(access);
                peers.send(request.body(Bytes::new()).unwrap()).await.unwrap().collect().await.unwrap();
            }
            accepted.swap(0, Ordering::Relaxed)
        };

        let permit = pool.try_acquire();
        assert_eq!(send_twice().await, 2);
        drop(permit);
        assert_eq!(send_twice().await, 1);

        pool.close();
        assert!(!pool.has_idle());
    }
}
