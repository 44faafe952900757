//! Applies the repairs that an operator recorded offline with `quorate repair`. There are two kinds:
//! skipping a logged command, and removing a key with an invalid value. See `docs/design/recovery.md`.
//!
//! A skipped command is replaced with a no-op whenever its log entry is read. An invalid key is not simply
//! dropped locally, because the replicas' snapshots end at different entries. Each replica loads the
//! invalid value, and the next leader deletes it through the log.

use openraft::ServerState;
use quorate_primitives::GroupId;
use quorate_primitives::key::Key;
use quorate_snapshots::SnapshotStore;
use quorate_state::command::{Command, Condition, Delete};
use quorate_state::map::{Lookup, TtlMap};
use raft_store::repair::{CommandAddress, KeyAddress};
use serde::{Deserialize, Serialize};

use crate::leadership::Leadership;
use crate::limits::LEADERSHIP_POLL;
use crate::propose::{Batch, Batcher};

/// The manual repairs recorded for one node. They are stored in its identity file, in the data directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManualRepairs {
    /// The logged commands that are skipped instead of applied.
    pub skipped_commands: Vec<SkippedCommand>,
    /// The keys that are deleted if their values are invalid.
    pub removed_keys: Vec<RemovedKey>,
}

/// A command that is replaced with a no-op.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkippedCommand(#[serde(with = "as_text")] pub CommandAddress);

/// A key that is deleted if its value is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedKey {
    /// The address of the key to delete.
    #[serde(with = "as_text")]
    pub address: KeyAddress,
    /// The replica's last log index at the time of the repair. Any later snapshot was validated, so it
    /// completes the repair.
    pub last_index: u64,
}

impl ManualRepairs {
    /// Returns whether there are no repairs.
    pub fn is_empty(&self) -> bool {
        self.skipped_commands.is_empty() && self.removed_keys.is_empty()
    }

    /// Returns the addresses of the skipped commands.
    pub fn commands_to_skip(&self) -> Vec<CommandAddress> {
        self.skipped_commands.iter().map(|skipped| skipped.0).collect()
    }

    /// Returns the keys of a group whose removal may be incomplete.
    pub fn keys_to_remove(&self, group: GroupId, snapshots: &SnapshotStore) -> Vec<Key> {
        let covered = snapshots.current(group).and_then(|snapshot| snapshot.metadata().last);
        let is_pending = |removed: &&RemovedKey| {
            removed.address.group == group && covered.is_none_or(|last| last.index <= removed.last_index)
        };
        self.removed_keys.iter().filter(is_pending).map(|removed| removed.address.key.clone()).collect()
    }
}

/// Returns a delete for each of the keys whose value is invalid. A key that was overwritten with a valid
/// value stays.
pub(crate) fn pending_deletes(map: &TtlMap, keys: &[Key]) -> Vec<Command> {
    let mut deletes = Vec::new();
    for key in keys {
        if let Lookup::Hit(entry) = map.get(key)
            && entry.validate().is_err()
        {
            deletes.push(Command::Delete(Delete {
                key: key.clone(),
                condition: Condition::Version(entry.version),
            }));
        }
    }
    deletes
}

/// Waits until this replica is the leader, and deletes the keys that are still invalid.
pub(crate) async fn remove_keys(leadership: Leadership, batcher: Batcher, keys: Vec<Key>) {
    let waiter = leadership.raft.wait(None);
    while waiter.state(ServerState::Leader, "removing invalid keys").await.is_ok() {
        if leadership.established().await.is_ok() {
            let deletes = pending_deletes(&leadership.map.read(), &keys);
            if deletes.is_empty() {
                return;
            }
            // The deletes are conditional, so repeating them after an unknown outcome is safe.
            let outcome = batcher.propose(Batch::new(&deletes)).await;
            tracing::warn!(
                group = leadership.applied.group,
                ?keys,
                ?outcome,
                "deleting invalid keys as requested by `quorate repair`"
            );
        }
        tokio::time::sleep(LEADERSHIP_POLL).await;
    }
}

/// Stores an address in the form that the command line uses.
mod as_text {
    use std::fmt::Display;
    use std::str::FromStr;

    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(value: &impl Display, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(value)
    }

    pub(super) fn deserialize<'de, T: FromStr<Err: Display>, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}
