//! A small certificate authority (CA) for development, tests, and clusters without their own PKI.
//!
//! It does no I/O and reads no clock: the caller provides the time and handles the files.

use quorate_runtime::random;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SerialNumber,
};

use super::pem::{self, PemError};

/// The validity period of a certificate, in seconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// The start of the certificate's validity period.
    pub not_before_s: u64,
    /// The end of the certificate's validity period.
    pub not_after_s: u64,
}

/// The permitted use of a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CertificatePurpose {
    /// For nodes: to serve clients and peers, and to connect to peers.
    Node,
    /// For clients only.
    Client,
}

/// A certificate and its key, both in PEM form.
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// The certificate's private key, in PEM form.
    pub key: String,
}

/// The reason why a certificate cannot be made.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    /// A given certificate or key is not in PEM form.
    #[error(transparent)]
    Pem(#[from] PemError),
    /// A certificate, a key or a name cannot be used.
    #[error(transparent)]
    Unusable(#[from] rcgen::Error),
}

/// A CA with its private key.
pub struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
}

impl CertificateAuthority {
    /// Creates a CA with a self-signed certificate.
    ///
    /// # Errors
    ///
    /// If generating the key or signing the certificate fails.
    pub fn new(name: &str, validity: Validity) -> Result<Self, CaError> {
        let mut params = named(name, validity);
        // The CA signs node and client certificates, never other CAs.
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = new_key()?;
        let certificate = params.self_signed(&key)?.pem();
        Ok(Self { certificate, issuer: Issuer::new(params, key) })
    }

    /// Opens an existing CA from its certificate and key in PEM form.
    ///
    /// # Errors
    ///
    /// If the certificate or the key cannot be parsed.
    pub fn open(certificate: &str, key: &str) -> Result<Self, CaError> {
        let chain = pem::certificates(certificate.as_bytes())?;
        let issuer = Issuer::from_ca_cert_der(&chain[0], key_pair(key)?)?;
        Ok(Self { issuer, certificate: certificate.to_owned() })
    }

    /// Returns the CA certificate in PEM form.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// Returns the CA's private key in PEM form.
    pub fn key(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Makes a key and a certificate for `name`. The certificate is valid for `hosts`, which are host names
    /// and IP addresses.
    ///
    /// # Errors
    /// An entry of `hosts` is not valid.
    pub fn issue(
        &self,
        name: &str,
        hosts: &[String],
        purpose: CertificatePurpose,
        validity: Validity,
    ) -> Result<Issued, CaError> {
        let key = new_key()?.serialize_pem();
        Ok(Issued { certificate: self.renew(&key, name, hosts, purpose, validity)?, key })
    }

    /// Makes a new certificate for an existing key in PEM form. Returns only the certificate.
    ///
    /// # Errors
    /// The key cannot be read, or an entry of `hosts` is not valid.
    pub fn renew(
        &self,
        key: &str,
        name: &str,
        hosts: &[String],
        purpose: CertificatePurpose,
        validity: Validity,
    ) -> Result<String, CaError> {
        let key = key_pair(key)?;
        let mut params = named(name, validity);
        params.subject_alt_names = CertificateParams::new(hosts)?.subject_alt_names;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = match purpose {
            CertificatePurpose::Node => {
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth]
            }
            CertificatePurpose::Client => vec![ExtendedKeyUsagePurpose::ClientAuth],
        };
        Ok(params.signed_by(&key, &self.issuer)?.pem())
    }
}

/// Generates a P-256 key. rcgen's default is P-384, for which ring has no fast code, and handshakes run on
/// the event loop.
fn new_key() -> Result<KeyPair, CaError> {
    Ok(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)
}

fn key_pair(key: &str) -> Result<KeyPair, CaError> {
    Ok(KeyPair::try_from(&pem::private_key(key.as_bytes())?)?)
}

/// Returns the parameters that all certificates have. The serial number is random. By default rcgen derives
/// it from the key, so all certificates of one key would share it, and clients refuse two certificates with
/// the same issuer and number.
fn named(name: &str, validity: Validity) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.serial_number = Some(SerialNumber::from_slice(&random::bits128().to_be_bytes()));
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    params.not_before = epoch + std::time::Duration::from_secs(validity.not_before_s);
    params.not_after = epoch + std::time::Duration::from_secs(validity.not_after_s);
    params
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;
    use x509_parser::prelude::{FromDer, X509Certificate};

    use super::*;
    use crate::tls::certificate::{Certificate, may_serve};

    const VALID: Validity = Validity { not_before_s: 0, not_after_s: 4_000_000_000 };

    #[test]
    fn reopened_ca_can_sign() {
        let first = CertificateAuthority::new("CA", VALID).unwrap();
        let again = CertificateAuthority::open(first.certificate(), &first.key()).unwrap();
        let issued = again.issue("n", &["localhost".to_owned()], CertificatePurpose::Node, VALID).unwrap();
        let certificate = &Certificate::all(issued.certificate.as_bytes()).unwrap()[0];
        assert_eq!(certificate.issuer, "CN=CA");
        assert!(CertificateAuthority::open("nonsense", &first.key()).is_err());
    }

    #[test]
    fn keys_are_p256() {
        let authority = CertificateAuthority::new("CA", VALID).unwrap();
        let issued = authority.issue("n", &[], CertificatePurpose::Node, VALID).unwrap();
        for key in [authority.key(), issued.key] {
            assert_eq!(key_pair(&key).unwrap().algorithm(), &PKCS_ECDSA_P256_SHA256);
        }
    }

    #[test]
    fn serial_numbers_are_unique() {
        let authority = CertificateAuthority::new("CA", VALID).unwrap();
        let issued = authority.issue("n", &[], CertificatePurpose::Node, VALID).unwrap();
        let renewed = || authority.renew(&issued.key, "n", &[], CertificatePurpose::Node, VALID).unwrap();
        let all = [authority.certificate().to_owned(), issued.certificate.clone(), renewed(), renewed()];
        let serials: BTreeSet<String> = all.iter().map(|pem| serial(pem)).collect();
        assert_eq!(serials.len(), all.len(), "{serials:?}");
    }

    fn serial(pem: &str) -> String {
        let der = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let (_, parsed) = X509Certificate::from_der(&der).unwrap();
        parsed.raw_serial_as_string()
    }

    #[test]
    fn client_certificate_cannot_authenticate_a_server() {
        let authority = CertificateAuthority::new("CA", VALID).unwrap();
        for (purpose, serves) in [(CertificatePurpose::Node, true), (CertificatePurpose::Client, false)] {
            let issued = authority.issue("n", &[], purpose, VALID).unwrap();
            let der = CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap();
            assert_eq!(may_serve(&der), serves);
        }
    }
}
