//! `set-namespaces`: updates a group's copy of the namespace table. A namespace is a separate keyspace with
//! its own settings, like a Redis database. The meta group maintains the table, and every change increases
//! its *epoch*.
//!
//! This file also finds the namespaces that any other command uses, so that the leader can refuse a command
//! whose sender has a different view of one of them.

use bytes::Bytes;
use quorate_primitives::codec::Decoder;
use quorate_primitives::key::NamespaceId;
use serde::{Deserialize, Serialize};

use super::{Command, FlushExceptLocks, Rejection, ReplicatedCommand, Reply};
use crate::map::{NamespaceTable, TtlMap, client_namespace};

/// Replace the group's namespaces, and remove the keys of the deleted ones. If a TTL policy has changed,
/// existing keys keep their expiry times until they are next written. A table that is not newer than the
/// group's is ignored, so any node may send its own at any time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetNamespaces(pub Box<NamespaceTable>);

impl SetNamespaces {
    /// Returns the epoch of the table, if these encoded commands begin with a `SetNamespaces`. Checking the
    /// first command is enough, because senders never batch this command with others.
    #[inline]
    pub fn epoch_of(commands: &Bytes) -> Option<u64> {
        if commands.first() != Some(&Self::TAG) {
            return None;
        }
        // The latest epoch is the first field of the table.
        Decoder::new(commands.slice(1..)).value().ok()
    }
}

impl ReplicatedCommand for SetNamespaces {
    const TAG: u8 = 25;
    const NAME: &str = "set-namespaces";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.set_namespaces(&self.0);
        Ok(Reply::Done)
    }
}

impl Command {
    /// Visits the namespaces that a client has named in this command, possibly several times each. The
    /// command that commits a prepared transaction visits none, because it must never be refused.
    #[inline]
    pub fn for_each_namespace(&self, mut visit: impl FnMut(NamespaceId)) {
        match self {
            Self::Flush(flush) | Self::FlushExceptLocks(FlushExceptLocks(flush)) => {
                if let Some(namespace) = flush.namespace.and_then(client_namespace) {
                    visit(namespace);
                }
            }
            Self::Invalidate(invalidate) => {
                for invalidation in &invalidate.invalidations {
                    visit(invalidation.namespace());
                }
            }
            Self::Import(import) => {
                for copied in &import.keys {
                    visit(copied.key.namespace());
                }
            }
            _ => self.for_each_key(|key| {
                if let Some(namespace) = client_namespace(key.namespace()) {
                    visit(namespace);
                }
            }),
        }
    }
}
