//! The disk monitor: tracks free space and decides whether clients may write.
//!
//! Only a snapshot lets the log be purged, so the log must always leave enough free space for one. If the log
//! reaches that limit, writes wait while the node takes the snapshot. That does not count as a [`Shortage`].
//! During a shortage, the leader rejects the client writes that its kind forbids (`disk-full`, not applied).
//! Reads, Raft's own entries, metadata writes, purges and the entries that only advance group time always
//! continue. Writes resume automatically at a higher threshold, so that a nearly full disk does not flap.
//!
//! If the log or the snapshot store has failed, the node stops instead ([`Storage::watch_disk`]).
//!
//! A leader with a full disk transfers its groups to healthy voters with free space. It also rejects writes
//! while most voters' disks are full.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use parking_lot::Mutex;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_config::Config;
use quorate_config::resource_plan::DiskPlan;
use quorate_config::units::format_bytes;
use quorate_group::Group;
use quorate_primitives::{GroupId, NodeId, blocking};
use quorate_wal::SpaceLimits;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::disk_usage::{DataSizes, used_bytes};
use super::identity::IdentityFile;
use crate::Storage;
use crate::limits::{
    DISK_ADMISSION_POLL, DISK_CHECK_INTERVAL, DISK_FULL_TRANSFERS_MAX, DISK_IDLE_CHECK_INTERVAL,
    VOLUME_SAMPLES,
};
use crate::rpc::Declined;

/// Returns the bytes available to an unprivileged process on a directory's file system.
pub(crate) type Probe = Arc<dyn Fn(&Path) -> io::Result<u64> + Send + Sync>;

/// Why a disk counts as full.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Shortage {
    /// More data would leave no space for its snapshots. Writes that add none are accepted, such as deletes.
    TooMuchData,
    /// Something else has taken the space. All writes are refused, because even a delete needs the log.
    NoSpace,
}

/// The state of the disk at the last check.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DiskState {
    /// The free space that the node may use, or `None` if it could not be measured.
    pub free_bytes: Option<u64>,
    /// The kind of shortage, or `None` if clients may write.
    pub shortage: Option<Shortage>,
    /// The description of the shortage, for the user.
    pub full: Option<String>,
    /// The bytes by which the log may still grow.
    pub(super) log_headroom_bytes: u64,
}

/// Monitors the disk that contains the data directory.
pub struct DiskMonitor {
    dir: PathBuf,
    /// The thresholds and reserves for this disk.
    pub(crate) plan: DiskPlan,
    /// If the data directory is on a tmpfs, the part of the measured free space that the node must not use,
    /// because it lacks the memory for it.
    withheld_bytes: u64,
    probe: Mutex<Probe>,
    state: Mutex<DiskState>,
    /// The latest measurements of the node's *volume*, newest first: the free disk space plus what its log
    /// and snapshots use, in bytes. The largest counts, because a measurement that overlaps a purge misses
    /// files.
    volume_samples: Mutex<VecDeque<u64>>,
    /// The bytes of writes that may begin before the disk is checked again. It is negative if more have
    /// begun.
    admissible_bytes: AtomicI64,
    /// The bytes of the writes that have begun and are not applied yet.
    bytes_in_flight: AtomicU64,
    /// Notified while the log waits for a snapshot.
    pub(super) needs_purge: Notify,
    /// For each group, the number of consecutive attempts to transfer its leadership because of a full
    /// disk.
    attempts: Mutex<BTreeMap<GroupId, u32>>,
}

/// A write that has begun and is not applied yet. Until this is dropped, its bytes count as data that may
/// be added to the disk.
pub(crate) struct WriteInFlight<'a> {
    disk: &'a DiskMonitor,
    bytes: u64,
}

impl Drop for WriteInFlight<'_> {
    fn drop(&mut self) {
        self.disk.bytes_in_flight.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Decides from these measurements whether the disk counts as full. Returns the kind of shortage and its
/// description. `before` is the previous result: ending a shortage takes more space than avoiding one.
fn shortage(
    plan: &DiskPlan,
    free_bytes: u64,
    volume_bytes: u64,
    data: &DataSizes,
    before: Option<Shortage>,
) -> Option<(Shortage, String)> {
    let required = if before == Some(Shortage::NoSpace) { plan.resume_bytes } else { plan.reserve_bytes };
    if free_bytes < required {
        return Some((
            Shortage::NoSpace,
            format!("{free_bytes} bytes are free and {required} are kept in reserve"),
        ));
    }
    let needed = data.volume_needed(plan) + if before.is_some() { plan.segment_bytes } else { 0 };
    if volume_bytes >= needed {
        return None;
    }
    let [data, needed, volume] = [data.all_maps, needed, volume_bytes].map(format_bytes);
    Some((
        Shortage::TooMuchData,
        format!("{data} of data need {needed} for snapshots and the log, and it has {volume}"),
    ))
}

impl DiskMonitor {
    /// Creates a disk monitor. `probe` measures the free space.
    pub fn new(config: &Config, probe: Probe) -> Self {
        Self {
            dir: config.data_dir.clone(),
            plan: config.disk_plan(),
            withheld_bytes: config.host.withheld_bytes,
            probe: Mutex::new(probe),
            state: Mutex::new(DiskState { log_headroom_bytes: u64::MAX, ..DiskState::default() }),
            volume_samples: Mutex::new(VecDeque::from_iter(config.host.volume_bytes)),
            admissible_bytes: AtomicI64::new(0),
            bytes_in_flight: AtomicU64::new(0),
            needs_purge: Notify::new(),
            attempts: Mutex::default(),
        }
    }

    /// Returns the state of the disk at the last check.
    pub fn state(&self) -> DiskState {
        self.state.lock().clone()
    }

    fn free_bytes(&self) -> Option<u64> {
        let probe = self.probe.lock().clone();
        probe(&self.dir).ok().map(|free| free.saturating_sub(self.withheld_bytes))
    }

    /// Measures the disk space that the node has. It changes when another process writes to the disk, or when
    /// the disk is resized.
    pub(super) async fn measure_volume(&self) {
        let dir = self.dir.clone();
        let Ok(used) = blocking::run(move || used_bytes(&dir)).await else { return };
        let Some(free) = self.free_bytes() else { return };
        let mut samples = self.volume_samples.lock();
        samples.push_front(free.saturating_add(used));
        samples.truncate(VOLUME_SAMPLES);
    }

    /// Returns the space that the node has, or `u64::MAX` before the first measurement. Space that another
    /// program has freed is remembered until the next measurement, because the log may use it before then.
    fn volume_bytes(&self, free_bytes: u64) -> u64 {
        let mut samples = self.volume_samples.lock();
        let Some(newest) = samples.front_mut() else { return u64::MAX };
        *newest = free_bytes.max(*newest);
        samples.iter().copied().max().unwrap_or(u64::MAX)
    }

    /// Counts a write that is about to be proposed.
    pub(crate) fn begin_write(&self, bytes: usize) -> WriteInFlight<'_> {
        self.admissible_bytes.fetch_sub(bytes as i64, Ordering::Relaxed);
        self.bytes_in_flight.fetch_add(bytes as u64, Ordering::Relaxed);
        WriteInFlight { disk: self, bytes: bytes as u64 }
    }

    /// Returns whether the data still fits if this write and all those in flight add their bytes to it.
    pub(crate) fn admits(&self, bytes: usize) -> bool {
        self.admissible_bytes.load(Ordering::Relaxed) >= bytes as i64
    }

    /// Returns a message if the data directory is gone. Writes to its open files would not reveal its loss.
    fn data_dir_loss(&self) -> Option<String> {
        let dir = self.dir.display();
        IdentityFile::is_gone(&self.dir).then(|| {
            format!("the data directory {dir} was removed or unmounted: its data would be lost on restart")
        })
    }

    /// Refuses a write if the current shortage does not allow it. `adds_data` is called only during a
    /// shortage.
    pub(crate) fn check(
        &self,
        node: NodeId,
        group: GroupId,
        adds_data: impl FnOnce() -> bool,
    ) -> Result<(), Declined> {
        let DiskState { shortage: Some(shortage), full: Some(why), .. } = self.state() else { return Ok(()) };
        let remedy = match shortage {
            Shortage::TooMuchData if !adds_data() => return Ok(()),
            Shortage::TooMuchData => "delete keys, free space",
            Shortage::NoSpace => "free space",
        };
        let enlarge = match self.withheld_bytes {
            0 => "enlarge the disk",
            _ => "restart the node with more memory, of which that tmpfs gets a part",
        };
        let detail = format!(
            "the disk of node {node} is full: {why}; {remedy} in {} or {enlarge}, and writes resume automatically",
            self.dir.display()
        );
        let error = Error::not_applied(ErrorKind::DiskFull, detail).group(group);
        Err(Declined::Error(error.retry_after_ms(DISK_CHECK_INTERVAL.as_millis() as u64)))
    }

    /// Returns whether a full disk may cause another leadership transfer in this group.
    pub fn may_attempt(&self, group: GroupId) -> bool {
        self.attempts.lock().get(&group).is_none_or(|made| *made < DISK_FULL_TRANSFERS_MAX)
    }

    /// Counts a leadership transfer that a full disk has caused.
    pub fn count_attempt(&self, group: GroupId) {
        *self.attempts.lock().entry(group).or_default() += 1;
    }

    /// Resets the transfer counts of the groups that this node no longer leads.
    pub fn keep_attempts(&self, led: &[Arc<Group>]) {
        self.attempts.lock().retain(|group, _| led.iter().any(|replica| replica.id() == *group));
    }

    /// Replaces the function that measures the free space.
    #[cfg(feature = "testing")]
    pub fn set_probe(&self, probe: fn(&Path) -> io::Result<u64>) {
        *self.probe.lock() = Arc::new(probe);
    }
}

impl Storage {
    fn data_sizes(&self) -> DataSizes {
        let mut sizes = DataSizes { snapshots: self.snapshots.stored_bytes(), ..DataSizes::default() };
        for replica in self.replicas.all() {
            let bytes = replica.quotas().map_bytes();
            sizes.all_maps += bytes;
            sizes.largest_map = sizes.largest_map.max(bytes);
        }
        sizes
    }

    /// Checks the disk now, limits the log, and logs when the disk becomes full or stops being full.
    pub(crate) fn poll_disk(&self) {
        let Self { disk, replicas, .. } = self;
        let deps = replicas.deps();
        let mut state = disk.state.lock();
        let bytes_in_flight = disk.bytes_in_flight.load(Ordering::Relaxed);
        let data = self.data_sizes();
        let free_bytes = disk.free_bytes();
        let free = free_bytes.unwrap_or(u64::MAX);
        let volume = free_bytes.map_or(u64::MAX, |free| disk.volume_bytes(free));

        let mut kept_free_bytes = disk.plan.kept_free_bytes + data.next_snapshot_bytes();
        let is_overfull = volume < data.snapshots + kept_free_bytes;
        if is_overfull {
            // No snapshot fits until keys are deleted, and the deletes need the log. So let the log use a
            // part of the space that is normally kept for the snapshot.
            kept_free_bytes = disk.plan.kept_free_bytes.max(volume.saturating_sub(data.snapshots) / 2);
        }
        let log_headroom_bytes = free.saturating_sub(kept_free_bytes + disk.plan.segment_bytes);
        // The log may keep purged segment files for reuse, up to the size of the snapshots, because it
        // grows to that size before it is purged again.
        let spare_bytes = data.snapshots.min(log_headroom_bytes / 2);
        let spare_bytes = spare_bytes - spare_bytes % disk.plan.segment_bytes;
        deps.log.limit_space(SpaceLimits {
            kept_free_bytes: kept_free_bytes + disk.withheld_bytes,
            spare_bytes,
            is_short: free < kept_free_bytes,
        });
        if deps.log.is_at_space_limit() {
            disk.needs_purge.notify_one();
        }
        let unused = volume.saturating_sub(data.volume_needed(&disk.plan));
        let admissible = disk.plan.data_bytes_max(unused.saturating_add(disk.plan.overhead_bytes));
        disk.admissible_bytes.store(admissible as i64 - bytes_in_flight as i64, Ordering::Relaxed);

        let store_full =
            deps.log.full().or_else(|| deps.snapshots.full()).map(|why| (Shortage::NoSpace, why));
        let found = store_full.or_else(|| shortage(&disk.plan, free, volume, &data, state.shortage));
        let (mut shortage, full) = found.unzip();
        // A delete would wait in vain if the log cannot grow, and the snapshot that frees it does not fit.
        if shortage.is_some() && deps.log.is_at_space_limit() && is_overfull {
            shortage = Some(Shortage::NoSpace);
        }
        match (&state.full, &full) {
            (None, Some(why)) => {
                tracing::error!(why, "disk full: client writes are rejected, reads continue")
            }
            (Some(_), None) => tracing::info!(free_bytes, "disk no longer full: clients may write again"),
            _ => {}
        }
        *state = DiskState { free_bytes, shortage, full, log_headroom_bytes };
    }

    /// Waits until a write [fits](DiskMonitor::admits), no other write is in flight, or the disk is full.
    /// The writes in flight count as if they all added data. They may only replace data, which shows once
    /// they are applied, so this write waits for them instead of being refused.
    pub(crate) async fn await_disk(&self, bytes: usize, deadline: Instant) {
        loop {
            self.poll_disk();
            let is_alone = self.disk.bytes_in_flight.load(Ordering::Relaxed) == 0;
            if is_alone || self.disk.admits(bytes) || self.is_disk_full() || Instant::now() >= deadline {
                return;
            }
            sleep(DISK_ADMISSION_POLL).await;
        }
    }

    /// Monitors the disk until the log or snapshot store fails, and records that as a fatal failure. The
    /// caller then transfers leaderships and stops the replicas. If the log has failed or its directory is
    /// gone, requests are rejected immediately. A snapshot store failure is fatal because the log would grow
    /// without limit and new replicas could not catch up.
    pub async fn watch_disk(self: Arc<Self>) {
        let deps = self.replicas.deps();
        let mut checks_without_dir = 0;
        let mut written_before = 0;

        loop {
            self.poll_disk();
            // Admission checks the heap's fragmentation only on a leader. On a follower, this is the only
            // task that runs often while the log grows, so it checks too.
            self.check_gaps();

            let log_failure =
                deps.log.health().err().map(|error| format!("the log cannot be written any more: {error}"));
            // Require two consecutive failures, and skip the check while the identity file is being replaced:
            // some network file systems briefly show neither the old nor the new file.
            let dir_loss = self.identity.try_lock().and_then(|_unchanged| self.disk.data_dir_loss());
            checks_without_dir = if dir_loss.is_some() { checks_without_dir + 1 } else { 0 };
            if let Some(why) = log_failure.or(dir_loss.filter(|_| checks_without_dir > 1)) {
                self.log_failed.store(true, Ordering::Release);
                self.fail(why);
                return;
            }

            if let Err(error) = deps.snapshots.health() {
                self.fail(format!("snapshots cannot be written any more: {error}"));
                return;
            }

            let written = deps.log.stats().written_bytes;
            let is_idle = written == written_before
                && checks_without_dir == 0
                && !self.is_disk_full()
                && !deps.log.is_at_space_limit();
            written_before = written;
            tokio::select! {
                () = self.check_disk.notified() => {}
                () = sleep(if is_idle { DISK_IDLE_CHECK_INTERVAL } else { DISK_CHECK_INTERVAL }) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Returns the shortage of a node with log segments of 1 MiB and `data` bytes in one group. `before` is
    /// the shortage at the previous check.
    fn kind(free: u64, volume: u64, data: u64, before: Option<Shortage>) -> Option<Shortage> {
        let data = DataSizes { all_maps: data, largest_map: data, snapshots: 0 };
        shortage(&DiskPlan::new(Some(64 * MIB), MIB), free, volume, &data, before).map(|(kind, _)| kind)
    }

    #[test]
    fn nearly_full_disk_does_not_flap() {
        let with_free = |free, before| kind(free, 64 * MIB, 0, before);
        assert_eq!(with_free(5 * MIB / 2, None), None, "two segments are the reserve, and more is free");
        assert_eq!(with_free(MIB, None), Some(Shortage::NoSpace));
        assert!(
            with_free(5 * MIB / 2, Some(Shortage::NoSpace)).is_some(),
            "writes resume only at three segments"
        );
        assert_eq!(with_free(3 * MIB, Some(Shortage::NoSpace)), None);
    }

    #[test]
    fn data_is_limited_to_what_the_plan_says() {
        let most = DiskPlan::new(Some(64 * MIB), MIB).data_bytes_max(64 * MIB);
        let with_data = |data, before| kind(30 * MIB, 64 * MIB, data, before);
        assert_eq!((with_data(most, None), with_data(most + 2, None)), (None, Some(Shortage::TooMuchData)));

        // Once the disk counts as full, it needs space for one more log segment before writes resume.
        assert!(with_data(most, Some(Shortage::TooMuchData)).is_some());
        assert_eq!(with_data(most - MIB, Some(Shortage::TooMuchData)), None);
    }
}
