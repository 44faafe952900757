//! The replicated state itself, without what can be derived from it.

use std::sync::Arc;

use super::slots::Slots;
use super::{GroupTxns, Invalidated, LifetimeTable, SlotSet};

/// A frozen copy of a map. It shares the map's memory until the map changes.
#[derive(Debug, Clone)]
pub struct Frozen {
    pub(crate) head: MapHead,
    pub(crate) slots: Slots,
    /// The transactions over several groups in which the group takes part, if there are any.
    pub(crate) txns: Option<Arc<GroupTxns>>,
}

impl Frozen {
    /// Returns the state of an empty map that owns these slots.
    pub(super) fn owning(owned: SlotSet) -> Self {
        Self { head: MapHead::owning(owned), slots: Slots::default(), txns: None }
    }
}

/// The state of a map besides its entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MapHead {
    /// Group time: the largest leader time of all applied entries, ms.
    pub(crate) time_ms: u64,
    /// The leader's wall clock from the log entry that last moved group time, ms since 1970.
    pub(crate) wall_ms: u64,
    /// The mutation counter.
    pub(crate) version: u64,
    /// The number of expired keys that were removed or overwritten since the group began.
    pub(crate) expired_total: u64,
    /// The number of keys that were removed to make room since the group began.
    pub(crate) evicted_total: u64,
    /// Epoch of the last slot assignment; 0 before the first.
    pub(crate) epoch: u64,
    /// The slots the group owns.
    pub(crate) owned: SlotSet,
    /// How long the keys of namespaces live.
    pub(crate) lifetimes: LifetimeTable,
    /// What was invalidated and may still be there.
    pub(crate) invalidated: Invalidated,
}

impl MapHead {
    /// Returns the head of an empty map that owns these slots.
    pub(crate) fn owning(owned: SlotSet) -> Self {
        let (time_ms, wall_ms, version, expired_total, evicted_total, epoch) = Default::default();
        let (lifetimes, invalidated) = Default::default();
        Self { time_ms, wall_ms, version, expired_total, evicted_total, epoch, owned, lifetimes, invalidated }
    }
}
