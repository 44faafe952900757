//! The common part of all TCP listeners for clients: accepts connections despite the errors of single
//! clients, and closes within a time limit.

use std::io;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// The pause after an accept that failed for lack of resources, such as file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// The most clients that are still accepted while a listener closes. New clients cannot keep it open.
const LAST_CLIENTS_MAX: usize = 4096;

/// Waits for the next connection. `protocol` is its name in the log.
pub async fn accept(listener: &TcpListener, protocol: &'static str) -> TcpStream {
    // The warning is logged once per call, because a call retries many times a second.
    let mut said = false;
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            Err(error) if of_one_connection(&error) => {
                tracing::debug!(%error, protocol, "client left early");
            }
            Err(error) => {
                if !std::mem::replace(&mut said, true) {
                    tracing::warn!(%error, protocol, "cannot accept connections");
                }
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

/// Closes the listener and returns the clients that had connected by then, up to `LAST_CLIENTS_MAX`. They may
/// have sent requests that need an answer, and the system would reset their connections.
pub fn close(listener: TcpListener) -> Vec<TcpStream> {
    let Ok(listener) = listener.into_std() else { return Vec::new() };
    let waiting = listener.incoming().take(LAST_CLIENTS_MAX);
    let waiting = waiting.take_while(|next| next.as_ref().err().is_none_or(of_one_connection)).flatten();
    let streams =
        waiting.map(|stream| stream.set_nonblocking(true).and_then(|()| TcpStream::from_std(stream)));
    streams.flatten().collect()
}

/// Returns whether an accept failed only because of the client that was connecting.
fn of_one_connection(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset | io::ErrorKind::ConnectionRefused
    )
}

/// Waits for the connections to end, at most `within`, and then cuts off the others.
pub async fn finish(mut connections: JoinSet<()>, within: Duration, protocol: &'static str) {
    let all = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(within, all).await.is_err() {
        let left = connections.len();
        tracing::warn!(connections = left, protocol, "cut off requests that did not finish in time");
        connections.shutdown().await;
    }
}

/// A helper for the tests of the HTTP and RESP listeners.
#[cfg(feature = "simulation")]
#[expect(clippy::unwrap_used, reason = "only tests call this")]
pub mod testing {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Returns the answers to clients that connected and sent `request` before `serve` begins. `serve` must
    /// stop at once.
    pub async fn answers_at_the_end<S: Future<Output = io::Result<()>>>(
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
        let mut answers = Vec::new();
        for mut client in clients {
            let mut answer = String::new();
            client.read_to_string(&mut answer).await.unwrap();
            answers.push(answer);
        }
        answers
    }
}

#[cfg(test)]
mod tests {
    use std::io::Seek as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_listener_that_cannot_accept_says_so_once() {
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
