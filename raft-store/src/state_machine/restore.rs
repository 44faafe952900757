//! State machine restore at startup, from the snapshot and the committed log. openraft continues from there.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use openraft::storage::{RaftLogStorage as _, RaftStateMachine as _, Snapshot};
use parking_lot::Mutex;
use quorate_primitives::GroupId;
use quorate_primitives::blocking::cores;
use quorate_primitives::key::Key;
use quorate_primitives::limits::REPLAY_BATCH_BYTES;
use quorate_snapshots::{SnapshotId, SnapshotStore, StoredSnapshot};
use quorate_state::command::Command;
use quorate_state::map::TtlMap;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use super::install::{load, readers};
use super::{GroupStateMachine, blocking, catch_apply_panic, initial_map, install, snapshot_history};
use crate::GroupLog;
use crate::repair::CommandAddress;
use crate::types::*;

impl GroupStateMachine {
    /// Loads the group's current snapshot, using the map in `preloads` if it is there, and then applies the
    /// following entries that `log` knows to be committed. Must be called before openraft gets either,
    /// because the state machine reads all later entries from this log too.
    ///
    /// # Errors
    /// If the log or the snapshot cannot be read.
    pub async fn restore(&mut self, log: &mut GroupLog, preloads: &SnapshotPreloads) -> io::Result<()> {
        self.restore_exempting(log, preloads, &[]).await
    }

    /// Does the same as [`Self::restore`], but accepts invalid values for the `exempt` keys, so that a
    /// replica can load a snapshot whose bad keys are to be removed.
    ///
    /// # Errors
    /// If the log or the snapshot cannot be read.
    pub async fn restore_exempting(
        &mut self,
        log: &mut GroupLog,
        preloads: &SnapshotPreloads,
        exempt: &[Key],
    ) -> io::Result<()> {
        self.log = Some(log.clone());

        let loaded = preloads.take(self.group).await;
        if let Some(Snapshot { meta, snapshot }) = self.get_current_snapshot().await?
            && meta.last_log_id > self.last_applied()
        {
            match loaded.filter(|(id, _)| *id == snapshot.id()) {
                Some((_, map)) => {
                    let (meta, leaderships) = snapshot_history(&snapshot)?;
                    self.replace(map, meta, leaderships);
                }
                None => {
                    self.load(snapshot.clone(), exempt.to_vec()).await?;
                    if !exempt.is_empty() {
                        // The exempt keys may be invalid, so peers cannot load this snapshot. It is replaced
                        // as soon as those keys are removed.
                        snapshot.mark_corrupt();
                    }
                }
            }
        }

        // Replay the committed entries that follow the snapshot.
        let next = self.last_applied().map_or(0, |last| last.index + 1);
        let end = log.read_committed().await?.map_or(0, |last| last.index + 1);
        let mut batches = pin!(log.read_batches(next, end, self.replay_batch_bytes));
        while let Some(entries) = batches.try_next().await? {
            self.replay(entries).await?;
        }

        Ok(())
    }

    async fn replay(&mut self, entries: Vec<RaftEntry>) -> io::Result<()> {
        let map = self.map.clone();
        let group = self.group;
        let replayed = blocking(move || {
            let mut map = map.write();
            for RaftEntry { log_id, payload } in &entries {
                let Payload::Normal(packed) = payload else { continue };
                catch_apply_panic(group, |tracker| {
                    map.apply_observed(packed, |command| tracker.record(*log_id, command))
                })??;
                drop(map.take_dropped());
            }
            Ok(entries)
        });
        let entries = replayed.await?;

        let last = entries.last().map(|entry| entry.log_id);
        for RaftEntry { log_id, payload } in entries {
            self.leaderships.record(log_id);
            if let Payload::Membership(members) = payload {
                self.membership = StoredMembership::new(Some(log_id), members);
            }
        }
        if let Some(last) = last {
            self.publish(last, &self.map.read());
        }
        Ok(())
    }
}

/// Builds the state of a closed replica from its snapshot and its entire log, including entries that may be
/// uncommitted. Calls `before` before each command. Writes nothing, and blocks the calling thread.
///
/// # Errors
/// If the log or the snapshot cannot be read, or if a command panics.
pub async fn replay_offline(
    group: GroupId,
    log: &mut GroupLog,
    snapshots: &SnapshotStore,
    exempt: &[Key],
    mut before: impl FnMut(CommandAddress, &Command),
) -> io::Result<TtlMap> {
    let mut map = initial_map(group);
    let mut next = 0;
    if let Some(snapshot) = snapshots.current(group) {
        map = install::load(&snapshot, readers(snapshots), exempt)?;
        next = snapshot.metadata().last.map_or(0, |last| last.index + 1);
    }
    let end = log.get_log_state().await?.last_log_id.map_or(0, |last| last.index + 1);
    let mut batches = pin!(log.read_batches(next, end, REPLAY_BATCH_BYTES));
    while let Some(entries) = batches.try_next().await? {
        for RaftEntry { log_id, payload } in entries {
            let Payload::Normal(packed) = payload else { continue };
            catch_apply_panic(group, |tracker| {
                map.apply_observed(&packed, |command| {
                    if let Some((position, command)) = command {
                        before(CommandAddress::new(group, log_id, position), command);
                    }
                    tracker.record(log_id, command);
                })
            })??;
            drop(map.take_dropped());
        }
    }
    Ok(map)
}

/// A map, and the id of the snapshot it was built from.
pub(super) type Loaded = (SnapshotId, TtlMap);

/// The maps being preloaded from the groups' current snapshots, until the groups take them.
///
/// Preloading builds the maps of all groups at startup, in parallel with WAL recovery, which uses
/// only one core.
#[derive(Debug, Default)]
pub struct SnapshotPreloads(Mutex<BTreeMap<GroupId, JoinHandle<Option<Loaded>>>>);

impl SnapshotPreloads {
    /// Begins to build the map of every group's current snapshot, as many at a time as the store allows.
    /// Needs tokio's runtime.
    pub fn begin(store: &SnapshotStore) -> Self {
        let permits = Arc::new(Semaphore::new(cores().min(store.limits().loads)));
        let readers = readers(store);
        let current = store.groups().into_iter().filter_map(|group| Some((group, store.current(group)?)));
        let begin = |(group, snapshot): (GroupId, StoredSnapshot)| {
            let permits = permits.clone();
            let loading = tokio::spawn(async move {
                let _permit = permits.acquire().await;
                let loading = quorate_primitives::blocking::run(move || {
                    let loaded = load(&snapshot, readers, &[]);
                    snapshot.close_if_unused();
                    Some((snapshot.id(), loaded.ok()?))
                });
                loading.await.ok()?
            });
            (group, loading)
        };
        Self(Mutex::new(current.map(begin).collect()))
    }

    /// Waits for the map of `group` and returns it. Returns `None` if it was already taken, if there is none,
    /// or if loading failed. In the last case the caller gets the error when it loads the snapshot itself.
    pub(super) async fn take(&self, group: GroupId) -> Option<Loaded> {
        let loading = self.0.lock().remove(&group)?;
        loading.await.ok()?
    }

    /// Frees the maps that were not taken: those of groups that stay closed.
    pub fn clear(&self) {
        self.0.lock().clear();
    }
}
