//! Preconditions of commands, such as compare-and-set. They are evaluated at apply time, never earlier.

use serde::{Deserialize, Serialize};

use super::Rejection;
use crate::collection::CollectionKind;
use crate::map::Revision;

/// The precondition of a command, evaluated when the command is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Condition {
    /// There is no condition.
    #[default]
    None,
    /// The key is absent (or expired).
    Absent,
    /// The key is present.
    Present,
    /// The key is present with exactly this version: compare-and-set.
    Version(u64),
    /// The key is absent, and has been absent ever since this revision, which is a position in the group's
    /// history. Removals are recorded only per slot, so the check also fails if another key of the slot was
    /// written and removed since then.
    AbsentSince(Revision),
    /// The key is absent or is a string. A collection is rejected with [`Rejection::WrongType`].
    StringOrAbsent,
    /// The key is absent or is a collection of this type. Any other value is rejected with
    /// [`Rejection::WrongType`].
    CollectionOrAbsent(CollectionKind),
    /// None of the new value's cache tags was invalidated since the group's version counter had this value.
    /// Only `Set` evaluates this condition.
    TagsSince(u64),
}

impl Condition {
    /// Checks the condition for a key with version `current`, which is `None` if the key is absent or
    /// expired. In that case `tombstone_version` returns the highest version that the key may have had.
    pub(crate) fn check(
        self,
        current: Option<u64>,
        tombstone_version: impl FnOnce() -> u64,
    ) -> Result<(), Rejection> {
        let is_met = match self {
            // Three conditions need more than the version. `TtlMap::admit` checks the types, and `Set`
            // checks the tags.
            Self::None | Self::StringOrAbsent | Self::CollectionOrAbsent(_) | Self::TagsSince(_) => true,
            Self::Absent => current.is_none(),
            Self::Present => current.is_some(),
            Self::Version(version) => current == Some(version),
            Self::AbsentSince(revision) => current.is_none() && tombstone_version() <= revision.0,
        };
        if is_met { Ok(()) } else { Err(Rejection::VersionMismatch { current }) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_condition_reports_current_version() {
        let mismatch = |current| Err(Rejection::VersionMismatch { current });

        // 5 is the tombstone version: the highest version that an absent key may have had.
        let check = |condition: Condition, current| condition.check(current, || 5);
        for current in [None, Some(3)] {
            assert_eq!(check(Condition::None, current), Ok(()));
        }
        assert_eq!(check(Condition::Absent, None), Ok(()));
        assert_eq!(check(Condition::Absent, Some(3)), mismatch(Some(3)));
        assert_eq!(check(Condition::Present, Some(3)), Ok(()));
        assert_eq!(check(Condition::Present, None), mismatch(None));
        assert_eq!(check(Condition::Version(3), Some(3)), Ok(()));
        assert_eq!(check(Condition::Version(3), Some(4)), mismatch(Some(4)));
        assert_eq!(check(Condition::Version(3), None), mismatch(None));
        assert_eq!(check(Condition::AbsentSince(Revision(5)), None), Ok(()));
        assert_eq!(check(Condition::AbsentSince(Revision(4)), None), mismatch(None));
        assert_eq!(check(Condition::AbsentSince(Revision(5)), Some(3)), mismatch(Some(3)));
    }
}
