//! The versions of builds and of clusters. `docs/design/storage.md#formats` explains how they rise.

use std::fmt;

use serde::{Deserialize, Serialize};

mod gates;

pub use gates::{Gate, GatePurpose};

/// The version of this build, which is the newest [`ClusterVersion`] that it knows.
pub const PROTOCOL_VERSION: u16 = 5;
/// The newest version whose formats and behaviour are frozen. A cluster goes beyond it only if its operator
/// opts in.
pub const RELEASED_VERSION: u16 = 4;

/// Selects the peer messages, the stored formats and the behaviour of commands that a cluster uses. It only
/// rises.
///
/// The default is version 3, whose builds name no version in what they write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterVersion(pub u16);

impl ClusterVersion {
    /// The first release. No cluster runs at it any more, but its log entries are still applied by its rules.
    pub const V1: Self = Self(1);
    /// The second release. There was no version 2.
    pub const V3: Self = Self(3);
    /// The newest release, up to which a cluster rises by default.
    pub const RELEASED: Self = Self(RELEASED_VERSION);
    /// The version before this build's. It is the oldest at which the build runs.
    pub const PREVIOUS: Self = Self(PROTOCOL_VERSION - 1);
    /// The version of this build.
    pub const NEWEST: Self = Self(PROTOCOL_VERSION);

    /// Returns every version that has been released, oldest first.
    pub fn all_released() -> impl DoubleEndedIterator<Item = Self> {
        [Self::V1].into_iter().chain((Self::V3.0..=RELEASED_VERSION).map(Self))
    }

    /// Returns whether the change behind `gate` is in effect at this version.
    #[inline]
    pub const fn has(self, gate: Gate) -> bool {
        self.0 >= gate.since.0
    }

    /// Returns whether this is the default. A message omits it then, as a build of version 3 does.
    pub fn is_default(&self) -> bool {
        *self == Self::V3
    }

    /// Returns the *format byte*, which names the version in a command batch and in a snapshot.
    ///
    /// Versions 1 and 3 both wrote the byte 1. It now means version 3, and the conversion of a data directory
    /// gives the data of version 1 the unused byte 2.
    pub const fn format_byte(self) -> u8 {
        match self {
            Self::V1 => 2,
            Self::V3 => 1,
            Self(number) => number as u8,
        }
    }

    /// Returns the version that a format byte names, or `None` if this build does not know it.
    #[inline]
    pub const fn from_format_byte(byte: u8) -> Option<Self> {
        match byte as u16 {
            1 => Some(Self::V3),
            2 => Some(Self::V1),
            number @ 4.. if number <= PROTOCOL_VERSION => Some(Self(number)),
            _ => None,
        }
    }
}

impl Default for ClusterVersion {
    fn default() -> Self {
        Self::V3
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_bytes_name_exactly_the_versions_up_to_this_build() {
        let mut known = Vec::new();
        for byte in 0..=u8::MAX {
            if let Some(version) = ClusterVersion::from_format_byte(byte) {
                assert_eq!(version.format_byte(), byte);
                known.push(version.0);
            }
        }
        assert!(known.into_iter().eq([3, 1].into_iter().chain(4..=PROTOCOL_VERSION)));
    }

    #[test]
    fn build_runs_at_the_released_version() {
        assert!((ClusterVersion::PREVIOUS..=ClusterVersion::NEWEST).contains(&ClusterVersion::RELEASED));
    }
}
