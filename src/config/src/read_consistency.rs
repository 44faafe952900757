//! Read consistency levels. The request, the connection or a setting selects the level.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The consistency level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Consistency {
    /// The read sees every write that was acknowledged before the read began. It uses a read index.
    Linearizable,
    /// The read sees every write that was acknowledged before the read began. The leader serves it without
    /// contacting a quorum while its lease is valid, and uses a read index otherwise. This relies on
    /// bounded clock drift.
    Lease,
    /// A stale read from the local replica. The response states the maximum staleness.
    Local,
}

/// The error returned when a string is not the name of a consistency level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected linearizable, lease or local")]
pub struct ParseConsistencyError;

impl FromStr for Consistency {
    type Err = ParseConsistencyError;

    fn from_str(text: &str) -> Result<Self, ParseConsistencyError> {
        let known = [Self::Linearizable, Self::Lease, Self::Local];
        known.into_iter().find(|known| known.name().eq_ignore_ascii_case(text)).ok_or(ParseConsistencyError)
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
    fn names_round_trip() {
        for known in [Consistency::Linearizable, Consistency::Lease, Consistency::Local] {
            assert_eq!(known.name().to_ascii_uppercase().parse(), Ok(known));
        }
        assert_eq!("stale".parse::<Consistency>(), Err(ParseConsistencyError));
    }
}
