//! TLS: the certificates that this process shows to clients and peers, the authorities it trusts, and the
//! encrypted streams.
//!
//! This module depends on files, certificates and sockets only, and does not know what the streams carry. It
//! uses rustls with ring for the protocol (TLS 1.2 and 1.3), and tokio-rustls to run it. Guarantees:
//! - Without TLS a stream costs nothing extra.
//! - Every handshake ends within a named timeout.
//! - Changed files are used for new handshakes, but only if they are valid.
//! - A handshake fails if the certificate is expired, comes from an unknown authority, is for another name,
//!   or belongs to a client where a node is expected.
//!
//! | Part | Files |
//! |---|---|
//! | The certificates and trusted authorities of a process | `security`, `identity`, `files`, `setup`, `node_only` |
//! | Connections | `accept`, `plain`, `dialer`, `stream` |
//! | Certificates | `certificate` (reads them), `authority` (makes them) |
//! | Metrics | `figures` |

mod acceptor;
pub mod ca;
pub mod certificate;
mod dialer;
mod metrics;
mod files;
mod identity;
mod peer_verifier;
mod listener;
mod context;
mod rustls_config;
mod stream;

use std::path::PathBuf;

use tokio::net::TcpStream;

pub(crate) use self::acceptor::NotTls;
pub use self::dialer::Dialer;
pub use self::metrics::Port;
pub use self::identity::Identity;
pub use self::listener::ClientListener;
pub use self::listener::{Door, HTTP_SAYS, RESP_SAYS};
pub use self::context::Security;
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
        /// The error of the system.
        source: std::io::Error,
    },
    /// The content of a file is not what it should be.
    #[error("{}: {why}", path.display())]
    Content {
        /// The file.
        path: PathBuf,
        /// What is wrong with the file.
        why: String,
    },
    /// The certificate, the key and the authorities cannot be used together.
    #[error("{}: {source}", path.display())]
    Unusable {
        /// The file of the certificate.
        path: PathBuf,
        /// The error of rustls.
        source: rustls::Error,
    },
    /// No authorities are configured. Peers need them to verify each other.
    #[error("{}: no file of authorities for it", .0.display())]
    NoAuthorities(PathBuf),
}
