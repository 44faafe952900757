//! The latest group time that this node's transactions have seen in each group. A transaction needs a recent
//! time of each participant before it prepares, and this cache saves a read. The times also show whether a
//! local follower lags behind this node's transactions.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_group::Group;
use quorate_primitives::GroupId;
use quorate_primitives::time::GroupTime;
use tokio::time::Instant;

/// For each group, a group time, and when this node learned it.
#[derive(Debug, Default)]
pub(crate) struct GroupTimes(Mutex<BTreeMap<GroupId, (GroupTime, Instant)>>);

impl GroupTimes {
    pub(crate) fn learn(&self, group: GroupId, time_ms: GroupTime) {
        let mut times = self.0.lock();
        let known_ms = times.get(&group).map_or(GroupTime::ZERO, |(known_ms, _)| *known_ms);
        times.insert(group, (time_ms.max(known_ms), Instant::now()));
    }

    /// Returns a time that the group has reached recently.
    pub(crate) fn recent(&self, group: GroupId, age_max: Duration) -> Option<GroupTime> {
        let (time_ms, learned_at) = *self.0.lock().get(&group)?;
        (learned_at.elapsed() < age_max).then_some(time_ms)
    }

    /// Returns whether the local replica is a follower whose time is behind the recorded one. It may then
    /// not have applied a transaction that this node has prepared.
    pub(super) fn is_ahead_of(&self, replica: &Group) -> bool {
        let known = self.0.lock().get(&replica.id()).copied();
        known.is_some_and(|(time_ms, _)| !replica.leads() && replica.map().read().time_ms() < time_ms)
    }
}
