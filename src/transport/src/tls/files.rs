//! Reads the TLS files. Whether their content is valid is checked when it is used.

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use quorate_config::TlsFiles;
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::TlsError;
use super::pem;
use crate::limits::TLS_FILE_BYTES_MAX;

/// The content of a certificate's files (certificate, private key and optional CAs) at the time they were
/// read.
#[derive(PartialEq, Eq)]
pub(super) struct Contents {
    cert: Vec<u8>,
    key: Vec<u8>,
    ca: Option<Vec<u8>>,
}

impl fmt::Debug for Contents {
    /// Shows nothing, because the content includes the private key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Contents").finish_non_exhaustive()
    }
}

impl Contents {
    /// Reads every file.
    ///
    /// # Errors
    /// A file cannot be read, or is larger than `TLS_FILE_BYTES_MAX`.
    pub(super) fn read(files: &TlsFiles) -> Result<Self, TlsError> {
        let ca = files.ca.as_deref().map(bytes).transpose()?;
        Ok(Self { cert: bytes(&files.cert)?, key: bytes(&files.key)?, ca })
    }

    /// Returns the certificate, followed by the intermediate ones.
    pub(super) fn chain(&self, files: &TlsFiles) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        certificates(&self.cert, &files.cert)
    }

    pub(super) fn key(&self, files: &TlsFiles) -> Result<PrivateKeyDer<'static>, TlsError> {
        pem::private_key(&self.key).map_err(|error| content(&files.key, error.to_string()))
    }

    /// Returns the certificates in the CA file, or none if there is no such file.
    pub(super) fn authorities(&self, files: &TlsFiles) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let (Some(ca), Some(path)) = (&self.ca, &files.ca) else { return Ok(Vec::new()) };
        certificates(ca, path)
    }

    pub(super) fn roots(&self, files: &TlsFiles) -> Result<Option<RootCertStore>, TlsError> {
        let (Some(ca), Some(path)) = (&self.ca, &files.ca) else { return Ok(None) };
        roots(ca, path).map(Some)
    }
}

pub(super) fn bytes(path: &Path) -> Result<Vec<u8>, TlsError> {
    let failed = |source| TlsError::Read { path: path.to_owned(), source };
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(failed)?;
    file.take(TLS_FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(failed)?;
    match bytes.len() as u64 > TLS_FILE_BYTES_MAX {
        true => Err(content(path, format!("larger than {TLS_FILE_BYTES_MAX} bytes"))),
        false => Ok(bytes),
    }
}

/// Returns the certificates in `file`. There is at least one.
fn certificates(file: &[u8], path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    pem::certificates(file).map_err(|error| content(path, error.to_string()))
}

/// Returns the CAs in `file`. There is at least one.
pub(super) fn roots(file: &[u8], path: &Path) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(file, path)? {
        let reason = |error| content(path, format!("invalid CA certificate: {error}"));
        roots.add(certificate).map_err(reason)?;
    }
    Ok(roots)
}

fn content(path: &Path, reason: String) -> TlsError {
    TlsError::Content { path: path.to_owned(), reason }
}
