//! The route table: decides how this node connects to each peer (`docs/design/transport.md`). It does no
//! I/O: probe results and the passing of time are arguments. Routes affect only availability, never safety.
//!
//! Each node probes its direct link to every peer with status messages, which the peer echoes in its own
//! statuses. A status also carries the sender's *report*, its view of its links. From these reports a node
//! knows which peers can relay for it, as in the overlay of Alfatafta et al., "Toward a Generic Fault
//! Tolerance Technique for Partial Network Partitioning" (OSDI 2020). Idle links are probed at a slow rate,
//! and links that matter for a decision at the *full rate*, once per heartbeat interval.
//!
//! Time is counted in those intervals, so a pause of this process counts as one, however long it is, and
//! makes no link look broken. Only the evidence that a link works ages by the clock, so a node that has
//! been paused does not offer itself as a relay on outdated evidence.
//!
//! A link can also be *narrow*: it passes those probes and yet carries no data. An overdue echo call
//! ([`super::echo`]) raises that suspicion, and a *burst* of full packets ([`super::burst`]) decides it.
//! Both ends then treat the link as broken, except that they keep using it if there is no other route.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quorate_primitives::{NodeId, mutant};
use serde::{Deserialize, Serialize};

use crate::limits::{ROUND_TRIP_ADAPTED_MS_MAX, ROUND_TRIP_SLOW_MS};
use crate::peer::options::{
    BURST_REPEATED_AFTER, NO_OTHER_ROUTE_AFTER, PROBES_MISSED_MAX, REPORT_AGE_MAX, REROUTE_AFTER,
    RETURN_TO_DIRECT_AFTER, ROUND_TRIP_JITTER_MS, ROUND_TRIP_SAMPLES,
};

/// How the connections to a peer are opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Route {
    /// This node connects to the peer's address.
    #[default]
    Direct,
    /// This node connects to another node, which copies the bytes to and from the peer.
    Relay(NodeId),
    /// The peer connects to this node on its behalf, because new connections to the peer fail.
    Reverse,
}

/// One node's view of its link to a peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerLink {
    /// The route in use.
    pub route: Route,
    /// The round trip of a direct connection, in ms. `None` if its probes get no response, or either
    /// end has found it narrow.
    pub direct_ms: Option<u32>,
    /// The round trip over `route`, in ms. `None` if no route works.
    pub round_trip_ms: Option<u32>,
    /// Whether the direct link is probed at the full rate, and has worked a moment ago. Otherwise it may
    /// have been broken for a while, so it must not become a hop of a new route through a relay.
    pub is_monitored: bool,
    /// Whether this node has found that the direct link carries probes, but not a burst of full packets. It
    /// drops large packets, or has too little bandwidth.
    pub is_narrow: bool,
    /// Whether the direct link is about to be tested with a burst, and so may prove to be narrow.
    pub awaits_burst: bool,
    /// How often an echo call to the peer has been overdue. An increase makes the peer test its end of the
    /// route.
    pub overdue_echoes: u32,
}

/// The result of testing a direct link with a burst of full packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BurstResult {
    Passed,
    Failed,
    /// The test says nothing about the link, because a node was stalled, paused or not listening.
    Inconclusive,
}

/// When a direct link is tested next.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum NextBurst {
    #[default]
    NotNeeded,
    /// The test starts after this many intervals, or later when the link's probes get responses.
    After(u32),
    Running,
}

impl PeerLink {
    /// Returns whether the direct link is not in use, broken, narrow or slow.
    fn is_impaired(&self) -> bool {
        self.route != Route::Direct || self.direct_ms.is_none_or(|ms| ms > ROUND_TRIP_SLOW_MS)
    }
}

/// One node's view of all its links, by peer.
pub type LinkReport = BTreeMap<NodeId, PeerLink>;

/// The routes to all peers, and the measurements from which they are chosen.
#[derive(Debug)]
pub(crate) struct RouteTable {
    node: NodeId,
    peers: BTreeMap<NodeId, PeerPath>,
    /// The peers to which this node's direct link is impaired (not in use, broken, narrow or slow), or
    /// about to count as broken.
    doubtful: Vec<NodeId>,
    /// The peers to which another node reports an impaired link, so that it may need this node as a relay.
    sought: BTreeSet<NodeId>,
}

/// What this node knows about one peer and the ways to reach it.
#[derive(Debug, Default)]
struct PeerPath {
    link: PeerLink,
    /// The latest round trips of the direct link, in ms, oldest first.
    samples: VecDeque<u32>,
    /// The intervals since a direct probe got a response.
    silent_for: u32,
    /// The further intervals for which the peer has announced silence. They do not count towards
    /// `silent_for` and `report_age`.
    excused: u32,
    /// Whether the peer's last status announced no silence.
    has_full_rate: bool,
    /// The further intervals for which the route in use counts as working, because it has delivered a
    /// response.
    delivers_for: u32,
    report: Option<LinkReport>,
    /// The nodes whose links are impaired in `report`.
    impaired: Vec<NodeId>,
    /// The intervals since a status confirmed `report`.
    report_age: u32,
    /// The consecutive intervals in which another route was preferable.
    outdone_for: u32,
    /// The consecutive intervals in which no route worked.
    unreachable_for: u32,
    next_burst: NextBurst,
    /// Whether the direct link has carried a burst since its probes last failed.
    has_passed_burst: bool,
    /// The consecutive intervals in which a narrow direct link has been in use.
    narrow_for: u32,
    /// Whether either end had found the link narrow at the end of the last interval.
    was_narrow: bool,
}

impl PeerPath {
    /// Returns the round trip of the direct link's probes, in ms, or `None` if they get no response.
    fn probed_ms(&self) -> Option<u32> {
        median(&self.samples).filter(|_| self.silent_for < PROBES_MISSED_MAX)
    }

    /// Returns whether either end has found the link narrow. `node` is this node.
    fn is_narrow(&self, node: NodeId) -> bool {
        let reported = self.recent_report().and_then(|report| report.get(&node));
        self.link.is_narrow || reported.is_some_and(|link| link.is_narrow)
    }

    /// Schedules a test of the direct link, unless one is already scheduled.
    fn request_burst(&mut self) {
        if self.next_burst == NextBurst::NotNeeded {
            self.next_burst = NextBurst::After(0);
        }
    }

    /// Ends one heartbeat interval of the tests of the direct link.
    fn schedule_burst(&mut self, probes_work: bool) {
        if let NextBurst::After(intervals) = &mut self.next_burst {
            *intervals = intervals.saturating_sub(1);
        }

        // A link that stays silent is simply broken. Calling it narrow would rule out a reverse connection.
        self.link.is_narrow &= self.silent_for < BURST_REPEATED_AFTER;
        self.has_passed_burst &= probes_work;
        if self.link.route != Route::Direct && !self.has_passed_burst {
            self.request_burst();
        }
    }

    fn recent_report(&self) -> Option<&LinkReport> {
        self.report.as_ref().filter(|_| self.report_age <= REPORT_AGE_MAX)
    }
}

impl RouteTable {
    pub(crate) fn new(node: NodeId) -> Self {
        Self { node, peers: BTreeMap::new(), doubtful: Vec::new(), sought: BTreeSet::new() }
    }

    pub(crate) fn add(&mut self, peer: NodeId) {
        self.peers.entry(peer).or_default();
    }

    pub(crate) fn remove(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
    }

    /// Records the response to a probe of the direct link.
    pub(crate) fn record_round_trip(&mut self, peer: NodeId, round_trip: Duration) {
        let Some(path) = self.peers.get_mut(&peer) else { return };
        if path.samples.len() == ROUND_TRIP_SAMPLES {
            path.samples.pop_front();
        }
        path.samples.push_back(u32::try_from(round_trip.as_millis()).unwrap_or(u32::MAX));
        path.silent_for = 0;
    }

    /// Records a status on the direct link that responds to no new probe. If this status ends a silence,
    /// the peer has been paused and may not have read the probes yet, so the missed probes are not counted
    /// against the link.
    pub(crate) fn record_missing_echo(&mut self, peer: NodeId) {
        if let Some(path) = self.peers.get_mut(&peer).filter(|path| path.report_age >= PROBES_MISSED_MAX) {
            path.silent_for = 0;
        }
    }

    /// Records that the connection which carries the direct probes has ended.
    pub(crate) fn record_disconnect(&mut self, peer: NodeId) {
        if let Some(path) = self.peers.get_mut(&peer) {
            path.samples.clear();
        }
    }

    /// Records a status. It contains a report only if the peer's report has changed.
    pub(crate) fn record_status(&mut self, peer: NodeId, excused: u32, report: Option<LinkReport>) {
        let Some(path) = self.peers.get_mut(&peer) else { return };
        path.excused = excused;
        path.has_full_rate = excused == 0;
        path.report_age = 0;

        let Some(report) = report else { return };
        let before = path.report.as_ref().and_then(|report| report.get(&self.node)).copied();
        let now = report.get(&self.node).copied();
        path.impaired = report.iter().filter(|(_, link)| link.is_impaired()).map(|(&to, _)| to).collect();
        path.report = Some(report);

        // The peer has had another overdue echo call to this node. It can test only the links that it
        // connects over, so this node tests the rest of the peer's route.
        if let Some((before, now)) = before.zip(now)
            && now.overdue_echoes > before.overdue_echoes
        {
            match now.route {
                Route::Direct => {}
                Route::Relay(via) => self.request_burst(via),
                Route::Reverse => self.test_first_hop_to(peer),
            }
        }
    }

    /// Returns whether a late response to an echo call would be the fault of the connection to the peer. It
    /// is not if the peer is paused or cut off. This is also `false` on a link that is known to be narrow,
    /// because reopening the connection would only lose the data that has crossed so far.
    pub(crate) fn expects_echoes(&self, peer: NodeId) -> bool {
        let link = self.link(peer);
        link.round_trip_ms.is_some() && !self.uses_narrow_link(link.route, peer)
    }

    /// Records that a connection to a peer has stopped carrying its calls.
    pub(crate) fn record_overdue_echo(&mut self, peer: NodeId) {
        if let Some(path) = self.peers.get_mut(&peer) {
            path.link.overdue_echoes = path.link.overdue_echoes.saturating_add(1);
        }
        self.test_first_hop_to(peer);
    }

    fn test_first_hop_to(&mut self, peer: NodeId) {
        match self.link(peer).route {
            Route::Direct => self.request_burst(peer),
            Route::Relay(via) => self.request_burst(via),
            Route::Reverse => {}
        }
    }

    fn request_burst(&mut self, peer: NodeId) {
        if let Some(path) = self.peers.get_mut(&peer) {
            path.request_burst();
        }
    }

    /// Returns whether the caller must now test the direct link to a peer, and then call
    /// [`Self::record_burst`].
    pub(crate) fn start_burst_if_due(&mut self, peer: NodeId) -> bool {
        let Some(path) = self.peers.get_mut(&peer) else { return false };
        let is_due = path.next_burst == NextBurst::After(0) && path.probed_ms().is_some();
        if is_due {
            path.next_burst = NextBurst::Running;
        }
        is_due
    }

    pub(crate) fn record_burst(&mut self, peer: NodeId, result: BurstResult) {
        let Some(path) = self.peers.get_mut(&peer) else { return };
        let was_narrow = path.link.is_narrow;
        path.has_passed_burst = result == BurstResult::Passed;
        (path.link.is_narrow, path.next_burst) = match result {
            BurstResult::Passed => (false, NextBurst::NotNeeded),
            BurstResult::Failed => (true, NextBurst::After(BURST_REPEATED_AFTER)),
            BurstResult::Inconclusive => (was_narrow, NextBurst::After(REROUTE_AFTER)),
        };
    }

    /// Tests all other links when one has just been found narrow, by either end. The fault may be in this
    /// node's interface, or in the whole network. No link may then count as better before it has been tested.
    fn test_links_beside_a_narrow_one(&mut self) {
        let mut has_new_narrow_link = false;
        for path in self.peers.values_mut() {
            let is_narrow = path.is_narrow(self.node);
            has_new_narrow_link |= is_narrow && !path.was_narrow;
            path.was_narrow = is_narrow;
        }

        if has_new_narrow_link {
            for path in self.peers.values_mut().filter(|path| !path.was_narrow) {
                path.request_burst();
            }
        }
    }

    /// Returns whether a probe of the direct link has got a response in this interval or the last.
    pub(crate) fn has_fresh_probe(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|path| path.silent_for <= 1)
    }

    /// Returns the shortest recent round trip of the direct link's probes, which has the least queueing in
    /// it.
    pub(crate) fn probed_round_trip(&self, peer: NodeId) -> Duration {
        let shortest_ms = self.peers.get(&peer).and_then(|path| path.samples.iter().min().copied());
        Duration::from_millis(shortest_ms.unwrap_or(0).min(ROUND_TRIP_ADAPTED_MS_MAX).into())
    }

    pub(crate) fn has_only_a_narrow_link_to(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|path| path.narrow_for >= NO_OTHER_ROUTE_AFTER)
    }

    /// Returns whether the layers above should look at the narrow links again. They do so periodically,
    /// because their decisions also depend on reports that may arrive later.
    pub(crate) fn is_narrow_link_notice_due(&self) -> bool {
        self.peers
            .values()
            .any(|path| path.narrow_for > 0 && path.narrow_for.is_multiple_of(NO_OTHER_ROUTE_AFTER))
    }

    fn is_narrow(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|path| path.is_narrow(self.node))
    }

    /// Returns whether a route to a peer crosses a link that either of its ends has found narrow.
    fn uses_narrow_link(&self, route: Route, peer: NodeId) -> bool {
        let reports_narrow = |from, to| self.reported(from, to).is_some_and(|link| link.is_narrow);
        match route {
            Route::Direct => self.is_narrow(peer),
            Route::Relay(via) => {
                self.is_narrow(via) || reports_narrow(via, peer) || reports_narrow(peer, via)
            }
            Route::Reverse => {
                self.is_narrow(peer)
                    && self.reported(peer, self.node).is_some_and(|link| link.route == Route::Direct)
            }
        }
    }

    /// Returns whether a route to a peer is a relay with a hop that is about to be tested with a burst.
    fn has_untested_hop(&self, route: Route, peer: NodeId) -> bool {
        let Route::Relay(via) = route else { return false };
        self.link(via).awaits_burst || self.reported(via, peer).is_some_and(|link| link.awaits_burst)
    }

    /// Records that the route in use has delivered a response in this interval.
    pub(crate) fn record_delivery(&mut self, peer: NodeId) {
        if let Some(path) = self.peers.get_mut(&peer) {
            // One more, because `tick` subtracts one at the end of this interval.
            path.delivers_for = PROBES_MISSED_MAX + 1;
        }
    }

    /// Shortens an announced silence, because this node has demanded the full rate.
    pub(crate) fn expect_status_in(&mut self, peer: NodeId, intervals: u32) {
        if let Some(path) = self.peers.get_mut(&peer) {
            path.excused = path.excused.min(intervals);
        }
    }

    pub(crate) fn is_doubtful(&self, peer: NodeId) -> bool {
        self.doubtful.contains(&peer)
    }

    /// Returns whether the link to a peer is in doubt, or could be one hop of a route around such a link.
    pub(crate) fn wants_full_rate(&self, peer: NodeId) -> bool {
        let could_relay = |&to: &NodeId| self.reported(peer, to).is_some_and(|link| link.direct_ms.is_some());
        self.is_doubtful(peer) || self.sought.contains(&peer) || self.doubtful.iter().any(could_relay)
    }

    /// Returns whether the links differ from an earlier report in a way that matters to other nodes. A link
    /// that stops being monitored is reported at once, because it can no longer serve as a hop for a relay.
    /// One that becomes monitored is reported only if another node needs a relay to that peer.
    pub(crate) fn has_changed_since(&self, report: &LinkReport) -> bool {
        let differs = |now: Option<u32>, before: Option<u32>| match now.zip(before) {
            Some((now, before)) => now.abs_diff(before) > ROUND_TRIP_JITTER_MS + before / 8,
            None => now != before,
        };
        !self.peers.keys().eq(report.keys())
            || self.peers.values().zip(report).any(|(PeerPath { link, .. }, (peer, before))| {
                (link.route, link.is_impaired()) != (before.route, before.is_impaired())
                    || (link.is_narrow, link.overdue_echoes) != (before.is_narrow, before.overdue_echoes)
                    || link.awaits_burst != before.awaits_burst
                    || differs(link.direct_ms, before.direct_ms)
                    || differs(link.round_trip_ms, before.round_trip_ms)
                    || link.is_monitored != before.is_monitored
                        && (before.is_monitored || self.sought.contains(peer))
            })
    }

    /// Ends one heartbeat interval, and chooses the routes for the next. `has_recent_echo` says whether a
    /// peer's last response to a probe is recent by the clock, for a link with the given round trip.
    pub(crate) fn tick(&mut self, has_recent_echo: impl Fn(NodeId, Duration) -> bool) {
        self.doubtful.clear();
        self.sought.clear();
        self.test_links_beside_a_narrow_one();

        for (&peer, path) in &mut self.peers {
            let probed_ms = path.probed_ms();
            path.schedule_burst(probed_ms.is_some());
            path.link.awaits_burst = probed_ms.is_some() && path.next_burst != NextBurst::NotNeeded;

            let is_narrow = path.is_narrow(self.node);
            let is_narrow_and_used = is_narrow && path.link.route == Route::Direct;
            path.narrow_for = if is_narrow_and_used { path.narrow_for.saturating_add(1) } else { 0 };
            path.link.direct_ms = probed_ms.filter(|_| !is_narrow);

            // Use the smallest sample, because pauses of either node inflate most of the others.
            let round_trip = Duration::from_millis(path.samples.iter().min().map_or(0, |&ms| ms.into()));
            path.link.is_monitored = path.has_full_rate && has_recent_echo(peer, round_trip);

            path.delivers_for = path.delivers_for.saturating_sub(1);
            if path.excused > 0 {
                path.excused -= 1;
            } else {
                path.silent_for = path.silent_for.saturating_add(1);
                path.report_age = path.report_age.saturating_add(1);
            }

            if path.recent_report().is_some() {
                self.sought.extend(&path.impaired);
            }
            if path.link.is_impaired() || path.silent_for >= PROBES_MISSED_MAX {
                self.doubtful.push(peer);
            } else {
                path.link.round_trip_ms = path.link.direct_ms;
                path.outdone_for = 0;
                path.unreachable_for = 0;
            }
        }

        for peer in self.doubtful.clone() {
            self.choose_route(peer);
        }
    }

    /// Chooses the route to a doubtful peer. `reroute_after` is the number of consecutive intervals for
    /// which another route must be preferable before it is used, or `None` if the current route stays.
    fn choose_route(&mut self, peer: NodeId) {
        let current = self.link(peer).route;
        let preferred = self.preferred_route(peer);
        let current_ms = self.round_trip_over(current, peer);
        let preferred_ms = self.round_trip_over(preferred, peer);
        let path = &self.peers[&peer];

        // Small responses still cross a narrow link, so they are no reason to stay on it.
        let delivers = path.delivers_for > 0 && !self.uses_narrow_link(current, peer);
        let is_outdone =
            |ms: Option<u32>| ms.zip(preferred_ms).is_some_and(|(ms, other)| is_far_slower(Some(ms), other));
        let reroute_after = match (current, preferred) {
            // Compare the smallest round-trip time. A slow link delays every status, whereas a node that
            // lacks CPU time delays only some.
            (Route::Direct, _) if delivers => {
                is_outdone(path.samples.iter().min().copied()).then_some(REROUTE_AFTER)
            }
            // Wait before leaving a broken direct link. Without the delay, a peer that has just failed
            // would still look reachable in the reports of the others.
            (Route::Direct, _) => Some(REROUTE_AFTER),
            _ if current_ms.is_none() && !delivers => Some(0),
            // A change of route fails the calls in flight, so it must not follow every recovery of a flapping
            // link.
            (_, Route::Direct) => {
                preferred_ms.filter(|_| path.has_passed_burst).map(|_| RETURN_TO_DIRECT_AFTER)
            }
            _ => is_outdone(current_ms).then_some(REROUTE_AFTER),
        };

        let reroute_after = reroute_after.filter(|_| preferred != current);
        let outdone_for = if reroute_after.is_some() { self.peers[&peer].outdone_for + 1 } else { 0 };
        let is_due = reroute_after.is_some_and(|reroute_after| outdone_for >= reroute_after);

        // The hops of a relay may prove to be as narrow as the link that it replaces. Each change of route
        // loses the data that has crossed so far, so the narrow link stays until they have been tested.
        let awaits_test = self.uses_narrow_link(current, peer) && self.has_untested_hop(preferred, peer);
        let route = if is_due && !awaits_test { preferred } else { current };

        // A narrow link that stays in use is slow, but the peer is not unreachable. Otherwise a cluster whose
        // links are all narrow would stop.
        let round_trip_ms = match route {
            Route::Direct if self.is_narrow(peer) => path.probed_ms(),
            _ => self.round_trip_over(route, peer),
        };
        let Some(path) = self.peers.get_mut(&peer) else { return };
        path.outdone_for = if route == current { outdone_for } else { 0 };
        path.unreachable_for =
            if round_trip_ms.is_none() && !delivers { path.unreachable_for.saturating_add(1) } else { 0 };
        path.link = PeerLink { route, round_trip_ms, ..path.link };
    }

    /// Returns the direct route, unless another one works and is far faster.
    fn preferred_route(&self, peer: NodeId) -> Route {
        // A deliberate bug that tests can switch on. Ordinary builds omit it.
        if mutant!(NeverReroute) {
            return Route::Direct;
        }
        let is_relayed = self.reported(peer, self.node).is_some_and(|link| link.route != Route::Direct);
        let rank = |route: Route| {
            // If both ends can use a relay, each does. Otherwise each could wait for the other to connect.
            let is_last_resort = route == Route::Reverse && is_relayed;
            Some((is_last_resort, self.round_trip_over(route, peer)?, route))
        };
        // A single status, from a peer that runs only for a moment, must not suffice for a change of route.
        let is_sending = self.peers.get(&peer).is_some_and(|path| path.report_age < REROUTE_AFTER);
        let is_monitored = |&via: &NodeId| {
            self.link(via).is_monitored && self.reported(via, peer).is_some_and(|link| link.is_monitored)
        };
        let relays = self.peers.keys().copied().filter(is_monitored).map(Route::Relay);
        let alternatives = is_sending.then_some(Route::Reverse).into_iter().chain(relays).filter_map(rank);
        match alternatives.min_by_key(|&(is_last_resort, ms, _)| (is_last_resort, ms)) {
            Some((_, ms, route)) if is_far_slower(self.link(peer).direct_ms, ms) => route,
            _ => Route::Direct,
        }
    }

    /// Returns the round trip to `peer` over a route, in ms, or `None` if that route does not work.
    fn round_trip_over(&self, route: Route, peer: NodeId) -> Option<u32> {
        if self.uses_narrow_link(route, peer) {
            return None;
        }

        match route {
            Route::Direct => self.link(peer).direct_ms,
            Route::Relay(via) => {
                Some(self.link(via).direct_ms?.saturating_add(self.reported(via, peer)?.direct_ms?))
            }
            Route::Reverse => {
                self.reported(peer, self.node).filter(|link| link.route != Route::Reverse)?.round_trip_ms
            }
        }
    }

    /// Returns the link from `from` to `to`, according to a recent report of `from`.
    fn reported(&self, from: NodeId, to: NodeId) -> Option<PeerLink> {
        self.peers.get(&from)?.recent_report()?.get(&to).copied()
    }

    pub(crate) fn link(&self, peer: NodeId) -> PeerLink {
        self.peers.get(&peer).map(|path| path.link).unwrap_or_default()
    }

    /// Returns the peers that wait for this node to connect on their behalf.
    pub(crate) fn reverse_peers(&self) -> Vec<NodeId> {
        let waits =
            |&peer: &NodeId| self.reported(peer, self.node).is_some_and(|link| link.route == Route::Reverse);
        self.peers.keys().copied().filter(waits).collect()
    }

    /// Returns for how many intervals no route has worked.
    pub(crate) fn unreachable_for(&self, peer: NodeId) -> u32 {
        self.peers.get(&peer).map_or(0, |path| path.unreachable_for)
    }

    pub(crate) fn longest_round_trip_ms(&self) -> u32 {
        self.peers.values().filter_map(|path| path.link.round_trip_ms).max().unwrap_or(0)
    }

    pub(crate) fn own_report(&self) -> LinkReport {
        self.peers.iter().map(|(&peer, path)| (peer, path.link)).collect()
    }

    pub(crate) fn connectivity(&self) -> Connectivity {
        let reports =
            self.peers.iter().filter_map(|(&peer, path)| Some((peer, path.recent_report()?.clone())));
        Connectivity(reports.chain([(self.node, self.own_report())]).collect())
    }
}

fn median(samples: &VecDeque<u32>) -> Option<u32> {
    let mut sorted: Vec<u32> = samples.iter().copied().collect();
    sorted.sort_unstable();
    sorted.get(sorted.len().saturating_sub(1) / 2).copied()
}

/// Returns whether a round trip is so much longer than `other_ms` that a change is worth its disruption.
/// `None` is infinitely long. The margins keep jitter from moving routes and leaderships back and forth.
fn is_far_slower(round_trip_ms: Option<u32>, other_ms: u32) -> bool {
    round_trip_ms.is_none_or(|ms| ms > ROUND_TRIP_SLOW_MS && ms > other_ms.saturating_add(other_ms / 2))
}

/// The direct links between nodes, according to the recent reports of this node and its peers.
#[derive(Debug, Clone, Default)]
pub struct Connectivity(BTreeMap<NodeId, LinkReport>);

impl Connectivity {
    /// Returns the round trip in which `node` reaches a majority of `voters` without a relay, in ms. Returns
    /// `None` if it reaches no majority that way, or has sent no recent report.
    pub fn quorum_round_trip_ms(&self, node: NodeId, voters: &BTreeSet<NodeId>) -> Option<u32> {
        self.quorum_round_trip_over(node, voters, |_| true)
    }

    /// Like [`Self::quorum_round_trip_ms`], but without the links that are about to be tested. Use this for a
    /// node that would replace another. Links are found narrow one after the other, so a node could
    /// otherwise seem better only because its links have not been tested yet.
    pub fn tested_quorum_round_trip_ms(&self, node: NodeId, voters: &BTreeSet<NodeId>) -> Option<u32> {
        let awaits_burst = |from, to| self.link(from, to).is_some_and(|link| link.awaits_burst);
        self.quorum_round_trip_over(node, voters, |voter| {
            !awaits_burst(node, voter) && !awaits_burst(voter, node)
        })
    }

    fn quorum_round_trip_over(
        &self,
        node: NodeId,
        voters: &BTreeSet<NodeId>,
        has_usable_link: impl Fn(NodeId) -> bool,
    ) -> Option<u32> {
        self.0.get(&node)?;

        let usable = voters.iter().copied().filter(|&voter| has_usable_link(voter));
        let mut round_trips: Vec<u32> = usable.filter_map(|voter| self.between(node, voter)).collect();
        round_trips.sort_unstable();
        round_trips.get(voters.len() / 2).copied()
    }

    fn link(&self, from: NodeId, to: NodeId) -> Option<&PeerLink> {
        self.0.get(&from)?.get(&to)
    }

    /// Returns the voters that reach a majority far faster than `node` does, or at all if it does not.
    pub fn far_faster_than(&self, node: NodeId, voters: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let own_ms = self.quorum_round_trip_ms(node, voters);
        let is_faster = |voter: &NodeId| {
            self.tested_quorum_round_trip_ms(*voter, voters).is_some_and(|ms| is_far_slower(own_ms, ms))
        };
        voters.iter().copied().filter(is_faster).collect()
    }

    /// Returns whether `node` is running, but is far worse connected to `voters` than one of them is.
    pub fn is_impaired(&self, node: NodeId, voters: &BTreeSet<NodeId>) -> bool {
        self.0.contains_key(&node) && !self.far_faster_than(node, voters).is_empty()
    }

    /// Returns whether either end has found a link between `node` and one of `voters` narrow.
    pub fn has_narrow_link(&self, node: NodeId, voters: &BTreeSet<NodeId>) -> bool {
        let is_narrow =
            |from, to| self.0.get(from).and_then(|links| links.get(to)).is_some_and(|link| link.is_narrow);
        voters.iter().any(|voter| is_narrow(&node, voter) || is_narrow(voter, &node))
    }

    /// Returns whether another node can open a direct connection to `node`. Two nodes without that have no
    /// route to each other, because a relay must connect to one of them.
    pub fn accepts_connections(&self, node: NodeId) -> bool {
        self.0.values().any(|links| links.get(&node).is_some_and(|link| link.direct_ms.is_some()))
    }

    /// Returns the shortest direct round trip between two nodes, in ms. Either end may open the connection,
    /// because the other can use it in reverse.
    fn between(&self, one: NodeId, other: NodeId) -> Option<u32> {
        if one == other {
            return Some(0);
        }
        let direct = |from, to| self.link(from, to)?.direct_ms;
        direct(one, other).into_iter().chain(direct(other, one)).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The route tables of nodes 1 to N, which exchange probes as the transport does.
    struct Mesh(BTreeMap<NodeId, RouteTable>);

    impl Mesh {
        fn of(nodes: NodeId) -> Self {
            let table = |node| {
                let mut table = RouteTable::new(node);
                for peer in (1..=nodes).filter(|&peer| peer != node) {
                    table.add(peer);
                }
                (node, table)
            };
            let mut mesh = Self((1..=nodes).map(table).collect());
            mesh.run(3, |_, _| Some(1));
            mesh
        }

        /// Runs some heartbeat intervals. `direct` gives the round trip of a connection from one node to
        /// another, in ms, or `None` if that connection fails.
        fn run(&mut self, intervals: u32, direct: impl Fn(NodeId, NodeId) -> Option<u64>) {
            for _ in 0..intervals {
                let reports: BTreeMap<_, _> =
                    self.0.iter().map(|(&node, table)| (node, table.own_report())).collect();
                for (&node, table) in &mut self.0 {
                    for (&peer, report) in reports.iter().filter(|(peer, _)| **peer != node) {
                        if let Some(ms) = direct(node, peer) {
                            table.record_round_trip(peer, Duration::from_millis(ms));
                        }
                        let is_relayed = |link: PeerLink| matches!(link.route, Route::Relay(_));
                        let is_connected = direct(node, peer).or(direct(peer, node)).is_some();
                        if is_connected || is_relayed(table.link(peer)) || is_relayed(report[&node]) {
                            table.record_status(peer, 0, Some(report.clone()));
                        }
                        if table.start_burst_if_due(peer) {
                            table.record_burst(peer, BurstResult::Passed);
                        }
                    }
                    table.tick(|_, _| true);
                }
            }
        }

        fn route(&self, from: NodeId, to: NodeId) -> Route {
            self.0[&from].link(to).route
        }

        fn impaired(&self, seen_by: NodeId) -> Vec<NodeId> {
            let connectivity = self.0[&seen_by].connectivity();
            let voters = self.0.keys().copied().collect();
            self.0.keys().copied().filter(|&node| connectivity.is_impaired(node, &voters)).collect()
        }
    }

    /// The intervals after which a broken link has been detected and its route replaced.
    const DETECTED: u32 = PROBES_MISSED_MAX + REROUTE_AFTER;

    fn joins(from: NodeId, to: NodeId, pair: [NodeId; 2]) -> bool {
        [from, to] == pair || [to, from] == pair
    }

    #[test]
    fn cut_link_is_relayed_until_it_has_worked_for_a_while() {
        let mut mesh = Mesh::of(3);
        let cut = |from, to| (!joins(from, to, [1, 2])).then_some(1);
        mesh.run(DETECTED, cut);
        assert_eq!([mesh.route(1, 2), mesh.route(2, 1)], [Route::Relay(3); 2]);
        assert!(mesh.impaired(3).is_empty());
        for _ in 0..3 {
            mesh.run(RETURN_TO_DIRECT_AFTER / 2, |_, _| Some(1));
            mesh.run(DETECTED, cut);
            assert_eq!(mesh.route(1, 2), Route::Relay(3), "a flapping link is not used");
        }
        mesh.run(RETURN_TO_DIRECT_AFTER, |_, _| Some(1));
        assert_eq!(mesh.route(1, 2), Route::Direct);
    }

    /// Regression test: nodes under valgrind kept replacing working connections.
    #[test]
    fn connection_that_delivers_is_left_only_for_a_measurably_faster_route() {
        // The probes between nodes 1 and 2 repeat these round trips, of which `None` is lost. The
        // connection itself keeps delivering responses.
        for (round_trips, route) in [
            ([None; 4], Route::Direct),
            ([Some(900), Some(900), Some(900), Some(5)], Route::Direct),
            ([Some(900); 4], Route::Relay(3)),
        ] {
            let mut mesh = Mesh::of(3);
            for ms in round_trips.repeat(6) {
                mesh.0.get_mut(&1).unwrap().record_delivery(2);
                mesh.run(1, |from, to| if joins(from, to, [1, 2]) { ms } else { Some(1) });
            }
            assert_eq!(mesh.route(1, 2), route, "{round_trips:?}");
        }
    }

    #[test]
    fn silent_node_causes_no_change_of_route() {
        let mut mesh = Mesh::of(3);
        for _ in 0..3 * DETECTED {
            mesh.run(1, |from, to| (from != 1 && to != 1).then_some(1));
            assert_eq!([mesh.route(2, 1), mesh.route(1, 2)], [Route::Direct; 2]);
        }
        assert!(mesh.0[&2].unreachable_for(1) > 0 && mesh.impaired(2).is_empty());
    }

    #[test]
    fn node_that_accepts_no_connections_connects_in_reverse() {
        let mut mesh = Mesh::of(3);
        mesh.run(DETECTED + 1, |_, to| (to != 1).then_some(1));
        assert_eq!([mesh.route(2, 1), mesh.route(1, 2)], [Route::Reverse, Route::Direct]);
        assert!(mesh.0[&1].reverse_peers() == [2, 3] && mesh.impaired(2).is_empty());
        mesh.run(2 * DETECTED, |from, to| (to != 1 && !joins(from, to, [1, 2])).then_some(1));
        assert_eq!([mesh.route(2, 1), mesh.route(1, 2)], [Route::Reverse, Route::Relay(3)]);
    }

    #[test]
    fn only_a_link_that_is_far_slower_than_a_relay_is_avoided() {
        // A link is slow only above 300 ms (`ROUND_TRIP_SLOW_MS`). A relay takes two of the other links.
        for (slow_ms, other_ms, route) in
            [(300, 1, Route::Direct), (600, 250, Route::Direct), (600, 1, Route::Relay(3))]
        {
            let mut mesh = Mesh::of(3);
            mesh.run(30, |from, to| Some(if joins(from, to, [1, 2]) { slow_ms } else { other_ms }));
            assert_eq!(mesh.route(1, 2), route, "{slow_ms} and {other_ms} ms");
        }
    }

    #[test]
    fn node_is_impaired_only_if_another_reaches_a_majority_far_faster() {
        for (own_ms, other_ms, impaired) in [(200, 1, vec![]), (600, 600, vec![]), (600, 1, vec![1])] {
            let mut mesh = Mesh::of(3);
            mesh.run(30, |from, to| Some(if from == 1 || to == 1 { own_ms } else { other_ms }));
            assert_eq!([mesh.impaired(1), mesh.impaired(2)], [impaired.clone(), impaired]);
        }

        // Only the links of node 5 work.
        let mut star = Mesh::of(5);
        star.run(30, |from, to| (from == 5 || to == 5).then_some(1));
        assert_eq!((star.impaired(1), star.route(1, 2)), (vec![1, 2, 3, 4], Route::Relay(5)));
    }

    #[test]
    fn nodes_that_accept_no_connections_cannot_reach_each_other() {
        let mut mesh = Mesh::of(5);
        mesh.run(50, |_, to| (to <= 3).then_some(1));
        assert_eq!(mesh.0[&4].link(5).round_trip_ms, None);
        let connectivity = mesh.0[&1].connectivity();
        assert_eq!(
            [1, 3, 4, 5].map(|node| connectivity.accepts_connections(node)),
            [true, true, false, false]
        );
    }
}
