//! A temporary CA and the certificates it has issued.

use std::path::PathBuf;

use quorate_config::Config;
use quorate_runtime::clock::wall_ms;
use quorate_transport::tls::Dialer;
use quorate_transport::tls::ca::{CertificateAuthority, CertificatePurpose, Validity};
use tempfile::TempDir;

/// Returns a validity period from an hour ago until a day from now.
pub(crate) fn today() -> Validity {
    let now_s = wall_ms().as_ms() / 1000;
    Validity { not_before_s: now_s - 3600, not_after_s: now_s + 86_400 }
}

/// Returns a validity period that ended an hour ago.
pub(crate) fn yesterday() -> Validity {
    let now_s = wall_ms().as_ms() / 1000;
    Validity { not_before_s: now_s - 86_400, not_after_s: now_s - 3600 }
}

/// A temporary directory with a CA and its certificates.
pub(crate) struct Certs {
    dir: TempDir,
    ca: CertificateAuthority,
}

impl Certs {
    /// Creates a CA, a `node` certificate for localhost, and a `client` certificate.
    pub(crate) fn new() -> Self {
        Self::with_ca_valid(today())
    }

    /// Like [`Self::new`], with another validity period of the CA.
    pub(crate) fn with_ca_valid(validity: Validity) -> Self {
        let dir = quorate_test_dir::tempdir().unwrap();
        // Use a unique name, or two CAs would differ only in their signatures.
        let ca = CertificateAuthority::new(&dir.path().display().to_string(), validity).unwrap();
        let certs = Self { dir, ca };
        std::fs::write(certs.file("ca.pem"), certs.ca.certificate()).unwrap();
        certs.issue("node", CertificatePurpose::Node, today());
        certs.issue("client", CertificatePurpose::Client, today());
        certs
    }

    /// Issues a certificate, replacing any with the same name.
    pub(crate) fn issue(&self, name: &str, purpose: CertificatePurpose, validity: Validity) {
        let hosts = ["127.0.0.1".to_owned(), "localhost".to_owned()];
        self.issue_for(name, &hosts, purpose, validity);
    }

    /// Like [`Self::issue`], for other hosts than localhost.
    pub(crate) fn issue_for(
        &self,
        name: &str,
        hosts: &[String],
        purpose: CertificatePurpose,
        validity: Validity,
    ) {
        let issued = self.ca.issue(name, hosts, purpose, validity).unwrap();
        std::fs::write(self.file(&format!("{name}.key")), issued.key).unwrap();
        std::fs::write(self.file(&format!("{name}.pem")), issued.certificate).unwrap();
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Configures a node to present the named certificate to clients and peers.
    pub(crate) fn configure(&self, config: &mut Config, name: &str) {
        config.tls_cert = Some(self.file(&format!("{name}.pem")));
        config.tls_key = Some(self.file(&format!("{name}.key")));
        config.tls_ca = Some(self.file("ca.pem"));
    }

    /// Returns a TLS client that trusts this CA and has no client certificate.
    pub(crate) fn dialer(&self) -> Dialer {
        Dialer::from_files(&self.file("ca.pem"), None).unwrap()
    }

    /// Returns a TLS client that trusts this CA and presents the named certificate.
    pub(crate) fn dialer_as(&self, name: &str) -> Dialer {
        let [cert, key] = ["pem", "key"].map(|extension| self.file(&format!("{name}.{extension}")));
        Dialer::from_files(&self.file("ca.pem"), Some((&cert, &key))).unwrap()
    }
}
