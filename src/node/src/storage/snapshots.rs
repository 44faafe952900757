//! Takes the snapshots of the groups when they are due, one at a time for the whole node, and purges the log
//! that they cover. [`Policy`] decides when a snapshot is due. The most urgent group comes first.
//!
//! # How much disk a node takes
//!
//! Let L be `snapshot-log`, or a group's share of it if there are many groups ([`Policy::new`]). Let S be
//! `log-segment`. For each group g, let C(g) be the stored bytes of its snapshot, and T(g) = C(g) / 2, but at
//! least L and at most 4 L.
//!
//! - The log of a group holds at most L / 4 + T(g) + W(g). W(g) is what is written until the group's turn
//!   comes and its snapshot is written. While a follower receives the group's snapshot, or the node is filled fast,
//!   the log holds at most 4 T(g) + W(g), or T(g) + W(g) and what the map has grown by.
//! - With small changes the log stays smaller: a snapshot is also due after max(500,000, a quarter of the
//!   group's entries) changes, because a start applies them again one by one. Many groups share the 500,000
//!   as they share L (`snapshot_policy.rs`).
//! - The files of the log take at most max(8 S, 2 x the sum over all groups) and three segments: the current
//!   one, the next one and the one that is being removed. (If there are more than 8 segments and they are
//!   half empty, `quorate_wal` moves what is left of the old ones.) A node without writes does that
//!   only until a quarter of its log is live.
//! - The snapshots take C(g) for each group. They take C(g) once more for each group that sends a snapshot to
//!   a follower while a newer one was taken, for each group that receives one, and for the one that is being
//!   written. A snapshot that was given up is removed within
//!   [`SNAPSHOT_RESUME_WITHIN`](quorate_common::limits::SNAPSHOT_RESUME_WITHIN), or at the next snapshot of any group.
//!   Between snapshots, all files together take at most 3 x the current snapshots and 32 MiB, and a reserve
//!   of 4 MiB.
//!
//! The metrics `quorate_log_disk_bytes`, `quorate_snapshot_disk_bytes` and, for each group,
//! `quorate_group_log_bytes` and `quorate_group_snapshot_bytes` show these sizes. In every round,
//! `node/tests/soak.rs` checks the log and the snapshots against their bounds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::{GroupId, blocking};
use tokio::time::Instant;

use super::snapshot_policy::{Policy, Seen};
use quorate_group::{ChangeError, Group};
use quorate_common::limits::{FILLING_BYTES_MIN, SNAPSHOT_ASKED_AGAIN, SNAPSHOT_CHECK_INTERVAL, SNAPSHOT_INSTALL_TIMEOUT, SNAPSHOT_SPREAD_PARTS};
use crate::Storage;
use crate::metrics::Exposition;

/// The last snapshot of one group.
#[derive(Debug, Clone, Copy)]
struct LastSnapshot {
    /// The time at which it was taken, or at which the last attempt failed.
    at: Instant,
    failures: u32,
    /// The time that it took.
    took: Duration,
    /// The fewest bytes that the map was seen to have since then.
    map_bytes_min: u64,
}

/// What this node knows about its snapshots.
#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    taken: Mutex<BTreeMap<GroupId, LastSnapshot>>,
    /// The stored bytes of each group's current snapshot, as last measured.
    bytes: Mutex<BTreeMap<GroupId, u64>>,
    disk_bytes: AtomicU64,
}

impl Snapshots {
    /// Notes the bytes that the snapshots take on disk.
    pub(crate) fn measured(&self, disk_bytes: u64) {
        self.disk_bytes.store(disk_bytes, Ordering::Relaxed);
    }

    /// Notes the bytes of a group's map, and returns its last snapshot. One that has taken none counts from `opened`.
    fn last(&self, group: GroupId, map_bytes: u64, opened: Instant) -> LastSnapshot {
        let none = LastSnapshot { at: opened, failures: 0, took: Duration::ZERO, map_bytes_min: map_bytes };
        let mut all = self.taken.lock();
        let taken = all.entry(group).or_insert(none);
        taken.map_bytes_min = taken.map_bytes_min.min(map_bytes);
        *taken
    }

    /// Notes that a group's snapshot was taken, how long that took, and the bytes that its map had when it began. What came
    /// meanwhile is in the log, so it has to count as growth.
    pub(crate) fn succeeded(&self, group: GroupId, took: Duration, map_bytes: u64) {
        if let Some(taken) = self.taken.lock().get_mut(&group) {
            *taken = LastSnapshot { at: Instant::now(), failures: 0, took, map_bytes_min: map_bytes };
        }
    }

    /// Notes that a group's snapshot failed. Returns the number of failures since the last snapshot was
    /// taken.
    pub(crate) fn failed(&self, group: GroupId) -> u32 {
        let mut all = self.taken.lock();
        let Some(taken) = all.get_mut(&group) else { return 0 };
        (taken.at, taken.failures) = (Instant::now(), taken.failures.saturating_add(1));
        taken.failures
    }

    /// Returns the bytes that the snapshots take on disk, as last measured.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.disk_bytes.load(Ordering::Relaxed)
    }
}

impl Storage {
    /// Takes snapshots for ever, whenever they are due.
    pub(crate) async fn take_snapshots(self: Arc<Self>) {
        let interval = Duration::from_secs(self.config.snapshot_interval);
        loop {
            let before = self.map_bytes();
            tokio::time::sleep(SNAPSHOT_CHECK_INTERVAL).await;
            let (groups, filling) =
                (self.replicas.all(), grown(&before, &self.map_bytes()) >= FILLING_BYTES_MIN);
            let policy = Policy::new(self.config.snapshot_log, interval, groups.len());
            self.forget_closed(&groups);
            self.measure_snapshots().await;
            let mut due: Vec<(f64, &Arc<Group>)> = Vec::new();
            for group in &groups {
                group.purge_up_to_snapshot(policy.kept()).await;
                let seen = self.look_at(group, &policy, filling);
                let urgency = policy.urgency(&seen);
                if seen.damaged && urgency.is_some() {
                    tracing::error!(group = group.id(), "the snapshot is damaged on disk: another is taken");
                }
                due.extend(urgency.map(|urgency| (urgency, group)));
            }
            due.sort_by(|(one, _), (other, _)| other.total_cmp(one));
            for (_, group) in due {
                self.take_snapshot(group).await;
                group.purge_up_to_snapshot(policy.kept()).await;
            }
        }
    }

    fn map_bytes(&self) -> BTreeMap<GroupId, u64> {
        self.data_groups().map(|group| (group.id(), group.map().read().bytes())).collect()
    }

    fn forget_closed(&self, groups: &[Arc<Group>]) {
        let open: BTreeSet<GroupId> = groups.iter().map(|group| group.id()).collect();
        self.snapshots.taken.lock().retain(|id, _| open.contains(id));
    }

    /// Returns what the policy needs to know about a group. If the log has grown too long because a follower
    /// is slow to receive a snapshot, it is no longer kept for that follower.
    fn look_at(&self, group: &Group, policy: &Policy, filling: bool) -> Seen {
        let spread = Duration::from_secs(self.config.snapshot_interval)
            * (group.id() % SNAPSHOT_SPREAD_PARTS)
            / SNAPSHOT_SPREAD_PARTS;
        let now = Instant::now();
        // The snapshots of groups that were opened together must not be due together.
        let (opened, map_bytes) = (now.checked_sub(spread).unwrap_or(now), group.map().read().bytes());
        let taken = self.snapshots.last(group.id(), map_bytes, opened);
        let [log_bytes, new_bytes] = group.log_bytes_and_new();
        let seen = Seen {
            log_bytes,
            new_bytes,
            changes: group.changes_since_snapshot(),
            items: group.items(),
            grown_bytes: map_bytes - taken.map_bytes_min,
            snapshot_bytes: self.snapshot_bytes(group.id()),
            waited: taken.at.elapsed(),
            failures: taken.failures,
            under_way: group.snapshot_under_way(policy.kept()).is_some(),
            filling,
            damaged: self.replicas.deps().snapshots.is_damaged(group.id()),
        };
        if !policy.gives_up(&seen) {
            return seen;
        }
        tracing::warn!(
            group = group.id(),
            "a follower takes its snapshot too slowly: its log is kept no longer"
        );
        group.give_up_snapshot_under_way();
        Seen { under_way: false, ..seen }
    }

    async fn take_snapshot(&self, group: &Group) {
        let (began, map_bytes) = (Instant::now(), group.map().read().bytes());
        let store = &self.replicas.deps().snapshots;
        let taking = group.snapshot(began + SNAPSHOT_INSTALL_TIMEOUT);
        let result = while_room(taking, || store.full()).await;
        match result {
            Ok(_) => self.snapshots.succeeded(group.id(), began.elapsed(), map_bytes),
            Err(error) => {
                let failures = self.snapshots.failed(group.id());
                tracing::warn!(group = group.id(), error, failures, "no snapshot taken");
            }
        }
    }

    /// Returns the stored bytes of a group's current snapshot, or 0 if it has none.
    fn snapshot_bytes(&self, group: GroupId) -> u64 {
        self.snapshots.bytes.lock().get(&group).copied().unwrap_or(0)
    }

    /// Measures the sizes of the snapshots. The store may wait for a write to end, so the measurement does
    /// not run on the async threads.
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

    /// Writes the metrics of the snapshots.
    pub(crate) fn snapshot_metrics(&self, text: &mut Exposition) {
        let disk_bytes = self.snapshots.disk_bytes();
        text.one("quorate_snapshot_disk_bytes", "gauge", "Bytes all snapshots take on disk.", disk_bytes);
        let taken = self.snapshots.taken.lock().clone();
        let bytes = taken.keys().map(|&group| (group, self.snapshot_bytes(group)));
        text.each("quorate_group_snapshot_bytes", "gauge", "Bytes of the snapshot.", "group", bytes);
        let groups = self.replicas.all();
        text.each(
            "quorate_group_snapshot_changes_behind",
            "gauge",
            "Changes applied since the snapshot, about: what a start carries out again.",
            "group",
            groups.iter().map(|group| (group.id(), group.changes_since_snapshot())),
        );
        let failures = taken.iter().map(|(&group, taken)| (group, taken.failures));
        let help = "Snapshots tried in vain since one was taken.";
        text.each("quorate_group_snapshot_failures", "gauge", help, "group", failures);
        let took = taken.iter().map(|(&group, taken)| (group, taken.took.as_secs_f64()));
        text.each(
            "quorate_group_snapshot_seconds",
            "gauge",
            "How long the last snapshot took; 0 before the first since the start.",
            "group",
            took,
        );
        let age = taken.iter().map(|(&group, taken)| (group, taken.at.elapsed().as_secs_f64()));
        text.each(
            "quorate_group_snapshot_age_seconds",
            "gauge",
            "Time since the last snapshot was taken or tried.",
            "group",
            age,
        );
    }
}

/// Returns the bytes by which those maps have grown that did. Slots that move make another one shrink.
fn grown(before: &BTreeMap<GroupId, u64>, now: &BTreeMap<GroupId, u64>) -> u64 {
    now.iter().filter_map(|(group, bytes)| bytes.checked_sub(*before.get(group)?)).sum()
}

/// Waits for a requested snapshot, but gives up while the store has no room: other groups wait for their
/// turn, and for the purges between the turns. The snapshot is requested even if the store is full. A store
/// may have met a full disk that the system does not show, such as a quota. It then learns only by trying
/// whether there is space again, and decides itself how often it tries.
async fn while_room<T>(
    taking: impl Future<Output = Result<T, ChangeError>>,
    full: impl Fn() -> Option<String>,
) -> Result<T, String> {
    let no_room = async {
        loop {
            if let Some(why) = full() {
                return why;
            }
            tokio::time::sleep(SNAPSHOT_ASKED_AGAIN).await;
        }
    };
    tokio::select! {
        biased;
        taken = taking => taken.map_err(|error| error.to_string()),
        why = no_room => Err(format!("there is no room for it: {why}")),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::timeout;

    use super::*;

    /// Otherwise a group that is filled fast seems to have grown by less than its log, and takes the next snapshot soon.
    #[test]
    fn what_comes_while_a_snapshot_is_taken_counts_as_growth() {
        let snapshots = Snapshots::default();
        let least = |map_bytes| snapshots.last(1, map_bytes, Instant::now()).map_bytes_min;
        assert_eq!([least(5), least(0), least(10)], [5, 0, 0]);
        snapshots.succeeded(1, Duration::ZERO, 10);
        assert_eq!(least(90), 10);
    }

    #[tokio::test]
    async fn a_snapshot_without_room_is_asked_for_and_not_waited_for() {
        let (asked, looked) = (Cell::new(false), Cell::new(0));
        let taking = async {
            asked.set(true);
            std::future::pending::<Result<(), ChangeError>>().await
        };
        let full = || {
            looked.set(looked.get() + 1);
            Some("7 bytes are left".to_owned())
        };
        let ended = timeout(SNAPSHOT_ASKED_AGAIN / 2, while_room(taking, full)).await.unwrap();
        assert!(ended.is_err_and(|why| why.contains("7 bytes are left")) && asked.get());
        assert_eq!(looked.get(), 1, "it ended at the first look");
    }

    #[tokio::test]
    async fn a_wait_ends_when_the_room_does() {
        let looked = Cell::new(0);
        let full = || {
            looked.set(looked.get() + 1);
            (looked.get() > 1).then(|| "full".to_owned())
        };
        let waiting = while_room(std::future::pending::<Result<(), ChangeError>>(), full);
        let ended = timeout(SNAPSHOT_ASKED_AGAIN * 5, waiting).await.unwrap();
        assert!(ended.is_err());
        assert_eq!(looked.get(), 2);
    }

    #[tokio::test]
    async fn a_snapshot_that_was_taken_counts_whatever_the_room() {
        assert_eq!(while_room(async { Ok(7) }, || Some("full".to_owned())).await, Ok(7));
    }
}
