//! A group's own copy of the namespaces (`docs/design/metadata.md`).
//!
//! The meta group numbers the changes of namespaces. A data group receives them through its log, and compares
//! the numbers with those of each request, as a region of TiKV does with its epoch.

use std::collections::BTreeMap;

use quorate_primitives::key::{FILL_LEASES, IDEMPOTENCY_RECORDS, NamespaceId};
use serde::{Deserialize, Serialize};

use super::{TtlMap, TtlPolicies, flush};

/// The epoch of each namespace's last change and last deletion. Every change begins a new epoch, so two
/// copies of the namespaces agree on one of them if they have the same epoch for it.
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
    /// The names and all settings, as JSON. The map only stores them; the leader evicts by them.
    pub catalog: String,
}

/// Returns the clients' namespace to which the keys of a stored namespace belong, if there is one.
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
        // Released slots return if their migration aborts. Staged slots stay an exact copy of their source,
        // which removes the keys itself.
        let mut slots = self.keyspace.owned().clone();
        for released in self.txns.outgoing_slots() {
            slots = slots.union(released);
        }
        for deleted in table.epochs.deleted_after(own_epoch) {
            for namespace in [deleted, deleted | FILL_LEASES] {
                // A flush visits every slot, and a new group learns of all deletions at once.
                if self.keyspace.namespace_usage(namespace).keys > 0 || self.txns.has_locked_keys() {
                    flush(Some(namespace), &slots, &mut self.keyspace, &mut self.txns);
                }
            }
        }
        self.keyspace.set_namespaces(table.clone());
    }
}
