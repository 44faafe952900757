//! The snapshot policy, which decides when a group needs a snapshot. It only computes: the snapshot
//! scheduler collects each group's statistics, and takes the snapshots.
//!
//! A snapshot writes the whole *map*, the group's in-memory data, so a group first accumulates as much log
//! as its last snapshot has bytes, as Redis does before it rewrites its append-only file. One snapshot byte
//! is then written for each log byte. The log takes at most half of the disk space that the next snapshot
//! leaves, and the setting `snapshot-log` is the minimum.
//!
//! Log size alone does not limit startup time: a tiny change takes nearly as long to apply as one of a
//! hundred bytes, and several times longer than loading a key from a snapshot. So a snapshot is also due
//! after [`SNAPSHOT_CHANGES`] changes, or after one change for each key if the group has more keys.
//!
//! During a bulk load (an import or slot migration), a snapshot would only rewrite the log's contents and
//! be outdated at once. The log may then grow to four times `snapshot-log`, or to its usual limit plus the
//! growth of the map if that is more.
//!
//! Deletes, flushes and expiry write little log. So a periodic snapshot is also due if the previous
//! snapshot and the log are mostly obsolete, and the node then frees their disk space.

use std::time::Duration;

use crate::limits::{
    OBSOLETE_BYTES_MIN, SNAPSHOT_CHANGES, SNAPSHOT_CHECK_INTERVAL, SNAPSHOT_FILLING_FACTOR,
    SNAPSHOT_RETRY_MAX, SNAPSHOT_WORTH_DIVISOR,
};

/// Attempts to replace a corrupt snapshot are spaced like retries after this many failures.
const CORRUPT_PAUSED_AS_FAILED: u32 = 3;

/// The rules for the snapshots of each group of a node.
#[derive(Debug, Clone, Copy)]
pub struct Policy {
    /// The bytes of new log after which a group with a small map takes a snapshot.
    log: u64,
    /// The number of changes after which a group with a small map takes a snapshot.
    changes: u64,
    /// The time after which a group takes a snapshot, if its log has grown enough since the last.
    interval: Duration,
}

/// The inputs to the snapshot policy for one group.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct GroupStats {
    /// The bytes by which the log may still grow without taking the disk space of the next snapshot.
    pub(crate) headroom_bytes: u64,
    /// Whether writes need the disk space that the group's snapshot would free, and that snapshot fits.
    pub(crate) frees_disk: bool,
    /// The approximate bytes of log written since the group's last snapshot.
    pub(crate) new_bytes: u64,
    /// The approximate number of changes since the group's last snapshot.
    pub(crate) changes: u64,
    /// The number of keys in the group.
    pub(crate) keys: u64,
    /// The bytes by which the map exceeds its smallest size since the last snapshot.
    pub(crate) grown_bytes: u64,
    /// The size of the group's snapshot in bytes, or 0 if it has none.
    pub(crate) snapshot_bytes: u64,
    /// The bytes of the group's whole log.
    pub(crate) log_bytes: u64,
    /// The current size of the map, in bytes.
    pub(crate) map_bytes: u64,
    /// The time since the group's last snapshot was taken or attempted.
    pub(crate) waited: Duration,
    /// The number of failed snapshot attempts since the group's last successful one.
    pub(crate) failures: u32,
    /// Whether a follower is receiving the group's snapshot. If so, a new snapshot would not allow any log to
    /// be purged.
    pub(crate) in_flight: bool,
    /// Whether the node is being bulk-loaded.
    pub(crate) filling: bool,
    /// Whether the group's stored snapshot is corrupt.
    pub(crate) corrupt: bool,
}

impl GroupStats {
    /// Returns whether the group's snapshot and log mainly contain data that was deleted or replaced.
    pub(crate) fn is_mostly_obsolete(&self) -> bool {
        self.snapshot_bytes + self.log_bytes > 2 * self.map_bytes + OBSOLETE_BYTES_MIN
    }
}

impl Policy {
    /// Returns the policy for the settings `snapshot-log` and `snapshot-interval`.
    pub fn new(snapshot_log: u64, interval: Duration) -> Self {
        Self { log: snapshot_log, changes: SNAPSHOT_CHANGES, interval }
    }

    /// Returns the bytes of new log after which a snapshot of `snapshot_bytes` is replaced, if the disk has
    /// free space.
    pub fn threshold(&self, snapshot_bytes: u64) -> u64 {
        snapshot_bytes.max(self.log)
    }

    /// Returns the number of changes after which a snapshot of `keys` entries is replaced.
    pub fn changes(&self, keys: u64) -> u64 {
        self.changes.max(keys)
    }

    /// Returns how many bytes of log to retain before the snapshot, for slightly lagging followers.
    pub fn retained_bytes(&self) -> u64 {
        self.log / 4
    }

    /// Returns whether the disk is too full to retain `new_bytes` of log for a follower that needs a
    /// snapshot.
    pub(crate) fn exceeds_retention(&self, new_bytes: u64, headroom_bytes: u64) -> bool {
        headroom_bytes == 0 && new_bytes > self.log.saturating_mul(SNAPSHOT_FILLING_FACTOR)
    }

    /// Returns whether a group is due for a periodic snapshot after which none of its log is retained. A
    /// lagging follower then receives the new snapshot, which is smaller than the obsolete log.
    pub(crate) fn reclaims_disk(&self, stats: &GroupStats) -> bool {
        stats.waited >= self.interval && stats.is_mostly_obsolete()
    }

    /// Returns how urgently a group needs a snapshot (highest first), or `None` if it needs none. Normally
    /// that is the factor by which its log, its changes or its waiting time have reached their threshold.
    /// If writes wait for disk space, it is the bytes of new log, which rank above any usual factor.
    pub(crate) fn urgency(&self, stats: &GroupStats) -> Option<f64> {
        let paused = stats.failures > 0 && stats.waited < pause_after(stats.failures);
        // A corrupt snapshot is replaced first. The map in memory is intact, and everything that needs the
        // snapshot is blocked until then.
        if stats.corrupt && !paused && stats.waited >= pause_after(CORRUPT_PAUSED_AS_FAILED) {
            return Some(f64::INFINITY);
        }

        if stats.in_flight || (stats.new_bytes == 0 && !self.reclaims_disk(stats)) {
            return None;
        }
        // Writes are waiting for disk space, so skip the usual backoff. Earlier attempts may have failed
        // only because the data did not fit at that time.
        if stats.frees_disk && (stats.failures == 0 || stats.waited >= SNAPSHOT_CHECK_INTERVAL) {
            return Some(stats.new_bytes as f64);
        }
        if paused {
            return None;
        }

        let mut bytes = self.threshold(stats.snapshot_bytes);
        let mut changes = self.changes(stats.keys);
        if stats.filling {
            bytes =
                bytes.saturating_add(stats.grown_bytes).max(self.log.saturating_mul(SNAPSHOT_FILLING_FACTOR));
            changes *= SNAPSHOT_FILLING_FACTOR;
        }
        let bytes = bytes.min(stats.headroom_bytes.saturating_add(stats.new_bytes) / 2).max(self.log);

        let by_log = (stats.new_bytes as f64 / bytes as f64).max(stats.changes as f64 / changes as f64);
        let by_time = stats.waited.as_secs_f64() / self.interval.as_secs_f64();

        // Time alone makes a snapshot due only if it is worth writing: the new log is not negligible, or
        // the snapshot would free much space.
        let has_halved = stats.map_bytes < stats.snapshot_bytes / 2;
        let worth = stats.new_bytes >= stats.snapshot_bytes / SNAPSHOT_WORTH_DIVISOR
            || has_halved
            || stats.is_mostly_obsolete();
        let urgency = if worth { by_log.max(by_time) } else { by_log };
        (urgency >= 1.0).then_some(urgency)
    }
}

/// Returns the pause after this many consecutive failures. It doubles with each, up to a limit.
fn pause_after(failures: u32) -> Duration {
    SNAPSHOT_CHECK_INTERVAL.saturating_mul(1 << failures.min(10)).min(SNAPSHOT_RETRY_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A snapshot is due when its urgency reaches 1.0, for example after 1000 bytes of log or 600 seconds.
    const POLICY: Policy =
        Policy { log: 1000, changes: SNAPSHOT_CHANGES, interval: Duration::from_secs(600) };

    /// Returns a group with unlimited disk space that has written `new_bytes` of log since its last
    /// snapshot, which was `waited` seconds ago.
    fn stats(new_bytes: u64, snapshot_bytes: u64, waited: u64) -> GroupStats {
        let waited = Duration::from_secs(waited);
        GroupStats {
            headroom_bytes: u64::MAX,
            new_bytes,
            snapshot_bytes,
            map_bytes: snapshot_bytes,
            waited,
            ..GroupStats::default()
        }
    }

    #[test]
    fn large_snapshots_wait_for_more_log() {
        for (snapshot, threshold) in [(0, 1000), (1000, 1000), (5000, 5000), (1 << 40, 1 << 40)] {
            assert_eq!(POLICY.threshold(snapshot), threshold, "{snapshot}");
            assert_eq!(POLICY.urgency(&stats(threshold - 1, snapshot, 0)), None);
            assert_eq!(POLICY.urgency(&stats(threshold, snapshot, 0)), Some(1.0));
        }
    }

    #[test]
    fn many_small_changes_trigger_a_snapshot() {
        let few = SNAPSHOT_CHANGES - 1;
        for (keys, changes) in [(0, 500_000), (few, 500_000), (8_000_000, 8_000_000)] {
            let after = |changes| POLICY.urgency(&GroupStats { keys, changes, ..stats(10, 6400, 0) });
            assert_eq!((after(changes - 1), after(changes)), (None, Some(1.0)), "{keys} entries");
        }
    }

    #[test]
    fn interval_triggers_only_with_enough_new_log() {
        assert_eq!(POLICY.urgency(&stats(1, 0, 600)), Some(1.0));
        assert_eq!(POLICY.urgency(&stats(1, 0, 599)), None);
        assert_eq!(POLICY.urgency(&stats(0, 0, 6000)), None, "nothing is new");

        // The new log must have at least 1/64 of the size of the snapshot (`SNAPSHOT_WORTH_DIVISOR`).
        assert_eq!(POLICY.urgency(&stats(1, 6400, 600)), None, "6400 bytes for one");
        assert_eq!(POLICY.urgency(&stats(100, 6400, 600)), Some(1.0));
    }

    #[test]
    fn interval_triggers_without_new_log_if_most_data_is_deleted() {
        let due = |map_bytes, new_bytes, waited| {
            POLICY.urgency(&GroupStats { map_bytes, ..stats(new_bytes, 60 << 20, waited) }).is_some()
        };

        // The map must have shrunk to less than half of the snapshot's 60 MiB.
        assert!(due(0, 1, 600) && due(0, 0, 600) && due(29 << 20, 1, 600));
        assert!(!due(0, 1, 599) && !due(30 << 20, 1, 600));
        let last_keys_deleted = GroupStats { map_bytes: 0, ..stats(1, 6400, 600) };
        assert_eq!(POLICY.urgency(&last_keys_deleted), Some(1.0));
    }

    #[test]
    fn log_is_retained_for_a_follower_while_the_disk_has_space() {
        assert_eq!(
            POLICY.urgency(&GroupStats { in_flight: true, changes: u64::MAX, ..stats(1 << 40, 0, 6000) }),
            None
        );

        // The log is given up only if the disk has no headroom and the log exceeds four times `POLICY.log`.
        assert!(!POLICY.exceeds_retention(1 << 40, 1) && !POLICY.exceeds_retention(4000, 0));
        assert!(POLICY.exceeds_retention(4001, 0));
    }

    #[test]
    fn log_leaves_space_for_the_next_snapshot() {
        let with_headroom = |new_bytes, headroom_bytes| {
            POLICY.urgency(&GroupStats { headroom_bytes, ..stats(new_bytes, 1 << 20, 0) })
        };

        // The log may take half of the space that is available to it, but always at least `POLICY.log`.
        assert_eq!((with_headroom(4999, 5001), with_headroom(5000, 5000)), (None, Some(1.0)));
        assert_eq!((with_headroom(999, 0), with_headroom(1000, 0)), (None, Some(1.0)));
    }

    #[test]
    fn log_at_its_limit_makes_any_new_entry_worth_a_snapshot() {
        let at_limit = |new_bytes, failures, waited| {
            POLICY
                .urgency(&GroupStats { frees_disk: true, failures, ..stats(new_bytes, 1 << 20, waited) })
                .is_some()
        };
        assert!(at_limit(1, 0, 0) && !at_limit(0, 0, 0));

        // Even after nine failures, the next attempt waits only for one second.
        assert!(at_limit(1, 9, 1) && !at_limit(1, 9, 0));
    }

    #[test]
    fn bulk_load_postpones_snapshots() {
        let filling = |bytes, grown_bytes| {
            POLICY.urgency(&GroupStats { filling: true, grown_bytes, ..stats(bytes, 0, 0) })
        };

        // The threshold is four times the usual 1000 bytes, or 1000 plus the growth of the map if that is
        // more.
        assert_eq!((filling(3999, 0), filling(4000, 0)), (None, Some(1.0)));
        assert_eq!((filling(9999, 9000), filling(10_000, 9000)), (None, Some(1.0)));
        assert_eq!(POLICY.urgency(&GroupStats { grown_bytes: 9000, ..stats(1000, 0, 0) }), Some(1.0));
    }

    #[test]
    fn corrupt_snapshot_is_replaced_without_new_log() {
        let corrupt = |waited| GroupStats { corrupt: true, in_flight: true, ..stats(0, 6400, waited) };

        // Attempts are 8 seconds apart, or more after over three failures.
        assert_eq!(POLICY.urgency(&corrupt(7)), None);
        assert_eq!(POLICY.urgency(&corrupt(8)), Some(f64::INFINITY));
        assert_eq!(POLICY.urgency(&GroupStats { failures: 4, ..corrupt(8) }), None);
    }

    #[test]
    fn failures_are_retried_with_backoff() {
        let failed = |failures, waited| POLICY.urgency(&GroupStats { failures, ..stats(5000, 0, waited) });

        // The pause is `2^failures` seconds. The urgency is 5 because the log has five times its threshold.
        assert_eq!((failed(1, 1), failed(1, 2)), (None, Some(5.0)));
        assert_eq!((failed(3, 7), failed(3, 8)), (None, Some(5.0)));
        assert_eq!(failed(u32::MAX, SNAPSHOT_RETRY_MAX.as_secs()), Some(5.0));
    }
}
