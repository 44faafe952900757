//! Checks that a group's time and its version counter never decrease along the log, and are equal on all
//! replicas at the same entry. For the clock, this is invariant 6 of `docs/design/invariants.md`. Invariant
//! 7, that a key's version only increases, relies on the counter, but this file does not check the versions
//! of individual keys.
//!
//! Applying an entry sets group time to `max(old, stamped)`, the later of the old time and the entry's
//! timestamp, as in TigerBeetle (`src/vsr/clock.zig`).

use std::collections::BTreeMap;

use anyhow::{anyhow, bail};

use super::{Invariant, InvariantResult, Replica};

#[derive(Default)]
pub(super) struct TimeAndVersions {
    /// The group time in ms and the version, by group and applied index.
    at: BTreeMap<(u32, u64), (u64, u64)>,
}

impl Invariant for TimeAndVersions {
    fn name(&self) -> &'static str {
        "time-and-versions"
    }

    fn observe(&mut self, replica: &Replica) -> InvariantResult {
        let Some(applied) = replica.applied else { return Ok(()) };
        let group = replica.group;
        let now = (replica.time_ms, replica.version);
        let same = *self.at.entry((group, applied.index)).or_insert(now);
        if same != now {
            bail!("after {applied:?} time and version are {now:?}; elsewhere they were {same:?}");
        }
        let before = self.at.range((group, 0)..(group, applied.index)).next_back();
        let after = self.at.range((group, applied.index + 1)..=(group, u64::MAX)).next();
        let grows = |(low, high): ((u64, u64), (u64, u64))| low.0 <= high.0 && low.1 <= high.1;
        let pairs = [before.map(|(_, low)| (*low, now)), after.map(|(_, high)| (now, *high))];
        match pairs.into_iter().flatten().find(|pair| !grows(*pair)) {
            Some((low, high)) => {
                Err(anyhow!("around {applied:?} time and version go from {low:?} to {high:?}"))
            }
            None => Ok(()),
        }
    }
}
