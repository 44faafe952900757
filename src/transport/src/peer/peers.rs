//! The known peers. Each has a failure detector and three links, one for each lane (a separate connection
//! for control traffic, bulk data and status messages).
//!
//! Two methods run once per heartbeat interval. `count_silence` advances the failure detectors.
//! `send_statuses` applies the routes that the route table has chosen, and sends the status messages. These
//! periodic messages show that a node is alive, and probe the direct link. Idle nodes send few, and at the
//! *full rate* one is sent in every interval. A route is direct, through a relay node, or in reverse, which
//! means that the peer opens the connections.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::RwLock;
use quorate_primitives::NodeId;
use tokio::time::Instant;

use super::calls::dial::FirstHop;
use super::calls::link::{Link, Source};
use super::context::{LastContact, TransportContext};
use super::health::failure_detector::FailureDetector;
use super::health::failure_detector_state::Health;
use super::health::status::StatusFlags;
use super::options::{LAPSE_TICKS, quick_interval};
use super::routing::burst;
use super::routing::routes::Route;
use super::stats::PeerStats;
use super::wire::frame::PeerFrame;
use super::{CallError, Lane};
use crate::limits::QUICK_RATE_KEPT;

#[derive(Debug)]
struct Peer {
    addr: String,
    detector: Arc<FailureDetector>,
    control: Arc<Link>,
    bulk: Arc<Link>,
    liveness: Arc<Link>,
    /// When a status last promised this peer the quick rate.
    quick_rate_promised: LastContact,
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
            quick_rate_promised: LastContact::default(),
        }
    }

    fn links(&self) -> [&Arc<Link>; 3] {
        [&self.control, &self.bulk, &self.liveness]
    }

    /// Sets where the connections for calls come from. The liveness lane stays direct, because it probes
    /// the direct link.
    fn set_source(&self, source: &Source) {
        self.control.set_source(source);
        self.bulk.set_source(source);
    }

    /// Reopens the connections that no longer carry their calls, and reports that to the route table. A
    /// link finds that out with an *echo*, a call to which the peer's transport responds at once.
    fn check_echoes(&self, context: &TransportContext, node: NodeId) {
        let is_excused = self.detector.traffic.is_either_end_stalled(context)
            || !context.status.routes().expects_echoes(node);

        for link in [&self.control, &self.bulk] {
            if link.check_echo(is_excused) {
                context.status.routes().record_overdue_echo(node);
            }
        }
    }

    fn wants_quick_rate(&self, context: &TransportContext) -> bool {
        self.detector.quick_rate_requested.ago(context).is_some_and(|ago| ago < QUICK_RATE_KEPT)
    }

    /// Returns whether the next status promises the quick rate, and records such a promise.
    fn promises_quick_rate(&self, context: &TransportContext, node: NodeId) -> bool {
        let promises = self.wants_quick_rate(context) && context.is_near(node);
        if promises {
            self.quick_rate_promised.record(context);
        }
        promises
    }

    fn close(&self, reason: &str) {
        for link in self.links() {
            link.close(reason);
        }
    }
}

/// All peers by id.
#[derive(Debug, Default)]
pub(crate) struct Peers(RwLock<BTreeMap<NodeId, Peer>>);

impl Peers {
    pub(crate) fn set(&self, context: &Arc<TransportContext>, node: NodeId, addr: &str) {
        let mut peers = self.0.write();
        let old = peers.get(&node);
        if context.is_stopped() || old.is_some_and(|peer| peer.addr == addr) {
            return;
        }
        context.status.add(node);
        let detector =
            old.map_or_else(|| Arc::new(FailureDetector::new()), |peer| Arc::clone(&peer.detector));
        if let Some(old) = peers.insert(node, Peer::new(context, detector, node, addr)) {
            old.close("the peer moved to another address");
        }
    }

    pub(crate) fn remove(&self, context: &TransportContext, node: NodeId) {
        context.status.remove(node);
        if let Some(peer) = self.0.write().remove(&node) {
            peer.close("the peer was removed");
        }
    }

    /// Closes the open connections to some peers. Their links then try to connect again.
    pub(crate) fn disconnect(&self, is_affected: impl Fn(NodeId) -> bool) {
        for (_, peer) in self.0.read().iter().filter(|(node, _)| is_affected(**node)) {
            for link in peer.links() {
                link.redial();
            }
        }
    }

    pub(crate) fn shut_down(&self) {
        for peer in std::mem::take(&mut *self.0.write()).into_values() {
            peer.close("this node is shutting down");
        }
    }

    pub(crate) fn link(&self, node: NodeId, lane: Lane) -> Result<Arc<Link>, CallError> {
        let peers = self.0.read();
        let peer = peers.get(&node);
        let peer = peer.ok_or_else(|| CallError::NotSent(format!("no address is known for node {node}")))?;
        Ok(Arc::clone(match lane {
            Lane::Control => &peer.control,
            Lane::Bulk => &peer.bulk,
            Lane::Liveness => &peer.liveness,
        }))
    }

    pub(crate) fn detector(&self, node: NodeId) -> Option<Arc<FailureDetector>> {
        self.0.read().get(&node).map(|peer| Arc::clone(&peer.detector))
    }

    pub(crate) fn health(&self) -> Vec<(NodeId, Health)> {
        self.0.read().iter().map(|(&node, peer)| (node, peer.detector.health())).collect()
    }

    /// Ends one heartbeat interval of the failure detectors, and connects to the peers that are alive.
    pub(crate) fn count_silence(&self, context: &TransportContext) {
        for (&node, peer) in self.0.read().iter() {
            let response_in = peer.control.has_pending_calls().then(|| context.round_trip_intervals(node));
            let dial = peer.detector.tick(context, response_in);
            if dial {
                peer.control.connect();
            }
            if context.liveness_runtime.get().is_some() && (dial || peer.control.is_connected()) {
                peer.liveness.connect();
            }
        }
    }

    /// Returns the peers whose failure detectors meet a condition.
    pub(crate) fn nodes_whose(&self, is_met: impl Fn(&FailureDetector) -> bool) -> BTreeSet<NodeId> {
        self.0.read().iter().filter(|(_, peer)| is_met(&peer.detector)).map(|(&node, _)| node).collect()
    }

    /// Applies the routes for the next interval, and sends the statuses that are due. Returns those that must
    /// also be sent on the connections that the peer has opened.
    pub(crate) fn send_statuses(
        &self,
        context: &Arc<TransportContext>,
        is_stalled: bool,
    ) -> Vec<(NodeId, PeerFrame)> {
        let peers = self.0.read();
        for (&node, peer) in peers.iter() {
            peer.check_echoes(context, node);

            // Count the route as working only if the bulk lane is not down. A lane that cannot connect
            // needs another route, however well the control lane works.
            if peer.control.take_delivery() && !peer.bulk.is_down() {
                context.status.routes().record_delivery(node);
            }
            if peer.detector.wants_full_rate(context) || context.status.routes().wants_full_rate(node) {
                let intervals = context.round_trip_intervals(node);
                peer.detector.expect_status_in(intervals);
                context.status.routes().expect_status_in(node, intervals);
            }
        }

        context.status.tick();

        // A *narrow* link passes probes, but not data. While one is in use, the layers above are woken
        // periodically to reconsider it.
        if context.status.routes().is_narrow_link_notice_due() {
            context.health_changed();
        }

        let mut copies = Vec::new();
        for (&node, peer) in peers.iter() {
            let mut routes = context.status.routes();

            // A *burst* of full packets tests whether the direct link is narrow.
            let starts_burst = routes.start_burst_if_due(node);
            let route = routes.link(node).route;

            // The direct link is doubtful if it is not in use, broken, narrow or slow. Statuses are then
            // also sent on the control lane, which may take another route.
            let is_doubtful = routes.is_doubtful(node);
            let wants_full_rate = routes.wants_full_rate(node) || peer.detector.wants_full_rate(context);
            drop(routes);

            if starts_burst {
                let detector = Arc::clone(&peer.detector);
                context.spawn(burst::test_link(Arc::clone(context), detector, node, peer.addr.clone()));
            }

            match route {
                Route::Direct => peer.set_source(&Source::Dial(FirstHop::direct(&peer.addr))),
                Route::Relay(via) => {
                    let Some(relay) = peers.get(&via) else { continue };
                    peer.set_source(&Source::Dial(FirstHop { addr: relay.addr.clone(), relay: Some(via) }));
                }
                Route::Reverse => peer.set_source(&Source::Reverse),
            }
            if route != Route::Direct {
                peer.control.connect();
            }

            // A pong is an empty frame by which the peer shows that calls can get a response.
            let wants_pong = is_doubtful || peer.detector.wants_pong();
            let flags = StatusFlags {
                is_stalled,
                wants_full_rate,
                wants_pong,
                arrived: peer.detector.traffic.report(),
            };
            let is_quick = peer.promises_quick_rate(context, node);
            let Some(status) = context.status.next_for(node, flags, is_quick) else { continue };
            peer.liveness.send_status(&status);
            if is_doubtful {
                peer.control.send_status(&status);
                copies.push((node, status));
            }
        }
        copies
    }

    /// Sends an extra status to each peer that expects one, or `with_report` to all. Returns whether more
    /// may be due.
    pub(crate) fn send_extra_statuses(&self, context: &TransportContext, with_report: bool) -> bool {
        let lapse_after = quick_interval(context.heartbeat) * LAPSE_TICKS;
        let mut continues = false;
        for (&node, peer) in self.0.read().iter() {
            let is_quick = peer.promises_quick_rate(context, node);

            // The statuses outlast their promise, so that the peer learns of its end in time.
            let is_expected = peer.quick_rate_promised.ago(context).is_some_and(|ago| ago < lapse_after);
            continues |= is_expected || peer.wants_quick_rate(context);
            if (is_expected || with_report)
                && let Some(status) = context.status.extra_for(node, is_quick, with_report)
            {
                peer.liveness.offer_status(status);
            }
        }
        continues
    }

    /// Ends the due ticks of the lapse detectors. Returns when the next one is due.
    pub(crate) fn count_quick_ticks(&self, context: &TransportContext) -> Option<Instant> {
        self.0.read().values().filter_map(|peer| peer.detector.quick_tick(context)).min()
    }

    pub(crate) fn addr(&self, node: NodeId) -> Option<String> {
        self.0.read().get(&node).map(|peer| peer.addr.clone())
    }

    pub(crate) fn announce_cluster(&self) {
        for link in self.0.read().values().flat_map(Peer::links) {
            link.announce_cluster();
        }
    }

    pub(crate) fn stats(&self) -> Vec<PeerStats> {
        let mut stats: Vec<_> =
            self.0.read().values().flat_map(Peer::links).map(|link| link.stats()).collect();
        stats.sort_by_key(|peer| (peer.node, peer.lane as u8));
        stats
    }
}
