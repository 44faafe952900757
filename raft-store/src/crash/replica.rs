//! A replica under crash test: its real log store and state machine, and the model they must match. The
//! *history* is the fixed sequence of entries that the group commits, with the expected state after each.

use std::io;
use std::sync::Arc;

use openraft::storage::{RaftLogReader as _, RaftLogStorage as _, RaftStateMachine as _, StorageHelper};

use super::durable_state::{LogContents, LogModel};
use super::history::{ENTRIES, History};
use super::node::Stores;
use crate::{
    GroupLog, GroupSnapshotBuilder, GroupStateMachine, LogId, RaftEntry, SnapshotPreloads, recovery,
    snapshot_meta,
};

/// The model of a group and of what its disks may contain. It survives crashes.
pub(super) struct ReplicaModel {
    pub(super) history: Arc<History>,
    pub(super) log: LogModel,
    /// The log ids at which the current snapshot may end after a crash. The first is where it ends if
    /// nothing failed.
    pub(super) snapshots: Vec<Option<LogId>>,
}

impl ReplicaModel {
    /// Returns the model of a new replica.
    pub(super) fn empty(history: Arc<History>) -> Self {
        Self { history, log: LogModel::new(LogContents::default()), snapshots: vec![None] }
    }

    /// Returns the index after the last log entry that matches the committed history.
    pub(super) fn agreed_end(&self) -> u64 {
        let contents = self.log.visible();
        let mut end = contents.purged.map_or(0, |id| id.index + 1);
        while contents.entries.get(&end).is_some_and(|entry| *entry == *self.history.entry(end)) {
            end += 1;
        }
        end
    }

    /// Checks the recovered state against the model.
    async fn check_recovered(&mut self, log: &mut GroupLog, stores: &Stores) -> io::Result<()> {
        let found = read_contents(log).await?;
        let group = self.history.group;
        self.log.check(&found);
        let current = stores.snapshots.current(group).map(|current| snapshot_meta(&current)).transpose()?;
        let current = current.and_then(|meta| meta.last_log_id);
        assert!(self.snapshots.contains(&current), "found {current:?}, not one of {:?}", self.snapshots);
        let gap = recovery::gap(&stores.log, &stores.snapshots, group)?;
        assert_eq!(gap, None, "group {group}: purged entries that no snapshot covers");
        self.log = LogModel::new(found);
        self.snapshots = vec![current];
        Ok(())
    }

    /// Models what startup does to the log: it truncates entries that conflict with the snapshot, and purges
    /// up to it.
    fn expect_start(&mut self) {
        let (Some(last), agreed) = (self.snapshots[0], self.agreed_end()) else { return };
        let end = self.log.visible().end();
        if agreed > last.index {
            return;
        }

        // Startup may keep some of these entries, so the model allows a truncation at each of their
        // indexes.
        for from in (agreed..end.min(last.index + 1)).rev() {
            self.log.submit(|contents| drop(contents.entries.split_off(&from)));
        }
        self.log.submit(|contents| contents.purge(last));
    }
}

/// A replica and its model.
pub(super) struct Replica {
    pub(super) model: ReplicaModel,
    pub(super) log: GroupLog,
    pub(super) machine: GroupStateMachine,
    /// A snapshot that was begun, and where it ends.
    pub(super) pending_snapshot: Option<(GroupSnapshotBuilder, Option<LogId>)>,
}

impl Replica {
    /// Recovers a replica as a node does. On error, also returns the updated model.
    pub(super) async fn open(
        stores: &Stores,
        mut model: ReplicaModel,
    ) -> Result<Self, (io::Error, ReplicaModel)> {
        let history = model.history.clone();
        let mut log = GroupLog::new(&stores.log, history.group);
        if let Err(error) = model.check_recovered(&mut log, stores).await {
            return Err((error, model));
        }
        model.expect_start();
        let machine = GroupStateMachine::new(history.group, stores.snapshots.clone(), history);
        let mut replica = Self { model, log, machine, pending_snapshot: None };
        match replica.start(stores).await {
            Ok(()) => Ok(replica),
            Err(error) => Err((error, replica.model)),
        }
    }

    /// Runs the node's startup steps, and then openraft's.
    async fn start(&mut self, stores: &Stores) -> io::Result<()> {
        let group = self.model.history.group;
        stores.writer.drive(recovery::reconcile(&stores.log, &stores.snapshots, group)).await?;
        stores.writer.drive(self.machine.restore(&mut self.log, &SnapshotPreloads::default())).await?;
        let restored = self.applied();
        assert!(restored >= self.model.snapshots[0], "the state is behind the snapshot");
        let mut helper = StorageHelper::new(&mut self.log, &mut self.machine).with_id(1);
        let state = stores.writer.drive(helper.get_initial_state()).await.map_err(io::Error::other)?;
        assert_eq!(self.applied(), restored, "openraft has nothing to add");
        let end = state.log_ids.last().map_or(0, |id| id.index + 1);
        assert_eq!(end, self.model.log.visible().end(), "openraft knows where the log ends");
        assert!(Some(end) >= self.applied().map(|last| last.index + 1), "the log ends before the state");
        self.check().await
    }

    pub(super) fn applied(&self) -> Option<LogId> {
        *self.machine.applied().borrow()
    }

    /// Returns the index after the last applied entry.
    pub(super) fn next_to_apply(&self) -> u64 {
        self.applied().map_or(0, |id| id.index + 1)
    }

    /// Appends and applies the rest of the history.
    pub(super) async fn finish(&mut self, stores: &Stores) -> io::Result<()> {
        self.append(ENTRIES, stores).await?;
        self.apply(ENTRIES).await?;
        stores.writer.flush();
        self.model.log.poll_acks();
        Ok(())
    }

    /// Fails unless everything is applied, and the state is that of every other replica.
    pub(super) fn check_end(&self) {
        let last = self.model.history.id(ENTRIES - 1);
        assert_eq!(self.applied(), Some(last));
        self.model.history.check(&last, &self.machine.map().read());
    }

    /// Checks the visible entries against the model, and the membership against the history.
    pub(super) async fn check(&mut self) -> io::Result<()> {
        assert_eq!(read_contents(&mut self.log).await?.entries, self.model.log.visible().entries);
        let (applied, members) = self.machine.applied_state().await?;
        assert_eq!(members, self.model.history.members(applied));
        Ok(())
    }
}

async fn read_contents(log: &mut GroupLog) -> io::Result<LogContents> {
    let purged = log.get_log_state().await?.last_purged_log_id;
    let entries: Vec<RaftEntry> = log.try_get_log_entries(..).await?;
    let entries = entries.into_iter().map(|entry| (entry.log_id.index, entry)).collect();
    Ok(LogContents { vote: log.read_vote().await?, purged, entries })
}
