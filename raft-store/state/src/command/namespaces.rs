//! `set-namespaces`, and the namespaces that other commands use.

use bytes::Bytes;
use quorate_primitives::codec::Decoder;
use quorate_primitives::key::NamespaceId;
use serde::{Deserialize, Serialize};

use super::{Command, Rejection, ReplicatedCommand, Reply};
use crate::map::{NamespaceTable, TtlMap, client_namespace};

/// Replace the group's namespaces, and remove the keys of the deleted ones. Other keys keep their expiry
/// times until they are next written. An older table is a no-op, so any node may send its own at any time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetNamespaces(pub Box<NamespaceTable>);

impl SetNamespaces {
    /// Returns the epoch of the table, if encoded commands begin with this command. Senders do not mix it
    /// with others.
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
    /// Visits the namespaces that a client has named in this command. One may be visited several times. The
    /// commit of a prepared transaction has none, because it must never be refused.
    #[inline]
    pub fn for_each_namespace(&self, mut visit: impl FnMut(NamespaceId)) {
        match self {
            Self::Flush(flush) => {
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
