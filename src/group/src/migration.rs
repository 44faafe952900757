//! The replica's support for migrating slots away from its group. The migration, which `quorate-cluster`
//! drives, first copies the slots' keys from a frozen view of the map. Meanwhile the replica tracks the
//! keys that change (the dirty keys), so that they can be copied again.
//! Finally, a cross-group transaction *releases* the slots: the source group gives them up, and the
//! destination group takes them over.

use std::sync::Arc;

use quorate_primitives::key::Key;
use quorate_primitives::mutant;
use quorate_primitives::slot::Slot;
use quorate_primitives::time::ClusterTime;
use quorate_primitives::version::ClusterVersion;
use quorate_state::command::{ImportInvalidations, TxnId};
use quorate_state::map::{CopiedKey, SlotSet, TtlMap};

use crate::Group;

/// The source side of a slot migration. While it exists, the replica tracks dirty keys.
pub struct MigrationSource {
    replica: Arc<Group>,
    slots: SlotSet,
    cluster_version: ClusterVersion,
}

/// The slots that the source group has released, and the state that migrates with them.
#[derive(Debug)]
pub struct ReleasedSlots {
    /// The released slots. Copied slots with keys locked by a transaction are not included.
    pub slots: SlotSet,
    /// The source group's epoch after the release. The epoch grows whenever the group's slots change.
    pub epoch: u64,
    /// The source group's version: the counter from which it numbers the writes to its keys.
    pub version: u64,
    /// The latest time stated by a request whose idempotency record has expired and been removed. See
    /// [`TtlMap::expired_requests_until_ms`].
    pub expired_requests_until_ms: ClusterTime,
    /// The slots from which keys were removed, each with the largest version of its removed keys.
    pub removed: Vec<(Slot, u64)>,
    /// The invalidations (logical deletions of all keys with a tag or prefix) in these slots whose entries
    /// may still be stored.
    pub invalidated: Vec<ImportInvalidations>,
}

impl MigrationSource {
    /// Starts tracking dirty keys in the first slots of `slots`: as many as hold about `bytes`, and at
    /// least one.
    pub fn begin(replica: &Arc<Group>, slots: &SlotSet, bytes: u64) -> Self {
        let mut map = replica.map().write();
        let slots = map.migration_source().first_slots(slots, bytes);
        map.dirty_keys().track(Some(slots.clone()));
        Self { replica: replica.clone(), slots, cluster_version: map.cluster_version() }
    }

    /// Returns the group's cluster version when the migration began. All copied keys are of that version.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.cluster_version
    }

    /// Returns the slots that are being migrated.
    pub fn slots(&self) -> &SlotSet {
        &self.slots
    }

    /// Returns the replica from which the keys are copied.
    pub fn replica(&self) -> &Arc<Group> {
        &self.replica
    }

    /// Returns a frozen view of the map: its current state, which later writes do not change, and which any
    /// thread can read without blocking the replica.
    pub fn frozen_view(&self) -> TtlMap {
        self.replica.map().read().frozen_view()
    }

    /// Returns the current state of the keys that changed since the last call. Returns `None` if the record
    /// of changed keys was lost, in which case the copy must restart.
    pub fn take_dirty_keys(&self) -> Option<Vec<CopiedKey>> {
        let changed = self.replica.map().write().dirty_keys().take()?;
        mutant!(ForgetChanged => return Some(Vec::new()));
        Some(self.copy_keys(changed))
    }

    /// Returns the current state of these keys. Large values are shared, not copied.
    pub fn copy_keys(&self, keys: impl IntoIterator<Item = Key>) -> Vec<CopiedKey> {
        self.replica.map().read().migration_source().copy_keys(keys)
    }

    /// Returns the slots that this transaction releases. The replica must have applied it. Returns `None`
    /// if the group's cluster version has risen since the migration began.
    pub fn released_by(&self, id: TxnId) -> Option<ReleasedSlots> {
        let map = self.replica.map().read();
        let slots =
            map.txns().released_slots(id).filter(|_| map.cluster_version() == self.cluster_version)?;
        let removed = map.migration_source().tombstone_versions(&slots);
        let invalidated = map.invalidations().in_slots(&slots);
        let expired_requests_until_ms = map.expired_requests_until_ms();
        Some(ReleasedSlots {
            slots,
            epoch: map.owned().0,
            version: map.version(),
            expired_requests_until_ms,
            removed,
            invalidated,
        })
    }
}

impl Drop for MigrationSource {
    fn drop(&mut self) {
        self.replica.map().write().dirty_keys().track(None);
    }
}
