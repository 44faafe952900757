//! Watches the node's disk: how much space is free, and whether clients may still write.
//!
//! A client's write is refused (`disk-full`, not applied) while the log or the snapshot store reports that it
//! is full, or while less than the reserve is free. The leader of the group refuses it, before it is
//! proposed. Deletes are refused as well: they take space in the log like any other write, and free none
//! before the next snapshot. Reads of every kind, Raft's own entries, the cluster's own document, ticks and
//! purges go on; the reserve is for them. Writes resume by themselves once enough space is free. That takes
//! more than the reserve, so that a nearly full disk does not switch back and forth.
//!
//! If the log or the snapshot store has failed, the node stops instead ([`Storage::watch_disk`]).
//!
//! A leader whose disk is full hands its groups to healthy voters whose disks are not
//! ([`Cluster::flee_full_disk`](crate::Cluster::flee_full_disk)). It also refuses writes while the
//! disks of most voters are full ([`Requests::check_voters_room`](crate::Requests::check_voters_room)).

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use quorate_snapshots::SnapshotStore;
use quorate_wal::SharedLog;
use quorate_base::{GroupId, NodeId};

use super::identity::IdentityFile;
use quorate_common::config::Config;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::Group;
use quorate_common::limits::*;
use crate::Storage;
use crate::rpc::Declined;

/// A function that returns the free bytes in a folder's file system, for a process without privileges.
pub(crate) type Probe = Arc<dyn Fn(&Path) -> io::Result<u64> + Send + Sync>;

/// The state of the disk at the last check.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct DiskState {
    /// The free bytes, or `None` if the system did not say.
    pub(crate) free_bytes: Option<u64>,
    /// The reason why no client may write, or `None` if clients may.
    pub(crate) full: Option<String>,
}

/// The disk under the data folder.
pub(crate) struct DiskWatch {
    dir: PathBuf,
    /// The disk is full while fewer bytes than this are free.
    pub(crate) reserve_bytes: u64,
    /// A full disk stays full until this many bytes are free.
    resume_bytes: u64,
    probe: Mutex<Probe>,
    state: Mutex<DiskState>,
    /// The number of attempts in a row to hand over each group.
    attempts: Mutex<BTreeMap<GroupId, u32>>,
}

impl fmt::Debug for DiskWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DiskWatch({}, {:?})", self.dir.display(), *self.state.lock())
    }
}

impl DiskWatch {
    /// Returns a watch on the data folder of `config`. `probe` measures the free space. The reserve grows
    /// with the log's segments.
    pub(crate) fn new(config: &Config, probe: Probe) -> Self {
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
    pub(crate) fn state(&self) -> DiskState {
        self.state.lock().clone()
    }

    /// Checks the disk. Logs when it becomes full, and when it is no longer full.
    pub(crate) fn look(&self, log: &SharedLog, snapshots: &SnapshotStore) {
        let probe = self.probe.lock().clone();
        let free_bytes = probe(&self.dir).ok();
        let mut state = self.state.lock();
        let store_full = log.full().or_else(|| snapshots.full());
        let full = store_full.or_else(|| self.short_of_space(free_bytes, state.full.is_some()));
        match (&state.full, &full) {
            (None, Some(why)) => tracing::error!(why, "disk full: clients' writes are refused, reads go on"),
            (Some(_), None) => tracing::info!(free_bytes, "disk no longer full: clients may write again"),
            _ => {}
        }
        *state = DiskState { free_bytes, full };
    }

    /// Fails if the data folder no longer exists. Its files are still open in that case, so writes would
    /// continue to succeed.
    fn check_folder(&self) -> Result<(), String> {
        let dir = self.dir.display();
        match IdentityFile::is_gone(&self.dir) {
            true => Err(format!(
                "the data folder {dir} was removed or unmounted: a restart would find nothing of it"
            )),
            false => Ok(()),
        }
    }

    fn short_of_space(&self, free_bytes: Option<u64>, was_full: bool) -> Option<String> {
        let wanted = if was_full { self.resume_bytes } else { self.reserve_bytes };
        let free = free_bytes.filter(|&free| free < wanted)?;
        Some(format!("{free} bytes are free and {wanted} are kept in reserve"))
    }

    /// Refuses a client's write while the disk is full.
    pub(crate) fn check(&self, node: NodeId, group: GroupId) -> Result<(), Declined> {
        let Some(why) = self.state.lock().full.clone() else { return Ok(()) };
        let detail = format!(
            "the disk of node {node} is full: {why}; free space in {} or give it more, and writes resume by \
             themselves",
            self.dir.display()
        );
        let error = Error::not_applied(ErrorKind::DiskFull, detail).group(group);
        Err(Declined::Error(error.retry_after_ms(DISK_CHECK_INTERVAL.as_millis() as u64)))
    }

    /// Returns whether the node may try once more to hand over a group.
    pub(crate) fn may_attempt(&self, group: GroupId) -> bool {
        self.attempts.lock().get(&group).is_none_or(|made| *made < DISK_HAND_OVERS_MAX)
    }

    pub(crate) fn count_attempt(&self, group: GroupId) {
        *self.attempts.lock().entry(group).or_default() += 1;
    }

    /// Forgets the attempts for all groups except these.
    pub(crate) fn keep_attempts(&self, led: &[Arc<Group>]) {
        self.attempts.lock().retain(|group, _| led.iter().any(|replica| replica.id() == *group));
    }

    /// Replaces the probe for all later checks.
    #[cfg(test)]
    pub(crate) fn pretend(&self, probe: fn(&Path) -> io::Result<u64>) {
        *self.probe.lock() = Arc::new(probe);
    }
}

/// Returns the free bytes in a folder's file system, as the system reports them.
pub(crate) fn free_bytes(dir: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(dir)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

impl Storage {
    /// Watches the disk until the log or the snapshot store fails. Then the node notes why it cannot go on,
    /// and the caller hands over its leaderships and stops its replicas. If the log has failed, or no restart
    /// would find it, the node takes no more requests either. Without snapshots the node could go on, but its
    /// log would grow, and no new replica could catch up.
    pub(crate) async fn watch_disk(self: Arc<Self>) {
        let deps = self.replicas.deps();
        let mut looks_without_folder = 0;
        loop {
            self.disk.look(&deps.log, &deps.snapshots);
            let failed =
                deps.log.health().map_err(|error| format!("the log cannot be written any more: {error}"));
            // Only the second failed check in a row counts, and none while the identity file is replaced: for
            // a moment, some network file systems show neither the old file nor the new one.
            let folder = self.identity.try_lock().map_or(Ok(()), |_unchanged| self.disk.check_folder());
            looks_without_folder = if folder.is_err() { looks_without_folder + 1 } else { 0 };
            if let Err(why) = failed.and(if looks_without_folder > 1 { folder } else { Ok(()) }) {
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
