//! The read fast path: on a group's leader, values are copied directly from the map into the reply.

use std::sync::Arc;

use quorate_base::GroupId;
use quorate_base::key::NamespaceId;
use quorate_base::slot::Slot;
use quorate_common::config::read_consistency::Consistency;
use quorate_common::trace::Protocol;
use quorate_group::{Group, LeadershipProof};
use quorate_state::map::KeyRef;
use tokio::time::{Instant, timeout_at};

use super::Requests;
use crate::Node;
use crate::limits::READ_ATTEMPT_MAX;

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
    /// Returns whether a namespace has a rate limit. If so, reads must use [`Self::read_many`], which
    /// enforces it.
    pub fn has_rate(&self, namespace: NamespaceId) -> bool {
        self.inner.requests.rates.has(&namespace)
    }

    /// Returns the local replica for linearizable or lease reads of these slots, if this node leads their
    /// group. If leadership must be confirmed first (rare for lease reads), all slots must be in that group,
    /// since the others would need a second round trip.
    pub async fn led_replica(
        &self,
        mut slots: impl Iterator<Item = Slot>,
        consistency: Consistency,
    ) -> Option<LedReplica> {
        let metadata = self.inner.requests.metadata()?;
        let group = metadata.group_of(slots.next()?)?;
        let replica = self.inner.requests.local_leader(group)?;
        let proof = match consistency {
            Consistency::Linearizable => LeadershipProof::Quorum,
            Consistency::Lease => LeadershipProof::Lease,
            Consistency::Local => return None,
        };
        if !(proof == LeadershipProof::Lease && replica.can_read_by_lease()) {
            if slots.any(|slot| metadata.group_of(slot) != Some(group)) {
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
        let requests = &self.inner.requests;
        requests.lookups.add(hits, misses);
        requests.operations.read_in_place(protocol, *consistency, hits, misses);
    }
}

impl Requests {
    pub(super) fn local_leader(&self, group: GroupId) -> Option<Arc<Group>> {
        self.storage.replicas.get(group).filter(|replica| self.admit_leading(replica).is_ok())
    }
}
