//! Decides when a group needs a snapshot, and how long its log is kept for a follower. Pure.
//!
//! A snapshot writes the whole map, so a group with a large map collects more log first: half the size of its
//! last snapshot, but at least `snapshot-log` and at most [`SNAPSHOT_LOG_TIMES_MAX`] times that. So for
//! snapshots of up to eight times `snapshot-log`, at most two bytes of snapshot are written for each byte of
//! log. For larger ones, the log that a start applies stays bounded.
//!
//! The bytes of the log alone do not bound the time that a start takes. To apply a change of a few bytes
//! takes nearly as long as to apply one of a hundred, and several times as long as to load an entry from a
//! snapshot. So a snapshot is also due after [`SNAPSHOT_CHANGES`] changes. If the group's number of entries
//! divided by [`SNAPSHOT_CHANGES_PARTS`] is more than that, it counts instead. So the rest of a large group's
//! log takes at most a time in proportion to its snapshot, and at most four entries are written to snapshots
//! for each change.
//!
//! While a node is filled fast, by an import or by slots that come, a snapshot would only write again what the log holds,
//! and be outdated at once. So its logs may then grow as long as they may for a follower: to four times the usual
//! length, or by as much as their maps have grown.
//!
//! A node keeps 12 bytes in memory for each entry of its logs. So if it has more than
//! [`SNAPSHOT_GROUPS_FULL`] groups, they share the log that this many groups may have. Neither memory nor
//! disk grows with the number of groups.

use std::time::Duration;

use quorate_common::limits::{SNAPSHOT_CHANGES, SNAPSHOT_CHANGES_PARTS, SNAPSHOT_CHECK_INTERVAL, SNAPSHOT_GROUPS_FULL, SNAPSHOT_HELD_TIMES_MAX, SNAPSHOT_LOG_TIMES_MAX, SNAPSHOT_RETRY_MAX, SNAPSHOT_WORTH_PARTS};

/// The pause between two attempts to replace a damaged snapshot is as long as the pause after this many
/// failures.
const DAMAGED_PAUSED_AS_FAILED: u32 = 3;

/// The rules for the snapshots of each group of a node.
#[derive(Debug, Clone, Copy)]
pub struct Policy {
    /// The bytes of new log after which a group with a small map takes a snapshot.
    log: u64,
    /// The number of changes after which a group with a small map takes a snapshot.
    changes: u64,
    /// The time after which a group takes a snapshot, if enough of its log is new.
    interval: Duration,
}

/// The state of a group, as far as the policy needs it.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Seen {
    /// The bytes of its log.
    pub(crate) log_bytes: u64,
    /// The approximate bytes of its log after the snapshot.
    pub(crate) new_bytes: u64,
    /// The approximate number of changes after its snapshot.
    pub(crate) changes: u64,
    /// The number of entries in its map.
    pub(crate) items: u64,
    /// The bytes by which its map has grown since its snapshot.
    pub(crate) grown_bytes: u64,
    /// The bytes of its snapshot, or 0 if it has none.
    pub(crate) snapshot_bytes: u64,
    /// The time since its last snapshot was taken or tried.
    pub(crate) waited: Duration,
    /// The number of failures since its last snapshot was taken.
    pub(crate) failures: u32,
    /// Whether a follower is receiving its snapshot. If so, a new snapshot would not allow any log to be
    /// purged.
    pub(crate) under_way: bool,
    /// Whether maps of its node grow fast.
    pub(crate) filling: bool,
    /// Whether its snapshot is damaged on disk.
    pub(crate) damaged: bool,
}

impl Policy {
    /// Returns the policy for a node with this many groups and these settings `snapshot-log` and
    /// `snapshot-interval`.
    pub fn new(snapshot_log: u64, interval: Duration, groups: usize) -> Self {
        let (full, groups) = (SNAPSHOT_GROUPS_FULL as u128, groups.max(SNAPSHOT_GROUPS_FULL) as u128);
        let share = |whole: u64| (u128::from(whole) * full / groups).max(1) as u64;
        Self { log: share(snapshot_log), changes: share(SNAPSHOT_CHANGES), interval }
    }

    /// Returns the bytes of new log after which a snapshot of `snapshot_bytes` is replaced.
    pub fn threshold(&self, snapshot_bytes: u64) -> u64 {
        (snapshot_bytes / 2).clamp(self.log, self.log.saturating_mul(SNAPSHOT_LOG_TIMES_MAX))
    }

    /// Returns the number of changes after which a snapshot of `items` entries is replaced.
    pub fn changes(&self, items: u64) -> u64 {
        self.changes.max(items / SNAPSHOT_CHANGES_PARTS)
    }

    /// Returns the bytes of log that are kept although the snapshot covers them, for followers that lag a
    /// little.
    pub(crate) fn kept(&self) -> u64 {
        self.log / 4
    }

    /// Returns whether the log has grown too long to be kept for a follower that receives a snapshot.
    pub(crate) fn gives_up(&self, seen: &Seen) -> bool {
        seen.under_way && seen.log_bytes > self.longest(seen)
    }

    /// Returns the most bytes of log while a snapshot has to wait.
    fn longest(&self, seen: &Seen) -> u64 {
        let usual = self.threshold(seen.snapshot_bytes);
        usual.saturating_mul(SNAPSHOT_HELD_TIMES_MAX).max(usual.saturating_add(seen.grown_bytes))
    }

    /// Returns how urgently a group needs a snapshot, or `None` if it needs none. The group with the largest
    /// number comes first.
    pub(crate) fn urgency(&self, seen: &Seen) -> Option<f64> {
        let paused = seen.failures > 0 && seen.waited < pause_after(seen.failures);
        // The map in memory is whole, and whatever needs the snapshot has to wait for a whole one.
        if seen.damaged && !paused && seen.waited >= pause_after(DAMAGED_PAUSED_AS_FAILED) {
            return Some(f64::INFINITY);
        }
        if paused || seen.under_way || seen.new_bytes == 0 {
            return None;
        }
        let (mut bytes, mut changes) = (self.threshold(seen.snapshot_bytes), self.changes(seen.items));
        if seen.filling {
            bytes = self.longest(seen);
            changes *= SNAPSHOT_HELD_TIMES_MAX;
        }
        let by_log = (seen.new_bytes as f64 / bytes as f64).max(seen.changes as f64 / changes as f64);
        let by_time = seen.waited.as_secs_f64() / self.interval.as_secs_f64();
        let worth = seen.new_bytes >= seen.snapshot_bytes / SNAPSHOT_WORTH_PARTS;
        let urgency = if worth { by_log.max(by_time) } else { by_log };
        (urgency >= 1.0).then_some(urgency)
    }
}

/// Returns the pause after this many failures. It doubles with every failure, up to [`SNAPSHOT_RETRY_MAX`].
fn pause_after(failures: u32) -> Duration {
    SNAPSHOT_CHECK_INTERVAL.saturating_mul(1 << failures.min(10)).min(SNAPSHOT_RETRY_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY: Policy =
        Policy { log: 1000, changes: SNAPSHOT_CHANGES, interval: Duration::from_secs(600) };

    fn seen(new_bytes: u64, snapshot_bytes: u64, waited: u64) -> Seen {
        let waited = Duration::from_secs(waited);
        Seen { log_bytes: new_bytes, new_bytes, snapshot_bytes, waited, ..Seen::default() }
    }

    #[test]
    fn large_snapshots_wait_for_more_log() {
        for (snapshot, threshold) in [(0, 1000), (2000, 1000), (5000, 2500), (8000, 4000), (u64::MAX, 4000)] {
            assert_eq!(POLICY.threshold(snapshot), threshold, "{snapshot}");
            assert_eq!(POLICY.urgency(&seen(threshold - 1, snapshot, 0)), None);
            assert_eq!(POLICY.urgency(&seen(threshold, snapshot, 0)), Some(1.0));
        }
    }

    #[test]
    fn many_small_changes_are_as_good_as_much_log() {
        let few = 4 * SNAPSHOT_CHANGES - 1;
        for (items, changes) in [(0, 500_000), (few, 500_000), (8_000_000, 2_000_000)] {
            let after = |changes| POLICY.urgency(&Seen { items, changes, ..seen(10, 6400, 0) });
            assert_eq!((after(changes - 1), after(changes)), (None, Some(1.0)), "{items} entries");
        }
        let held = Seen { changes: u64::MAX, under_way: true, ..seen(10, 0, 0) };
        assert_eq!((POLICY.urgency(&held), POLICY.gives_up(&held)), (None, false), "the log waits");
    }

    #[test]
    fn many_groups_share_the_log_of_a_few() {
        let of = |groups| Policy::new(64 << 20, POLICY.interval, groups);
        let terms = |policy: Policy| (policy.kept(), policy.threshold(0), policy.changes(0));
        let whole = (16 << 20, 64 << 20, SNAPSHOT_CHANGES);
        assert_eq!([0, 1, SNAPSHOT_GROUPS_FULL].map(|groups| terms(of(groups))), [whole; 3]);
        let part = (whole.0 / 4, whole.1 / 4, whole.2 / 4);
        assert_eq!(terms(of(4 * SNAPSHOT_GROUPS_FULL)), part);
        assert_eq!(Policy::new(1, POLICY.interval, 1000).threshold(0), 1, "never nothing");
    }

    #[test]
    fn time_asks_for_a_snapshot_only_of_what_is_worth_it() {
        assert_eq!(POLICY.urgency(&seen(1, 0, 600)), Some(1.0));
        assert_eq!(POLICY.urgency(&seen(1, 0, 599)), None);
        assert_eq!(POLICY.urgency(&seen(0, 0, 6000)), None, "nothing is new");
        assert_eq!(POLICY.urgency(&seen(1, 6400, 600)), None, "6400 bytes for one");
        assert_eq!(POLICY.urgency(&seen(100, 6400, 600)), Some(1.0));
    }

    #[test]
    fn the_log_waits_for_a_follower_up_to_its_bound() {
        let held = |bytes| Seen { under_way: true, ..seen(bytes, 0, 0) };
        assert_eq!(POLICY.urgency(&held(4000)), None);
        assert!(!POLICY.gives_up(&held(4000)));
        assert!(POLICY.gives_up(&held(4001)));
        assert!(!POLICY.gives_up(&Seen { grown_bytes: 4000, ..held(4001) }), "a snapshot would be as large");
        assert!(!POLICY.gives_up(&seen(4001, 0, 0)), "nothing to give up");
    }

    #[test]
    fn a_node_that_is_being_filled_collects_more_log() {
        let filling =
            |bytes, grown_bytes| POLICY.urgency(&Seen { filling: true, grown_bytes, ..seen(bytes, 0, 0) });
        assert_eq!((filling(3999, 0), filling(4000, 0)), (None, Some(1.0)));
        assert_eq!((filling(9999, 9000), filling(10_000, 9000)), (None, Some(1.0)));
        assert_eq!(POLICY.urgency(&Seen { grown_bytes: 9000, ..seen(1000, 0, 0) }), Some(1.0));
    }

    #[test]
    fn a_damaged_snapshot_is_replaced_whatever_is_new() {
        let damaged = |waited| Seen { damaged: true, under_way: true, ..seen(0, 6400, waited) };
        assert_eq!(POLICY.urgency(&damaged(7)), None);
        assert_eq!(POLICY.urgency(&damaged(8)), Some(f64::INFINITY));
        assert_eq!(POLICY.urgency(&Seen { failures: 4, ..damaged(8) }), None);
    }

    #[test]
    fn failures_are_tried_again_ever_later() {
        let failed = |failures, waited| POLICY.urgency(&Seen { failures, ..seen(5000, 0, waited) });
        assert_eq!((failed(1, 1), failed(1, 2)), (None, Some(5.0)));
        assert_eq!((failed(3, 7), failed(3, 8)), (None, Some(5.0)));
        assert_eq!(failed(u32::MAX, SNAPSHOT_RETRY_MAX.as_secs()), Some(5.0));
    }
}
