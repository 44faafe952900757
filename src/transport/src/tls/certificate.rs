//! Parses X.509 certificates.

use std::net::IpAddr;

use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::pem::{self, PemError};

/// The parts of a certificate that people and alerts need.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    /// The owner of the certificate.
    pub subject: String,
    /// The CA that signed the certificate.
    pub issuer: String,
    /// The host names and IP addresses for which the certificate is valid.
    pub names: Vec<String>,
    /// Whether the certificate may sign others.
    pub authority: bool,
    /// Whether a node may use the certificate. Certificates of clients are not for nodes.
    pub serves: bool,
    /// The start of validity, in s since 1970.
    pub not_before_s: i64,
    /// The end of validity, in s since 1970.
    pub not_after_s: i64,
}

/// The reason why bytes are not a certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotACertificate {
    /// The text has no certificate in PEM form, or one that cannot be read.
    #[error(transparent)]
    Pem(#[from] PemError),
    /// The certificate is damaged or of an unknown kind.
    #[error("not a certificate: {0}")]
    Der(String),
}

impl Certificate {
    /// Returns every certificate in a PEM text. There is at least one.
    ///
    /// # Errors
    ///
    /// [`NotACertificate::Pem`] if the text is malformed or has no certificate, and otherwise as for
    /// [`Self::of`].
    pub fn all(file: &[u8]) -> Result<Vec<Self>, NotACertificate> {
        pem::certificates(file)?.iter().map(|der| Self::of(der)).collect()
    }

    /// Reads the certificate in these bytes (DER form).
    ///
    /// # Errors
    ///
    /// [`NotACertificate::Der`] if the certificate or its subject alternative names cannot be parsed.
    pub fn of(der: &[u8]) -> Result<Self, NotACertificate> {
        let wrong = |error: &dyn std::fmt::Display| NotACertificate::Der(error.to_string());
        let (_, parsed) = X509Certificate::from_der(der).map_err(|error| wrong(&error))?;
        let names = parsed.subject_alternative_name().map_err(|error| wrong(&error))?;
        let names = names.map(|names| names.value.general_names.iter().map(name).collect());
        Ok(Self {
            subject: parsed.subject().to_string(),
            issuer: parsed.issuer().to_string(),
            names: names.unwrap_or_default(),
            authority: parsed.is_ca(),
            serves: may_serve(der),
            not_before_s: parsed.validity().not_before.timestamp(),
            not_after_s: parsed.validity().not_after.timestamp(),
        })
    }
}

/// Formats a time for people, in UTC.
pub fn date(at_s: i64) -> String {
    let since = std::time::Duration::from_secs(u64::try_from(at_s).unwrap_or(0));
    let at = rcgen::date_time_ymd(1970, 1, 1) + since;
    format!("{} {:02}:{:02} UTC", at.date(), at.hour(), at.minute())
}

/// Returns whether a certificate may be used by a server. One without restrictions may be used for
/// everything.
pub(super) fn may_serve(der: &[u8]) -> bool {
    let Ok((_, parsed)) = X509Certificate::from_der(der) else { return false };
    match parsed.extended_key_usage() {
        Ok(None) => true,
        Ok(Some(usage)) => usage.value.server_auth || usage.value.any,
        Err(_) => false,
    }
}

fn name(name: &GeneralName<'_>) -> String {
    match name {
        GeneralName::DNSName(name) => (*name).to_owned(),
        GeneralName::IPAddress(bytes) => address(bytes).unwrap_or_else(|| format!("{bytes:02x?}")),
        other => other.to_string(),
    }
}

fn address(bytes: &[u8]) -> Option<String> {
    let address = match bytes.len() {
        4 => IpAddr::from(<[u8; 4]>::try_from(bytes).ok()?),
        _ => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some(address.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::ca::{CertificateAuthority, CertificatePurpose, Validity};

    const VALID: Validity = Validity { not_before_s: 1_000_000_000, not_after_s: 2_000_000_000 };

    #[test]
    fn parses_subject_issuer_names_and_validity() {
        let authority = CertificateAuthority::new("Test CA", VALID).unwrap();
        let hosts = ["node-1".to_owned(), "10.0.0.1".to_owned(), "::1".to_owned()];
        let issued = authority.issue("node one", &hosts, CertificatePurpose::Node, VALID).unwrap();
        let all = Certificate::all(issued.certificate.as_bytes()).unwrap();
        let expected = Certificate {
            subject: "CN=node one".into(),
            issuer: "CN=Test CA".into(),
            names: hosts.to_vec(),
            authority: false,
            serves: true,
            not_before_s: 1_000_000_000,
            not_after_s: 2_000_000_000,
        };
        assert_eq!(all, [expected]);
        assert!(Certificate::all(authority.certificate().as_bytes()).unwrap()[0].authority);
    }

    #[test]
    fn dates_are_readable() {
        assert_eq!(date(0), "1970-01-01 00:00 UTC");
        assert_eq!(date(1_795_216_983), "2026-11-20 23:23 UTC");
    }

    #[test]
    fn rejects_invalid_certificates() {
        assert_eq!(Certificate::all(b"hello"), Err(NotACertificate::Pem(PemError::NoCertificate)));
        assert!(matches!(Certificate::of(b"hello"), Err(NotACertificate::Der(_))));
        let broken = b"-----BEGIN CERTIFICATE-----\naGVsbG8=\n-----END CERTIFICATE-----\n";
        assert!(matches!(Certificate::all(broken), Err(NotACertificate::Der(_))));
    }
}
