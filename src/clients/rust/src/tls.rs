//! TLS configurations from PEM files and the system's CAs.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use rustls::client::WantsClientCert;
use rustls::crypto::CryptoProvider;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore};

use crate::ClientError;
use crate::pem::{self, PemError};

/// Returns a configuration for [`ClientOptions::tls`](crate::ClientOptions::tls). It trusts the CAs in
/// `ca_file`, or else the system's. `cert_and_key` names the files of a client certificate and its private
/// key, for nodes that require one. All files are in PEM format.
///
/// # Errors
/// [`ClientError::Invalid`] if a file cannot be read or used.
pub fn tls_from_files(
    ca_file: Option<&Path>,
    cert_and_key: Option<(&Path, &Path)>,
) -> Result<Arc<ClientConfig>, ClientError> {
    let mut roots = RootCertStore::empty();
    match ca_file {
        Some(path) => {
            for certificate in read(path, pem::certificates)? {
                roots.add(certificate).map_err(|error| unusable(path, &error))?;
            }
        }
        None => roots = system_roots(),
    }

    let Some((cert_file, key_file)) = cert_and_key else {
        return Ok(Arc::new(trusting(roots).with_no_client_auth()));
    };
    let key = read(key_file, pem::private_key)?;
    let config = trusting(roots).with_client_auth_cert(read(cert_file, pem::certificates)?, key);
    config.map(Arc::new).map_err(|error| unusable(key_file, &error))
}

pub(crate) fn trusting(roots: RootCertStore) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("a provider supports TLS 1.2 or 1.3")
        .with_root_certificates(roots)
}

/// Returns the provider that the [crate's documentation](crate#cryptography) describes.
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

pub(crate) fn system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}

fn read<T>(path: &Path, parse: fn(&[u8]) -> Result<T, PemError>) -> Result<T, ClientError> {
    let file = std::fs::read(path).map_err(|error| unusable(path, &error))?;
    parse(&file).map_err(|error| unusable(path, &error))
}

fn unusable(path: &Path, reason: &dyn fmt::Display) -> ClientError {
    ClientError::Invalid(format!("the TLS file {} cannot be used: {reason}", path.display()))
}
