//! The certificates with which a peer connection was opened. TLS checks them only in the handshake, so the
//! connection must watch for reloads itself.

use std::future::pending;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::sync::watch;

use super::identity::CurrentIdentity;
use super::rustls_config::{self, Role};
use super::{Identity, TlsStream};

/// The certificates of both ends of one peer connection.
#[derive(Debug)]
pub(crate) struct Session {
    /// This node's files at the time of the handshake.
    original: Arc<CurrentIdentity>,
    reloads: watch::Receiver<Arc<CurrentIdentity>>,
    peer_chain: Vec<CertificateDer<'static>>,
    peer_role: Role,
    opened_at: UnixTime,
}

impl Session {
    /// Runs a handshake, and returns its stream with its session.
    pub(crate) async fn open<E>(
        identity: &Identity,
        handshake: impl Future<Output = Result<Box<TlsStream>, E>>,
    ) -> Result<(Box<TlsStream>, Arc<Self>), E> {
        // Subscribe before the handshake. A reload during the handshake may come too late for it, so it
        // must count as a change after the handshake.
        let reloads = identity.current.subscribe();
        let original = identity.current();
        let stream = handshake.await?;

        let peer_chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        let peer_role = match *stream {
            TlsStream::Client(_) => Role::Server,
            TlsStream::Server(_) => Role::Client,
        };
        let session = Self { original, reloads, peer_chain, peer_role, opened_at: rustls_config::now() };
        Ok((stream, Arc::new(session)))
    }

    /// Returns the certificates that the other end has presented.
    pub(crate) fn peer_chain(&self) -> &[CertificateDer<'static>] {
        &self.peer_chain
    }

    /// Waits until this node has another certificate than the one that it has presented.
    pub(crate) async fn own_certificate_changed(&self) {
        self.reloaded(|current| current.chain != self.original.chain).await;
    }

    /// Waits until the CA file no longer has a CA for the other end's certificate.
    pub(crate) async fn distrusted(&self) {
        // The check uses the time of the handshake. Otherwise any change of the file would also close the
        // connections whose certificates have expired since, and which could not be opened again.
        self.reloaded(|current| {
            current.authorities != self.original.authorities
                && current.verify(&self.peer_chain, self.peer_role, self.opened_at).is_err()
        })
        .await;
    }

    async fn reloaded(&self, condition: impl Fn(&CurrentIdentity) -> bool) {
        let mut reloads = self.reloads.clone();
        let is_met = reloads.wait_for(|current| condition(current)).await.is_ok();
        if !is_met {
            pending::<()>().await;
        }
    }
}
