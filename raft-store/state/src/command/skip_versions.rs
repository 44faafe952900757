//! `skip-versions`: go on above all versions that lost entries may have given out.

use quorate_base::mutant;
use super::{CommandKind, Rejection, Reply};
use quorate_base::codec::{DecodeError, Decoder};
use crate::map::TtlMap;

/// Versions go on at a multiple of this. Thousands of them fit into a number that JSON holds exactly.
const STEP: u64 = 1 << 40;
/// Far more changes than a group makes between two syncs.
const LOST_MAX: u64 = 1 << 32;

/// Skip versions, after a majority of the group lost entries, with its power or for good. Clients may have seen
/// the versions in those entries, so none of them may name another value. The reply is [`Reply::Done`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SkipVersions;

impl SkipVersions {
    /// Returns the version that a group with this one skips to.
    pub(crate) fn after(version: u64) -> u64 {
        (version + LOST_MAX).next_multiple_of(STEP)
    }

    /// Returns where the last skip before this version ended, or 0 if there was none.
    pub fn before(version: u64) -> u64 {
        version - version % STEP
    }
}

impl CommandKind for SkipVersions {
    const TAG: u8 = 39;
    const NAME: &str = "skip-versions";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        mutant!(ReuseVersions => return Ok(Reply::Done));
        map.skip_to_version(Self::after(map.version()));
        Ok(Reply::Done)
    }

    fn put(&self, _out: &mut Vec<u8>) {}

    fn read(_input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skip_passes_whatever_lost_entries_have_reached() {
        for version in [0, 7, STEP - 1, STEP, 5 * STEP + 9] {
            let (lost, next) = (version + LOST_MAX - 1, SkipVersions::after(version));
            assert!(SkipVersions::before(next) > lost, "{version}");
        }
    }
}
