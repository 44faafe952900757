//! TLS: this process's certificates for clients and peers, its trusted CAs, and the encrypted streams.
//!
//! Built on rustls with ring (TLS 1.2 and 1.3) and tokio-rustls, independently of what the streams carry.
//! Guarantees:
//! - Without TLS, a stream has no overhead.
//! - Every handshake has a timeout.
//! - Changed certificate files are used for new handshakes, but only if they are valid. A certificate for
//!   peers must also pass this node's own CA file.
//! - A handshake fails if the certificate is expired, is signed by an unknown CA, is for another name, or is
//!   a client certificate where a node is expected.

pub mod ca;
pub mod certificate;
mod context;
mod dialer;
mod expiry;
mod files;
mod handshake;
mod identity;
mod listener;
mod metrics;
mod peer_verifier;
pub mod pem;
mod rustls_config;
mod session;
mod stream;

use std::path::PathBuf;

use tokio::net::TcpStream;

pub use self::context::Security;
pub use self::dialer::Dialer;
pub(crate) use self::handshake::{AcceptError, is_unknown_ca};
pub use self::identity::Identity;
pub use self::listener::{ClientAcceptor, ClientListener, HTTP_PLAINTEXT_ERROR, RESP_PLAINTEXT_ERROR};
pub use self::metrics::Port;
pub(crate) use self::session::Session;
pub(crate) use self::stream::ByteStream;
pub use self::stream::Stream;

/// A connection whose handshake is done.
pub(crate) type TlsStream = tokio_rustls::TlsStream<TcpStream>;

/// The reason why certificates cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file could not be read.
    #[error("cannot read {}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The I/O error from reading the file.
        source: std::io::Error,
    },
    /// The content of a file is not what it should be.
    #[error("{}: {reason}", path.display())]
    Content {
        /// The file.
        path: PathBuf,
        /// What is wrong with the file.
        reason: String,
    },
    /// The certificate, the key and the CA certificates do not match.
    #[error("{}: {source}", path.display())]
    Unusable {
        /// The file of the certificate.
        path: PathBuf,
        /// The error of rustls.
        source: rustls::Error,
    },
    /// The certificate is not valid for the address at which peers connect to this node.
    #[error(
        "{}: the certificate is valid for {names:?}, but this node advertises the peer address {address}, so no \
         peer could connect to it; use a certificate for that host, or correct --advertise-peer",
        path.display()
    )]
    WrongHost {
        /// The file of the certificate.
        path: PathBuf,
        /// The advertised peer address.
        address: String,
        /// The host names and IP addresses in the certificate.
        names: Vec<String>,
    },
    /// A peer with the same CA file as this node would refuse this node's certificate.
    #[error("{}: peers with the CA file {} refuse this certificate: {reason}", path.display(), ca.display())]
    Unverified {
        /// The file of the certificate.
        path: PathBuf,
        /// The CA file.
        ca: PathBuf,
        /// Why the verification fails.
        reason: String,
    },
    /// No CA file is configured. Peers need one to verify each other.
    #[error("{}: no CA file is configured for this certificate", .0.display())]
    NoCa(PathBuf),
}
