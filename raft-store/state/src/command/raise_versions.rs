//! `raise-versions`: moves the version counter above the versions of another cluster. Clients keep versions
//! as ETags and fencing tokens, and these outlive the cluster that has issued them.

use quorate_primitives::limits::RAISED_VERSION_MAX;
use quorate_primitives::time::UnixTime;
use serde::{Deserialize, Serialize};

use super::{Rejection, ReplicatedCommand, Reply};
use crate::map::TtlMap;

/// The factor that converts Unix time in ms to a version. It exceeds the number of versions that a group
/// uses in a millisecond, and reaches [`RAISED_VERSION_MAX`] only in the year 2112.
const VERSIONS_PER_MS: u64 = 1000;

/// Raise the version counter, unless it is higher already. No key changes, and the reply is [`Reply::Done`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaiseVersions {
    /// All later writes get versions above this one, which counts as at most [`RAISED_VERSION_MAX`].
    pub version: u64,
}

impl RaiseVersions {
    /// Returns a version that a cluster which started before `wall_ms` has not reached by then, unless it has
    /// [skipped versions](super::SkipVersions). It is the Unix time in microseconds.
    pub fn version_at(wall_ms: UnixTime) -> u64 {
        wall_ms.as_ms().saturating_mul(VERSIONS_PER_MS).min(RAISED_VERSION_MAX)
    }
}

impl ReplicatedCommand for RaiseVersions {
    const TAG: u8 = 43;
    const NAME: &str = "raise-versions";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let before = map.version();
        map.keyspace.raise_version(self.version.min(RAISED_VERSION_MAX));
        map.unused_versions += map.version() - before;
        Ok(Reply::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counter_only_rises_and_stays_exact_in_json() {
        let mut map = TtlMap::new();
        for (version, expected) in [(70, 70), (7, 70), (u64::MAX, 1 << 52), (0, 1 << 52)] {
            assert_eq!(RaiseVersions { version }.apply(&mut map), Ok(Reply::Done));
            assert_eq!((map.version(), map.unused_versions()), (expected, expected));
        }

        assert_eq!(RaiseVersions::version_at(UnixTime::from_ms(1_800_000_000_123)), 1_800_000_000_123_000);
        assert_eq!(RaiseVersions::version_at(UnixTime::from_ms(u64::MAX)), 1 << 52);
    }
}
