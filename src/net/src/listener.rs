//! Helpers shared by all client TCP listeners: an accept loop that survives per-connection errors, and a
//! time-limited close.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinSet;

/// The pause after an accept that failed for lack of resources, such as file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// The maximum number of pending connections that are accepted while a listener closes, so that new clients
/// cannot keep it open.
const LAST_CLIENTS_MAX: usize = 4096;

/// Listens with the longest backlog that the system allows, so that clients which all connect at once need not retry.
///
/// # Errors
/// If the address cannot be bound.
pub fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    // The kernel lowers this to `net.core.somaxconn`.
    socket.listen(i32::MAX.unsigned_abs())
}

/// Sends an error to a client that is refused, if that is possible without waiting.
pub fn refuse(stream: &TcpStream, error: &[u8]) {
    // tokio would not write before it has polled the new socket.
    if let Err(error) = rustix::net::send(stream, error, rustix::net::SendFlags::NOSIGNAL) {
        tracing::debug!(%error, "failed to send the connection limit error to a client");
    }
}

/// Waits for the next connection. `protocol` names the listener in log messages.
pub async fn accept(listener: &TcpListener, protocol: &'static str) -> TcpStream {
    // The warning is logged once per call, because a call retries many times a second.
    let mut warned = false;
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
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
pub fn close(listener: TcpListener) -> Vec<TcpStream> {
    let Ok(listener) = listener.into_std() else { return Vec::new() };
    let waiting = listener.incoming().take(LAST_CLIENTS_MAX);
    let waiting =
        waiting.take_while(|next| next.as_ref().err().is_none_or(is_per_connection_error)).flatten();
    let streams =
        waiting.map(|stream| stream.set_nonblocking(true).and_then(|()| TcpStream::from_std(stream)));
    streams.flatten().collect()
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
