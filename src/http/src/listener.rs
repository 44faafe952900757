//! The HTTP listener. It accepts connections up to a limit and ends them gracefully.
//!
//! It relies on hyper for HTTP/1.1. Guarantees: at most `HTTP_CONNECTIONS_MAX` connections are open. A client
//! that does not send its request head in time is disconnected. After `stop`, every connection ends within
//! its time limit.

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::middleware::csrf::Names;
use crate::middleware::auth::Remote;
use crate::middleware::linger::Linger;
use crate::middleware::client_memory::{ChargedStream, charge_request, charge_response};
use crate::handlers::metrics::HttpMetrics;
use crate::middleware::Tracked;
use crate::{App, Before, router, router_before};
use quorate_net::listener::{accept, close, finish};
use quorate_common::client_memory::ClientAccount;
use quorate_common::limits::{HTTP_CONNECTIONS_MAX, HTTP_HEAD_BYTES_MAX, HTTP_HEAD_TIMEOUT, HTTP_STOP_TIMEOUT};
use quorate_node::Starting;
use quorate_net::tls::{ClientListener, Door, HTTP_SAYS, Port, Stream};

/// The name of this protocol in the log.
const PROTOCOL: &str = "http";

/// The paths served: a few while the node starts, and all of them afterwards.
#[derive(Debug)]
struct ServedRoutes {
    starting: Starting,
    before: Tracked,
    started: OnceLock<Tracked>,
    metrics: Arc<HttpMetrics>,
}

impl ServedRoutes {
    fn new(starting: Starting) -> Self {
        let metrics = Arc::<HttpMetrics>::default();
        let router = router_before(Before { starting: starting.clone() });
        let before = Tracked { router, metrics: metrics.clone(), node: None, names: None };
        Self { starting, before, started: OnceLock::new(), metrics }
    }

    /// Returns whether requests need a token. Only then does the client's address matter.
    fn asks_for_tokens(&self) -> bool {
        self.starting.node().is_some_and(|node| node.gate().is_on())
    }

    fn current(&self) -> &Tracked {
        let Some(node) = self.starting.node() else { return &self.before };
        self.started.get_or_init(|| {
            let (node, metrics) = (node.clone(), self.metrics.clone());
            let router = router(App { node: node.clone(), metrics: metrics.clone() });
            let names = Names::of(node.config());
            Tracked { router, metrics, node: Some(node), names }
        })
    }
}

/// Serves the API on `listener`, with or without TLS, until `stop` resolves. Then it accepts no more
/// connections, lets running requests finish within `HTTP_STOP_TIMEOUT`, and returns.
///
/// `node` may still be starting. Until it has started, only the health checks, the API description and the
/// console are served, and all other requests are refused.
pub async fn serve(
    listener: impl Into<ClientListener>,
    node: impl Into<Starting>,
    stop: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    serve_within(listener, node, stop, HTTP_STOP_TIMEOUT).await
}

/// Serves the API like [`serve`], but running requests may take `patience` to finish after `stop`.
pub async fn serve_within(
    listener: impl Into<ClientListener>,
    node: impl Into<Starting>,
    stop: impl Future<Output = ()> + Send + 'static,
    patience: Duration,
) -> io::Result<()> {
    let ClientListener { tcp: listener, tls } = listener.into();
    let door = Door { tls, port: Port::Http, says: HTTP_SAYS };
    let routes = Arc::new(ServedRoutes::new(node.into()));
    let (stopping, watcher) = watch::channel(false);
    let mut connections = JoinSet::new();
    let admit = |stream, connections: &mut JoinSet<()>| {
        connections.spawn(enter(stream, door.clone(), routes.clone(), watcher.clone()));
    };
    tokio::pin!(stop);
    loop {
        let room = connections.len() < HTTP_CONNECTIONS_MAX;
        tokio::select! {
            () = &mut stop => break,
            Some(_) = connections.join_next() => {}
            stream = accept(&listener, PROTOCOL), if room => admit(stream, &mut connections),
        }
    }
    let room = HTTP_CONNECTIONS_MAX.saturating_sub(connections.len());
    close(listener).into_iter().take(room).for_each(|stream| admit(stream, &mut connections));
    stopping.send_replace(true);
    finish(connections, patience, PROTOCOL).await;
    Ok(())
}

async fn enter(
    stream: TcpStream,
    door: Door,
    routes: Arc<ServedRoutes>,
    mut stopping: watch::Receiver<bool>,
) {
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "cannot set TCP_NODELAY");
    }
    let addr = stream.peer_addr().ok();
    let remote = addr.filter(|_| routes.asks_for_tokens());
    let passed = tokio::select! {
        biased;
        passed = door.pass(stream) => passed,
        () = stopped(&mut stopping) => None,
    };
    let Some(stream) = passed else { return };
    let account = routes.starting.client_memory().open_account();
    tokio::select! {
        biased;
        () = account.evicted() => {
            tracing::warn!(?addr, "disconnected an HTTP client: client buffers exceed --client-memory-max");
        }
        () = account.scope(connection(stream, remote, routes, account.clone(), stopping)) => {}
    }
}

async fn connection(
    stream: Stream,
    remote: Option<SocketAddr>,
    routes: Arc<ServedRoutes>,
    account: Arc<ClientAccount>,
    mut stopping: watch::Receiver<bool>,
) {
    let stream = ChargedStream::new(stream, &account);
    let service = service_fn(move |mut request: Request<Incoming>| {
        remote.map(|remote| request.extensions_mut().insert(Remote(remote.ip())));
        answer(routes.clone(), account.clone(), request)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HTTP_HEAD_TIMEOUT)
        .max_buf_size(HTTP_HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    tokio::pin!(connection);
    let result = tokio::select! {
        result = connection.as_mut() => result,
        // hyper closes a connection from which it has read nothing yet. Even this shortest wait makes the
        // runtime check whether a request has arrived.
        () = stopped(&mut stopping) => match timeout(Duration::ZERO, connection.as_mut()).await {
            Ok(ended) => ended,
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

async fn answer(
    routes: Arc<ServedRoutes>,
    account: Arc<ClientAccount>,
    request: Request<Incoming>,
) -> Result<Response, Infallible> {
    let (parts, body) = request.into_parts();
    let (body, _charge) = if body.is_end_stream() {
        (Body::empty(), None)
    } else {
        let (body, charge) =
            charge_request(Body::new(Linger::new(Body::new(body), &parts.headers)), &account);
        (body, Some(charge))
    };
    let response = routes.current().answer(Request::from_parts(parts, body)).await;
    Ok(response.map(|body| charge_response(body, account)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_net::listener::testing::answers_at_the_end;

    #[tokio::test]
    async fn who_had_connected_and_asked_when_the_listener_stopped_is_answered() {
        let serve = |listener| serve(listener, Starting::new(), std::future::ready(()));
        let answers = answers_at_the_end("GET /livez HTTP/1.1\r\nHost: x\r\n\r\n", serve).await;
        assert!(answers.iter().all(|answer| answer.starts_with("HTTP/1.1 200")), "{answers:?}");
    }
}
