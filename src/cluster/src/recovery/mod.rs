//! Inspects and repairs the data directory of a stopped node. `quorate_group::ManualRepairs` describes how
//! the node applies the repairs when it starts.
//!
//! A lost quorum is recovered in four steps (`docs/design/recovery.md`). Each survivor writes a [`report`],
//! derives the same [`plan`] from all reports, and applies its part. Once the nodes run again, one of them
//! finishes the recovery.

mod apply;
pub(crate) mod finish;
pub mod lost_wal;
pub mod plan;
pub mod report;
pub(crate) mod settlement;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use lost_wal::{boot_id, open_log};
use quorate_group::{RemovedKey, SkippedCommand, inspect_snapshot};
use quorate_node::metadata::META_GROUP;
use quorate_node::storage::identity::{IdentityFile, NodeIdentity};
use quorate_primitives::{GroupId, blocking};
use quorate_snapshots::SnapshotStore;
use quorate_state::command::Command;
use quorate_state::map::TtlMap;
use quorate_wal::{SharedLog, WalOptions};
use raft_store::{GroupLog, recovery, replay_offline};

pub use raft_store::repair::{CommandAddress, KeyAddress};

use crate::membership::duplicated_nodes::refuse_if_duplicated;

/// The data directory of a stopped node. It is locked while this value exists.
#[derive(Debug)]
pub struct OfflineNode {
    pub(crate) data_dir: PathBuf,
    pub(crate) identity: NodeIdentity,
    pub(crate) log: SharedLog,
    pub(crate) snapshots: SnapshotStore,
}

impl OfflineNode {
    /// Opens a stopped node's data directory.
    ///
    /// # Errors
    /// If the directory does not belong to a cluster node or is in use, or if its log is corrupt.
    pub async fn open(data_dir: &Path) -> anyhow::Result<Self> {
        // With another boot id, the log would assume that a power loss has taken its unsynced entries.
        Self::open_with(data_dir, WalOptions { boot_id: boot_id(), ..WalOptions::default() }).await
    }

    pub(crate) async fn open_with(data_dir: &Path, options: WalOptions) -> anyhow::Result<Self> {
        let identity = IdentityFile::read(data_dir)?;
        let identity =
            identity.with_context(|| format!("{} is not a node's data directory", data_dir.display()))?;
        identity.ensure_converted()?;
        ensure!(
            identity.cluster.is_some(),
            "node {} has not joined a cluster, according to its data \
            directory",
            identity.node
        );
        let log_of = data_dir.to_owned();
        let snapshots_of = data_dir.join("snapshots");
        let log = blocking::run(move || open_log(&log_of, true, |dir| SharedLog::open(dir, options)));
        let log = log.await??;
        let snapshots = blocking::run(move || SnapshotStore::open(snapshots_of)).await??;
        Ok(Self { data_dir: data_dir.to_owned(), identity, log, snapshots })
    }

    /// Returns the last log index of this node's replica of a group.
    ///
    /// # Errors
    /// If the node has no such replica.
    pub async fn last_index(&self, group: GroupId) -> anyhow::Result<u64> {
        let end = recovery::replica_end(&self.log, &self.snapshots, group).await?;
        Ok(end
            .with_context(|| format!("node {} has no replica of group {group}", self.identity.node))?
            .last
            .index)
    }

    /// Applies a group's snapshot and log in memory, with the recorded repairs. Calls `before` before each
    /// command.
    ///
    /// # Errors
    /// If the snapshot does not load, or if a command panics.
    pub async fn replay(
        &self,
        group: GroupId,
        before: impl FnMut(CommandAddress, &Command),
    ) -> anyhow::Result<TtlMap> {
        let repairs = &self.identity.repairs;
        let mut log = GroupLog::new(&self.log, group).skipping(&repairs.commands_to_skip());
        let exempt = repairs.keys_to_remove(group, &self.snapshots);
        Ok(replay_offline(group, &mut log, &self.snapshots, &exempt, before).await?)
    }

    /// Returns the groups that cannot start without a peer's snapshot, each with the reason. Reads all
    /// snapshots.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn unloadable_groups(&self) -> anyhow::Result<Vec<(GroupId, String)>> {
        let mut unloadable = Vec::new();
        for group in self.groups() {
            // A fault has no `at_least` if the log alone has the entire state. The group then loads anyway.
            if recovery::gap(&self.log, &self.snapshots, group)?.is_some() {
                unloadable.push((group, "its snapshot is missing or older than its log".to_owned()));
            } else if let Some(fault) =
                inspect_snapshot(group, &self.log, &self.snapshots, &self.identity.repairs)?
                && fault.at_least.is_some()
            {
                unloadable.push((group, fault.why));
            }
        }
        Ok(unloadable)
    }

    pub(crate) fn groups(&self) -> Vec<GroupId> {
        let mut groups = self.log.groups();
        groups.extend(self.snapshots.groups());
        groups.sort_unstable();
        groups.dedup();
        groups
    }

    /// Returns the command at an address, or `None` if this node's log does not have the entry. An operator
    /// skips a command that panics whenever it is applied.
    ///
    /// # Errors
    /// If the command must not be skipped.
    pub async fn command_to_skip(&self, address: CommandAddress) -> anyhow::Result<Option<Command>> {
        address.check(&self.log, &self.snapshots).await.with_context(|| format!("command {address}"))
    }

    /// Records durably that a command is skipped. Call [`Self::command_to_skip`] first.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn skip_command(&self, address: CommandAddress) -> anyhow::Result<()> {
        let mut repairs = self.identity.repairs.clone();
        repairs.skipped_commands.retain(|known| known.0 != address);
        repairs.skipped_commands.push(SkippedCommand(address));
        IdentityFile::open(&self.data_dir, self.identity.node)?.set_repairs(repairs)
    }

    /// Records durably that a key is removed if its value is invalid.
    ///
    /// # Errors
    /// If the key is cluster metadata, if the node has no replica of its group, or if the disk fails.
    pub async fn remove_key(&self, address: &KeyAddress) -> anyhow::Result<()> {
        ensure!(
            address.group != META_GROUP,
            "group {META_GROUP} stores the cluster metadata; its keys cannot be removed"
        );
        let last_index = self.last_index(address.group).await?;
        let mut repairs = self.identity.repairs.clone();
        repairs.removed_keys.retain(|known| known.address != *address);
        repairs.removed_keys.push(RemovedKey { address: address.clone(), last_index });
        IdentityFile::open(&self.data_dir, self.identity.node)?.set_repairs(repairs)
    }

    /// Describes where the original was found running, if the data directory is marked as a copy.
    pub fn original(&self) -> Option<&str> {
        self.identity.original.as_deref()
    }

    /// Explains why the node may never start again, if it has run in two processes at once.
    pub fn duplication(&self) -> Option<String> {
        refuse_if_duplicated(&self.identity).err().map(|error| error.to_string())
    }

    /// Durably removes the mark which says that this data directory is a copy. The directory is marked
    /// again if the node still finds its original running.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn replace_original(&self) -> anyhow::Result<()> {
        IdentityFile::open(&self.data_dir, self.identity.node)?.set_original(None)
    }

    /// Closes the log.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn close(self) -> anyhow::Result<()> {
        let log = self.log;
        blocking::run(move || log.close()).await?.context("closing the log")
    }
}
