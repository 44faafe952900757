//! The TLS state of a process: its certificate for clients, its certificate for peers, and the metrics of
//! both.

use std::sync::Arc;

use quorate_config::Config;

use super::identity::Audience;
use super::metrics::TlsMetrics;
use super::{Identity, TlsError};

/// The certificates of one node. It is cheap to clone. The default has none.
#[derive(Debug, Clone, Default)]
pub struct Security {
    clients: Option<Arc<Identity>>,
    peers: Option<Arc<Identity>>,
    metrics: Arc<TlsMetrics>,
}

impl Security {
    /// Reads the files that `config` names, if there are any.
    ///
    /// # Errors
    ///
    /// [`TlsError::Read`] if a file cannot be read, [`TlsError::Content`] if its content is invalid, and
    /// [`TlsError::Unusable`] if rustls rejects the certificate or key. [`TlsError::NoCa`] if peer TLS has no
    /// CA file.
    pub fn load(config: &Config) -> Result<Self, TlsError> {
        let metrics = Arc::<TlsMetrics>::default();
        let load = |audience, files| Identity::load(audience, files, metrics.clone()).map(Arc::new);
        let clients = config.client_tls().map(|files| load(Audience::Clients, files)).transpose()?;
        let peers = config.peer_tls().map(|files| load(Audience::Peers, files)).transpose()?;
        Ok(Self { clients, peers, metrics })
    }

    /// Returns the certificate for clients, or `None` if clients use plain text.
    pub fn clients(&self) -> Option<Arc<Identity>> {
        self.clients.clone()
    }

    /// Returns the certificate for peers, or `None` if peers use plain text.
    pub fn peers(&self) -> Option<Arc<Identity>> {
        self.peers.clone()
    }

    /// Returns whether there is any certificate.
    pub fn is_enabled(&self) -> bool {
        self.clients.is_some() || self.peers.is_some()
    }

    /// Loads files that have changed ([`Identity::reload`]). Blocks while it reads.
    pub fn reload(&self) {
        for identity in self.clients.iter().chain(&self.peers) {
            identity.reload();
        }
    }

    /// Returns the time at which the first certificate in use expires, in ms since 1970.
    pub fn expires_ms(&self) -> Option<u64> {
        let both = self.clients.iter().chain(&self.peers);
        let first_s = both.map(|identity| identity.not_after_s()).min()?;
        Some(u64::try_from(first_s).unwrap_or(0).saturating_mul(1000))
    }

    /// Returns the metrics as Prometheus text.
    pub fn metrics(&self) -> String {
        let clients = self.clients.iter().map(|identity| (Audience::Clients, identity.not_after_s()));
        let peers = self.peers.iter().map(|identity| (Audience::Peers, identity.not_after_s()));
        self.metrics.text(&clients.chain(peers).collect::<Vec<_>>())
    }
}
