//! Derives the state of all groups from the nodes' reports (`docs/design/recovery.md`). The result of each
//! pass over the reports is called a survey.
//!
//! The router learns from it which nodes lead the groups, and which groups are unavailable. Readiness,
//! `PING` and Sentinel learn whether this node can serve anything, and whether another node could serve
//! more. Placement learns which nodes respond but store no entries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_api::health::FailureTolerance;
use quorate_node::Node;
use quorate_node::catalog::store::MetadataStore;
use quorate_node::metadata::{ClusterMetadata, META_GROUP};
use quorate_node::routing::{self, Router};
use quorate_node::storage::Storage;
use quorate_primitives::{GroupId, NodeId};
use tokio::time::{Instant, sleep_until};

use crate::admin_requests::{LedGroup, NodeReport, leader_of};
use crate::changes::Changes;
use crate::health::node_reports::NodeReports;
use crate::health::status::Status;
use crate::limits::{
    AVAILABILITY_CHECK_INTERVAL, AVAILABILITY_CHECK_INTERVAL_MIN, LAG_FAILED_AFTER, LAG_PROBED_AFTER,
    REPORT_INTERVAL,
};
use crate::service_level::ServiceLevel;

pub(crate) struct Availability {
    storage: Arc<Storage>,
    router: Arc<Router>,
    metadata: Arc<MetadataStore>,
    reports: Arc<NodeReports>,
    latest: Mutex<Survey>,
}

/// What the reports show at one time.
#[derive(Debug, Default)]
struct Survey {
    /// The groups in which this node reaches no leader with a quorum.
    outages: BTreeMap<GroupId, Outage>,
    /// The data groups whose keys this node can serve.
    served: BTreeSet<GroupId>,
    better_peer: Option<BetterPeer>,
    /// Whether a peer passes all of its own readiness checks, and serves every group that this node serves.
    has_healthy_substitute: bool,
    /// For how long each replica on a responding node has been reported as lagging.
    lagging: BTreeMap<(GroupId, NodeId), Duration>,
    /// Whether a data group without a local replica has a working leader.
    serves_remote_group: bool,
    /// For how long this node has been able to serve no data group.
    unavailable_for: Option<Duration>,
    /// Whether this node's disk is full, and that of another node is not.
    has_peer_with_space: bool,
    /// How many more nodes or zones may fail before a needed group loses its quorum.
    failure_tolerance: FailureTolerance,
}

#[derive(Debug, Clone, Copy)]
struct Outage {
    duration: Duration,
    /// Whether a majority of the group's voters responds to this node.
    is_majority_up: bool,
    /// Whether the cause may be this node's links: another node serves the group, or all nodes are silent.
    /// See [`routing::Outage::is_cut_off`].
    is_cut_off: bool,
}

/// A peer that serves every group that this node serves, and at least one more.
#[derive(Debug, Clone)]
pub(crate) struct BetterPeer {
    pub(crate) node: NodeId,
    /// The groups that the peer serves, and this node does not.
    pub(crate) further_groups: Vec<GroupId>,
    /// For how long there has been such a peer.
    duration: Duration,
}

impl Availability {
    pub(crate) fn new(node: &Node, reports: Arc<NodeReports>) -> Self {
        Self {
            storage: node.storage().clone(),
            router: node.requests().router.clone(),
            metadata: node.metadata_store().clone(),
            reports,
            latest: Mutex::default(),
        }
    }

    /// Returns whether this node has been able to serve none of the data groups for the request timeout. A
    /// shorter outage does not count, because requests wait for its end.
    pub(crate) fn is_unavailable(&self) -> bool {
        let unavailable_for = self.latest.lock().unavailable_for;
        // The second condition ends the state as soon as requests succeed again, before the next survey.
        unavailable_for >= Some(self.router.request_timeout()) && !self.serves_any_group()
    }

    /// Returns whether this node can serve the keys of some group now.
    pub(crate) fn serves_any_group(&self) -> bool {
        let Some(metadata) = self.metadata.get() else { return false };
        self.storage
            .data_groups()
            .any(|group| group.status().is_available() && metadata.has_slots(group.id()))
            || self.latest.lock().serves_remote_group
    }

    /// Returns a peer that serves more than this node, once there has been one for the request timeout.
    pub(crate) fn better_peer(&self) -> Option<BetterPeer> {
        let peer = self.latest.lock().better_peer.clone();
        peer.filter(|peer| peer.duration >= self.router.request_timeout())
    }

    /// Returns whether a peer passes all of its own readiness checks, and serves every group that this node
    /// serves.
    pub(crate) fn has_healthy_substitute(&self) -> bool {
        self.latest.lock().has_healthy_substitute
    }

    /// Returns whether this node's disk is full, and another node has free space.
    pub(crate) fn has_peer_with_space(&self) -> bool {
        self.latest.lock().has_peer_with_space
    }

    /// Returns whether a node responds and stores entries. This is judged by its replica of the meta group,
    /// which every node has and which shares the write-ahead log with the other replicas. A replica of a data
    /// group is no evidence, because it may lag for hours only because it is large.
    pub(crate) fn is_working(&self, node: NodeId) -> bool {
        let lagging_for = self.latest.lock().lagging.get(&(META_GROUP, node)).copied();
        self.storage.is_alive(node) && lagging_for < Some(LAG_FAILED_AFTER)
    }

    pub(crate) fn failure_tolerance(&self) -> FailureTolerance {
        self.latest.lock().failure_tolerance
    }

    /// Background task that surveys the groups whenever something changes. It also runs periodically,
    /// because no event announces that the leader of a local replica has fallen silent.
    pub(crate) async fn run(self: Arc<Self>, status: Arc<Status>) {
        let mut changes = Changes::of(&self.storage, &self.metadata);
        let mut reports = self.storage.transport.watch_reports();
        let mut surveyed_at = Instant::now();
        loop {
            // A pause of this process must not count as an outage of the groups.
            let elapsed = surveyed_at.elapsed().min(2 * REPORT_INTERVAL);
            surveyed_at = Instant::now();
            let mut survey = match self.metadata.get() {
                Some(metadata) => self.survey(&metadata),
                None => Survey { unavailable_for: Some(Duration::ZERO), ..Survey::default() },
            };
            survey.continue_from(&self.latest.lock(), elapsed);
            self.probe_lagging_nodes(&survey);
            self.router.set_outages(survey.outages_for_router());
            let is_settled = survey.outages.is_empty() && survey.better_peer.is_none();
            let interval = if is_settled { REPORT_INTERVAL } else { AVAILABILITY_CHECK_INTERVAL };
            let groups = survey.served.clone();
            *self.latest.lock() = survey;

            // Store the survey first, because the readiness checks behind `condition` read it.
            let service = ServiceLevel { groups, condition: status.condition() };
            if *self.reports.service.borrow() != service {
                self.reports.service.send_replace(service);
            }

            tokio::select! {
                () = self.storage.activity.next_iteration(interval) => {}
                () = changes.next() => {}
                _ = reports.changed() => {}
            }
            sleep_until(surveyed_at + AVAILABILITY_CHECK_INTERVAL_MIN).await;
        }
    }

    /// Makes the idle groups that this node leads write an entry, to test the nodes that lag in any group.
    /// Without a new entry, a replica on a stuck disk would still appear to be caught up.
    fn probe_lagging_nodes(&self, survey: &Survey) {
        let lasting = survey.lagging.iter().filter(|(_, duration)| **duration >= LAG_PROBED_AFTER);
        let suspects = lasting.map(|(&(_, node), _)| node).collect();
        for replica in self.storage.replicas.all() {
            replica.members().probe_if_idle(&suspects);
        }
    }

    /// Passes the peers' disk states and memory limits to write admission. A node that leads no group needs
    /// them too, because it refuses the values that are too large for a replica.
    fn record_resources(&self, peers: &BTreeMap<NodeId, NodeReport>) {
        let admission = &self.reports.node.requests().writer.admission;
        *admission.full_peers.lock() =
            peers.iter().filter_map(|(&node, report)| Some((node, report.disk_shortage?))).collect();
        admission.record_capacities(peers.iter().map(|(&node, report)| (node, report.capacity)));
        // Sort so that each group keeps its largest reported size. A replica that is still receiving its
        // snapshot reports less than it will use.
        let mut group_bytes: Vec<_> =
            peers.values().flat_map(|report| &report.group_bytes).copied().collect();
        group_bytes.sort_unstable();
        admission.group_bytes.lock().extend(group_bytes);
    }

    fn survey(&self, metadata: &ClusterMetadata) -> Survey {
        let mut reports = self.reports.of_peers();
        reports.retain(|node, _| metadata.nodes.contains_key(node));
        self.record_resources(&reports);
        let has_peer_with_space =
            self.storage.is_disk_full() && reports.values().any(NodeReport::has_free_space);
        reports.insert(self.storage.id, self.reports.own());

        // The node counts as unavailable until the loop finds an available data group.
        let mut survey =
            Survey { unavailable_for: Some(Duration::ZERO), has_peer_with_space, ..Survey::default() };
        let mut tolerances = Vec::new();
        for group in [META_GROUP].into_iter().chain(metadata.groups.keys().copied()) {
            let leader = leader_of(group, &reports);
            if metadata.has_slots(group)
                && leader.is_some_and(|(node, led)| self.can_serve_through(node, led))
            {
                survey.served.insert(group);
            }

            let reported = leader.map(|(_, led)| led);
            for &node in reported.iter().flat_map(|led| &led.lagging) {
                if self.storage.is_alive(node) {
                    survey.lagging.insert((group, node), Duration::ZERO);
                }
            }
            let led = reported.filter(|led| !led.lacks_quorum);
            if group == META_GROUP || metadata.has_slots(group) {
                tolerances.push(led.map(|led| led.failure_tolerance).unwrap_or_default());
            }
            let replica = self.storage.replicas.get(group);
            if replica.is_none() {
                self.cache_leader(group, &reports);
            }
            if led.is_none() && !replica.as_ref().is_some_and(|replica| replica.status().is_available()) {
                let voters = replica.map(|replica| replica.status().voters());
                let voters = voters.or_else(|| metadata.groups.get(&group).cloned()).unwrap_or_default();
                let up = voters.iter().filter(|&&node| self.storage.is_alive(node)).count();
                survey.outages.insert(
                    group,
                    Outage {
                        duration: Duration::ZERO,
                        is_majority_up: 2 * up > voters.len(),
                        is_cut_off: false,
                    },
                );
                continue;
            }
            if metadata.has_slots(group) {
                survey.unavailable_for = None;
                survey.serves_remote_group |= replica.is_none();
            }
        }
        survey.failure_tolerance = FailureTolerance::of_all(tolerances);

        // Unlike `reports`, these include the peers whose reports arrive although no request reaches them.
        let mut peers = self.reports.current();
        peers.retain(|node, _| metadata.nodes.contains_key(node));
        survey.compare_with(&peers, metadata);
        survey
    }

    /// Returns whether requests of any size succeed at a leader that this node can call. A narrow link,
    /// which passes only small messages, does not suffice. If this node is the leader, the same applies to
    /// its links to a quorum, so that no node seems better than another if all links are narrow.
    fn can_serve_through(&self, leader: NodeId, led: &LedGroup) -> bool {
        let is_narrow = |node: NodeId| self.storage.transport.has_only_a_narrow_link_to(node);
        if led.lacks_quorum {
            return false;
        }
        if leader != self.storage.id {
            return !is_narrow(leader);
        }

        let usable = led.voters.iter().filter(|&&node| self.storage.is_alive(node) && !is_narrow(node));
        2 * usable.count() > led.voters.len()
    }

    fn cache_leader(&self, group: GroupId, reports: &BTreeMap<NodeId, NodeReport>) {
        let leader = leader_of(group, reports).map(|(leader, _)| leader);
        // Keep the cached leader until a report names another leader, or its own report shows that it no
        // longer leads.
        if leader.is_some()
            || self.router.cached_leader(group).is_some_and(|known| reports.contains_key(&known))
        {
            self.router.cache_leader(group, leader);
        }
    }
}

impl Survey {
    /// Records what the peers can do that this node cannot.
    fn compare_with(&mut self, peers: &BTreeMap<NodeId, NodeReport>, metadata: &ClusterMetadata) {
        for (&node, NodeReport { service, .. }) in peers {
            self.has_healthy_substitute |= service.replaces_lagging(&self.served);

            // A peer with outdated metadata may still list a group that has lost its slots.
            let mut further_groups = service.groups_beyond(&self.served);
            further_groups.retain(|&group| metadata.has_slots(group));
            if self.better_peer.is_none() && !further_groups.is_empty() {
                self.better_peer = Some(BetterPeer { node, further_groups, duration: Duration::ZERO });
            }
        }

        for (&group, outage) in &mut self.outages {
            outage.is_cut_off = (peers.is_empty() && metadata.nodes.len() > 1)
                || peers.values().any(|peer| peer.service.groups.contains(&group))
                || leader_of(group, peers).is_some_and(|(_, led)| !led.lacks_quorum);
        }
    }

    fn outages_for_router(&self) -> BTreeMap<GroupId, routing::Outage> {
        let mut outages = BTreeMap::new();
        for (&group, &Outage { duration, is_cut_off, .. }) in &self.outages {
            outages.insert(group, routing::Outage { duration, is_cut_off });
        }
        outages
    }

    /// Adds the time for which the outages and the lags had lasted before this survey.
    fn continue_from(&mut self, before: &Self, elapsed: Duration) {
        if let (Some(now), Some(before)) = (&mut self.unavailable_for, before.unavailable_for) {
            *now = before + elapsed;
        }
        if let (Some(now), Some(before)) = (&mut self.better_peer, &before.better_peer) {
            now.duration = before.duration + elapsed;
        }
        for (replica, duration) in &mut self.lagging {
            if let Some(&before) = before.lagging.get(replica) {
                *duration = before + elapsed;
            }
        }
        for (group, outage) in &mut self.outages {
            let Some(before) = before.outages.get(group) else { continue };
            // When a majority comes back, the outage counts from zero again, so that requests wait for the
            // election.
            let has_returned = outage.is_majority_up && !before.is_majority_up;
            if !has_returned {
                outage.duration = before.duration + elapsed;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_config::Config;
    use quorate_config::online::Capacity;

    use super::*;

    #[test]
    fn leader_with_highest_term_wins() {
        let one = |group, term| LedGroup { group, term, ..LedGroup::default() };
        let led = |term| NodeReport {
            is_stopping: false,
            disk_shortage: None,
            capacity: Capacity::of(&Config::default()),
            group_bytes: Vec::new(),
            led: vec![one(5, 1), one(7, term)],
            service: ServiceLevel::default(),
        };
        let reports = BTreeMap::from([
            (1, led(3)),
            (2, led(4)),
            (3, led(2)),
            (4, NodeReport { led: Vec::new(), ..led(9) }),
        ]);
        assert_eq!(leader_of(7, &reports), Some((2, &one(7, 4))));
        assert_eq!(leader_of(9, &reports), None);
    }
}
