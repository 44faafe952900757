//! The commands that remove keys: `delete` and the flushes for clients, and `evict` to free memory.

use quorate_primitives::key::{FILL_LEASES, Key, NamespaceId};
use quorate_primitives::mutant;
use serde::{Deserialize, Serialize};

use super::{Access, Condition, Rejection, ReplicatedCommand, Reply};
use crate::map::{KeyLocation, LockHandling, Position, SlotSet, TtlMap, flush};

/// Remove a key. A missing key is not an error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delete {
    /// The key to delete.
    pub key: Key,
    /// The precondition that the key must meet to be deleted.
    pub condition: Condition,
}

impl ReplicatedCommand for Delete {
    const TAG: u8 = 2;
    const NAME: &str = "delete";

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Writes)), None]
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let at = KeyLocation::of(&self.key);
        let deleted = map.admit(at, self.condition)?.is_some();
        if deleted {
            map.keyspace.delete(at);
        } else {
            // The key does not change, but a client that is fetching it from the cache's origin loses the
            // right to store it.
            map.keyspace.delete_absent(at);
        }
        Ok(Reply::Deleted { deleted, version: map.version() })
    }
}

/// An entry chosen for eviction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Victim {
    /// The position of the victim's key in the map's scan order.
    pub position: Position,
    /// The entry's version, which is unique within the group.
    pub version: u64,
}

/// Evict entries. The reply is [`Reply::Done`]. An entry is skipped if it has changed since it was chosen, or
/// if a transaction has locked its key. The leader chooses the victims, so all replicas evict the same keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evict {
    /// The entries to evict.
    pub victims: Vec<Victim>,
}

impl ReplicatedCommand for Evict {
    const TAG: u8 = 24;
    const NAME: &str = "evict";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        for victim in &self.victims {
            map.evict(*victim);
        }
        Ok(Reply::Done)
    }
}

/// Remove every key of a namespace from some slots. The reply is [`Reply::Done`]. The group's version
/// counter increases if there were any keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flush {
    /// The namespace, or `None` for all of them.
    pub namespace: Option<NamespaceId>,
    /// The hash slots to flush. An empty set means all slots that the group owns. If it does not own one of
    /// them, nothing is removed.
    pub slots: SlotSet,
}

impl Flush {
    /// Returns a command that flushes `namespace` from all slots that the group owns.
    pub fn all_slots(namespace: Option<NamespaceId>) -> Self {
        Self { namespace, slots: SlotSet::none() }
    }

    fn remove_keys(&self, locks: LockHandling, map: &mut TtlMap) -> Result<Reply, Rejection> {
        // `owned` returns the epoch of the slot assignment, and the slots.
        if !self.slots.without(map.owned().1).is_empty() {
            return Err(Rejection::NotOwner);
        }
        let own = map.owned().1.clone();
        let slots = if self.slots.is_empty() { &own } else { &self.slots };
        flush(self.namespace, slots, locks, &mut map.keyspace, &mut map.txns);

        // Also revoke the namespace's fill leases, the rights to fetch a missing key from the cache's
        // origin. They are stored in an internal namespace whose ID has the `FILL_LEASES` bit.
        if let Some(namespace) = self.namespace {
            flush(Some(namespace | FILL_LEASES), slots, locks, &mut map.keyspace, &mut map.txns);
        }
        Ok(Reply::Done)
    }
}

impl ReplicatedCommand for Flush {
    const TAG: u8 = 33;
    const NAME: &str = "flush";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        self.remove_keys(LockHandling::Remove, map)
    }
}

/// Like [`Flush`], but distributed locks stay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlushExceptLocks(pub Flush);

impl ReplicatedCommand for FlushExceptLocks {
    const TAG: u8 = 45;
    const NAME: &str = "flush-except-locks";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        mutant!(FlushLocks => return self.0.apply(map));
        self.0.remove_keys(LockHandling::Spare, map)
    }
}
