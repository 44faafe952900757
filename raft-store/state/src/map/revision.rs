//! Revisions: positions in the history of a group.

use serde::{Deserialize, Serialize};

/// The value of a group's version counter when a state was read, or when a change became visible.
///
/// A key's version comes from the same counter, but a cross-group transaction reserves its versions when it
/// prepares, and its writes become visible only when it commits. A read at a revision above such a version
/// may therefore still find the old entry. To determine whether a read includes a change, compare their
/// revisions, or two versions of the same key, but never the read's revision with the change's version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Revision(pub u64);

impl Revision {
    /// Returns the earliest revision at which a key can have this version.
    pub fn earliest_with(version: u64) -> Self {
        Self(version)
    }

    /// Returns the revision before this one.
    pub fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}
