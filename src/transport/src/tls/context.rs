//! The TLS state of a process: its certificate for clients, its certificate for peers, and the metrics of
//! both.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_config::Config;
use quorate_primitives::time::UnixTime;

use super::identity::Audience;
use super::metrics::TlsMetrics;
use super::{Identity, TlsError, expiry};

/// The certificates of one node. It is cheap to clone. The default has none.
#[derive(Debug, Clone, Default)]
pub struct Security {
    clients: Option<Arc<Identity>>,
    peers: Option<Arc<Identity>>,
    /// When the chain of each certificate in use expires, in s since 1970.
    expiries: Arc<Mutex<Vec<(Audience, i64)>>>,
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
        let load = |audience, files| {
            // Without a peer port, only clients ever see the certificate.
            let is_for_peers = audience == Audience::Peers && config.accepts_peers;
            let identity = Identity::load(audience, files, metrics.clone())?;
            Ok::<_, TlsError>(Arc::new(if is_for_peers { identity.verified_for_peers() } else { identity }))
        };
        let clients = config.client_tls().map(|files| load(Audience::Clients, files)).transpose()?;
        let peers = config.peer_tls().map(|files| load(Audience::Peers, files)).transpose()?;

        let security = Self { clients, peers, expiries: Arc::default(), metrics };
        security.update_expiries();
        for problem in security.problems() {
            tracing::error!(problem, "cannot verify this node's TLS certificate");
        }
        Ok(security)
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

    /// Loads files that have changed. If they cannot be used, the old ones stay in use, and
    /// [`Self::problems`] gives the reason. Blocks while it reads.
    pub fn reload(&self) {
        let mut has_changed = self.peers.as_ref().is_some_and(|peers| peers.reload(None));
        if let Some(clients) = &self.clients {
            let peers = self.peers.as_deref();
            has_changed |= clients.reload(peers.filter(|peers| peers.shares_certificate_with(clients)));
        }

        if has_changed {
            self.update_expiries();
        }
    }

    fn update_expiries(&self) {
        let mut expiries = self.expiries.lock();
        expiries.clear();

        let peer_files = self.peers.as_ref().map(|peers| peers.current());
        if let Some(clients) = &self.clients {
            // The root of the certificate for clients is often only in the CA file for peers.
            let files = clients.current();
            let mut authorities = files.authorities.clone();
            authorities.extend(peer_files.iter().flat_map(|files| files.authorities.clone()));
            expiries.push((Audience::Clients, expiry::of_chain(&files.chain, &authorities)));
        }
        if let Some(files) = peer_files {
            expiries.push((Audience::Peers, expiry::of_chain(&files.chain, &files.authorities)));
        }
    }

    /// Returns the earliest expiry of the certificates in use and of the CAs that they depend on.
    pub fn expires_ms(&self) -> Option<UnixTime> {
        let first_s = self.expiries.lock().iter().map(|(_, at_s)| *at_s).min()?;
        Some(UnixTime::from_ms(u64::try_from(first_s).unwrap_or(0).saturating_mul(1000)))
    }

    /// Describes the changed files that were refused, and a certificate in use that peers would refuse.
    pub fn problems(&self) -> Vec<String> {
        let peers = self.peers.as_ref();
        let mut problems = Vec::from_iter(peers.and_then(|peers| peers.unverified()));
        for identity in peers.into_iter().chain(&self.clients) {
            if let Some(reason) = identity.refusal() {
                problems.push(format!("a reload was refused, so the previous files stay in use: {reason}"));
            }
        }

        problems.dedup();
        problems
    }

    /// Returns the metrics as Prometheus text.
    pub fn metrics(&self) -> String {
        self.metrics.text(&self.expiries.lock())
    }
}
