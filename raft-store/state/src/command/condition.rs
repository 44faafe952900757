//! The condition for carrying out a command. It is checked when the command is applied, never before.

use super::Rejection;
use quorate_base::codec::{DecodeError, Decoder, put_u32, put_u64};
use crate::collection::CollectionKind;

/// The condition for carrying out a command. It is checked when the command is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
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
    /// The key is absent, and has been absent ever since the group had this version. The check also fails if
    /// another key of the slot was written and removed since then.
    AbsentSince(u64),
    /// The key is absent or holds a plain value, and no collection. Otherwise the command is rejected with
    /// [`Rejection::WrongType`].
    Plain,
    /// The key is absent or holds a collection of this type, with room for a part of so many bytes. Otherwise the command is
    /// rejected with [`Rejection::WrongType`] or [`Rejection::TooLarge`].
    RoomIn(CollectionKind, u32),
    /// None of the tags of the value that is set was invalidated since the group had this version. Other commands do not look at it.
    TagsSince(u64),
}

impl Condition {
    /// Checks the condition for a key with version `current`, which is `None` if the key is absent or
    /// expired. In that case `gone` returns the largest version that the key can have had.
    pub(crate) fn check(self, current: Option<u64>, gone: impl FnOnce() -> u64) -> Result<(), Rejection> {
        let holds = match self {
            Self::None | Self::Plain | Self::RoomIn(..) | Self::TagsSince(_) => true,
            Self::Absent => current.is_none(),
            Self::Present => current.is_some(),
            Self::Version(version) => current == Some(version),
            Self::AbsentSince(version) => current.is_none() && gone() <= version,
        };
        if holds { Ok(()) } else { Err(Rejection::VersionMismatch { current }) }
    }

    pub(super) fn put(self, out: &mut Vec<u8>) {
        match self {
            Self::None => out.push(0),
            Self::Absent => out.push(1),
            Self::Present => out.push(2),
            Self::Version(version) => {
                out.push(3);
                put_u64(out, version);
            }
            Self::AbsentSince(version) => {
                out.push(4);
                put_u64(out, version);
            }
            Self::Plain => out.push(5),
            Self::RoomIn(kind, bytes) => {
                out.extend([6, kind as u8]);
                put_u32(out, bytes);
            }
            Self::TagsSince(version) => {
                out.push(7);
                put_u64(out, version);
            }
        }
    }

    pub(super) fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        match input.u8()? {
            0 => Ok(Self::None),
            1 => Ok(Self::Absent),
            2 => Ok(Self::Present),
            3 => Ok(Self::Version(input.u64()?)),
            4 => Ok(Self::AbsentSince(input.u64()?)),
            5 => Ok(Self::Plain),
            6 => Ok(Self::RoomIn(CollectionKind::of_number(input.u8()?)?, input.u32()?)),
            7 => Ok(Self::TagsSince(input.u64()?)),
            value => Err(DecodeError::Unknown { what: "condition", value: value.into() }),
        }
    }
}

/// Appends a condition.
pub fn put_condition(out: &mut Vec<u8>, condition: Condition) {
    condition.put(out);
}

/// Reads a condition.
pub fn condition(input: &mut Decoder) -> Result<Condition, DecodeError> {
    Condition::read(input)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_condition_says_which_version_it_met() {
        let mismatch = |current| Err(Rejection::VersionMismatch { current });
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
        assert_eq!(check(Condition::AbsentSince(5), None), Ok(()));
        assert_eq!(check(Condition::AbsentSince(4), None), mismatch(None));
        assert_eq!(check(Condition::AbsentSince(5), Some(3)), mismatch(Some(3)));
    }
}
