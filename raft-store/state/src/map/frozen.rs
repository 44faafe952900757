//! The replicated state of a map, without derived indexes.

use std::sync::Arc;

use super::slots::Slots;
use super::{GroupTxns, InvalidationTable, SlotSet, TtlPolicies};

/// A copy-on-write copy of a map's state, as used for snapshots.
#[derive(Debug, Clone)]
pub struct FrozenMap {
    pub(crate) header: MapHeader,
    pub(crate) slots: Slots,
    /// The cross-group transactions that involve the group, if any.
    pub(crate) txns: Option<Arc<GroupTxns>>,
}

impl FrozenMap {
    /// Returns the state of an empty map that owns these slots.
    pub(super) fn owning(owned: SlotSet) -> Self {
        Self { header: MapHeader::owning(owned), slots: Slots::default(), txns: None }
    }
}

/// The state of a map besides its entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MapHeader {
    /// Group time: the largest leader time of all applied entries, ms.
    pub(crate) time_ms: u64,
    /// The leader's wall clock from the log entry that last moved group time, ms since 1970.
    pub(crate) wall_ms: u64,
    /// The mutation counter.
    pub(crate) version: u64,
    /// The number of expired keys removed or overwritten since the group was created.
    pub(crate) expired_total: u64,
    /// The number of keys evicted since the group was created.
    pub(crate) evicted_total: u64,
    /// Epoch of the last slot assignment; 0 before the first.
    pub(crate) epoch: u64,
    /// The slots the group owns.
    pub(crate) owned: SlotSet,
    /// The TTL policies of namespaces.
    pub(crate) ttl_policies: TtlPolicies,
    /// The invalidations that may still cover stored entries.
    pub(crate) invalidated: InvalidationTable,
}

impl MapHeader {
    /// Returns the header of an empty map that owns these slots.
    pub(crate) fn owning(owned: SlotSet) -> Self {
        let (time_ms, wall_ms, version, expired_total, evicted_total, epoch) = Default::default();
        let (ttl_policies, invalidated) = Default::default();
        Self {
            time_ms,
            wall_ms,
            version,
            expired_total,
            evicted_total,
            epoch,
            owned,
            ttl_policies,
            invalidated,
        }
    }
}
