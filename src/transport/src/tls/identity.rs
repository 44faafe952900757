//! A TLS identity: the certificate in use for new handshakes, with hot reload.
//!
//! A node has one identity for clients and one for peers. `Identity::reload` reads the files again, and
//! switches to them only if they pass its checks, so that faulty files do not replace a working
//! certificate.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quorate_config::TlsFiles;
use quorate_runtime::clock::wall_ms;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, RootCertStore, ServerConfig};
use tokio::sync::watch;

use super::certificate::{Certificate, date};
use super::dialer::{Dialer, server_name};
use super::files::Contents;
use super::metrics::{Reload, TlsMetrics};
use super::rustls_config::Role;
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
pub(super) struct CurrentIdentity {
    contents: Contents,
    /// The certificate, followed by the intermediate ones.
    pub(super) chain: Vec<CertificateDer<'static>>,
    /// The certificates in the CA file.
    pub(super) authorities: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    server: Arc<ServerConfig>,
    /// The configuration for connections to peers. Certificates for clients have none.
    dialer: Option<Dialer>,
    certificate: Certificate,
}

/// A certificate in use.
#[derive(Debug)]
pub struct Identity {
    audience: Audience,
    files: TlsFiles,
    pub(super) current: watch::Sender<Arc<CurrentIdentity>>,
    /// Whether a reloaded certificate must pass the CA file.
    is_verified_at_reload: bool,
    /// Why peers would refuse the certificate in use. It is set if the check against the CA file failed at
    /// startup, and stays set until that check passes.
    unverified: Mutex<Option<String>>,
    /// Why the current TLS files were rejected. Kept so that the reason is logged only once.
    refused: Mutex<Option<String>>,
    /// The node's advertised peer address. It is set once the certificate in use is known to be valid for
    /// it, and every reloaded certificate must then be valid for it too.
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
        if current.certificate.not_after_s <= now_s() {
            tracing::error!(certificate = %files.cert.display(), "the certificate has expired; handshakes will fail");
        }

        Ok(Self {
            audience,
            files,
            current: watch::Sender::new(Arc::new(current)),
            is_verified_at_reload: false,
            unverified: Mutex::default(),
            refused: Mutex::default(),
            address: OnceLock::new(),
            metrics,
        })
    }

    /// Verifies the certificate against the CA file, now and at every reload. A failure now is only reported,
    /// because there are no working files to keep.
    pub(super) fn verified_for_peers(self) -> Self {
        let unverified = self.current().check_own_chain(&self.files).err().map(|error| error.to_string());
        Self { is_verified_at_reload: true, unverified: Mutex::new(unverified), ..self }
    }

    /// Checks that peers which connect to `address`, given as `host:port`, accept the certificate's names.
    /// After a success, a reload refuses any certificate that would fail this check.
    ///
    /// # Errors
    /// [`TlsError::WrongHost`] if the certificate is not valid for the host.
    pub fn require_address(&self, address: &str) -> Result<(), TlsError> {
        self.current().check_address(&self.files, address)?;
        self.address.get_or_init(|| address.to_owned());
        Ok(())
    }

    /// Loads files that have changed, and returns whether it did. If the files cannot be used, the old ones
    /// stay in use and the reason is logged once. Blocks while it reads.
    ///
    /// If this certificate for clients is also the one for peers, `peers` is that identity, and has just been
    /// reloaded. Its decision then applies to both.
    pub(super) fn reload(&self, peers: Option<&Self>) -> bool {
        let reloaded = self.try_reload(peers);
        let is_reloaded = reloaded == Ok(true);
        match reloaded {
            Ok(_) => *self.refused.lock() = None,
            Err(reason) => self.refuse(reason),
        }

        if is_reloaded {
            self.metrics.reloaded(self.audience, Reload::Used);
            let until = date(self.current().certificate.not_after_s);
            tracing::info!(certificate = self.audience.name(), until, "reloaded the certificate");
        }

        // Repeat a check that has failed. If the certificate was not valid yet, it may have become valid
        // without any change to the files.
        let mut unverified = self.unverified.lock();
        if unverified.is_some() {
            *unverified = self.current().check_own_chain(&self.files).err().map(|error| error.to_string());
        }
        is_reloaded
    }

    fn try_reload(&self, peers: Option<&Self>) -> Result<bool, String> {
        let Some(new) = self.read_changed().map_err(|error| error.to_string())? else { return Ok(false) };

        if let Some(peers) = peers {
            if let Some(reason) = peers.refusal() {
                return Err(reason);
            }
            // The file has changed again since it was verified. The next reload decides about it.
            if peers.current().chain != new.chain {
                return Ok(false);
            }
        }

        self.current.send_replace(Arc::new(new));
        Ok(true)
    }

    /// Reads and checks the files. Returns `None` if they are the ones in use.
    fn read_changed(&self) -> Result<Option<CurrentIdentity>, TlsError> {
        let contents = Contents::read(&self.files)?;
        if self.current().contents == contents {
            return Ok(None);
        }

        let new = CurrentIdentity::of(self.audience, &self.files, contents)?;
        let invalid = |reason| TlsError::Content { path: self.files.cert.clone(), reason };
        if new.certificate.not_after_s <= now_s() {
            return Err(invalid("it has expired already".to_owned()));
        }
        if new.certificate.not_before_s > now_s() {
            return Err(invalid(format!("it is not valid before {}", date(new.certificate.not_before_s))));
        }
        if let Some(address) = self.address.get() {
            new.check_address(&self.files, address)?;
        }

        // If the files in use have never passed this check, there are no working ones to keep. A refusal
        // would only prevent the renewal of a certificate that clients accept.
        if self.is_verified_at_reload && self.unverified().is_none() {
            new.check_own_chain(&self.files)?;
        }
        Ok(Some(new))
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

    /// Returns why the last reload has refused the files, if it has.
    pub(super) fn refusal(&self) -> Option<String> {
        self.refused.lock().clone()
    }

    /// Returns why peers would refuse the certificate in use, if it was loaded in spite of that.
    pub(super) fn unverified(&self) -> Option<String> {
        self.unverified.lock().clone()
    }

    /// Returns whether both identities read their certificate from the same file.
    pub(super) fn shares_certificate_with(&self, other: &Self) -> bool {
        self.files.cert == other.files.cert
    }

    pub(super) fn current(&self) -> Arc<CurrentIdentity> {
        self.current.borrow().clone()
    }

    pub(super) fn server(&self) -> Arc<ServerConfig> {
        self.current().server.clone()
    }

    /// Returns the configuration for the dialling end of the next handshake, or `None` if this certificate is
    /// for clients.
    pub(crate) fn dialer(&self) -> Option<Dialer> {
        self.current().dialer.clone()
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
        let chain = contents.chain(files)?;
        let invalid = |reason| TlsError::Content { path: files.cert.clone(), reason };
        let certificate = Certificate::of(&chain[0]).map_err(|error| invalid(error.to_string()))?;
        let roots = contents.roots(files)?;
        let (server, dialer) = match (audience, roots.clone()) {
            (Audience::Clients, roots) => {
                (rustls_config::for_clients(own()?, roots).map_err(unusable)?, None)
            }
            (Audience::Peers, None) => return Err(TlsError::NoCa(files.cert.clone())),
            (Audience::Peers, Some(roots)) => {
                let dialling = rustls_config::for_dialling(Some(own()?), roots.clone()).map_err(unusable)?;
                (rustls_config::for_peers(own()?, roots).map_err(unusable)?, Some(Dialer::new(dialling)))
            }
        };

        let authorities = contents.authorities(files)?;
        let roots = roots.unwrap_or_else(RootCertStore::empty);
        Ok(Self { contents, chain, authorities, roots, server: Arc::new(server), dialer, certificate })
    }

    /// Verifies the chain of a node against the CA file, as of the time `at`.
    pub(super) fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        role: Role,
        at: UnixTime,
    ) -> Result<(), rustls::Error> {
        rustls_config::verify_node(chain, role, &self.roots, at)
    }

    /// Checks that a peer with the same CA file would accept this certificate, in both directions.
    fn check_own_chain(&self, files: &TlsFiles) -> Result<(), TlsError> {
        let ca = files.ca.as_ref().ok_or_else(|| TlsError::NoCa(files.cert.clone()))?;
        for role in [Role::Server, Role::Client] {
            if let Err(error) = self.verify(&self.chain, role, rustls_config::now()) {
                let reason = explain(&error);
                return Err(TlsError::Unverified { path: files.cert.clone(), ca: ca.clone(), reason });
            }
        }
        Ok(())
    }

    fn check_address(&self, files: &TlsFiles, address: &str) -> Result<(), TlsError> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let parsed = ParsedCertificate::try_from(&self.chain[0])
            .map_err(|source| TlsError::Unusable { path: files.cert.clone(), source })?;
        if server_name(host).is_ok_and(|name| verify_server_name(&parsed, &name).is_ok()) {
            return Ok(());
        }

        let names = self.certificate.names.clone();
        Err(TlsError::WrongHost { path: files.cert.clone(), address: address.to_owned(), names })
    }
}

/// Describes a failed verification in a text that does not change. The text of rustls can contain the
/// present time, so the same problem would look new, and be logged and counted again, at every reload.
fn explain(error: &rustls::Error) -> String {
    use CertificateError as E;
    let rustls::Error::InvalidCertificate(error) = error else { return error.to_string() };
    match error {
        E::UnknownIssuer | E::BadSignature => {
            "no CA in that file has signed it, or an intermediate certificate is missing".to_owned()
        }
        E::Expired | E::ExpiredContext { .. } => "it or an intermediate certificate has expired".to_owned(),
        E::NotValidYet | E::NotValidYetContext { .. } => {
            "it or an intermediate certificate is not valid yet".to_owned()
        }
        E::InvalidPurpose | E::InvalidPurposeContext { .. } => {
            "it must allow both server and client authentication".to_owned()
        }
        other => other.to_string(),
    }
}

fn now_s() -> i64 {
    i64::try_from(wall_ms().as_ms() / 1000).unwrap_or(i64::MAX)
}
