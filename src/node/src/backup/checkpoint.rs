//! Checkpoints: frozen views of groups that a backup reads page by page. Pages are served by the node that
//! took the checkpoint, even if it has since lost leadership.
//!
//! A checkpoint retains the data that is overwritten or deleted after it. That counts towards the node's memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quorate_base::chunk_size::chunk_bytes;
use quorate_base::codec::{DecodeError, Decoder, put_bytes, put_value};
use quorate_base::slot::Slot;
use quorate_base::{GroupId, blocking};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::HotKeys;
use quorate_state::backup::{BackupPage, PageWriter};
use quorate_state::map::{Position, SlotSpan, TtlMap};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::backup::repository::SavedSlots;
use crate::limits::{CHECKPOINT_CHECK_INTERVAL, CHECKPOINT_IDLE_TIMEOUT, CONCURRENT_BACKUPS_MAX};

/// Identifies a checkpoint by backup id and group.
pub(crate) type CheckpointId = (u64, GroupId);

/// A frozen view of one group.
#[derive(Debug)]
struct GroupCheckpoint {
    map: TtlMap,
    /// Recently read keys, if tracked.
    hot: Option<HotKeys>,
    /// For each slot range, the version up to which the base backup already contains the entries.
    base_versions: Vec<SavedSlots>,
    writer: Mutex<PageWriter>,
    last_used: Mutex<Instant>,
    /// The bytes that the map no longer shares with its group, as last measured.
    retained_bytes: AtomicU64,
}

/// Describes a group's checkpoint to the node that coordinates the backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CheckpointInfo {
    pub(crate) node: quorate_base::NodeId,
    pub(crate) slots: Vec<SlotSpan>,
    pub(crate) version: u64,
    pub(crate) keys: u64,
}

/// A request for one page of a checkpoint: its start position and the last slot to include. It must not be
/// repeated, because it advances the position in a large value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PageRequest {
    pub(crate) checkpoint: CheckpointId,
    pub(crate) from: Position,
    pub(crate) last: Slot,
}

/// The checkpoints stored on this node.
#[derive(Debug, Default)]
pub(crate) struct Checkpoints(Mutex<BTreeMap<CheckpointId, Arc<GroupCheckpoint>>>);

impl Checkpoints {
    /// Stores a checkpoint until [`Self::release`] is called, it has not been read for [`CHECKPOINT_IDLE_TIMEOUT`], or all
    /// checkpoints retain more than `retained_bytes_max`. `current_map` returns a frozen view of the group's present map.
    pub(crate) fn insert(
        self: &Arc<Self>,
        checkpoint_id: CheckpointId,
        (map, hot): (TtlMap, Option<HotKeys>),
        base_versions: Vec<SavedSlots>,
        retained_bytes_max: u64,
        current_map: impl Fn() -> Option<TtlMap> + Send + 'static,
    ) -> Result<()> {
        let checkpoint = Arc::new(GroupCheckpoint {
            map,
            hot,
            base_versions,
            writer: Mutex::new(PageWriter::new(chunk_bytes())),
            last_used: Mutex::new(Instant::now()),
            retained_bytes: AtomicU64::new(0),
        });
        let (checkpoints, weak) = (Arc::downgrade(self), Arc::downgrade(&checkpoint));
        {
            let mut checkpoints = self.0.lock();
            let others = checkpoints
                .keys()
                .filter(|(id, group)| *group == checkpoint_id.1 && *id != checkpoint_id.0)
                .count();
            if others >= CONCURRENT_BACKUPS_MAX {
                let detail =
                    format!("{CONCURRENT_BACKUPS_MAX} backups are already in progress; try again later");
                return Err(Error::of_read(ErrorKind::OperationRunning, detail));
            }
            checkpoints.insert(checkpoint_id, checkpoint);
        }
        tokio::spawn(async move {
            loop {
                sleep(CHECKPOINT_CHECK_INTERVAL).await;
                let Some(checkpoint) = weak.upgrade() else { return };
                let is_idle = checkpoint.last_used.lock().elapsed() >= CHECKPOINT_IDLE_TIMEOUT;
                let current = current_map();
                let measure = move || {
                    let bytes = checkpoint.map.retained_bytes(current.as_ref());
                    checkpoint.retained_bytes.store(bytes, Ordering::Relaxed);
                };
                let has_failed = blocking::run(measure).await.is_err();
                let Some(checkpoints) = checkpoints.upgrade() else { return };
                if is_idle || has_failed || checkpoints.retained_bytes() > retained_bytes_max {
                    blocking::free(checkpoints.0.lock().remove(&checkpoint_id));
                    return;
                }
            }
        });
        Ok(())
    }

    /// Returns the bytes that only checkpoints keep in memory, as last measured.
    pub(crate) fn retained_bytes(&self) -> u64 {
        self.0.lock().values().map(|checkpoint| checkpoint.retained_bytes.load(Ordering::Relaxed)).sum()
    }

    /// Releases all checkpoints of a backup.
    pub(crate) fn release(&self, id: u64) {
        let mut checkpoints = self.0.lock();
        let mut gone = checkpoints.split_off(&(id, 0));
        checkpoints.append(&mut gone.split_off(&(id, GroupId::MAX)));
        blocking::free(gone);
    }

    pub(crate) async fn page(
        &self,
        PageRequest { checkpoint, from, last }: PageRequest,
    ) -> Result<BackupPage> {
        let stored = self.0.lock().get(&checkpoint).cloned();
        let gone = || {
            Error::of_read(
                ErrorKind::Timeout,
                format!(
                    "the backup was cancelled: it was not read for {} s, or backups retained more than --memory-max in \
                     data that has since changed; start it again",
                    CHECKPOINT_IDLE_TIMEOUT.as_secs()
                ),
            )
        };
        let stored = stored.ok_or_else(gone)?;
        *stored.last_used.lock() = Instant::now();
        let page = move || {
            let is_hot = |position| stored.hot.as_ref().is_some_and(|hot| hot.has(position));
            stored.writer.lock().page(&stored.map, from, last, |slot| stored.base_version(slot), is_hot)
        };
        let page = blocking::run(page).await;
        page.map_err(|error| Error::of_read(ErrorKind::Internal, error.to_string()))
    }
}

impl GroupCheckpoint {
    /// Returns the version up to which the base backup contains a slot's entries, or 0.
    fn base_version(&self, slot: Slot) -> u64 {
        let at = self.base_versions.partition_point(|slots| slots.last < slot);
        self.base_versions.get(at).filter(|slots| slots.first <= slot).map_or(0, |slots| slots.version)
    }
}

pub(crate) fn put_page(out: &mut Vec<u8>, page: &BackupPage) {
    put_value(out, &(page.next, page.keys));
    put_bytes(out, &page.records);
}

pub(crate) fn page(input: &mut Decoder) -> Result<BackupPage, DecodeError> {
    let (next, keys) = input.value()?;
    Ok(BackupPage { next, keys, records: input.bytes()? })
}
