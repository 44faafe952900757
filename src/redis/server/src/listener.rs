//! The RESP listeners: accept connections up to a limit, and shut down gracefully.
//!
//! All listeners of one kind share a limit of `resp-connections` open connections. Further clients get
//! Redis's "max number of clients" error, unless they can displace a connection that has not authenticated.
//! After `stop`, no connection outlives the shutdown timeout.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_auth::Denied;
use quorate_runtime::clock;
use quorate_transport::admission::{ConnectionAdmission, Ticket};
use quorate_transport::limits::CLIENT_GRACE_PERIOD;
use quorate_transport::listener::{Listener, accept, close, finish, refuse};
use quorate_transport::tls::{ClientAcceptor, ClientListener, Identity, Port, RESP_PLAINTEXT_ERROR, Stream};
use rustix::net::sockopt;
use tokio::net::{TcpStream, UnixListener};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::limits::{RESP_AUTH_TIMEOUT, RESP_KEEPALIVE_PROBES, RESP_RATE_INTERVAL, RESP_STOP_TIMEOUT};
use crate::server::acl::refresh_clients;
use crate::session::ListenerKind;
use crate::{Resp, RespShared, acl, connection, slot_maps};

/// The protocol's name for the accept and shutdown helpers, which other protocols use too.
const PROTOCOL: &str = "resp";
const MAX_CLIENTS_REPLY: &[u8] = b"-ERR max number of clients reached\r\n";

impl Resp {
    /// Serves clients on `listener`, with or without TLS, until `stop` resolves. Then stops accepting, waits
    /// up to `RESP_STOP_TIMEOUT` for commands in flight, and returns.
    ///
    /// # Errors
    /// Currently none: errors of individual connections do not stop the listener.
    pub async fn serve(
        &self,
        listener: impl Into<ClientListener>,
        listener_kind: ListenerKind,
        stop: impl Future<Output = ()> + Send,
    ) -> io::Result<()> {
        self.serve_with_grace_period(listener, listener_kind, stop, RESP_STOP_TIMEOUT).await
    }

    /// Like [`Self::serve`], but waits up to `grace_period` for commands in flight.
    ///
    /// # Errors
    /// See [`Self::serve`].
    pub async fn serve_with_grace_period(
        &self,
        listener: impl Into<ClientListener>,
        listener_kind: ListenerKind,
        stop: impl Future<Output = ()> + Send,
        grace_period: Duration,
    ) -> io::Result<()> {
        let ClientListener { tcp, tls } = listener.into();
        self.accept_until(tcp, tls, listener_kind, stop, grace_period).await
    }

    /// Like [`Self::serve_with_grace_period`], for standalone clients on a Unix socket.
    ///
    /// # Errors
    /// See [`Self::serve`].
    pub async fn serve_unix(
        &self,
        listener: UnixListener,
        stop: impl Future<Output = ()> + Send,
        grace_period: Duration,
    ) -> io::Result<()> {
        self.accept_until(listener, None, ListenerKind::Standalone, stop, grace_period).await
    }

    /// Serves one standalone client whose connection comes from no listener, as those of the simulator do.
    pub fn serve_connection(&self, stream: Stream) -> BoxFuture<'static, ()> {
        let shared = self.shared.clone();
        Box::pin(async move {
            let Some((ticket, _displaced)) =
                ConnectionAdmission::new(shared.config.resp_connections, CLIENT_GRACE_PERIOD).admit()
            else {
                return;
            };
            let acceptor =
                ClientAcceptor { tls: None, port: Port::Resp, plaintext_error: RESP_PLAINTEXT_ERROR };

            // Nothing ever stops this connection. The sender must stay alive, because dropping it counts as
            // a stop.
            let (_running, stopping) = watch::channel(None);
            handshake_and_serve(stream, ticket, acceptor, ListenerKind::Standalone, shared, stopping).await;
        })
    }

    async fn accept_until(
        &self,
        listener: impl Listener<Connection: Into<Stream>>,
        tls: Option<Arc<Identity>>,
        listener_kind: ListenerKind,
        stop: impl Future<Output = ()> + Send,
        grace_period: Duration,
    ) -> io::Result<()> {
        let acceptor = ClientAcceptor { tls, port: Port::Resp, plaintext_error: RESP_PLAINTEXT_ERROR };
        let (stopping, watcher) = watch::channel(None);
        let mut connections = JoinSet::new();

        let admission = match listener_kind {
            ListenerKind::Standalone => &self.shared.standalone_admission,
            ListenerKind::Cluster => &self.shared.cluster_admission,
        };
        let admit = |stream: Stream, connections: &mut JoinSet<()>| {
            if let Some(node) = self.shared.starting.node() {
                admission.set_limit(node.config().resp_connections);
            }

            // The ticket is the connection's claim on the limit. `displaced` closes a connection that has
            // not authenticated, when its time is up or a new one needs its place.
            let Some((ticket, displaced)) = admission.admit() else {
                return reject(&stream, &acceptor, &self.shared);
            };

            let acceptor = acceptor.clone();
            let shared = self.shared.clone();
            let stopping = watcher.clone();
            connections.spawn(async move {
                let waiting = shared.clone();
                tokio::select! {
                    biased;
                    () = handshake_and_serve(stream, ticket, acceptor, listener_kind, shared, stopping) => {}
                    () = displaced.wait(auth_deadline(&waiting)) => {}
                }
            });
        };

        let sampling = sample_rates(&self.shared);
        let following = follow_users(&self.shared);
        let observing = slot_maps::follow(&self.shared);
        tokio::pin!(stop, sampling, following, observing);
        loop {
            tokio::select! {
                () = &mut stop => break,
                Some(_) = connections.join_next() => {}
                () = &mut sampling => {}
                () = &mut following => {}
                () = &mut observing, if listener_kind == ListenerKind::Cluster => {}
                stream = accept(&listener, PROTOCOL) => admit(stream.into(), &mut connections),
            }
        }

        // The clients in the kernel's backlog may already have sent commands, so they are served too.
        for stream in close(listener) {
            admit(stream.into(), &mut connections);
        }

        // Connections stop reading after half of the grace period, which leaves time to finish the
        // commands that they have read.
        stopping.send_replace(Some(Instant::now() + grace_period / 2));
        finish(connections, grace_period, PROTOCOL).await;
        Ok(())
    }
}

/// Keeps the rates of `INFO` up to date. Never returns.
async fn sample_rates(shared: &RespShared) {
    loop {
        shared.metrics.sample_rates(Instant::now());
        sleep(RESP_RATE_INTERVAL).await;
    }
}

/// Completes once a new connection has had its time to authenticate, if authentication is required. A node
/// that is still starting does not know whether it is, so the check is repeated.
async fn auth_deadline(shared: &RespShared) {
    loop {
        sleep(RESP_AUTH_TIMEOUT).await;
        let anonymous = shared.node().map(|node| node.authenticator().anonymous(acl::now(clock::wall_ms())));
        if shared.config.auth || matches!(anonymous, Some(Err(Denied::Missing))) {
            return;
        }
    }
}

/// Applies each change of users to the connections. Never returns.
async fn follow_users(shared: &RespShared) {
    loop {
        if let Some(node) = shared.node() {
            let mut registry = node.authenticator().subscribe();
            refresh_clients(shared);
            while registry.changed().await.is_ok() {
                refresh_clients(shared);
            }
        }

        // The node has not started yet. The interval only serves as a delay before the next check.
        sleep(RESP_RATE_INTERVAL).await;
    }
}

/// Sends the connection limit error to a client, if that is possible without waiting.
fn reject(stream: &Stream, acceptor: &ClientAcceptor, shared: &RespShared) {
    shared.metrics.rejected.fetch_add(1, Relaxed);
    // With TLS, the reply would have to wait for a handshake.
    if acceptor.tls.is_none() {
        refuse(stream, MAX_CLIENTS_REPLY);
    }
}

/// Completes the TLS handshake, if any, and serves the connection. The future is boxed, so that the
/// code for requests is compiled in this crate, and not in each one that calls `serve`.
fn handshake_and_serve(
    stream: Stream,
    ticket: Ticket,
    acceptor: ClientAcceptor,
    listener_kind: ListenerKind,
    shared: Arc<RespShared>,
    mut stopping: watch::Receiver<Option<Instant>>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let handshake = async {
            let Stream::Plain(tcp) = stream else { return Some(stream) };
            configure_socket(&tcp, shared.config.tcp_keepalive);
            acceptor.accept(tcp).await
        };
        let accepted = tokio::select! {
            biased;
            accepted = handshake => accepted,
            // An error means that the listener is gone, so it has stopped too.
            _ = stopping.wait_for(Option::is_some) => None,
        };
        let Some(stream) = accepted else { return };

        shared.metrics.accepted.fetch_add(1, Relaxed);
        shared.metrics.open.fetch_add(1, Relaxed);
        let _open = OpenConnectionGuard(shared.clone());

        // While the node is starting, let the client wait a while instead of replying `LOADING` at once.
        tokio::select! {
            biased;
            () = shared.starting.hold_request() => {}
            _ = stopping.wait_for(Option::is_some) => {}
        }

        if let Err(error) = connection::serve(stream, ticket, listener_kind, shared, stopping).await {
            tracing::debug!(%error, "Redis connection closed with an error");
        }
    })
}

/// Counts a connection as open until this is dropped.
struct OpenConnectionGuard(Arc<RespShared>);

impl Drop for OpenConnectionGuard {
    fn drop(&mut self) {
        self.0.metrics.open.fetch_sub(1, Relaxed);
    }
}

/// Sets `TCP_NODELAY` so that replies are sent immediately, and keepalive to detect dead clients. As in
/// Redis, probing starts after `keepalive_s` of silence, and the probes are spread over another
/// `keepalive_s`.
fn configure_socket(stream: &TcpStream, keepalive_s: u64) {
    let set = stream.set_nodelay(true).and_then(|()| {
        if keepalive_s > 0 {
            let interval_s = (keepalive_s / u64::from(RESP_KEEPALIVE_PROBES)).max(1);
            sockopt::set_socket_keepalive(stream, true)?;
            sockopt::set_tcp_keepidle(stream, Duration::from_secs(keepalive_s))?;
            sockopt::set_tcp_keepintvl(stream, Duration::from_secs(interval_s))?;
            sockopt::set_tcp_keepcnt(stream, RESP_KEEPALIVE_PROBES)?;
        }
        Ok(())
    });
    if let Err(error) = set {
        tracing::debug!(%error, "failed to set socket options");
    }
}
