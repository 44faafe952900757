//! Routing on the cluster port: decides whether this node serves the keys of a command, or which node does.
//!
//! Relies on what this node knows of slots and leaders, at most `RESP_TOPOLOGY_KEPT` old. Correctness does
//! not depend on it. A request to the wrong node is forwarded to the right one, and the groups themselves
//! decide which node that is.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_base::slot::{Slot, slot_of};
use tokio::time::Instant;

use quorate_redis::commands::spec::Spec;
use quorate_redis::protocol::parse::Frame;
use crate::session::Session;
use quorate_redis::protocol::Value;
use crate::{RespShared, command_table};
use quorate_redis::errors;
use quorate_common::error::Result;
use quorate_common::limits::RESP_TOPOLOGY_KEPT;
use quorate_node::{Node, ServedSlots, Topology};

/// The known slots and leaders, cached for a moment.
#[derive(Debug, Default)]
pub(crate) struct KnownTopology(Mutex<Option<(Instant, Arc<Topology>)>>);

impl KnownTopology {
    /// Returns what `node` knows now, or knew a moment ago.
    pub(crate) fn current(&self, node: &Node) -> Result<Arc<Topology>> {
        let mut kept = self.0.lock();
        if let Some((since, topology)) = &*kept
            && since.elapsed() < RESP_TOPOLOGY_KEPT
        {
            return Ok(topology.clone());
        }
        let topology = Arc::new(node.topology()?);
        *kept = Some((Instant::now(), topology.clone()));
        Ok(topology)
    }
}

/// Checks whether this node serves the keys of a command. If not, the error sends the client to another node.
pub(crate) fn check(
    shared: &RespShared,
    node: &Node,
    session: &Session,
    spec: &Spec,
    frame: &Frame,
) -> Result<(), Value> {
    let mut slots = command_table::keys(spec, frame).map(|key| slot_of(key));
    let Some(slot) = slots.next() else { return Ok(()) };
    if slots.any(|other| other != slot) {
        return Err(Value::Error(errors::CROSS_SLOT.to_owned()));
    }
    let topology = shared.routes.current(node).map_err(|error| errors::answer(&error))?;
    let Some(range) = range_of(&topology, slot) else {
        return Err(Value::Error(errors::NOT_SERVED.to_owned()));
    };
    let replica = session.readonly && !spec.writes() && session.queue.is_none();
    if node.leads(range.group) || replica && range.replicas.contains(&topology.me) {
        return Ok(());
    }
    elsewhere(&topology, range, slot)
}

/// Sends the client to the leader. If the leader is unknown, or has no address for such clients, this node
/// serves the client and forwards the command.
fn elsewhere(topology: &Topology, range: &ServedSlots, slot: Slot) -> Result<(), Value> {
    let leader = range.leader.filter(|&leader| leader != topology.me);
    let member = leader.and_then(|leader| topology.nodes.get(&leader));
    match member.and_then(|member| member.resp_cluster.as_ref()) {
        Some(address) => Err(Value::Error(format!("MOVED {slot} {address}"))),
        None => Ok(()),
    }
}

/// Returns the range that contains a slot.
pub(crate) fn range_of(topology: &Topology, slot: Slot) -> Option<&ServedSlots> {
    let at = topology.slots.partition_point(|range| range.to < slot);
    topology.slots.get(at).filter(|range| range.from <= slot)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use quorate_common::api_types::MemberSpec;

    fn topology(leader: Option<u64>) -> Topology {
        let member = |id: u64| MemberSpec {
            id,
            http: String::new(),
            peer: String::new(),
            zone: String::new(),
            resp: None,
            resp_cluster: (id != 3).then(|| format!("h{id}:7370")),
        };
        let nodes: BTreeMap<_, _> = (1..=3).map(|id| (id, member(id))).collect();
        let range = ServedSlots { from: 10, to: 20, group: 1, leader, contact: leader, replicas: vec![1] };
        Topology { epoch: 1, me: 1, nodes, slots: vec![range], signs: BTreeMap::new() }
    }

    #[test]
    fn a_client_is_sent_to_the_leader_if_that_can_be_reached() {
        let sent = |leader| {
            let topology = topology(leader);
            elsewhere(&topology, &topology.slots[0], 12)
        };
        assert_eq!(sent(Some(2)), Err(Value::Error("MOVED 12 h2:7370".to_owned())));
        assert_eq!(sent(Some(3)), Ok(()), "it has no address: its commands are sent on to it");
        assert_eq!(sent(Some(1)), Ok(()));
        assert_eq!(sent(None), Ok(()), "nobody is known: this node looks for who leads");
    }

    #[test]
    fn slots_outside_every_range_belong_to_nobody() {
        let topology = topology(None);
        let found = [9, 10, 20, 21].map(|slot| range_of(&topology, slot).is_some());
        assert_eq!(found, [false, true, true, false]);
    }
}
