//! The known peers, each with its three lanes (separate connections).

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;
use quorate_base::NodeId;

use super::context::TransportContext;
use super::failure_detector::FailureDetector;
use super::failure_detector_state::Health;
use super::link::Link;
use super::stats::PeerStats;
use super::{CallError, Lane};

#[derive(Debug)]
struct Peer {
    addr: String,
    detector: Arc<FailureDetector>,
    control: Arc<Link>,
    bulk: Arc<Link>,
    liveness: Arc<Link>,
}

impl Peer {
    fn new(
        context: &Arc<TransportContext>,
        detector: Arc<FailureDetector>,
        node: NodeId,
        addr: &str,
    ) -> Self {
        let link = |lane| Arc::new(Link::new(Arc::clone(context), Arc::clone(&detector), node, addr, lane));
        Self {
            addr: addr.to_owned(),
            control: link(Lane::Control),
            bulk: link(Lane::Bulk),
            liveness: link(Lane::Liveness),
            detector,
        }
    }

    fn links(&self) -> [&Arc<Link>; 3] {
        [&self.control, &self.bulk, &self.liveness]
    }

    fn close(&self, reason: &str) {
        self.links().into_iter().for_each(|link| link.close(reason));
    }
}

/// All peers by id.
#[derive(Debug, Default)]
pub(super) struct Peers(RwLock<BTreeMap<NodeId, Peer>>);

impl Peers {
    pub(super) fn set(&self, context: &Arc<TransportContext>, node: NodeId, addr: &str) {
        let mut peers = self.0.write();
        let old = peers.get(&node);
        if context.is_stopped() || old.is_some_and(|peer| peer.addr == addr) {
            return;
        }
        let detector =
            old.map_or_else(|| Arc::new(FailureDetector::new()), |peer| Arc::clone(&peer.detector));
        if let Some(old) = peers.insert(node, Peer::new(context, detector, node, addr)) {
            old.close("the peer moved to another address");
        }
    }

    pub(super) fn remove(&self, node: NodeId) {
        if let Some(peer) = self.0.write().remove(&node) {
            peer.close("the peer was removed");
        }
    }

    pub(super) fn shut_down(&self) {
        std::mem::take(&mut *self.0.write())
            .into_values()
            .for_each(|peer| peer.close("this node is shutting down"));
    }

    pub(super) fn link(&self, node: NodeId, lane: Lane) -> Result<Arc<Link>, CallError> {
        let peers = self.0.read();
        let peer = peers.get(&node);
        let peer = peer.ok_or_else(|| CallError::NotSent(format!("no address is known for node {node}")))?;
        Ok(Arc::clone(match lane {
            Lane::Control => &peer.control,
            Lane::Bulk => &peer.bulk,
            Lane::Liveness => &peer.liveness,
        }))
    }

    pub(super) fn detector(&self, node: NodeId) -> Option<Arc<FailureDetector>> {
        self.0.read().get(&node).map(|peer| Arc::clone(&peer.detector))
    }

    pub(super) fn health(&self) -> Vec<(NodeId, Health)> {
        self.0.read().iter().map(|(&node, peer)| (node, peer.detector.health())).collect()
    }

    /// Sends a heartbeat to every peer, and counts a miss for each peer that was silent since the last one.
    pub(super) fn send_heartbeats(&self, context: &TransportContext) {
        for peer in self.0.read().values() {
            let dial = peer.detector.tick(context);
            peer.control.send_heartbeat(dial);
            if context.liveness_runtime.get().is_some() && peer.control.is_connected() {
                peer.liveness.connect();
            }
        }
    }

    pub(super) fn send_stall_notices(&self) {
        for peer in self.0.read().values() {
            peer.liveness.send_stall_notice();
        }
    }

    pub(super) fn announce_cluster(&self) {
        self.0.read().values().flat_map(Peer::links).for_each(|link| link.announce_cluster());
    }

    pub(super) fn stats(&self) -> Vec<PeerStats> {
        let mut stats: Vec<_> =
            self.0.read().values().flat_map(Peer::links).map(|link| link.stats()).collect();
        stats.sort_by_key(|peer| (peer.node, peer.lane as u8));
        stats
    }
}
