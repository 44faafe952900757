//! Reads values where they stand, at the node that leads their group, so that an adapter copies them once: into its answer.

use std::sync::Arc;

use quorate_base::GroupId;
use quorate_base::key::NamespaceId;
use quorate_state::map::KeyRef;
use quorate_base::slot::Slot;
use tokio::time::{Instant, timeout_at};

use super::Requests;
use quorate_group::{Group, Proof};
use quorate_common::limits::READ_ATTEMPT_MAX;
use quorate_common::config::consistency::Consistency;
use crate::Node;
use quorate_common::trace::Protocol;

/// A replica on this node that leads its group. It contains every write that was acknowledged before the
/// replica was requested.
#[derive(Debug)]
pub struct LedReplica {
    replica: Arc<Group>,
    consistency: Consistency,
}

impl LedReplica {
    /// Returns the group of the replica.
    pub fn group(&self) -> GroupId {
        self.replica.id()
    }
}

impl Node {
    /// Returns whether the operations of a namespace are counted, which only [`Self::read_many`] does.
    pub fn has_rate(&self, namespace: NamespaceId) -> bool {
        self.parts.requests.rates.has(&namespace)
    }

    /// Returns the replica that answers linearizable or lease reads of these slots, if this node leads their
    /// group. If the leadership has to be confirmed first, which lease reads seldom need, all slots must be
    /// in one group: the others would have to wait once more.
    pub async fn led_replica(
        &self,
        mut slots: impl Iterator<Item = Slot>,
        consistency: Consistency,
    ) -> Option<LedReplica> {
        let doc = self.parts.requests.doc()?;
        let group = doc.group_of(slots.next()?)?;
        let replica = self.parts.requests.led_here(group)?;
        let proof = match consistency {
            Consistency::Linearizable => Proof::Quorum,
            Consistency::Lease => Proof::Lease,
            Consistency::Local => return None,
        };
        if !(proof == Proof::Lease && replica.holds_lease()) {
            if slots.any(|slot| doc.group_of(slot) != Some(group)) {
                return None;
            }
            let within = Instant::now() + READ_ATTEMPT_MAX;
            timeout_at(within, replica.confirm(proof)).await.ok()?.ok()?;
        }
        Some(LedReplica { replica, consistency })
    }

    /// Calls `visit` with the value of each key, in their order, until it returns `false` or a key needs
    /// [`Self::read_many`]: because it is in another group, or is about to expire.
    pub fn read_in_place<'k>(
        &self,
        LedReplica { replica, consistency }: &LedReplica,
        protocol: Protocol,
        keys: impl IntoIterator<Item = KeyRef<'k>>,
        mut visit: impl FnMut(Option<&[u8]>) -> bool,
    ) {
        let (mut hits, mut misses) = (0, 0);
        replica.read_in_place(keys, |value| {
            *if value.is_some() { &mut hits } else { &mut misses } += 1;
            visit(value)
        });
        let requests = &self.parts.requests;
        requests.lookups.add(hits, misses);
        requests.operations.read_in_place(protocol, *consistency, hits, misses);
    }
}

impl Requests {
    /// Returns this node's replica of a group, if it leads and may answer.
    pub(super) fn led_here(&self, group: GroupId) -> Option<Arc<Group>> {
        self.storage.replicas.get(group).filter(|replica| self.admit_leading(replica).is_ok())
    }
}
