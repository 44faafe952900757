//! `skip-versions`: advances the version counter past all versions that lost log entries may have assigned.
//! A group numbers its writes with this counter, and clients compare the numbers to detect that a key has
//! changed.

use quorate_primitives::mutant;
use serde::{Deserialize, Serialize};

use super::{Rejection, ReplicatedCommand, Reply};
use crate::map::TtlMap;

/// After a skip, the version counter resumes at a multiple of this. Thousands of skips still fit into an
/// integer that JSON represents exactly.
const STEP: u64 = 1 << 40;
/// An upper limit for the number of versions that lost entries may have assigned. It is far more changes
/// than a group makes between two syncs of its log.
const LOST_MAX: u64 = 1 << 32;

/// Skip versions after a majority of the group lost entries, through a power loss or permanently. Clients may
/// have seen the versions of those entries, so they must never be reused for other values. The reply is
/// [`Reply::Done`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkipVersions;

impl SkipVersions {
    /// Returns the version at which a skip from `version` resumes.
    pub fn after(version: u64) -> u64 {
        (version + LOST_MAX).next_multiple_of(STEP)
    }

    /// Returns the version at which the last skip before `version` resumed, or 0 if there was none.
    pub fn before(version: u64) -> u64 {
        version - version % STEP
    }
}

impl ReplicatedCommand for SkipVersions {
    const TAG: u8 = 39;
    const NAME: &str = "skip-versions";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        mutant!(ReuseVersions => return Ok(Reply::Done));
        map.keyspace.skip_to_version(Self::after(map.version()));
        Ok(Reply::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skip_exceeds_all_lost_versions() {
        for version in [0, 7, STEP - 1, STEP, 5 * STEP + 9] {
            let lost = version + LOST_MAX - 1;
            let next = SkipVersions::after(version);
            assert!(SkipVersions::before(next) > lost, "{version}");
        }
    }
}
