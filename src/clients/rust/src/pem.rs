//! The reader of all PEM files, for the client and for the server. The transport's crate compiles it through
//! a symbolic link, so that neither crate depends on the other.
//!
//! rustls skips whatever it does not recognise, so on its own it can drop a CA from a bundle without an
//! error. This reader returns every certificate of a file, or refuses the file. No error quotes the file,
//! because it may contain a private key.

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// The labels of the sections that contain certificates in a form that rustls does not read, each with the
/// command that converts it.
const OTHER_FORMS: [(&str, &str); 3] = [
    ("TRUSTED CERTIFICATE", "openssl x509"),
    ("X509 CERTIFICATE", "openssl x509"),
    ("PKCS7", "openssl pkcs7 -print_certs"),
];

/// The reason why a PEM file cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    /// The file has no certificate.
    #[error("no certificate in PEM form; if the file is DER, convert it with `openssl x509 -inform der`")]
    NoCertificate,
    /// Some certificates are damaged.
    #[error(
        "only {readable} of its {total} certificates can be read; each needs its own lines -----BEGIN \
         CERTIFICATE----- and -----END CERTIFICATE-----, in plain ASCII, with only base64 between them"
    )]
    Damaged {
        /// The number of intact certificates.
        readable: usize,
        /// The number of all certificates.
        total: usize,
    },
    /// A binary certificate has been joined with others in PEM form.
    #[error("one of its certificates is DER; convert that with `openssl x509 -inform der` before joining it")]
    JoinedDer,
    /// A certificate has another form.
    #[error("a section of the kind {label} cannot be read; convert it with `{command}`")]
    OtherForm {
        /// The label of the section.
        label: &'static str,
        /// The command that converts it.
        command: &'static str,
    },
    /// The file has no intact private key.
    #[error(
        "no private key in PEM form; it needs its own lines -----BEGIN and -----END, with only base64 \
         between them"
    )]
    NoKey,
    /// The private key has a passphrase.
    #[error(
        "the private key is encrypted; decrypt it with `openssl pkey`, and protect it with its file mode"
    )]
    EncryptedKey,
}

/// Returns all certificates in the content of a file. There is at least one.
///
/// # Errors
/// If the file has no certificate, or any that cannot be read.
pub fn certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let text = normalized(file);
    for (label, command) in OTHER_FORMS {
        if text.contains(&format!("BEGIN {label}")) {
            return Err(PemError::OtherForm { label, command });
        }
    }

    // Count both kinds of boundary, without their dashes and spaces, so that a certificate still counts if
    // one of its boundaries is missing or mangled.
    let unspaced = text.replace([' ', '\t'], "");
    let boundaries = |word: &str| {
        let count = |label: &str| unspaced.matches(&format!("{word}{label}")).count();
        count("CERTIFICATE") - count("CERTIFICATEREQUEST")
    };
    let total = boundaries("BEGIN").max(boundaries("END"));
    if total > 0 && has_der_certificate(file) {
        return Err(PemError::JoinedDer);
    }

    let found: Vec<_> = CertificateDer::pem_slice_iter(text.as_bytes()).flatten().collect();
    match found.len() {
        readable if readable < total => Err(PemError::Damaged { readable, total }),
        0 => Err(PemError::NoCertificate),
        _ => Ok(found),
    }
}

/// Returns the first private key in the content of a file.
///
/// # Errors
/// If the file has none that can be read.
pub fn private_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, PemError> {
    let text = normalized(file);
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|_| {
        let is_encrypted = text.contains("BEGIN ENCRYPTED") || text.contains("Proc-Type: 4,ENCRYPTED");
        if is_encrypted { PemError::EncryptedKey } else { PemError::NoKey }
    })
}

/// Returns whether a file contains the start of a certificate in DER: two nested sequences with long lengths.
fn has_der_certificate(file: &[u8]) -> bool {
    file.windows(6).any(|start| matches!(start, [0x30, 0x82, _, _, 0x30, 0x81 | 0x82]))
}

/// Returns the text without indentation and comments, and with each section on its own lines.
fn normalized(file: &[u8]) -> String {
    // No single decoder fits a bundle, because `cat` joins files of different encodings, with all their byte
    // order marks. PEM is ASCII, so in UTF-8 and in UTF-16 alike, only these bytes matter.
    let ascii: String =
        file.iter().filter(|byte| matches!(byte, 1..=127)).map(|&byte| char::from(byte)).collect();

    // Drop the comments first, so that a certificate which is commented out stays untrusted.
    let lines: Vec<&str> =
        ascii.split(['\n', '\r']).map(str::trim).filter(|line| !line.starts_with('#')).collect();

    // If a file lacks its final newline, `cat` joins its last line with the first one of the next file.
    lines.join("\n").replace("----------BEGIN ", "-----\n-----BEGIN ")
}
