//! The values of the setting `protected-mode`.

use serde::{Deserialize, Serialize};

/// The clients that a node accepts as the user `default` while that user needs no password.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProtectedMode {
    /// As in Redis, only Redis clients on loopback. HTTP clients are accepted as with `Private`.
    Yes,
    /// Clients with a private address, in one of the machine's own subnets, or with a client certificate.
    #[default]
    Private,
    /// All clients.
    No,
}

impl ProtectedMode {
    /// Returns the value as it is written in the configuration.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Yes => "yes",
            Self::Private => "private",
            Self::No => "no",
        }
    }
}
