//! Listeners for clients, with or without TLS, and the answer to clients that speak plain text to a TLS port.

use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::{Identity, NotTls, Port, Stream};
use quorate_common::limits::{TLS_HANDSHAKE_TIMEOUT, TLS_LINGER_BYTES_MAX, TLS_LINGER_TIMEOUT};

/// The answer to HTTP clients that speak plain text to a TLS port.
pub const HTTP_SAYS: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nContent-Length: 36\r\n\
    Connection: close\r\n\r\nthis port speaks TLS: use https://\r\n";
/// The answer to clients of the Redis protocol that speak plain text to a TLS port.
pub const RESP_SAYS: &[u8] = b"-ERR this port speaks TLS (redis-cli --tls)\r\n";

/// A listener for clients, with its certificate.
#[derive(Debug)]
pub struct ClientListener {
    pub tcp: TcpListener,
    pub tls: Option<Arc<Identity>>,
}

impl ClientListener {
    /// Returns a listener at `tcp`. Clients speak TLS if there is a certificate, and plain text otherwise.
    pub fn new(tcp: TcpListener, tls: Option<Arc<Identity>>) -> Self {
        Self { tcp, tls }
    }
}

impl From<TcpListener> for ClientListener {
    /// Returns a listener for plain text.
    fn from(tcp: TcpListener) -> Self {
        Self { tcp, tls: None }
    }
}

/// The step that each connection passes before its first request: the TLS handshake, if there is a
/// certificate.
#[derive(Debug, Clone)]
pub struct Door {
    /// The certificate, or `None` for plain text.
    pub tls: Option<Arc<Identity>>,
    /// The listener's name in the metrics.
    pub port: Port,
    /// The answer to clients that speak plain text when TLS is required.
    pub says: &'static [u8],
}

impl Door {
    /// Returns the stream of an accepted connection. Returns `None` if the handshake failed: then the
    /// connection is closed, and the failure logged and counted.
    pub async fn pass(&self, tcp: TcpStream) -> Option<Stream> {
        let Some(identity) = &self.tls else { return Some(Stream::Plain(tcp)) };
        match identity.accept(tcp, self.port, TLS_HANDSHAKE_TIMEOUT).await {
            Ok(stream) => Some(Stream::Tls(stream)),
            Err(NotTls::Plain(tcp)) => {
                tracing::debug!(port = self.port.name(), "plain text at a port that speaks TLS");
                refuse(tcp, self.says).await;
                None
            }
            Err(NotTls::Failed(error)) => {
                tracing::debug!(port = self.port.name(), %error, "TLS handshake failed");
                None
            }
        }
    }
}

/// Sends a client the reason why it is refused. Then reads and discards what the client sends, within bounds:
/// closing a connection with unread data would make the client lose the answer.
async fn refuse(mut tcp: TcpStream, says: &[u8]) {
    let tell = async {
        tcp.write_all(says).await?;
        tcp.shutdown().await?;
        let mut thrown = [0; 1024];
        let mut left = TLS_LINGER_BYTES_MAX;
        while let read @ 1.. = tcp.read(&mut thrown).await? {
            left = left.saturating_sub(read);
            if left == 0 {
                break;
            }
        }
        std::io::Result::Ok(())
    };
    // The result does not matter: either the client has left, or its time is up.
    let _ = timeout(TLS_LINGER_TIMEOUT, tell).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_length_told_is_that_of_the_text() {
        let text = std::str::from_utf8(HTTP_SAYS).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.contains(&format!("Content-Length: {}\r\n", body.len())), "{text}");
    }
}
