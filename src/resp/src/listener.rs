//! The listeners of the Redis protocol: accept connections up to a limit, and end them gracefully.
//!
//! Guarantees: at most `resp-connections` connections are open on each listener. One more gets the error that
//! Redis would send. After `stop`, no connection outlives its time limit.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::session::Face;
use crate::{Resp, RespShared, connection};
use quorate_net::listener::{accept, close, finish};
use quorate_common::limits::{RESP_KEEPALIVE, RESP_STOP_TIMEOUT};
use quorate_net::tls::{ClientListener, Door, Port, RESP_SAYS, Stream};

/// The name of the protocol in the log.
const PROTOCOL: &str = "resp";
/// The answer to a client that exceeds the limit of connections.
const FULL: &[u8] = b"-ERR max number of clients reached\r\n";

impl Resp {
    /// Serves clients on `listener`, with TLS or without, until `stop` resolves. Then accepts no more
    /// clients, lets commands under way finish within `RESP_STOP_TIMEOUT`, and returns.
    ///
    /// # Errors
    /// None so far: the listener goes on whatever single connections do.
    pub async fn serve(
        &self,
        listener: impl Into<ClientListener>,
        face: Face,
        stop: impl Future<Output = ()> + Send,
    ) -> io::Result<()> {
        self.serve_within(listener, face, stop, RESP_STOP_TIMEOUT).await
    }

    /// Does the same as [`Self::serve`], but commands under way may take `patience` to finish.
    ///
    /// # Errors
    /// The same as those of [`Self::serve`].
    pub async fn serve_within(
        &self,
        listener: impl Into<ClientListener>,
        face: Face,
        stop: impl Future<Output = ()> + Send,
        patience: Duration,
    ) -> io::Result<()> {
        let ClientListener { tcp: listener, tls } = listener.into();
        let door = Door { tls, port: Port::Resp, says: RESP_SAYS };
        let (stopping, watcher) = watch::channel(false);
        let mut connections = JoinSet::new();
        let admit = |stream, connections: &mut JoinSet<()>| match connections.len() {
            open if open >= self.shared.config.resp_connections => refuse(&stream, &door, &self.shared),
            _ => drop(connections.spawn(enter(
                stream,
                door.clone(),
                face,
                self.shared.clone(),
                watcher.clone(),
            ))),
        };
        tokio::pin!(stop);
        loop {
            tokio::select! {
                () = &mut stop => break,
                Some(_) = connections.join_next() => {}
                stream = accept(&listener, PROTOCOL) => admit(stream, &mut connections),
            }
        }
        close(listener).into_iter().for_each(|stream| admit(stream, &mut connections));
        stopping.send_replace(true);
        finish(connections, patience, PROTOCOL).await;
        Ok(())
    }
}

/// Tells a client that there are too many connections. Does not wait if that cannot be sent at once.
fn refuse(stream: &TcpStream, door: &Door, shared: &RespShared) {
    shared.metrics.refused.fetch_add(1, Relaxed);
    // With TLS, the answer would have to wait for a handshake.
    if door.tls.is_none()
        && let Err(error) = stream.try_write(FULL)
    {
        tracing::debug!(%error, "cannot tell a client that there are too many");
    }
}

async fn enter(
    stream: TcpStream,
    door: Door,
    face: Face,
    shared: Arc<RespShared>,
    mut stopping: watch::Receiver<bool>,
) {
    prepare(&stream);
    let passed = tokio::select! {
        biased;
        passed = door.pass(stream) => passed,
        // An error means that the listener is gone, so it has stopped too.
        _ = stopping.wait_for(|stopping| *stopping) => None,
    };
    if let Some(stream) = passed {
        connection(stream, face, shared, stopping).await;
    }
}

async fn connection(stream: Stream, face: Face, shared: Arc<RespShared>, stopping: watch::Receiver<bool>) {
    shared.metrics.accepted.fetch_add(1, Relaxed);
    shared.metrics.open.fetch_add(1, Relaxed);
    let _open = Open(shared.clone());
    if let Err(error) = connection::serve(stream, face, shared, stopping).await {
        tracing::debug!(%error, "connection of the Redis protocol ended");
    }
}

/// Counts a connection as open until this is dropped.
struct Open(Arc<RespShared>);

impl Drop for Open {
    fn drop(&mut self) {
        self.0.metrics.open.fetch_sub(1, Relaxed);
    }
}

/// Sets the socket's options: answers leave at once, and keepalive finds clients that vanished.
fn prepare(stream: &TcpStream) {
    let set = stream.set_nodelay(true).and_then(|()| {
        rustix::net::sockopt::set_socket_keepalive(stream, true)?;
        Ok(rustix::net::sockopt::set_tcp_keepidle(stream, RESP_KEEPALIVE)?)
    });
    if let Err(error) = set {
        tracing::debug!(%error, "cannot set a socket's options");
    }
}
