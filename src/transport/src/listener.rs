//! Helpers shared by all client listeners: an accept loop that survives per-connection errors, and a
//! time-limited close.

use std::fs::{self, Permissions};
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::Path;
use std::task::{Context, Poll};
use std::time::Duration;

use rustix::net::{SocketFlags, accept_with};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixSocket, UnixStream};
use tokio::task::JoinSet;

/// The pause after an accept that failed for lack of resources, such as file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// The maximum number of pending connections that are accepted while a listener closes, so that new clients
/// cannot keep it open.
const LAST_CLIENTS_MAX: usize = 4096;

/// A listening TCP or Unix socket.
pub trait Listener: AsFd {
    /// An accepted connection.
    type Connection;

    /// Polls for the next connection.
    fn poll_connection(&self, cx: &mut Context<'_>) -> Poll<io::Result<Self::Connection>>;

    /// Registers a non-blocking socket, which was accepted without the runtime, with the runtime.
    ///
    /// # Errors
    ///
    /// If the socket cannot be added to the runtime's I/O driver.
    fn register(socket: OwnedFd) -> io::Result<Self::Connection>;
}

impl Listener for TcpListener {
    type Connection = TcpStream;

    fn poll_connection(&self, cx: &mut Context<'_>) -> Poll<io::Result<TcpStream>> {
        self.poll_accept(cx).map_ok(|(stream, _)| stream)
    }

    fn register(socket: OwnedFd) -> io::Result<TcpStream> {
        TcpStream::from_std(socket.into())
    }
}

impl Listener for UnixListener {
    type Connection = UnixStream;

    fn poll_connection(&self, cx: &mut Context<'_>) -> Poll<io::Result<UnixStream>> {
        self.poll_accept(cx).map_ok(|(stream, _)| stream)
    }

    fn register(socket: OwnedFd) -> io::Result<UnixStream> {
        UnixStream::from_std(socket.into())
    }
}

/// Listens with the longest backlog that the system allows, so that clients which all connect at once need
/// not retry.
///
/// # Errors
/// If the address cannot be bound.
pub fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    listen(if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?, address)
}

/// Like [`bind`], but the IPv6 wildcard address accepts no IPv4 clients.
///
/// # Errors
/// If the address cannot be bound.
pub fn bind_one_family(address: SocketAddr) -> io::Result<TcpListener> {
    if address.is_ipv4() {
        return bind(address);
    }
    let socket = TcpSocket::new_v6()?;
    rustix::net::sockopt::set_ipv6_v6only(&socket, true)?;
    listen(socket, address)
}

fn listen(socket: TcpSocket, address: SocketAddr) -> io::Result<TcpListener> {
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    // Request the largest backlog. The kernel lowers it to `net.core.somaxconn`.
    socket.listen(i32::MAX.unsigned_abs())
}

/// Listens on a Unix socket, which gets the file mode `mode` before any client can connect. Replaces a socket
/// that a killed process has left behind.
///
/// # Errors
/// If the socket cannot be created, another process listens on it, or `path` is another kind of file.
pub fn bind_unix(path: &Path, mode: Option<u32>) -> io::Result<UnixListener> {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
    let is_refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    if is_socket && std::os::unix::net::UnixStream::connect(path).is_err_and(is_refused) {
        fs::remove_file(path)?;
    }
    let socket = UnixSocket::new_stream()?;
    socket.bind(path)?;
    if let Some(mode) = mode {
        fs::set_permissions(path, Permissions::from_mode(mode))?;
    }
    socket.listen(i32::MAX.unsigned_abs())
}

/// Sends an error to a client that is refused, if that is possible without waiting.
pub fn refuse(stream: &impl AsFd, error: &[u8]) {
    // Write with a direct system call, because tokio would not write before it has polled the new socket.
    if let Err(error) = rustix::net::send(stream, error, rustix::net::SendFlags::NOSIGNAL) {
        tracing::debug!(%error, "failed to send the connection limit error to a client");
    }
}

/// Waits for the next connection. `protocol` names the listener in log messages.
pub async fn accept<L: Listener>(listener: &L, protocol: &'static str) -> L::Connection {
    // The warning is logged once per call, because a call retries many times a second.
    let mut warned = false;
    loop {
        match poll_fn(|cx| listener.poll_connection(cx)).await {
            Ok(stream) => return stream,
            Err(error) if is_per_connection_error(&error) => {
                tracing::debug!(%error, protocol, "client left early");
            }
            Err(error) => {
                if !std::mem::replace(&mut warned, true) {
                    tracing::warn!(%error, protocol, "cannot accept connections");
                }
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

/// Closes the listener and returns the connections in its backlog, up to `LAST_CLIENTS_MAX`. These clients
/// may already have sent requests, and the kernel would reset their connections.
pub fn close<L: Listener>(listener: L) -> Vec<L::Connection> {
    let next =
        || accept_with(&listener, SocketFlags::NONBLOCK | SocketFlags::CLOEXEC).map_err(io::Error::from);
    let waiting = std::iter::repeat_with(next).take(LAST_CLIENTS_MAX);
    let waiting =
        waiting.take_while(|next| next.as_ref().err().is_none_or(is_per_connection_error)).flatten();
    waiting.flat_map(L::register).collect()
}

fn is_per_connection_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset | io::ErrorKind::ConnectionRefused
    )
}

/// Waits up to `within` for the connections to finish, and then aborts the rest.
pub async fn finish(mut connections: JoinSet<()>, within: Duration, protocol: &'static str) {
    let all = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(within, all).await.is_err() {
        let left = connections.len();
        tracing::warn!(
            connections = left,
            protocol,
            "shutdown timed out: aborted the requests that were still in flight"
        );
        connections.shutdown().await;
    }
}

/// A helper for the tests of the HTTP and RESP listeners.
#[cfg(feature = "simulation")]
#[expect(clippy::unwrap_used, reason = "only tests call this")]
pub mod testing {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Returns the responses to clients that connect and send `request` before `serve` starts. `serve` must
    /// stop immediately.
    pub async fn responses_at_shutdown<S: Future<Output = io::Result<()>>>(
        request: &str,
        serve: impl FnOnce(TcpListener) -> S,
    ) -> Vec<String> {
        const CLIENTS: usize = 16;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut clients = Vec::new();
        for _ in 0..CLIENTS {
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            client.write_all(request.as_bytes()).await.unwrap();
            clients.push(client);
        }
        serve(listener).await.unwrap();
        let mut responses = Vec::new();
        for mut client in clients {
            let mut response = String::new();
            client.read_to_string(&mut response).await.unwrap();
            responses.push(response);
        }
        responses
    }
}

#[cfg(test)]
mod tests {
    use std::io::Seek as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn accept_errors_are_logged_once() {
        let mut log = tempfile::tempfile().unwrap();
        let lines = tracing_subscriber::fmt().with_writer(log.try_clone().unwrap()).finish();
        let _guard = tracing::subscriber::set_default(lines);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        // From here on every accept fails.
        rustix::net::shutdown(&listener, rustix::net::Shutdown::Both).unwrap();
        assert!(tokio::time::timeout(ACCEPT_RETRY * 100, accept(&listener, "test")).await.is_err());
        log.rewind().unwrap();
        let text = io::read_to_string(log).unwrap();
        assert_eq!(text.matches("cannot accept connections").count(), 1, "{text}");
    }
}
