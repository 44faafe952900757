//! The disk monitor: tracks free space and decides whether clients may write.
//!
//! The leader rejects client writes (`disk-full`, not applied) while the log or snapshot store is full, or
//! free space is below the reserve. Deletes are rejected too, since they use log space and free none until
//! the next snapshot. Reads, Raft's own entries, metadata writes, ticks and purges continue, using the
//! reserve. Writes resume automatically at a higher threshold, so that a nearly full disk does not flap.
//!
//! If the log or the snapshot store has failed, the node stops instead ([`Storage::watch_disk`]).
//!
//! A leader with a full disk transfers its groups to healthy voters with free space. It also rejects writes
//! while most voters' disks are full.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use quorate_base::{GroupId, NodeId};
use quorate_common::config::Config;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::Group;
use quorate_snapshots::SnapshotStore;
use quorate_wal::SharedLog;

use super::identity::IdentityFile;
use crate::Storage;
use crate::limits::{
    DISK_CHECK_INTERVAL, DISK_FULL_TRANSFERS_MAX, DISK_RESERVE_SEGMENTS, DISK_RESUME_SEGMENTS,
};
use crate::rpc::Declined;

/// Returns the bytes available to an unprivileged process on a directory's file system.
pub(crate) type Probe = Arc<dyn Fn(&Path) -> io::Result<u64> + Send + Sync>;

/// The state of the disk at the last check.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DiskState {
    pub free_bytes: Option<u64>,
    /// Why the disk counts as full, or `None` if clients may write.
    pub full: Option<String>,
}

/// Monitors the disk that contains the data directory.
pub struct DiskMonitor {
    dir: PathBuf,
    /// The disk is full while fewer bytes than this are free.
    pub(crate) reserve_bytes: u64,
    /// A full disk stays full until this many bytes are free.
    pub(super) resume_bytes: u64,
    probe: Mutex<Probe>,
    state: Mutex<DiskState>,
    /// The number of consecutive leadership transfer attempts for each group.
    attempts: Mutex<BTreeMap<GroupId, u32>>,
}

impl DiskMonitor {
    /// Creates a disk monitor. `probe` measures the free space. The reserve is proportional to the log
    /// segment size.
    pub fn new(config: &Config, probe: Probe) -> Self {
        Self {
            dir: config.data_dir.clone(),
            reserve_bytes: config.log_segment.saturating_mul(DISK_RESERVE_SEGMENTS),
            resume_bytes: config.log_segment.saturating_mul(DISK_RESUME_SEGMENTS),
            probe: Mutex::new(probe),
            state: Mutex::default(),
            attempts: Mutex::default(),
        }
    }

    /// Returns the state of the disk at the last check.
    pub fn state(&self) -> DiskState {
        self.state.lock().clone()
    }

    /// Checks the free space now, and logs when the disk becomes full or stops being full.
    pub fn poll(&self, log: &SharedLog, snapshots: &SnapshotStore) {
        let probe = self.probe.lock().clone();
        let free_bytes = probe(&self.dir).ok();
        let mut state = self.state.lock();
        let store_full = log.full().or_else(|| snapshots.full());
        let full = store_full.or_else(|| self.short_of_space(free_bytes, state.full.is_some()));
        match (&state.full, &full) {
            (None, Some(why)) => {
                tracing::error!(why, "disk full: client writes are rejected, reads continue")
            }
            (Some(_), None) => tracing::info!(free_bytes, "disk no longer full: clients may write again"),
            _ => {}
        }
        *state = DiskState { free_bytes, full };
    }

    /// Checks that the data directory exists. Writes to its open files would not reveal its loss.
    fn check_data_dir(&self) -> Result<(), String> {
        let dir = self.dir.display();
        match IdentityFile::is_gone(&self.dir) {
            true => Err(format!(
                "the data directory {dir} was removed or unmounted: its data would be lost on restart"
            )),
            false => Ok(()),
        }
    }

    fn short_of_space(&self, free_bytes: Option<u64>, was_full: bool) -> Option<String> {
        let required = if was_full { self.resume_bytes } else { self.reserve_bytes };
        let free = free_bytes.filter(|&free| free < required)?;
        Some(format!("{free} bytes are free and {required} are kept in reserve"))
    }

    pub(crate) fn check(&self, node: NodeId, group: GroupId) -> Result<(), Declined> {
        let Some(why) = self.state.lock().full.clone() else { return Ok(()) };
        let detail = format!(
            "the disk of node {node} is full: {why}; free space in {} or enlarge the disk, and writes \
             resume automatically",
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

/// Returns the bytes that an unprivileged process may still write to a directory's file system.
pub fn free_bytes(dir: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(dir)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

impl Storage {
    /// Monitors the disk until the log or snapshot store fails, and records that as a fatal failure. The
    /// caller then transfers leaderships and stops the replicas. If the log has failed or its directory is
    /// gone, requests are rejected immediately. A snapshot store failure is fatal because the log would grow
    /// without limit and new replicas could not catch up.
    pub async fn watch_disk(self: Arc<Self>) {
        let deps = self.replicas.deps();
        let mut checks_without_dir = 0;
        loop {
            self.disk.poll(&deps.log, &deps.snapshots);
            let failed =
                deps.log.health().map_err(|error| format!("the log cannot be written any more: {error}"));
            // Require two consecutive failures, and skip the check while the identity file is being replaced:
            // some network file systems briefly show neither the old nor the new file.
            let dir = self.identity.try_lock().map_or(Ok(()), |_unchanged| self.disk.check_data_dir());
            checks_without_dir = if dir.is_err() { checks_without_dir + 1 } else { 0 };
            if let Err(why) = failed.and(if checks_without_dir > 1 { dir } else { Ok(()) }) {
                self.log_failed.store(true, Ordering::Release);
                self.fail(why);
                return;
            }
            if let Err(error) = deps.snapshots.health() {
                self.fail(format!("snapshots cannot be written any more: {error}"));
                return;
            }
            tokio::select! {
                () = self.check_disk.notified() => {}
                () = tokio::time::sleep(DISK_CHECK_INTERVAL) => {}
            }
        }
    }
}
