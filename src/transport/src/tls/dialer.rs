//! Outbound TLS: connects to a host and accepts only a certificate that is valid for it.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quorate_config::TlsFiles;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::files::{Contents, bytes, roots};
use super::{TlsError, TlsStream, rustls_config};

/// Opens TLS connections. It is cheap to clone.
#[derive(Debug, Clone)]
pub struct Dialer {
    config: Arc<ClientConfig>,
}

impl Dialer {
    pub(super) fn new(config: ClientConfig) -> Self {
        Self { config: Arc::new(config) }
    }

    /// Returns a dialer that trusts the CAs in the file `ca`. `own` names the certificate and key files to
    /// present to servers that request a client certificate.
    ///
    /// # Errors
    ///
    /// [`TlsError::Read`] if a file cannot be read, [`TlsError::Content`] if its content is invalid, and
    /// [`TlsError::Unusable`] if rustls rejects the certificate or key.
    pub fn from_files(ca: &Path, own: Option<(&Path, &Path)>) -> Result<Self, TlsError> {
        let roots = roots(&bytes(ca)?, ca)?;
        let own = own.map(|(cert, key)| {
            let files = TlsFiles { cert: cert.to_owned(), key: key.to_owned(), ca: None };
            let contents = Contents::read(&files)?;
            Ok(rustls_config::CertAndKey { chain: contents.chain(&files)?, key: contents.key(&files)? })
        });
        let path = ca.to_owned();
        let config = rustls_config::for_dialling(own.transpose()?, roots);
        config.map(Self::new).map_err(|source| TlsError::Unusable { path, source })
    }

    /// Returns the rustls configuration, for clients that open their own connections.
    pub fn config(&self) -> Arc<ClientConfig> {
        self.config.clone()
    }

    /// Does the handshake with the other end of `tcp`, which must prove that it is `host`: a host name, or an
    /// IP address with or without brackets.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::InvalidInput`] if `host` is neither a host name nor an address. Otherwise the error
    /// of the handshake, for example if the server's certificate is not trusted or not valid for `host`.
    pub async fn dial(&self, tcp: TcpStream, host: &str) -> io::Result<Box<TlsStream>> {
        let name = server_name(host)?;
        let stream = TlsConnector::from(self.config.clone()).connect(name, tcp).await?;
        Ok(Box::new(TlsStream::Client(stream)))
    }
}

/// Parses a host name, or an IP address with or without brackets.
pub(super) fn server_name(host: &str) -> io::Result<ServerName<'static>> {
    let name = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    ServerName::try_from(name.to_owned())
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, format!("{host}: {error}")))
}
