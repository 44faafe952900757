//! A benchmark replica: one group's log, state machine and snapshots, driven through openraft's storage
//! traits without running Raft. No other benchmark code uses openraft.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use futures_util::{StreamExt, stream};
use openraft::RaftLogReader;
use openraft::entry::RaftEntry as _;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftSnapshotBuilder, RaftStateMachine};
use openraft::vote::RaftLeaderId;
use quorate_primitives::GroupId;
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_snapshots::{SnapshotStore, StoredSnapshot};
use quorate_state::command::{AssignSlots, BatchBuilder, Command, CommandBatch};
use quorate_state::map::SlotSet;
use quorate_wal::{SharedLog, WalOptions};
use raft_store::types::{LeaderId, LogId, Payload, RaftEntry};
use raft_store::{GroupLog, GroupSnapshotBuilder, GroupStateMachine, SharedMap, SnapshotPreloads};

use super::os_helpers::clock_ns;

/// The term and node id of all entries.
const LEADER: (u64, u64) = (1, 1);

/// One group of this node.
pub(crate) struct Replica {
    group: GroupId,
    log: GroupLog,
    machine: GroupStateMachine,
    /// Index of the next entry.
    next: u64,
    replayed_entries: u64,
}

/// Opens a node's log below `dir`.
pub(crate) fn open_log(dir: &Path) -> anyhow::Result<SharedLog> {
    Ok(SharedLog::open(&dir.join("log"), log_options())?)
}

/// Opens a node's snapshot store below `dir`.
pub(crate) fn open_snapshots(dir: &Path) -> anyhow::Result<SnapshotStore> {
    Ok(SnapshotStore::open(dir.join("snapshots"))?)
}

/// Returns a node's default WAL options, with a real clock.
pub(crate) fn log_options() -> WalOptions {
    WalOptions { clock: clock_ns, ..WalOptions::default() }
}

fn log_id(index: u64) -> LogId {
    LogId::new(LeaderId::new(LEADER.0, LEADER.1), index)
}

fn entry(index: u64, packed: CommandBatch) -> RaftEntry {
    RaftEntry::new(log_id(index), Payload::Normal(packed))
}

impl Replica {
    /// Creates an empty replica on this log and snapshot store. [`Replica::load_snapshot`] and
    /// [`Replica::catch_up`] restore its state.
    pub(crate) fn new(group: GroupId, log: &SharedLog, snapshots: &SnapshotStore) -> Self {
        let machine = GroupStateMachine::new(group, snapshots.clone(), Arc::new(()));
        Self { group, log: GroupLog::new(log, group), machine, next: 0, replayed_entries: 0 }
    }

    /// The map.
    pub(crate) fn map(&self) -> SharedMap {
        self.machine.map()
    }

    /// Assigns every slot to the group. This bypasses the log, so a snapshot must follow.
    pub(crate) async fn own_all(&mut self) -> anyhow::Result<()> {
        let mut packer = BatchBuilder::new();
        packer.push(&Command::AssignSlots(AssignSlots { epoch: 1, slots: SlotSet::all() }));
        self.apply(packer.finish(GroupTime::ZERO, UnixTime::ZERO)).await.map(drop)
    }

    /// Applies an entry without logging it, and returns the duration.
    pub(crate) async fn apply(&mut self, packed: CommandBatch) -> anyhow::Result<Duration> {
        let start = Instant::now();
        self.machine.apply(stream::iter([Ok((entry(self.next, packed), None))])).await?;
        self.next += 1;
        Ok(start.elapsed())
    }

    /// Appends entries, which are not applied; returns once they are durable.
    pub(crate) async fn append(&mut self, packed: Vec<CommandBatch>) -> anyhow::Result<()> {
        let count = packed.len() as u64;
        let entries: Vec<RaftEntry> =
            (self.next..).zip(packed).map(|(index, packed)| entry(index, packed)).collect();
        self.log.blocking_append(entries).await?;
        self.next += count;
        // Save the commit index, as openraft does. It is persisted with the next append.
        Ok(self.log.save_committed(Some(log_id(self.next - 1))).await?)
    }

    /// Appends an entry, waits until it is durable, and applies it. Returns the duration of the apply.
    pub(crate) async fn commit(&mut self, packed: CommandBatch) -> anyhow::Result<Duration> {
        self.log.blocking_append([entry(self.next, packed.clone())]).await?;
        self.apply(packed).await
    }

    /// Takes a copy-on-write view of the map for a snapshot. Returns the snapshot builder, and how long
    /// this step paused the replica.
    pub(crate) async fn freeze(&mut self) -> (GroupSnapshotBuilder, Duration) {
        let start = Instant::now();
        let builder = self.machine.get_snapshot_builder().await;
        (builder, start.elapsed())
    }

    /// Takes a snapshot and purges the log that it covers.
    pub(crate) async fn snapshot(&mut self) -> anyhow::Result<StoredSnapshot> {
        let (builder, _) = self.freeze().await;
        let snapshot = build(builder).await?;
        self.log.purge(log_id(self.next.saturating_sub(1))).await?;
        Ok(snapshot)
    }

    /// Purges the log up to the last applied entry.
    pub(crate) async fn purge(&mut self) -> anyhow::Result<()> {
        Ok(self.log.purge(log_id(self.next.saturating_sub(1))).await?)
    }

    /// Installs the current snapshot, as openraft does when a node starts.
    pub(crate) async fn load_snapshot(mut self) -> anyhow::Result<Self> {
        let current = self.machine.get_current_snapshot().await?;
        let current = current.with_context(|| format!("group {} has no snapshot", self.group))?;
        self.next = current.meta.last_log_id.map_or(0, |last| last.index + 1);
        self.machine.install_snapshot(&current.meta, current.snapshot).await?;
        Ok(self)
    }

    /// Applies the log after the snapshot. Entries that are known to be committed are applied the way a
    /// starting node does it, and the rest the way openraft does once a leader confirms them.
    pub(crate) async fn catch_up(mut self) -> anyhow::Result<Self> {
        let end = self.log.get_log_state().await?.last_log_id.map_or(0, |last| last.index + 1);
        let Self { log, machine, next, .. } = &mut self;
        machine.restore(log, &SnapshotPreloads::default()).await?;
        let known = machine.applied().borrow().map_or(*next, |last| last.index + 1);
        let entries = log.entries_stream(known..end).await;
        machine.apply(entries.map(|entry| Ok((entry?, None)))).await?;
        self.replayed_entries = end.saturating_sub(self.next);
        self.next = end;
        Ok(self)
    }

    /// Entries applied by [`Replica::catch_up`].
    pub(crate) fn replayed_entries(&self) -> u64 {
        self.replayed_entries
    }
}

/// Writes and commits a snapshot.
pub(crate) async fn build(mut builder: GroupSnapshotBuilder) -> anyhow::Result<StoredSnapshot> {
    Ok(builder.build_snapshot().await?.snapshot)
}

/// Returns a runtime like a server's, with two worker threads.
pub(crate) fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?)
}
