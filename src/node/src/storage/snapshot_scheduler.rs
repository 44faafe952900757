//! The snapshot scheduler: takes due snapshots one at a time, most urgent first, and purges the log that they
//! cover. [`Policy`] decides when one is due.
//!
//! # Disk usage
//!
//! Let L be the setting `snapshot-log`, and S be `log-segment`, the size of one file of the write-ahead log
//! (WAL) that all groups share. For each group g, let C(g) be the stored size of its snapshot, and T(g) the
//! larger of C(g) and L. A group's *map* is its in-memory data.
//!
//! - The log always leaves the space for the next snapshot. At that limit, every group with new entries takes
//!   one.
//! - A group's log is at most L / 4 + T(g) + W(g), where W(g) is what is written while its snapshot is queued
//!   and being taken. During a bulk load it is at most 4 L + W(g), or T(g) + W(g) plus the map's growth.
//! - While a follower catches up from the snapshot, the log grows until only the space for the next snapshot
//!   is left.
//! - With small changes the log stays smaller, because a snapshot is also due after max(500,000, the group's
//!   entries) changes.
//! - The log files take at most max(8 S, 2 x the sum over all groups), plus the current segment, the next one
//!   and the one being removed. (With more than 8 segments that are half empty, the WAL compacts the old
//!   ones.) An idle node compacts only until a quarter of its log is live. Purged segments are kept for
//!   reuse, up to the sum of all C(g), which never raises the peak.
//! - If a group's snapshot and log are mostly obsolete, its next periodic snapshot purges its whole log. The
//!   WAL then shrinks, unless a quarter of it is still live.
//! - Snapshots take C(g) per group, and C(g) again for each group that is still sending an older snapshot,
//!   for each that is receiving one, and for the one being written. An abandoned snapshot is removed within
//!   [`SNAPSHOT_RESUME_WITHIN`](quorate_group::limits::SNAPSHOT_RESUME_WITHIN), or at the next snapshot of
//!   any group. A reserve file takes 4 MiB.
//!
//! The metrics `quorate_log_disk_bytes`, `quorate_snapshot_disk_bytes`, `quorate_group_log_bytes` and
//! `quorate_group_snapshot_bytes` report these sizes, and the soak test checks them against these limits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_group::limits::{PACE_INTERVAL, SNAPSHOT_REQUEST_INTERVAL, whole_state_timeout};
use quorate_group::{ChangeError, Group};
use quorate_primitives::time::UnixTime;
use quorate_primitives::{GroupId, blocking};
use quorate_runtime::clock::wall_ms;
use quorate_snapshots::disk_bytes_for;
use quorate_telemetry::metrics::Scrape;
use tokio::time::{Instant, sleep};

use super::disk_monitor::Shortage;
use super::snapshot_policy::{GroupStats, Policy};
use crate::Storage;
use crate::limits::{
    DISK_CHECK_INTERVAL, FILLING_BYTES_MIN, SNAPSHOT_CHECK_INTERVAL, SNAPSHOT_STAGGER_STEPS,
};

/// The last snapshot of one group.
#[derive(Debug, Clone, Copy)]
struct LastSnapshot {
    /// When the snapshot was taken, or when the last attempt failed.
    at: Instant,
    /// The number of failed attempts since the last successful one.
    failures: u32,
    /// How long the last successful snapshot took.
    took: Duration,
    /// The smallest size of the group's map since the last snapshot, in bytes.
    map_bytes_min: u64,
    /// The Unix time at which the last snapshot was complete, or 0 if none was taken since the node started.
    saved_ms: UnixTime,
}

/// A snapshot that the policy requires.
struct DueSnapshot<'a> {
    group: &'a Group,
    urgency: f64,
    /// See [`Policy::reclaims_disk`].
    reclaims_disk: bool,
}

/// The sizes and timings of this node's snapshots.
#[derive(Debug, Default)]
pub struct Snapshots {
    taken: Mutex<BTreeMap<GroupId, LastSnapshot>>,
    /// The stored bytes of each group's current snapshot, as last measured.
    bytes: Mutex<BTreeMap<GroupId, u64>>,
    /// The disk space of the whole snapshot store, as last measured.
    disk_bytes: AtomicU64,
}

impl Snapshots {
    /// Records the disk space of the whole snapshot store.
    pub fn measured(&self, disk_bytes: u64) {
        self.disk_bytes.store(disk_bytes, Ordering::Relaxed);
    }

    /// Records a group's map size and returns its last snapshot. A group without one counts from `opened`.
    fn last(&self, group: GroupId, map_bytes: u64, opened: Instant) -> LastSnapshot {
        let none = LastSnapshot {
            at: opened,
            failures: 0,
            took: Duration::ZERO,
            map_bytes_min: map_bytes,
            saved_ms: UnixTime::ZERO,
        };
        let mut all = self.taken.lock();
        let taken = all.entry(group).or_insert(none);
        taken.map_bytes_min = taken.map_bytes_min.min(map_bytes);
        *taken
    }

    /// Records a successful snapshot. `map_bytes` is the map's size when it began; later writes are in the
    /// log, so they count as growth.
    pub fn succeeded(&self, group: GroupId, took: Duration, map_bytes: u64) {
        if let Some(taken) = self.taken.lock().get_mut(&group) {
            *taken = LastSnapshot {
                at: Instant::now(),
                failures: 0,
                took,
                map_bytes_min: map_bytes,
                saved_ms: wall_ms(),
            };
        }
    }

    /// Records a failed snapshot. Returns the number of consecutive failures.
    pub fn failed(&self, group: GroupId) -> u32 {
        let mut all = self.taken.lock();
        let Some(taken) = all.get_mut(&group) else { return 0 };
        taken.at = Instant::now();
        taken.failures = taken.failures.saturating_add(1);
        taken.failures
    }

    /// Returns the Unix time at which a group's last snapshot was complete, or 0 if it has taken none.
    pub(super) fn saved_ms(&self, group: GroupId) -> UnixTime {
        self.taken.lock().get(&group).map_or(UnixTime::ZERO, |taken| taken.saved_ms)
    }

    /// Returns the stored bytes of the current snapshots, as last measured.
    pub(super) fn stored_bytes(&self) -> u64 {
        self.bytes.lock().values().sum()
    }

    pub fn disk_bytes(&self) -> u64 {
        self.disk_bytes.load(Ordering::Relaxed)
    }
}

impl Storage {
    /// Takes snapshots and purges the log, as the snapshot policy requires. Never returns.
    pub async fn take_snapshots(self: Arc<Self>) {
        // The groups that have requested the purge of an obsolete log. Raft executes a purge later, and the
        // log files are shrunk once it has.
        let mut purging = BTreeSet::new();
        loop {
            let before = self.map_bytes();
            tokio::select! {
                () = self.activity.next_iteration(SNAPSHOT_CHECK_INTERVAL) => {}
                () = self.disk.needs_purge.notified() => {}
            }

            let groups = self.replicas.all();
            // Fast growth of the maps indicates a bulk load, during which the policy takes fewer snapshots.
            let filling = grown(&before, &self.map_bytes()) >= FILLING_BYTES_MIN;
            let policy = self.snapshot_policy();
            self.forget_closed(&groups);
            self.measure_snapshots().await;
            self.disk.measure_volume().await;

            let mut due: Vec<DueSnapshot<'_>> = Vec::new();
            for group in &groups {
                group.snapshots().purge_up_to_snapshot(policy.retained_bytes()).await;
                let stats = self.group_stats(group, &policy, filling);
                if !stats.is_mostly_obsolete() && purging.remove(&group.id()) {
                    self.replicas.deps().log.shrink();
                }
                let urgency = policy.urgency(&stats);
                if stats.corrupt && urgency.is_some() {
                    tracing::error!(group = group.id(), "the snapshot is corrupt on disk: another is taken");
                }
                let reclaims_disk = policy.reclaims_disk(&stats);
                due.extend(urgency.map(|urgency| DueSnapshot { group, urgency, reclaims_disk }));
            }

            due.sort_by(|one, other| other.urgency.total_cmp(&one.urgency));
            for DueSnapshot { group, reclaims_disk, .. } in due {
                // A failure is logged, and the policy schedules the next attempt.
                let is_taken = self.take_snapshot(group).await.is_ok();
                let mut retained_bytes = policy.retained_bytes();
                if is_taken && reclaims_disk {
                    retained_bytes = 0;
                    purging.insert(group.id());
                }
                group.snapshots().purge_up_to_snapshot(retained_bytes).await;
            }

            self.purge_retained_log(&groups).await;
        }
    }

    /// Purges the entries that are kept for lagging followers, if the log stays at its limit after the
    /// ordinary purge.
    async fn purge_retained_log(&self, groups: &[Arc<Group>]) {
        let log = &self.replicas.deps().log;
        if !log.is_at_space_limit() {
            return;
        }
        sleep(DISK_CHECK_INTERVAL).await;
        if log.is_at_space_limit() {
            for group in groups {
                group.snapshots().purge_up_to_snapshot(0).await;
            }
        }
    }

    /// Adapts the rates of snapshot transfers and of writers, and stops retaining the log for a follower when
    /// the disk is full. Never returns. It is separate from [`Self::take_snapshots`], which may wait for
    /// minutes.
    pub async fn pace_transfers(self: Arc<Self>) {
        let deps = self.replicas.deps();
        let mut measured_at = Instant::now();
        let mut written_before = deps.log.stats().written_bytes;
        loop {
            self.activity.next_iteration(PACE_INTERVAL).await;

            let now = Instant::now();
            let written = deps.log.stats().written_bytes;
            deps.snapshot_throttle.adapt(
                now - measured_at,
                written - written_before,
                self.config().snapshot_rate,
            );
            measured_at = now;
            written_before = written;

            let policy = self.snapshot_policy();
            let headroom_bytes = self.disk.state().log_headroom_bytes;
            for group in self.replicas.all() {
                group.pace_catch_ups(headroom_bytes);

                // A snapshot is *pinned* while a follower receives it or catches up from it. The log after
                // it cannot be purged meanwhile.
                let [_, new_bytes] = group.snapshots().log_bytes_and_new();
                if (policy.exceeds_retention(new_bytes, headroom_bytes) || deps.log.is_at_space_limit())
                    && group.snapshots().pinned_snapshot_index(policy.retained_bytes()).is_some()
                {
                    tracing::warn!(
                        group = group.id(),
                        "the disk has no space for the log that a follower needs; its transfer will start again"
                    );
                    group.snapshots().release_pinned_snapshot();
                }
            }
        }
    }

    fn snapshot_policy(&self) -> Policy {
        let config = self.config();
        Policy::new(config.snapshot_log, Duration::from_secs(config.snapshot_interval))
    }

    fn map_bytes(&self) -> BTreeMap<GroupId, u64> {
        self.data_groups().map(|group| (group.id(), group.map().read().bytes())).collect()
    }

    fn forget_closed(&self, groups: &[Arc<Group>]) {
        let open: BTreeSet<GroupId> = groups.iter().map(|group| group.id()).collect();
        self.snapshots.taken.lock().retain(|id, _| open.contains(id));
    }

    /// Collects a group's inputs to the snapshot policy.
    fn group_stats(&self, group: &Group, policy: &Policy, filling: bool) -> GroupStats {
        let spread = Duration::from_secs(self.config().snapshot_interval)
            * (group.id() % SNAPSHOT_STAGGER_STEPS)
            / SNAPSHOT_STAGGER_STEPS;
        let now = Instant::now();
        // Stagger the snapshots of groups that were opened at the same time.
        let opened = now.checked_sub(spread).unwrap_or(now);

        let map_bytes = group.map().read().bytes();
        let taken = self.snapshots.last(group.id(), map_bytes, opened);
        let [log_bytes, new_bytes] = group.snapshots().log_bytes_and_new();
        GroupStats {
            headroom_bytes: self.disk.state().log_headroom_bytes,
            frees_disk: self.frees_disk(group.id(), map_bytes),
            new_bytes,
            changes: group.snapshots().changes_since_snapshot(),
            keys: group.snapshots().key_count(),
            grown_bytes: map_bytes - taken.map_bytes_min,
            snapshot_bytes: self.snapshot_bytes(group.id()),
            log_bytes,
            map_bytes,
            waited: taken.at.elapsed(),
            failures: taken.failures,
            in_flight: group.snapshots().pinned_snapshot_index(policy.retained_bytes()).is_some(),
            filling,
            corrupt: self.replicas.deps().snapshots.is_corrupt(group.id()),
        }
    }

    /// Returns whether writes need the space that a group's snapshot would free, and whether that snapshot
    /// fits. It frees the log, and the previous snapshot with the keys that have been deleted since.
    fn frees_disk(&self, group: GroupId, map_bytes: u64) -> bool {
        let disk = self.disk.state();
        let stored_bytes = self.snapshots.bytes.lock().get(&group).copied().unwrap_or(0);
        let has_shrunk = disk.shortage == Some(Shortage::TooMuchData) && stored_bytes > map_bytes;
        let needed = disk_bytes_for(map_bytes) + self.disk.plan.snapshot_reserve_bytes;
        (has_shrunk || self.replicas.deps().log.is_at_space_limit()) && disk.free_bytes >= Some(needed)
    }

    /// Takes a snapshot of a replica. The error says why there is none.
    pub(super) async fn take_snapshot(&self, group: &Group) -> anyhow::Result<()> {
        if let Some(generation) = self.generation.clone() {
            // The generation number reveals if an older copy of the data directory is unpacked over it.
            blocking::run(move || generation.advance()).await?;
        }
        let started = Instant::now();
        let map_bytes = group.map().read().bytes();
        let store = &self.replicas.deps().snapshots;
        let taking = group.snapshots().take(started + whole_state_timeout(map_bytes));
        let result = unless_full(taking, || store.full()).await;
        match &result {
            Ok(_) => self.snapshots.succeeded(group.id(), started.elapsed(), map_bytes),
            Err(error) => {
                let failures = self.snapshots.failed(group.id());
                tracing::warn!(group = group.id(), error = error.to_string(), failures, "no snapshot taken");
            }
        }
        result.map(drop)
    }

    fn snapshot_bytes(&self, group: GroupId) -> u64 {
        self.snapshots.bytes.lock().get(&group).copied().unwrap_or(0)
    }

    /// Measures the snapshot sizes off the async threads, since the store may block on a write.
    async fn measure_snapshots(&self) {
        let store = self.replicas.deps().snapshots.clone();
        let measure = move || {
            let of = |group| Some((group, store.current(group)?.bytes()));
            (store.groups().into_iter().filter_map(of).collect(), store.disk_bytes())
        };
        let Ok((bytes, disk_bytes)) = blocking::run(measure).await else { return };
        *self.snapshots.bytes.lock() = bytes;
        match disk_bytes {
            Ok(bytes) => self.snapshots.measured(bytes),
            Err(error) => tracing::debug!(%error, "the snapshots' size is not known"),
        }
    }

    pub(crate) fn snapshot_metrics(&self, scrape: &mut Scrape) {
        let help = "Disk space used by all snapshots, in bytes.";
        scrape.gauge("quorate_snapshot_disk_bytes", help).value(self.snapshots.disk_bytes());
        let taken = self.snapshots.taken.lock().clone();
        let bytes = taken.keys().map(|&group| (group, self.snapshot_bytes(group)));
        scrape.gauge("quorate_group_snapshot_bytes", "Size of the snapshot, in bytes.").by("group", bytes);
        let groups = self.replicas.all();
        let changes = groups.iter().map(|group| (group.id(), group.snapshots().changes_since_snapshot()));
        let help = "Approximate number of changes since the snapshot, which a restart must replay.";
        scrape.gauge("quorate_group_snapshot_changes_behind", help).by("group", changes);
        let failures = taken.iter().map(|(group, taken)| (group, u64::from(taken.failures)));
        let help = "Consecutive failed snapshot attempts.";
        scrape.gauge("quorate_group_snapshot_failures", help).by("group", failures);
        let durations = taken.iter().map(|(group, taken)| (group, taken.took));
        let help = "Duration of the last snapshot; 0 if none was taken since the node started.";
        scrape.gauge("quorate_group_snapshot_seconds", help).by("group", durations);
        let ages = taken.iter().map(|(group, taken)| (group, taken.at.elapsed()));
        let help = "Time since the last snapshot attempt.";
        scrape.gauge("quorate_group_snapshot_age_seconds", help).by("group", ages);
    }
}

/// Returns the maps' total growth in bytes. Shrinking maps, such as a migration's source, are ignored.
fn grown(before: &BTreeMap<GroupId, u64>, now: &BTreeMap<GroupId, u64>) -> u64 {
    now.iter().filter_map(|(group, bytes)| bytes.checked_sub(*before.get(group)?)).sum()
}

/// Waits for a snapshot, but stops waiting while the store is full, so that other groups' snapshots and
/// purges are not blocked. The snapshot is still requested: a store that hit a limit invisible to the OS,
/// such as a quota, can only find out by retrying, and paces those retries itself.
async fn unless_full<T>(
    taking: impl Future<Output = Result<T, ChangeError>>,
    full: impl Fn() -> Option<String>,
) -> anyhow::Result<T> {
    let became_full = async {
        loop {
            if let Some(why) = full() {
                return why;
            }
            sleep(SNAPSHOT_REQUEST_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        taken = taking => Ok(taken?),
        why = became_full => Err(anyhow::anyhow!("not enough disk space: {why}")),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// If the writes during a snapshot did not count as growth, a bulk-loaded group would seem to have
    /// grown less than its log, and would take the next snapshot too early.
    #[test]
    fn writes_during_a_snapshot_count_as_growth() {
        let snapshots = Snapshots::default();

        // Growth is measured from the smallest size that the map has had since the last snapshot began.
        let least = |map_bytes| snapshots.last(1, map_bytes, Instant::now()).map_bytes_min;
        assert_eq!([least(5), least(0), least(10)], [5, 0, 0]);

        // The map had 10 bytes when this snapshot began, and has 90 when it is complete.
        snapshots.succeeded(1, Duration::ZERO, 10);
        assert_eq!(least(90), 10);
    }

    #[tokio::test]
    async fn snapshot_is_requested_but_not_awaited_when_full() {
        let requested = Cell::new(false);
        let checks = Cell::new(0);
        let taking = async {
            requested.set(true);
            std::future::pending::<Result<(), ChangeError>>().await
        };
        let full = || {
            checks.set(checks.get() + 1);
            Some("7 bytes are left".to_owned())
        };
        let result =
            tokio::time::timeout(SNAPSHOT_REQUEST_INTERVAL / 2, unless_full(taking, full)).await.unwrap();
        assert!(result.is_err_and(|error| error.to_string().contains("7 bytes are left")) && requested.get());
        assert_eq!(checks.get(), 1, "it stopped at the first check");
    }

    #[tokio::test]
    async fn wait_stops_when_the_store_fills() {
        let checks = Cell::new(0);
        let full = || {
            checks.set(checks.get() + 1);
            (checks.get() > 1).then(|| "full".to_owned())
        };
        let waiting = unless_full(std::future::pending::<Result<(), ChangeError>>(), full);
        let result = tokio::time::timeout(SNAPSHOT_REQUEST_INTERVAL * 5, waiting).await.unwrap();
        assert!(result.is_err());
        assert_eq!(checks.get(), 2);
    }

    #[tokio::test]
    async fn completed_snapshot_succeeds_even_when_full() {
        assert_eq!(unless_full(async { Ok(7) }, || Some("full".to_owned())).await.unwrap(), 7);
    }
}
