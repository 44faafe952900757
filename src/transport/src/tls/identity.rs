//! A TLS identity: the certificate in use for new handshakes, with hot reload.

use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};
use quorate_config::TlsFiles;
use quorate_runtime::clock::wall_ms;
use rustls::ServerConfig;
use rustls::client::verify_server_name;
use rustls::server::ParsedCertificate;

use super::certificate::Certificate;
use super::dialer::{Dialer, server_name};
use super::files::Contents;
use super::metrics::{Reload, TlsMetrics};
use super::{TlsError, rustls_config};

/// The parties to which a certificate is presented: clients or peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Audience {
    /// Clients of HTTP and of the Redis protocol.
    Clients,
    /// The other nodes, in both directions.
    Peers,
}

impl Audience {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Clients => "client",
            Self::Peers => "peer",
        }
    }
}

/// The content of the TLS files, and the rustls configurations built from it.
#[derive(Debug)]
struct CurrentIdentity {
    contents: Contents,
    server: Arc<ServerConfig>,
    /// The configuration for connections to peers. Certificates for clients have none.
    dialer: Option<Dialer>,
    not_after_s: i64,
}

/// A certificate in use.
#[derive(Debug)]
pub struct Identity {
    audience: Audience,
    files: TlsFiles,
    current: RwLock<Arc<CurrentIdentity>>,
    /// Why the current TLS files were rejected. Kept so that the reason is logged only once.
    refused: Mutex<Option<String>>,
    /// The address for which every reloaded certificate must be valid, once the one in use is.
    address: OnceLock<String>,
    pub(super) metrics: Arc<TlsMetrics>,
}

impl Identity {
    /// Loads an identity from its TLS files.
    ///
    /// # Errors
    /// A file cannot be read, or the files do not match.
    pub(super) fn load(
        audience: Audience,
        files: TlsFiles,
        metrics: Arc<TlsMetrics>,
    ) -> Result<Self, TlsError> {
        let current = CurrentIdentity::of(audience, &files, Contents::read(&files)?)?;
        if current.not_after_s <= now_s() {
            tracing::error!(certificate = %files.cert.display(), "the certificate has expired; handshakes will fail");
        }
        let current = RwLock::new(Arc::new(current));
        Ok(Self { audience, files, current, refused: Mutex::default(), address: OnceLock::new(), metrics })
    }

    /// Checks that peers which connect to `address`, given as `host:port`, accept the certificate's names.
    /// After a success, a reload refuses any certificate that would fail this check.
    ///
    /// # Errors
    /// [`TlsError::WrongHost`] if the certificate is not valid for the host.
    pub fn require_address(&self, address: &str) -> Result<(), TlsError> {
        self.current.read().check_address(&self.files, address)?;
        self.address.get_or_init(|| address.to_owned());
        Ok(())
    }

    /// Loads files that have changed. New handshakes use them, and existing connections stay as they are. If
    /// the files cannot be used, the old certificate stays in use and the reason is logged once. Blocks while
    /// it reads.
    pub fn reload(&self) {
        match self.try_reload() {
            Ok(false) => *self.refused.lock() = None,
            Ok(true) => {
                *self.refused.lock() = None;
                self.metrics.reloaded(self.audience, Reload::Used);
                let until = crate::tls::certificate::date(self.not_after_s());
                tracing::info!(certificate = self.audience.name(), until, "reloaded the certificate");
            }
            Err(error) => self.refuse(error.to_string()),
        }
    }

    fn try_reload(&self) -> Result<bool, TlsError> {
        let contents = Contents::read(&self.files)?;
        if self.current.read().contents == contents {
            return Ok(false);
        }
        let new = CurrentIdentity::of(self.audience, &self.files, contents)?;
        if new.not_after_s <= now_s() {
            let reason = "it has expired already".to_owned();
            return Err(TlsError::Content { path: self.files.cert.clone(), reason });
        }
        if let Some(address) = self.address.get() {
            new.check_address(&self.files, address)?;
        }

        *self.current.write() = Arc::new(new);
        Ok(true)
    }

    fn refuse(&self, reason: String) {
        let mut refused = self.refused.lock();
        if refused.as_ref() == Some(&reason) {
            return;
        }
        self.metrics.reloaded(self.audience, Reload::Refused);
        tracing::error!(
            certificate = self.audience.name(),
            reason,
            "cannot load the changed TLS certificate; the previous one stays in use"
        );
        *refused = Some(reason);
    }

    /// Returns the time at which the certificate in use expires, in s since 1970.
    pub fn not_after_s(&self) -> i64 {
        self.current.read().not_after_s
    }

    pub(super) fn server(&self) -> Arc<ServerConfig> {
        self.current.read().server.clone()
    }

    /// Returns the configuration for the dialling end of the next handshake, or `None` if this certificate is
    /// for clients.
    pub(crate) fn dialer(&self) -> Option<Dialer> {
        self.current.read().dialer.clone()
    }
}

impl CurrentIdentity {
    fn of(audience: Audience, files: &TlsFiles, contents: Contents) -> Result<Self, TlsError> {
        let unusable = |source| TlsError::Unusable { path: files.cert.clone(), source };
        let own = || {
            Ok::<_, TlsError>(rustls_config::CertAndKey {
                chain: contents.chain(files)?,
                key: contents.key(files)?,
            })
        };
        let first = &contents.chain(files)?[0];
        let invalid = |reason| TlsError::Content { path: files.cert.clone(), reason };
        let not_after_s = Certificate::of(first).map_err(|error| invalid(error.to_string()))?.not_after_s;
        let roots = contents.roots(files)?;
        let (server, dialer) = match (audience, roots) {
            (Audience::Clients, roots) => {
                (rustls_config::for_clients(own()?, roots).map_err(unusable)?, None)
            }
            (Audience::Peers, None) => return Err(TlsError::NoCa(files.cert.clone())),
            (Audience::Peers, Some(roots)) => {
                let dialling = rustls_config::for_dialling(Some(own()?), roots.clone()).map_err(unusable)?;
                (rustls_config::for_peers(own()?, roots).map_err(unusable)?, Some(Dialer::new(dialling)))
            }
        };
        Ok(Self { contents, server: Arc::new(server), dialer, not_after_s })
    }

    fn check_address(&self, files: &TlsFiles, address: &str) -> Result<(), TlsError> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let first = &self.contents.chain(files)?[0];
        let parsed = ParsedCertificate::try_from(first)
            .map_err(|source| TlsError::Unusable { path: files.cert.clone(), source })?;
        if server_name(host).is_ok_and(|name| verify_server_name(&parsed, &name).is_ok()) {
            return Ok(());
        }

        let names = Certificate::of(first).map(|certificate| certificate.names).unwrap_or_default();
        Err(TlsError::WrongHost { path: files.cert.clone(), address: address.to_owned(), names })
    }
}

fn now_s() -> i64 {
    i64::try_from(wall_ms() / 1000).unwrap_or(i64::MAX)
}
