//! A group's own copy of the namespaces (`docs/design/membership.md#cluster-metadata`). A namespace is a
//! separate keyspace with its own settings, like a Redis database.
//!
//! The meta group numbers the changes of namespaces, and each number is called an *epoch*. A data group
//! receives the changed table through its own log, so all its replicas switch at the same log entry. The
//! group compares its epochs with those of each request, to detect that it or the sender is out of date. A
//! region of TiKV uses its epoch in the same way.

use std::collections::BTreeMap;

use quorate_primitives::key::{FILL_LEASES, IDEMPOTENCY_RECORDS, NamespaceId};
use serde::{Deserialize, Serialize};

use super::{LockHandling, TtlMap, TtlPolicies, flush};

/// The epoch of each namespace's last change and last deletion. Every change begins a new epoch. If two
/// copies of the table have the same epoch for a namespace, they therefore have the same settings for it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NamespaceEpochs {
    latest: u64,
    /// The namespaces that have changed since their last deletion.
    changed: BTreeMap<NamespaceId, u64>,
    deleted: BTreeMap<NamespaceId, u64>,
}

impl NamespaceEpochs {
    /// Returns the epochs of a new cluster. They are newer than the default, which an empty map has.
    pub fn initial() -> Self {
        Self { latest: 1, ..Self::default() }
    }

    /// Returns the epoch of the last change to any namespace.
    #[inline]
    pub fn latest(&self) -> u64 {
        self.latest
    }

    /// Returns the epoch in which a namespace was last named, configured or deleted, or 0.
    #[inline]
    pub fn changed_at(&self, namespace: NamespaceId) -> u64 {
        self.changed.get(&namespace).copied().unwrap_or_else(|| self.deleted_at(namespace))
    }

    /// Returns the epoch in which a namespace was last deleted, or 0. A low database number can be used
    /// again, so a namespace's identity is its number and this epoch.
    #[inline]
    pub fn deleted_at(&self, namespace: NamespaceId) -> u64 {
        self.deleted.get(&namespace).copied().unwrap_or(0)
    }

    /// Begins an epoch in which a namespace has a new name or new settings.
    pub fn record_change(&mut self, namespace: NamespaceId) {
        self.latest += 1;
        self.changed.insert(namespace, self.latest);
    }

    /// Begins an epoch in which a namespace is deleted.
    pub fn record_deletion(&mut self, namespace: NamespaceId) {
        self.latest += 1;
        self.changed.remove(&namespace);
        self.deleted.insert(namespace, self.latest);
    }

    pub(super) fn deleted_after(&self, epoch: u64) -> impl Iterator<Item = NamespaceId> {
        self.deleted.iter().filter(move |(_, at)| **at > epoch).map(|(namespace, _)| *namespace)
    }
}

/// All namespaces as of one epoch.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NamespaceTable {
    /// When each namespace has changed.
    pub epochs: NamespaceEpochs,
    /// The settings that writes apply.
    pub ttl_policies: TtlPolicies,
    /// The names and all settings of the namespaces, as JSON. The map does not interpret this text. The
    /// leader reads the settings for eviction from it.
    pub catalog: String,
}

/// Maps the namespace under which a key is stored to the namespace that clients see. Two bits of the ID
/// mark internal entries. A fill lease (the right to fetch and store a missing key) belongs to the
/// namespace of its key. An idempotency record (the stored result of a request) belongs to none.
#[inline]
pub fn client_namespace(stored: NamespaceId) -> Option<NamespaceId> {
    (stored & IDEMPOTENCY_RECORDS == 0).then_some(stored & !FILL_LEASES)
}

impl TtlMap {
    /// Returns the namespaces as this group knows them.
    #[inline]
    pub fn namespaces(&self) -> &NamespaceTable {
        &self.keyspace.header().namespaces
    }

    /// Adopts a table if it is newer, and removes the keys of the namespaces that were deleted in between.
    pub(crate) fn set_namespaces(&mut self, table: &NamespaceTable) {
        let own_epoch = self.namespaces().epochs.latest();
        if table.epochs.latest() <= own_epoch {
            return;
        }
        // Slots that are migrating away are flushed too, because they return if the migration aborts. Slots
        // that are being copied here are not flushed: they must stay an exact copy of their source, which
        // removes the keys itself.
        let mut slots = self.keyspace.owned().clone();
        for released in self.txns.outgoing_slots() {
            slots = slots.union(released);
        }
        for deleted in table.epochs.deleted_after(own_epoch) {
            for namespace in [deleted, deleted | FILL_LEASES] {
                // Skip the flush if it has nothing to do. A flush visits every slot, and a new group learns
                // of all past deletions at once.
                if self.keyspace.namespace_usage(namespace).keys > 0 || self.txns.has_locked_keys() {
                    flush(Some(namespace), &slots, LockHandling::Remove, &mut self.keyspace, &mut self.txns);
                }
            }
        }
        self.keyspace.set_namespaces(table.clone());
    }
}
