//! Status messages, the periodic traffic between two nodes (`docs/design/transport.md`).
//!
//! A status shows that its sender is alive, and carries the sender's view of its links and its node report.
//! Idle nodes send one at a slow rate. If either needs it, they send one in every heartbeat interval, which
//! is the *full rate*. At the [quick rate](super::quick_rate), extra statuses fill the time between those.
//!
//! A status needs no response. It echoes the timestamp of the last status from the other side, with the
//! time since that status arrived, which yields the round trip as in NTP's symmetric mode (RFC 5905). Only
//! [`Lane::Liveness`] is timed. That lane is never relayed and needs the event loop of neither node, so it
//! measures the network alone.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate_primitives::NodeId;
use quorate_primitives::codec::{DecodeError, Decoder, put_value};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::peer::Lane;
use crate::peer::options::{SLOW_STATUS_HEARTBEATS, echo_age_max};
use crate::peer::routing::echo::ArrivedBytes;
use crate::peer::routing::routes::{LinkReport, RouteTable};
use crate::peer::wire::frame::{FrameError, FrameKind, PeerFrame};

/// What a node tells a peer about itself.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Status {
    sent: Timestamp,
    /// The timestamp of the last status that arrived on the liveness connection which the receiver has
    /// opened, and how long ago it arrived, in µs.
    echo: Option<(Timestamp, u64)>,
    /// The heartbeat intervals for which the sender may now be silent. It is 0 at the full rate.
    pub(crate) excused: u32,
    pub(crate) flags: StatusFlags,
    /// The versions of the receiver's links and report that the sender has.
    acknowledged: Versions,
    /// The current versions of the sender's own links and report.
    versions: Versions,
    /// The sender's view of its links. It is included until the receiver has acknowledged its version.
    links: Option<LinkReport>,
    /// The sender's node report, which the transport does not interpret. It is included in the same way.
    report: Option<Bytes>,
    /// It follows the other fields unless it has its default, so that version 3 never gets it.
    #[serde(skip)]
    pub(crate) schedule: Schedule,
}

/// How a status relates to the sender's other statuses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Schedule {
    /// The next status follows within one quick interval.
    pub(crate) is_quick: bool,
    /// This is no periodic status. The receiver reads only its report, because routes and suspicion count in
    /// periodic statuses.
    pub(crate) is_extra: bool,
}

impl Status {
    fn into_frame(self) -> PeerFrame {
        let mut body = Vec::new();
        put_value(&mut body, &self);
        if self.schedule != Schedule::default() {
            put_value(&mut body, &self.schedule);
        }
        PeerFrame::control(FrameKind::Status, body.into())
    }

    fn from_body(body: Bytes) -> Result<Self, DecodeError> {
        let mut input = Decoder::new(body);
        let status = input.value()?;
        let schedule = if input.remaining() == 0 { Schedule::default() } else { input.value()? };
        Ok(Self { schedule, ..status })
    }
}

/// The part of a status that describes the sender's side of its connections to the receiver.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct StatusFlags {
    /// The sender's process runs, but its event loop does not.
    pub(crate) is_stalled: bool,
    /// The sender needs a status in every heartbeat interval.
    pub(crate) wants_full_rate: bool,
    /// The sender needs proof that its calls can get a response.
    pub(crate) wants_pong: bool,
    /// The bytes of the receiver's calls that have reached the sender. If they grow, a late echo call (see
    /// the module `echo`) only waits behind a large value, and the connection is not stuck.
    pub(crate) arrived: ArrivedBytes,
}

/// A time on the clock of one process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Timestamp {
    process: u64,
    uptime_us: u64,
}

/// The version numbers of a node's link view and of its node report. They start at the random process
/// number, so that those of a restarted node differ from the earlier ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Versions {
    links: u64,
    report: u64,
}

/// Creates and evaluates the status messages of one node.
#[derive(Debug)]
pub(crate) struct StatusExchange {
    /// A random number that distinguishes this process from others with the same node id.
    pub(crate) process: u64,
    started: Instant,
    heartbeat: Duration,
    state: Mutex<ExchangeState>,
    routes: Mutex<RouteTable>,
    /// The latest report of each peer.
    pub(crate) reports: watch::Sender<BTreeMap<NodeId, Bytes>>,
    /// The peers that wait for this node to connect on their behalf.
    pub(crate) reverse_peers: watch::Sender<Vec<NodeId>>,
    /// A copy of the route table's longest round trip, which requests read without a lock.
    longest_round_trip_ms: AtomicU32,
}

#[derive(Debug, Default)]
struct ExchangeState {
    /// The number of heartbeat intervals that have ended. It schedules the statuses at the slow rate.
    intervals: u32,
    versions: Versions,
    links: LinkReport,
    report: Bytes,
    peers: BTreeMap<NodeId, PeerExchange>,
}

/// The state of the exchange with one peer.
#[derive(Debug, Clone, Copy, Default)]
struct PeerExchange {
    /// The timestamp of the peer's newest status.
    newest: Timestamp,
    /// The peer's timestamp that the next status echoes, and when it arrived.
    to_echo: Option<(Timestamp, Instant)>,
    /// This node's timestamp that the peer has echoed last.
    echoed: Timestamp,
    /// The earliest time at which the peer can have sent its last echo.
    echo_sent_at: Option<Instant>,
    wants_full_rate: bool,
    /// The versions of the peer's links and report that this node has.
    received: Versions,
    /// The versions of this node's links and report that the peer has.
    acknowledged: Versions,
    /// Set if the last status to this peer announced the slow rate. It has the versions of this node's links
    /// and report at that time, because a change of either must be sent without waiting.
    silent_since: Option<Versions>,
}

impl StatusExchange {
    pub(crate) fn new(node: NodeId, process: u64, heartbeat: Duration) -> Self {
        let versions = Versions { links: process, report: process };
        Self {
            process,
            started: Instant::now(),
            heartbeat,
            state: Mutex::new(ExchangeState { versions, ..ExchangeState::default() }),
            routes: Mutex::new(RouteTable::new(node)),
            reports: watch::Sender::default(),
            reverse_peers: watch::Sender::default(),
            longest_round_trip_ms: AtomicU32::new(0),
        }
    }

    pub(crate) fn routes(&self) -> MutexGuard<'_, RouteTable> {
        self.routes.lock()
    }

    pub(crate) fn longest_round_trip_ms(&self) -> u32 {
        self.longest_round_trip_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn add(&self, peer: NodeId) {
        self.routes().add(peer);
        self.state.lock().peers.entry(peer).or_default();
    }

    pub(crate) fn remove(&self, peer: NodeId) {
        self.state.lock().peers.remove(&peer);
        self.routes().remove(peer);
        self.reports.send_if_modified(|reports| reports.remove(&peer).is_some());
    }

    pub(crate) fn publish(&self, report: Bytes) {
        let mut state = self.state.lock();
        state.report = report;
        state.versions.report = state.versions.report.wrapping_add(1);
    }

    /// Ends one heartbeat interval.
    pub(crate) fn tick(&self) {
        let mut state = self.state.lock();
        let mut routes = self.routes();
        routes.tick(|peer, round_trip| {
            let sent_at = state.peers.get(&peer).and_then(|peer| peer.echo_sent_at);
            sent_at.is_some_and(|sent_at| sent_at.elapsed() < echo_age_max(self.heartbeat) + round_trip)
        });
        state.intervals = state.intervals.wrapping_add(1);
        if routes.has_changed_since(&state.links) {
            state.links = routes.own_report();
            state.versions.links = state.versions.links.wrapping_add(1);
        }
        self.longest_round_trip_ms.store(routes.longest_round_trip_ms(), Ordering::Relaxed);
        let waiting = routes.reverse_peers();
        if *self.reverse_peers.borrow() != waiting {
            self.reverse_peers.send_replace(waiting);
        }
    }

    /// Returns the status for a peer, if one is due in this interval.
    pub(crate) fn next_for(&self, node: NodeId, flags: StatusFlags, is_quick: bool) -> Option<PeerFrame> {
        let state = &mut *self.state.lock();
        let peer = state.peers.get_mut(&node)?;
        let is_slow = !flags.wants_full_rate && !peer.wants_full_rate;
        let has_news = peer.silent_since != Some(state.versions);
        if is_slow && !has_news && !state.intervals.is_multiple_of(SLOW_STATUS_HEARTBEATS) {
            return None;
        }
        peer.silent_since = is_slow.then_some(state.versions);
        let schedule = Schedule { is_quick, is_extra: false };
        Some(Status { schedule, ..self.status(state, &state.peers[&node], flags) }.into_frame())
    }

    /// Returns an extra status for a peer.
    pub(crate) fn extra_for(&self, node: NodeId, is_quick: bool, with_report: bool) -> Option<PeerFrame> {
        let state = &*self.state.lock();
        let status = self.status(state, state.peers.get(&node)?, StatusFlags::default());
        let schedule = Schedule { is_quick, is_extra: true };
        let report = status.report.filter(|_| with_report);
        Some(Status { schedule, report, links: None, ..status }.into_frame())
    }

    /// Returns a status in response to one from a member of the cluster whose address this node has not
    /// learned yet. That member gets no periodic statuses, so it could not measure the link otherwise.
    pub(crate) fn respond_to(&self, status: &Status) -> PeerFrame {
        let peer = PeerExchange {
            to_echo: Some((status.sent, Instant::now())),
            acknowledged: status.acknowledged,
            ..PeerExchange::default()
        };
        let flags = StatusFlags { wants_full_rate: true, ..StatusFlags::default() };
        self.status(&self.state.lock(), &peer, flags).into_frame()
    }

    fn status(&self, own: &ExchangeState, peer: &PeerExchange, flags: StatusFlags) -> Status {
        Status {
            sent: Timestamp { process: self.process, uptime_us: self.started.elapsed().as_micros() as u64 },
            echo: peer.to_echo.map(|(sent, arrived)| (sent, arrived.elapsed().as_micros() as u64)),
            excused: if peer.silent_since.is_some() { SLOW_STATUS_HEARTBEATS } else { 0 },
            flags,
            acknowledged: peer.received,
            versions: own.versions,
            links: (peer.acknowledged.links != own.versions.links).then(|| own.links.clone()),
            report: (peer.acknowledged.report != own.versions.report).then(|| own.report.clone()),
            schedule: Schedule::default(),
        }
    }

    /// Processes a status message of a peer. `is_accepted` is true if it arrived on a connection that the
    /// peer opened.
    pub(crate) fn receive(
        &self,
        node: NodeId,
        lane: Lane,
        is_accepted: bool,
        body: Bytes,
    ) -> Result<Status, FrameError> {
        let mut status = Status::from_body(body).map_err(|_| FrameError::BadStatus)?;
        let mut state = self.state.lock();
        let Some(peer) = state.peers.get_mut(&node) else { return Ok(status) };
        let mut routes = self.routes();

        if lane == Lane::Liveness && !status.schedule.is_extra {
            if is_accepted {
                peer.to_echo = Some((status.sent, Instant::now()));
            }
            if let Some(round_trip) = self.measure(peer, &status) {
                // Do not use the arrival time, because the status may have waited in the socket while this
                // process was paused.
                peer.echo_sent_at = Instant::now().checked_sub(round_trip);
                routes.record_round_trip(node, round_trip);
            } else {
                routes.record_missing_echo(node);
            }
        }

        // Ignore an outdated status. The copy that was sent over a slow direct link can arrive after later
        // statuses have come through a relay.
        if status.sent.process == peer.newest.process && status.sent.uptime_us < peer.newest.uptime_us {
            return Ok(status);
        }

        peer.newest = status.sent;
        if !status.schedule.is_extra {
            peer.wants_full_rate = status.flags.wants_full_rate;
            peer.acknowledged = status.acknowledged;
            if status.links.is_some() {
                peer.received.links = status.versions.links;
            }
            routes.record_status(node, status.excused, status.links.take());
        }

        if let Some(report) = status.report.take().filter(|_| peer.received.report != status.versions.report)
        {
            peer.received.report = status.versions.report;
            self.reports.send_modify(|reports| drop(reports.insert(node, report)));
        }

        Ok(status)
    }

    /// Returns the round trip that a status shows. Returns `None` if it echoes nothing of this process, or
    /// only repeats an old echo.
    fn measure(&self, peer: &mut PeerExchange, status: &Status) -> Option<Duration> {
        let (sent, held_us) = status.echo.filter(|(sent, _)| sent.process == self.process)?;
        let held = Duration::from_micros(held_us);
        // The peer may echo the same status twice if two statuses cross in flight. Such a repeated echo
        // counts only while it is recent.
        let may_repeat = held < self.heartbeat * status.excused.saturating_add(2);
        let is_new = std::mem::replace(&mut peer.echoed, sent) != sent;
        (is_new || may_repeat)
            .then(|| self.started.elapsed().saturating_sub(Duration::from_micros(sent.uptime_us) + held))
    }
}

#[cfg(test)]
mod tests {
    use quorate_primitives::simulation::TestRng;

    use super::*;
    use crate::peer::routing::routes::Route;

    const HEARTBEAT: Duration = Duration::from_millis(100);

    /// Returns a node whose only peer is node 1. The tests connect two of these, each of which takes the
    /// other for node 1.
    fn node(process: u64) -> StatusExchange {
        let exchange = StatusExchange::new(2, process, HEARTBEAT);
        exchange.add(1);
        exchange
    }

    fn next(from: &StatusExchange, wants_full_rate: bool) -> Option<Bytes> {
        from.tick();
        Some(from.next_for(1, StatusFlags { wants_full_rate, ..StatusFlags::default() }, false)?.body)
    }

    fn deliver(to: &StatusExchange, body: Option<Bytes>) {
        to.receive(1, Lane::Liveness, true, body.unwrap()).unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn round_trip_excludes_the_time_for_which_the_peer_was_silent() {
        let (one, two) = (node(100), node(200));
        for (from, to) in [(&one, &two), (&two, &one)] {
            let status = next(from, true);
            tokio::time::advance(Duration::from_millis(20)).await;
            deliver(to, status);
            tokio::time::advance(Duration::from_millis(70)).await;
        }
        one.tick();

        // Each direction took 20 ms. The 70 ms before the peer's own status do not count.
        assert_eq!(one.longest_round_trip_ms(), 40);
    }

    /// Regression test: if the heartbeats of two nodes coincided, their link was rarely offered as a hop.
    #[tokio::test(start_paused = true)]
    async fn link_stays_monitored_while_statuses_cross() {
        let (one, two) = (node(100), node(200));
        for interval in 0..10 {
            let mut order = [(&one, &two), (&two, &one)];
            order.rotate_left(interval % 2);
            for (from, to) in order {
                deliver(to, next(from, true));
                assert!(interval < 3 || from.routes().link(1).is_monitored, "interval {interval}");
            }
            tokio::time::advance(HEARTBEAT).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn either_end_can_demand_the_full_rate() {
        let (one, two) = (node(100), node(200));
        let count = |wants_full_rate| (0..30).filter_map(|_| next(&one, wants_full_rate)).count();

        // The slow rate is one status in ten intervals. The first slow period has one more, which announces
        // that rate.
        assert_eq!([count(true), count(false), count(false)], [30, 4, 3]);
        deliver(&one, next(&two, true));
        assert_eq!(count(false), 30);
    }

    #[tokio::test(start_paused = true)]
    async fn report_is_repeated_until_the_current_process_of_the_peer_has_it() {
        let one = node(100);
        let report = Bytes::from(vec![7; 1000]);
        one.publish(report.clone());

        // The second process stands for a restart of the peer.
        for two in [node(200), node(300)] {
            deliver(&one, next(&two, true));
            let _lost = next(&one, true);
            deliver(&two, next(&one, true));
            assert_eq!(two.reports.borrow()[&1], report);
            deliver(&one, next(&two, true));

            // The peer has acknowledged the report of 1000 bytes, so statuses no longer include it.
            assert!(next(&one, true).unwrap().len() < 200);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn extra_status_brings_an_urgent_report_and_measures_nothing() {
        let (one, two) = (node(100), node(200));
        deliver(&one, next(&two, true));
        one.publish(Bytes::from("news"));
        let extra = |with_report| one.extra_for(1, true, with_report).unwrap().body;

        let status = two.receive(1, Lane::Liveness, true, extra(false)).unwrap();
        assert_eq!(status.schedule, Schedule { is_quick: true, is_extra: true });
        assert!(two.reports.borrow().is_empty());

        deliver(&two, Some(extra(true)));
        two.tick();
        assert_eq!((&two.reports.borrow()[&1][..], two.routes().link(1).direct_ms), (&b"news"[..], None));
    }

    /// A node that can be paused. Statuses wait in its inbox meanwhile, as they do in a socket.
    struct Process {
        exchange: StatusExchange,
        inbox: Vec<(NodeId, Bytes)>,
        next_heartbeat: Instant,
        paused_until: Instant,
        next_pause: Instant,
    }

    impl Process {
        fn new(node: NodeId, nodes: NodeId) -> Self {
            let exchange = StatusExchange::new(node, node << 32, HEARTBEAT);
            for peer in (1..=nodes).filter(|&peer| peer != node) {
                exchange.add(peer);
            }
            let now = Instant::now();
            let next_heartbeat = now + HEARTBEAT * node as u32 / nodes as u32;
            let next_pause = now + 10 * HEARTBEAT;
            Self { exchange, inbox: Vec::new(), next_heartbeat, paused_until: now, next_pause }
        }

        /// Returns the statuses that the node sends now, each with its receiver.
        fn step(&mut self) -> Vec<(NodeId, Bytes)> {
            let now = Instant::now();
            if now < self.paused_until {
                return Vec::new();
            }
            // After a pause, the timer may fire before the sockets are read.
            let statuses = if now < self.next_heartbeat { Vec::new() } else { self.heartbeat() };
            for (from, body) in self.inbox.drain(..) {
                self.exchange.receive(from, Lane::Liveness, true, body).unwrap();
                // The pauses make the link look slow, and the transport then requests pongs.
                let mut routes = self.exchange.routes();
                if routes.is_doubtful(from) && routes.link(from).direct_ms.is_some() {
                    routes.record_delivery(from);
                }
            }
            statuses
        }

        fn heartbeat(&mut self) -> Vec<(NodeId, Bytes)> {
            self.next_heartbeat = Instant::now() + HEARTBEAT;
            self.exchange.tick();
            let flags = StatusFlags { wants_full_rate: true, ..StatusFlags::default() };
            let peers = self.exchange.routes().own_report().into_keys();
            peers.map(|peer| (peer, self.exchange.next_for(peer, flags, false).unwrap().body)).collect()
        }
    }

    /// Regression test: a node that had been paused offered to relay to a peer that had stopped meanwhile.
    #[tokio::test(start_paused = true)]
    async fn paused_nodes_do_not_change_the_routes_of_the_others() {
        let mut rng = TestRng(1);
        let mut nodes: BTreeMap<NodeId, Process> = (1..=4).map(|id| (id, Process::new(id, 4))).collect();
        for step in 0..24_000 {
            tokio::time::advance(HEARTBEAT / 10).await;
            for id in 1..=4 {
                let node = nodes.get_mut(&id).unwrap();

                // Nodes 1 and 2 repeatedly pause for about 1 to 14 intervals, and run for up to about 3 in
                // between.
                if id <= 2 && node.next_pause <= Instant::now() {
                    node.paused_until = Instant::now() + HEARTBEAT * (12 + rng.below(130) as u32) / 10;
                    node.next_pause = node.paused_until + HEARTBEAT * (2 + rng.below(30) as u32) / 10;
                }
                let statuses = node.step();
                let links = node.exchange.routes().own_report();
                for (peer, link) in links {
                    // The pauses of both ends can delay most probes of their link, which then counts as slow.
                    assert!(
                        link.route == Route::Direct || id <= 2 && peer <= 2,
                        "{step}, {id}, {peer}: {link:?}"
                    );
                }
                for (to, body) in statuses {
                    nodes.get_mut(&to).unwrap().inbox.push((id, body));
                }
            }
        }
    }
}
