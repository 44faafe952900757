//! Decides whether a reply to a client already includes a given change of its key. `CLIENT TRACKING` must
//! invalidate the client's cached reply only if it does not.

use quorate_node::ReadOk;
use quorate_state::map::{ChangeKind, ChangeRecord, RemovalCause, Revision};

/// The position of a reply or a change in the history of a key. The default is before every change.
///
/// There are two measures: the *revision*, a position in the history of the key's group, and the key's
/// *version*, the number that its latest write took from the group's counter. A read outside the Raft log
/// knows its revision. A command in the log knows only the version, because a cross-group transaction
/// reserves its versions when it prepares, and replies before its writes get their revision, which happens
/// when the group applies the commit. Revisions are compared only with revisions, and versions with
/// versions. Either comparison is enough to prove that a reply includes a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct AsOf {
    revision: Revision,
    version: u64,
}

impl AsOf {
    /// A change that no reply includes.
    pub(super) const LATEST: Self = Self { revision: Revision(u64::MAX), version: u64::MAX };

    pub(super) fn read(found: &ReadOk) -> Self {
        Self { revision: found.revision, version: found.entry.as_ref().map_or(0, |entry| entry.version) }
    }

    /// Returns the position of a reply of which only the version is known. Its revision is the earliest
    /// that has this version.
    pub(super) fn version(version: u64) -> Self {
        Self { revision: Revision::earliest_with(version), version }
    }

    pub(super) fn change(change: &ChangeRecord) -> Self {
        // Expiry and eviction do not advance the revision or the version. Add 1 to both, so that a reply
        // from just before the removal does not seem to include it.
        let is_uncounted =
            matches!(change.kind, ChangeKind::Removed(_, RemovalCause::Expire | RemovalCause::Evict));
        let step = u64::from(is_uncounted);
        Self { revision: Revision(change.revision.0 + step), version: change.version + step }
    }

    /// Returns whether this reply certainly includes a change.
    pub(super) fn includes(self, change: Self) -> bool {
        change.revision <= self.revision || change.version <= self.version
    }

    /// Combines two replies into one that includes a change only if both do.
    pub(super) fn oldest(self, other: Self) -> Self {
        Self { revision: self.revision.min(other.revision), version: self.version.min(other.version) }
    }

    /// Combines two changes into one that a reply includes only if it includes both.
    pub(super) fn newest(self, other: Self) -> Self {
        Self { revision: self.revision.max(other.revision), version: self.version.max(other.version) }
    }
}
