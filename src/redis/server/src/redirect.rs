//! Routing on the cluster port, which speaks the Redis Cluster protocol: decides whether this node serves a
//! command's keys or redirects the client.
//!
//! Routing uses a cached view of slots and leaders, at most `RESP_TOPOLOGY_TTL` old. A stale view is safe:
//! the groups themselves decide which node serves a key, and a misrouted request is forwarded there.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_api::error::Result;
use quorate_cluster::{ClusterNode, ServedSlots, Topology};
use quorate_commands::errors;
use quorate_commands::planners::spec::Spec;
use quorate_commands::protocol::Value;
use quorate_commands::protocol::parse::Frame;
use quorate_primitives::slot::{Slot, slot_of};
use tokio::time::Instant;

use crate::limits::RESP_TOPOLOGY_TTL;
use crate::server::host_and_port;
use crate::session::Session;
use crate::{RespShared, command_table};

/// A short-lived cache of slot owners and leaders.
#[derive(Debug, Default)]
pub(crate) struct TopologyCache(Mutex<Option<(Instant, Arc<Topology>)>>);

impl TopologyCache {
    pub(crate) fn current(&self, node: &ClusterNode) -> Result<Arc<Topology>> {
        let mut cached = self.0.lock();
        if let Some((cached_at, topology)) = &*cached
            && cached_at.elapsed() < RESP_TOPOLOGY_TTL
        {
            return Ok(topology.clone());
        }
        let topology = Arc::new(node.status().topology()?);
        *cached = Some((Instant::now(), topology.clone()));
        Ok(topology)
    }
}

/// Checks whether this node serves a command's keys. The error is `MOVED`, `CROSSSLOT` or another reply for
/// the client.
pub(crate) fn check(
    shared: &RespShared,
    node: &ClusterNode,
    session: &Session,
    spec: &Spec,
    frame: &Frame,
) -> Result<(), Value> {
    let mut slots = command_table::keys(spec, frame).map(|key| slot_of(key));
    let Some(slot) = slots.next() else { return Ok(()) };
    if slots.any(|other| other != slot) {
        return Err(Value::Error(errors::CROSS_SLOT.to_owned()));
    }
    let topology = shared.routes.current(node)?;
    let Some(range) = range_of(&topology, slot) else {
        return Err(Value::Error(errors::NOT_SERVED.to_owned()));
    };

    // After `READONLY`, any replica may serve a read outside `MULTI`.
    let replica = session.readonly && !spec.writes() && session.queue.is_none();
    if node.storage().leads(range.group) || replica && range.replicas.contains(&topology.me) {
        return Ok(());
    }
    redirect(&topology, range, slot)
}

/// Redirects the client to the leader with `MOVED`. If the leader is unknown or has no cluster port, this
/// node accepts the command and forwards it.
fn redirect(topology: &Topology, range: &ServedSlots, slot: Slot) -> Result<(), Value> {
    let leader = range.leader.filter(|&leader| leader != topology.me);
    let spec = leader.and_then(|leader| topology.nodes.get(&leader));
    match spec.and_then(|spec| spec.resp_cluster.as_ref()) {
        Some(address) => {
            // As in Redis, an IPv6 address has no brackets. Clients split at the last colon.
            let (host, port) = host_and_port(address);
            Err(Value::Error(format!("MOVED {slot} {host}:{port}")))
        }
        None => Ok(()),
    }
}

pub(crate) fn range_of(topology: &Topology, slot: Slot) -> Option<&ServedSlots> {
    let at = topology.slots.partition_point(|range| range.to < slot);
    topology.slots.get(at).filter(|range| range.from <= slot)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_api::types::NodeSpec;

    use super::*;

    /// Returns node 1's view of three nodes and one group with the slots 10 to 20. Node 3 has no cluster
    /// port.
    fn topology(leader: Option<u64>) -> Topology {
        let spec = |id: u64| NodeSpec {
            id,
            http: String::new(),
            peer: String::new(),
            zone: String::new(),
            resp: None,
            resp_cluster: (id != 3).then(|| format!("[::{id}]:7370")),
        };
        let nodes: BTreeMap<_, _> = (1..=3).map(|id| (id, spec(id))).collect();
        let range = ServedSlots { from: 10, to: 20, group: 1, leader, contact: leader, replicas: vec![1] };
        let cluster_id = "test".to_owned();
        Topology { cluster_id, epoch: 1, me: 1, nodes, slots: vec![range], health: BTreeMap::new() }
    }

    #[test]
    fn client_is_redirected_to_reachable_leader() {
        let sent = |leader| {
            let topology = topology(leader);
            redirect(&topology, &topology.slots[0], 12)
        };
        assert_eq!(sent(Some(2)), Err(Value::Error("MOVED 12 ::2:7370".to_owned())));
        assert_eq!(sent(Some(3)), Ok(()), "the leader has no cluster port, so commands are forwarded");
        assert_eq!(sent(Some(1)), Ok(()));
        assert_eq!(sent(None), Ok(()), "no leader is known, so this node accepts the command");
    }

    #[test]
    fn slots_outside_all_ranges_have_no_owner() {
        let topology = topology(None);
        let found = [9, 10, 20, 21].map(|slot| range_of(&topology, slot).is_some());
        assert_eq!(found, [false, true, true, false]);
    }
}
