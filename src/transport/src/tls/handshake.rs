//! TLS handshakes, inbound and outbound, with metrics. Inbound handshakes have a timeout and detect
//! plaintext clients. The caller limits the time of an outbound one.

use std::io;
use std::time::Duration;

use rustls::{AlertDescription, CertificateError};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use super::metrics::{Port, Reason};
use super::{Identity, TlsStream};

/// The first byte of every TLS connection: the type of a record that holds a handshake (RFC 8446 section
/// 5.1).
const HANDSHAKE: u8 = 0x16;

/// The reason why there is no TLS stream.
#[derive(Debug)]
pub(crate) enum AcceptError {
    /// The other end speaks plain text. Nothing was read from the connection yet.
    Plain(TcpStream),
    Failed(io::Error),
}

impl Identity {
    /// Does the handshake with a client or peer that connected to `port`, in at most `within`, and counts the
    /// result.
    pub(crate) async fn accept(
        &self,
        tcp: TcpStream,
        port: Port,
        within: Duration,
    ) -> Result<Box<TlsStream>, AcceptError> {
        match tokio::time::timeout(within, self.handshake(tcp)).await {
            Ok(Ok(stream)) => {
                self.metrics.done(port);
                Ok(stream)
            }
            Ok(Err(AcceptError::Plain(tcp))) => {
                self.metrics.failed(port, Reason::Plaintext);
                Err(AcceptError::Plain(tcp))
            }
            Ok(Err(AcceptError::Failed(error))) => {
                self.metrics.failed(port, Reason::of(&error));
                Err(AcceptError::Failed(error))
            }
            Err(_) => {
                self.metrics.failed(port, Reason::Timeout);
                Err(AcceptError::Failed(io::Error::new(io::ErrorKind::TimedOut, "TLS handshake timed out")))
            }
        }
    }

    async fn handshake(&self, tcp: TcpStream) -> Result<Box<TlsStream>, AcceptError> {
        let mut first = [0];
        let peeked = tcp.peek(&mut first).await.map_err(AcceptError::Failed)?;
        if peeked == 1 && first[0] != HANDSHAKE {
            return Err(AcceptError::Plain(tcp));
        }
        let accepted = TlsAcceptor::from(self.server()).accept(tcp).await.map_err(AcceptError::Failed)?;
        Ok(Box::new(TlsStream::Server(accepted)))
    }

    /// Does the handshake with the peer at the other end of `tcp`, which must be `host`, and counts the
    /// result.
    ///
    /// # Errors
    /// The peer is not `host` or does not speak TLS, or this certificate is not for peers.
    pub(crate) async fn dial(&self, tcp: TcpStream, host: &str) -> io::Result<Box<TlsStream>> {
        let dialer = self.dialer().ok_or_else(|| {
            io::Error::other("cannot connect to a peer: this TLS certificate is configured for clients only")
        })?;
        let dialled = dialer.dial(tcp, host).await;
        match &dialled {
            Ok(_) => self.metrics.done(Port::Dial),
            Err(error) => self.metrics.failed(Port::Dial, Reason::of(error)),
        }
        dialled.map_err(explain_dial_error)
    }
}

/// Returns whether a connection has failed because one of its ends does not know the CA of the other's
/// certificate. A CA that has the name of a known one, but another key, causes a bad signature.
pub(crate) fn is_unknown_ca(error: &io::Error) -> bool {
    use rustls::Error::{AlertReceived, InvalidCertificate};

    matches!(
        error.get_ref().and_then(|cause| cause.downcast_ref()),
        Some(
            InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)
                | AlertReceived(AlertDescription::UnknownCA | AlertDescription::DecryptError)
        )
    )
}

/// Adds the probable cause to an error of the handshake with a peer, if that peer has not responded in TLS.
fn explain_dial_error(error: io::Error) -> io::Error {
    const REMEDY: &str = "check that this is a peer port, and that all nodes have the same TLS settings";

    if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) {
        let detail = format!(
            "the peer closed the connection during the TLS handshake; unless it is stopping, {REMEDY}"
        );
        return io::Error::new(io::ErrorKind::ConnectionAborted, detail);
    }

    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    if matches!(cause, Some(rustls::Error::InvalidMessage(_))) {
        return io::Error::new(error.kind(), format!("the peer's response is not TLS; {REMEDY}"));
    }

    // The caller recognises an unknown CA by the type of the cause, and explains it.
    if is_unknown_ca(&error) {
        return error;
    }
    io::Error::new(error.kind(), format!("TLS: {error}"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_config::TlsFiles;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::time::Instant;

    use super::super::identity::Audience;
    use super::*;
    use crate::limits::TLS_HANDSHAKE_TIMEOUT;
    use crate::tls::ca::{CertificateAuthority, CertificatePurpose, Validity};
    use crate::tls::{ClientAcceptor, RESP_PLAINTEXT_ERROR};

    fn identity() -> Arc<Identity> {
        let dir = tempfile::tempdir().unwrap();
        let valid = Validity { not_before_s: 0, not_after_s: 4_000_000_000 };
        let issued = CertificateAuthority::new("CA", valid)
            .unwrap()
            .issue("n", &[], CertificatePurpose::Node, valid)
            .unwrap();
        let [cert, key] = ["cert", "key"].map(|name| dir.path().join(name));
        std::fs::write(&cert, issued.certificate).unwrap();
        std::fs::write(&key, issued.key).unwrap();
        let files = TlsFiles { cert, key, ca: None };
        Arc::new(Identity::load(Audience::Clients, files, Arc::default()).unwrap())
    }

    /// The clock is paused, so time moves on as soon as every task waits.
    #[tokio::test(start_paused = true)]
    async fn stalled_handshake_times_out() {
        let identity = identity();
        let acceptor = ClientAcceptor {
            tls: Some(identity.clone()),
            port: Port::Resp,
            plaintext_error: RESP_PLAINTEXT_ERROR,
        };

        // The client sends nothing, or only the header of a TLS handshake record.
        for prefix in [&b""[..], b"\x16\x03\x01\x02\x00"] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            client.write_all(prefix).await.unwrap();
            let (tcp, _) = listener.accept().await.unwrap();
            let began = Instant::now();
            assert!(acceptor.accept(tcp).await.is_none());
            assert!((TLS_HANDSHAKE_TIMEOUT..2 * TLS_HANDSHAKE_TIMEOUT).contains(&began.elapsed()));
            assert_eq!(client.read(&mut [0; 1]).await.unwrap_or(0), 0);
        }
        let text = identity.metrics.text(&[(Audience::Clients, 0)]);
        assert!(text.contains("failed_total{listener=\"resp\",reason=\"timeout\"} 2\n"), "{text}");
    }
}
