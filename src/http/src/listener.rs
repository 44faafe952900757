//! The HTTP/1.1 listener (built on hyper), with connection limits and graceful shutdown.
//!
//! Connections beyond the limit get a 503, unless they can displace one that has not authenticated. A client
//! that does not send its request headers in time is disconnected. After `stop`, every connection closes
//! within the shutdown timeout.

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use quorate_cluster::Starting;
use quorate_config::limits::HTTP_CONNECTIONS_MAX;
use quorate_runtime::byte_queue::ByteQueue;
use quorate_runtime::client_memory::ClientAccount;
use quorate_runtime::task_supervision::poll_only_when_woken;
use quorate_transport::admission::{ConnectionAdmission, Ticket};
use quorate_transport::limits::CLIENT_GRACE_PERIOD;
use quorate_transport::listener::{accept, close, finish, refuse};
use quorate_transport::tls::{ClientAcceptor, ClientListener, HTTP_PLAINTEXT_ERROR, Port, Stream};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::AppState;
use crate::limits::{
    HTTP_BODY_WAIT_MAX, HTTP_HEAD_BYTES_MAX, HTTP_HEAD_TIMEOUT, HTTP_QUEUED_BODIES_DIVISOR,
    HTTP_QUEUED_BODY_BYTES_MIN, HTTP_STOP_TIMEOUT,
};
use crate::metrics::HttpMetrics;
use crate::middleware::InstrumentedRouter;
use crate::middleware::auth::{Embedder, Remote};
use crate::middleware::client::HttpClient;
use crate::middleware::client_memory::{ChargedStream, charge_request, charge_response};
use crate::middleware::csrf::AllowedHosts;
use crate::middleware::linger::Linger;
use crate::router::{router, startup_router};

/// The name of this listener's protocol, for the accept and shutdown helpers that it shares with others.
const PROTOCOL: &str = "http";
const TOO_MANY_CONNECTIONS: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nretry-after: 1\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

/// The routers for use during and after startup.
#[derive(Debug)]
pub struct ServedRoutes {
    starting: Starting,
    during_startup: InstrumentedRouter,
    /// The router of the started node, which is built on first use.
    started: OnceLock<InstrumentedRouter>,
    metrics: Arc<HttpMetrics>,
    /// Limits the number of connections. Each admitted connection holds a `Ticket`.
    admission: Arc<ConnectionAdmission>,
    /// Makes large request bodies wait for memory.
    bodies: Arc<ByteQueue>,
    /// The caller of [`Self::handle_embedded`], which is created on first use.
    embedder: OnceLock<Embedder>,
}

impl ServedRoutes {
    /// Creates the routes of a node that may still be starting.
    pub fn new(starting: Starting, connections_max: usize) -> Self {
        let metrics = Arc::<HttpMetrics>::default();
        let router = startup_router(starting.clone());
        let during_startup =
            InstrumentedRouter { router, metrics: metrics.clone(), node: None, allowed_hosts: None };
        let admission = ConnectionAdmission::new(connections_max, CLIENT_GRACE_PERIOD);
        Self {
            starting,
            during_startup,
            started: OnceLock::new(),
            metrics,
            admission,
            bodies: Arc::default(),
            embedder: OnceLock::new(),
        }
    }

    /// Builds the routes of the started node now. Otherwise the first request does, and a panic there ends
    /// only that connection.
    pub fn build(&self) {
        self.current();
    }

    /// Serves a request of the application that embeds the node, with an administrator's rights. The future
    /// and the response's body must be polled on the node's runtime.
    pub fn handle_embedded(&self, request: Request<Bytes>) -> BoxFuture<'_, Response> {
        Box::pin(async move {
            let _admitted = self.admit_body(request.body().len()).await;
            let mut request = request.map(Body::from);
            if let Some(node) = self.starting.node() {
                let embedder = self.embedder.get_or_init(|| Embedder(node.authenticator().embedder()));
                request.extensions_mut().insert(embedder.clone());
            }
            self.current().handle(request, None).await
        })
    }

    /// Makes a large request body wait for memory. The result must be kept until the response is ready.
    async fn admit_body(&self, length: usize) -> Option<impl Sized> {
        if length < HTTP_QUEUED_BODY_BYTES_MIN {
            return None;
        }

        let bytes_max = self.starting.client_memory().limit() / HTTP_QUEUED_BODIES_DIVISOR;
        // Boxing keeps the timer out of the future of every request.
        let admitted = Box::pin(timeout(HTTP_BODY_WAIT_MAX, self.bodies.admit(length, bytes_max))).await;

        // The clients of the admitted bodies may have stalled.
        let admitted = admitted.unwrap_or_else(|_| self.bodies.admit_now(length, bytes_max));

        // Also wait briefly while the heap has no space for another large request.
        if let Some(node) = self.starting.node() {
            Box::pin(node.storage().await_heap()).await;
        }
        Some(admitted)
    }

    fn current(&self) -> &InstrumentedRouter {
        let Some(node) = self.starting.node() else { return &self.during_startup };
        self.started.get_or_init(|| {
            let node = node.clone();
            let metrics = self.metrics.clone();
            let router = router(AppState { node: node.clone(), metrics: metrics.clone() });
            let allowed_hosts = AllowedHosts::from_config(&node.config());
            InstrumentedRouter { router, metrics, node: Some(node), allowed_hosts }
        })
    }
}

/// Serves the API on `listener`, with or without TLS, until `stop` resolves. Then it accepts no more
/// connections, lets running requests finish within `HTTP_STOP_TIMEOUT`, and returns.
///
/// `node` may still be starting. Until it has started, only the health checks, the API description and the
/// console are served, and all other requests [wait](Starting::hold_request) or are refused.
///
/// # Errors
/// None at present. A failure to accept or serve a connection does not stop the listener.
pub async fn serve(
    listener: impl Into<ClientListener>,
    node: impl Into<Starting>,
    stop: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let routes = Arc::new(ServedRoutes::new(node.into(), HTTP_CONNECTIONS_MAX));
    serve_with_grace_period(listener, routes, stop, HTTP_STOP_TIMEOUT).await
}

/// Like [`serve`], but in-flight requests get `grace_period` to finish after `stop`.
///
/// # Errors
/// None at present, as for [`serve`].
pub async fn serve_with_grace_period(
    listener: impl Into<ClientListener>,
    routes: Arc<ServedRoutes>,
    stop: impl Future<Output = ()> + Send + 'static,
    grace_period: Duration,
) -> io::Result<()> {
    let ClientListener { tcp: listener, tls } = listener.into();
    let acceptor = ClientAcceptor { tls, port: Port::Http, plaintext_error: HTTP_PLAINTEXT_ERROR };
    let (stopping, watcher) = watch::channel(false);
    let mut connections = JoinSet::new();

    let admit = |stream, connections: &mut JoinSet<()>| {
        let Some((ticket, displaced)) = routes.admission.admit() else {
            if acceptor.tls.is_none() {
                refuse(&stream, TOO_MANY_CONNECTIONS);
            }
            return;
        };
        let served =
            handle_connection(stream, Arc::new(ticket), acceptor.clone(), routes.clone(), watcher.clone());
        connections.spawn(async move {
            tokio::select! {
                biased;
                () = served => {}
                // An unauthenticated connection has no time limit here, because health checks need no
                // token. It ends if another connection displaces it, or at hyper's idle timeout.
                () = displaced.wait(std::future::pending()) => {}
            }
        });
    };

    tokio::pin!(stop);
    loop {
        tokio::select! {
            () = &mut stop => break,
            Some(_) = connections.join_next() => {}
            stream = accept(&listener, PROTOCOL) => admit(stream, &mut connections),
        }
    }

    // Serve the connections that were still in the listener's backlog, and then shut all connections down.
    for stream in close(listener) {
        admit(stream, &mut connections);
    }
    stopping.send_replace(true);
    finish(connections, grace_period, PROTOCOL).await;
    Ok(())
}

/// Completes the TLS handshake, if any, and serves a connection. The future is boxed, so that the code for
/// requests is compiled in this crate, and not in each crate that calls `serve`.
fn handle_connection(
    stream: TcpStream,
    ticket: Arc<Ticket>,
    acceptor: ClientAcceptor,
    routes: Arc<ServedRoutes>,
    mut stopping: watch::Receiver<bool>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "cannot set TCP_NODELAY");
        }
        let addr = stream.peer_addr().ok();
        let accepted = tokio::select! {
            biased;
            accepted = acceptor.accept(stream) => accepted,
            () = stopped(&mut stopping) => None,
        };
        let Some(stream) = accepted else { return };

        // The account tracks this connection's buffers. It is evicted if those of all clients exceed their
        // limit.
        let account = routes.starting.client_memory().open_account();
        tokio::select! {
            biased;
            () = account.evicted() => {
                tracing::warn!(?addr, "disconnected an HTTP client: client buffers exceed --client-memory-max");
            }
            () = account.scope(serve_connection(stream, ticket, addr, routes, account.clone(), stopping)) => {}
        }
    })
}

async fn serve_connection(
    stream: Stream,
    ticket: Arc<Ticket>,
    addr: Option<SocketAddr>,
    routes: Arc<ServedRoutes>,
    account: Arc<ClientAccount>,
    mut stopping: watch::Receiver<bool>,
) {
    let socket = Arc::new(Mutex::new(stream));
    let stream = ChargedStream::new(socket.clone(), &account);
    let client = Arc::new(HttpClient { presence: Arc::default(), socket: Some(socket) });
    if let Some(node) = routes.starting.node() {
        client.presence.open(&node.requests().router);
    }

    let service = service_fn(move |mut request: Request<Incoming>| {
        let ip = addr.map_or(Ipv4Addr::UNSPECIFIED.into(), |addr| addr.ip());
        request.extensions_mut().insert(Remote { ip, ticket: ticket.clone(), client: client.clone() });
        handle_request(routes.clone(), account.clone(), addr, request)
    });

    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HTTP_HEAD_TIMEOUT)
        .max_buf_size(HTTP_HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    tokio::pin!(connection);

    let result = tokio::select! {
        result = connection.as_mut() => result,
        // On shutdown, hyper closes a connection from which it has not read anything yet. A zero timeout
        // makes the runtime first poll for a request that has already arrived.
        () = poll_only_when_woken(stopped(&mut stopping)) => match timeout(Duration::ZERO, connection.as_mut()).await {
            Ok(outcome) => outcome,
            Err(_) => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        },
    };

    if let Err(error) = result {
        tracing::debug!(%error, "HTTP connection ended");
    }
}

/// Resolves once the listener stops. A listener that was dropped has stopped too.
async fn stopped(stopping: &mut watch::Receiver<bool>) {
    let _ = stopping.wait_for(|stopping| *stopping).await;
}

async fn handle_request(
    routes: Arc<ServedRoutes>,
    account: Arc<ClientAccount>,
    addr: Option<SocketAddr>,
    request: Request<Incoming>,
) -> Result<Response, Infallible> {
    let (parts, body) = request.into_parts();

    let length = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let _admitted = routes.admit_body(length).await;

    let (body, _charge) = if body.is_end_stream() {
        (Body::empty(), None)
    } else {
        let (body, charge) =
            charge_request(Body::new(Linger::new(Body::new(body), &parts.headers)), &account);
        (body, Some(charge))
    };

    // While the node is starting, API requests wait briefly, so that a quick restart causes no errors.
    if parts.uri.path().strip_prefix("/v1/").is_some_and(|path| path != "openapi.json") {
        routes.starting.hold_request().await;
    }
    let mut response = routes.current().handle(Request::from_parts(parts, body), addr).await;

    // A node that is preparing to shut down closes the connection with this response. Closing it later,
    // while it is idle, would race with the client's next request.
    if routes.starting.node().is_some_and(|node| node.storage().is_draining()) {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    Ok(response.map(|body| charge_response(body, account)))
}

#[cfg(test)]
mod tests {
    use quorate_transport::listener::testing::responses_at_shutdown;

    use super::*;

    #[tokio::test]
    async fn requests_received_before_shutdown_get_a_response() {
        let serve = |listener| serve(listener, Starting::new(), std::future::ready(()));
        let responses = responses_at_shutdown("GET /livez HTTP/1.1\r\nHost: x\r\n\r\n", serve).await;
        assert!(responses.iter().all(|response| response.starts_with("HTTP/1.1 200")), "{responses:?}");
    }
}
