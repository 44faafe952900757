//! Builds the rustls configurations. This is the only place that chooses protocol versions, verifiers and the
//! clock.

use std::sync::Arc;
use std::time::Duration;

use quorate_runtime::clock::wall_ms;
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, ServerConfig, WantsVerifier};

use super::peer_verifier::PeerVerifier;

/// A certificate with its intermediate ones, and its private key.
pub(super) struct CertAndKey {
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) key: PrivateKeyDer<'static>,
}

/// The wall clock, by which the expiry of certificates is checked.
#[derive(Debug)]
struct WallClock;

impl TimeProvider for WallClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(now())
    }
}

pub(super) fn now() -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_millis(wall_ms().as_ms()))
}

/// The end of a TLS connection that presents a certificate. A node has both roles.
#[derive(Debug, Clone, Copy)]
pub(super) enum Role {
    Client,
    Server,
}

/// Verifies the chain of a node as a handshake at the time `at` would, except for the host name.
pub(super) fn verify_node(
    chain: &[CertificateDer<'_>],
    role: Role,
    roots: &RootCertStore,
    at: UnixTime,
) -> Result<(), rustls::Error> {
    let (first, intermediates) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
    match role {
        Role::Client => {
            PeerVerifier(verifier(roots.clone())?).verify_client_cert(first, intermediates, at).map(drop)
        }
        Role::Server => {
            let first = ParsedCertificate::try_from(first)?;
            let algorithms = provider().signature_verification_algorithms.all;
            verify_server_cert_signed_by_trust_anchor(&first, roots, intermediates, at, algorithms)
        }
    }
}

/// Returns the default provider of the process, which an application that embeds a node may have installed,
/// or else `ring`. Without the feature `ring`, the features of the application's rustls decide.
#[expect(
    deprecated,
    reason = "the successor of `ring` is a long C build, and only `builder` reads the application's features"
)]
fn provider() -> Arc<CryptoProvider> {
    #[cfg(feature = "ring")]
    if CryptoProvider::get_default().is_none() {
        return Arc::new(rustls::crypto::ring::default_provider());
    }
    ClientConfig::builder().crypto_provider().clone()
}

fn server() -> Result<ConfigBuilder<ServerConfig, WantsVerifier>, rustls::Error> {
    ServerConfig::builder_with_details(provider(), Arc::new(WallClock)).with_safe_default_protocol_versions()
}

fn client() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>, rustls::Error> {
    ClientConfig::builder_with_details(provider(), Arc::new(WallClock)).with_safe_default_protocol_versions()
}

/// Returns the configuration for listeners for clients. If there are `roots`, clients must show a certificate
/// signed by one of them. Then sessions cannot be resumed either, because a session could outlive the
/// certificate with which it began.
pub(super) fn for_clients(
    own: CertAndKey,
    roots: Option<RootCertStore>,
) -> Result<ServerConfig, rustls::Error> {
    match roots {
        Some(roots) => mutual(own, verifier(roots)?),
        None => server()?.with_no_client_auth().with_single_cert(own.chain, own.key),
    }
}

/// Returns the configuration of the peer listener. Peers must present a node certificate signed by one of
/// `roots`. Session resumption is disabled, so every new connection is checked against the current CAs.
pub(super) fn for_peers(own: CertAndKey, roots: RootCertStore) -> Result<ServerConfig, rustls::Error> {
    mutual(own, Arc::new(PeerVerifier(verifier(roots)?)))
}

fn mutual(own: CertAndKey, verifier: Arc<dyn ClientCertVerifier>) -> Result<ServerConfig, rustls::Error> {
    let mut config = server()?.with_client_cert_verifier(verifier).with_single_cert(own.chain, own.key)?;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// Returns the client configuration. The server's certificate must be signed by one of `roots` and be valid
/// for the dialled name. `own` is presented if the server requests a certificate.
pub(super) fn for_dialling(
    own: Option<CertAndKey>,
    roots: RootCertStore,
) -> Result<ClientConfig, rustls::Error> {
    let builder = client()?.with_root_certificates(roots);
    let mut config = match own {
        Some(CertAndKey { chain, key }) => builder.with_client_auth_cert(chain, key)?,
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    Ok(config)
}

fn verifier(roots: RootCertStore) -> Result<Arc<dyn ClientCertVerifier>, rustls::Error> {
    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider())
        .build()
        .map_err(|error| rustls::Error::General(error.to_string()))
}
