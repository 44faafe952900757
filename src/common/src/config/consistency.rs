//! How fresh a read must be. The request, the connection or a setting chooses it.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// How fresh a read must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Consistency {
    /// The read sees every write that was acknowledged before the read began. It uses a read index.
    Linearizable,
    /// The read sees every write that was acknowledged before the read began. The leader answers on its own
    /// while its lease holds, and uses a read index otherwise.
    Lease,
    /// The read sees what a replica has at the moment. The answer says how stale that may be.
    Local,
}

/// The error of a text that names no consistency.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it is linearizable, lease or local")]
pub struct NoConsistency;

impl FromStr for Consistency {
    type Err = NoConsistency;

    fn from_str(text: &str) -> Result<Self, NoConsistency> {
        let known = [Self::Linearizable, Self::Lease, Self::Local];
        known.into_iter().find(|known| known.name().eq_ignore_ascii_case(text)).ok_or(NoConsistency)
    }
}

impl Consistency {
    /// Returns the name that settings and clients use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Linearizable => "linearizable",
            Self::Lease => "lease",
            Self::Local => "local",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_is_read_back() {
        for known in [Consistency::Linearizable, Consistency::Lease, Consistency::Local] {
            assert_eq!(known.name().to_ascii_uppercase().parse(), Ok(known));
        }
        assert_eq!("stale".parse::<Consistency>(), Err(NoConsistency));
    }
}
