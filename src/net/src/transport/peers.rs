//! The known peers, each with its three lanes (separate connections).

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;
use quorate_base::NodeId;

use super::context::TransportContext;
use super::dial::FirstHop;
use super::failure_detector::FailureDetector;
use super::failure_detector_state::Health;
use super::link::{Link, Source};
use super::routes::Route;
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
        let link = |lane, probe_link| {
            Arc::new(Link::new(Arc::clone(context), Arc::clone(&detector), node, addr, lane, probe_link))
        };
        let liveness = link(Lane::Liveness, None);
        Self {
            addr: addr.to_owned(),
            control: link(Lane::Control, Some(Arc::clone(&liveness))),
            bulk: link(Lane::Bulk, Some(Arc::clone(&liveness))),
            liveness,
            detector,
        }
    }

    fn links(&self) -> [&Arc<Link>; 3] {
        [&self.control, &self.bulk, &self.liveness]
    }

    fn close(&self, reason: &str) {
        for link in self.links() {
            link.close(reason);
        }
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
        context.probes.routes().add(node);
        let detector =
            old.map_or_else(|| Arc::new(FailureDetector::new()), |peer| Arc::clone(&peer.detector));
        if let Some(old) = peers.insert(node, Peer::new(context, detector, node, addr)) {
            old.close("the peer moved to another address");
        }
    }

    pub(super) fn remove(&self, context: &TransportContext, node: NodeId) {
        context.probes.routes().remove(node);
        if let Some(peer) = self.0.write().remove(&node) {
            peer.close("the peer was removed");
        }
    }

    pub(super) fn shut_down(&self) {
        for peer in std::mem::take(&mut *self.0.write()).into_values() {
            peer.close("this node is shutting down");
        }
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
            if context.liveness_runtime.get().is_some() && (dial || peer.control.is_connected()) {
                peer.liveness.connect();
            }
        }
    }

    /// Ends one probe interval: applies the chosen routes, and pings every peer.
    pub(super) fn probe(&self, context: &TransportContext) {
        let ping = context.probes.tick();
        let peers = self.0.read();
        for (&node, peer) in peers.iter() {
            let route = context.probes.routes().link(node).route;
            let source = match route {
                Route::Direct => Source::Dial(FirstHop::direct(&peer.addr)),
                Route::Relay(via) => {
                    let Some(relay) = peers.get(&via) else { continue };
                    Source::Dial(FirstHop { addr: relay.addr.clone(), relay: Some(via) })
                }
                Route::Reverse => Source::Reverse,
            };
            peer.control.set_source(&source);
            peer.bulk.set_source(&source);
            peer.liveness.send_ping(&ping);
            if route != Route::Direct {
                peer.control.connect();
                peer.control.send_ping(&ping);
            }
        }
    }

    pub(super) fn addr(&self, node: NodeId) -> Option<String> {
        self.0.read().get(&node).map(|peer| peer.addr.clone())
    }

    pub(super) fn ids(&self) -> Vec<NodeId> {
        self.0.read().keys().copied().collect()
    }

    pub(super) fn send_stall_notices(&self) {
        for peer in self.0.read().values() {
            peer.liveness.send_stall_notice();
        }
    }

    pub(super) fn announce_cluster(&self) {
        for link in self.0.read().values().flat_map(Peer::links) {
            link.announce_cluster();
        }
    }

    pub(super) fn stats(&self) -> Vec<PeerStats> {
        let mut stats: Vec<_> =
            self.0.read().values().flat_map(Peer::links).map(|link| link.stats()).collect();
        stats.sort_by_key(|peer| (peer.node, peer.lane as u8));
        stats
    }
}
