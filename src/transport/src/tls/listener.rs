//! Client listeners, with or without TLS, and the error sent to plaintext clients on a TLS port.

use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::{AcceptError, Identity, Port, Stream};
use crate::limits::{TLS_HANDSHAKE_TIMEOUT, TLS_LINGER_BYTES_MAX, TLS_LINGER_TIMEOUT};

/// The response to a plaintext HTTP client on a TLS port.
pub const HTTP_PLAINTEXT_ERROR: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nContent-Length: 36\r\n\
    Connection: close\r\n\r\nthis port speaks TLS: use https://\r\n";
/// The reply to a plaintext RESP client on a TLS port.
pub const RESP_PLAINTEXT_ERROR: &[u8] = b"-ERR this port speaks TLS (redis-cli --tls)\r\n";

/// A listener for clients, with its certificate.
#[derive(Debug)]
pub struct ClientListener {
    /// The listening socket.
    pub tcp: TcpListener,
    /// The certificate and key, or `None` for unencrypted connections.
    pub tls: Option<Arc<Identity>>,
}

impl ClientListener {
    /// Returns a listener at `tcp`. Clients speak TLS if there is a certificate, and plain text otherwise.
    pub fn new(tcp: TcpListener, tls: Option<Arc<Identity>>) -> Self {
        Self { tcp, tls }
    }
}

impl From<TcpListener> for ClientListener {
    fn from(tcp: TcpListener) -> Self {
        Self { tcp, tls: None }
    }
}

/// The step that each connection passes before its first request: the TLS handshake, if there is a
/// certificate.
#[derive(Debug, Clone)]
pub struct ClientAcceptor {
    /// The certificate, or `None` for plain text.
    pub tls: Option<Arc<Identity>>,
    /// The listener's name in the metrics.
    pub port: Port,
    /// The error sent to plaintext clients when TLS is required.
    pub plaintext_error: &'static [u8],
}

impl ClientAcceptor {
    /// Returns the stream of an accepted connection. Returns `None` if the handshake failed: then the
    /// connection is closed, and the failure logged and counted.
    pub async fn accept(&self, tcp: TcpStream) -> Option<Stream> {
        let Some(identity) = &self.tls else { return Some(Stream::Plain(tcp)) };
        match identity.accept(tcp, self.port, TLS_HANDSHAKE_TIMEOUT).await {
            Ok(stream) => Some(Stream::Tls(stream)),
            Err(AcceptError::Plain(tcp)) => {
                tracing::debug!(port = self.port.name(), "plaintext connection on a TLS port");
                refuse(tcp, self.plaintext_error).await;
                None
            }
            Err(AcceptError::Failed(error)) => {
                tracing::debug!(port = self.port.name(), %error, "TLS handshake failed");
                None
            }
        }
    }
}

/// Sends a client the reason for its rejection, then discards a limited amount of its input: closing a socket
/// with unread data could make the client lose the message.
async fn refuse(mut tcp: TcpStream, message: &[u8]) {
    let send_and_drain = async {
        tcp.write_all(message).await?;
        tcp.shutdown().await?;
        let mut discarded = [0; 1024];
        let mut left = TLS_LINGER_BYTES_MAX;
        while let read @ 1.. = tcp.read(&mut discarded).await? {
            left = left.saturating_sub(read);
            if left == 0 {
                break;
            }
        }
        std::io::Result::Ok(())
    };
    // A failure to send or drain is ignored: the client has disconnected or timed out.
    let _ = timeout(TLS_LINGER_TIMEOUT, send_and_drain).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_length_matches_body() {
        let text = std::str::from_utf8(HTTP_PLAINTEXT_ERROR).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.contains(&format!("Content-Length: {}\r\n", body.len())), "{text}");
    }
}
