//! Polls all nodes for the groups that they lead (`docs/design/recovery.md`).
//!
//! The router learns the leaders and the outages from this. Readiness, `PING` and Sentinel learn whether this
//! node can serve anything, and whether another node would do better. Placement learns which nodes respond
//! but store no entries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::{GroupId, NodeId};
use quorate_common::health::FailureTolerance;
use quorate_node::Node;
use quorate_node::meta_group::store::MetadataStore;
use quorate_node::metadata::{ClusterMetadata, META_GROUP};
use quorate_node::routing::Router;
use quorate_node::storage::Storage;
use tokio::time::{Instant, sleep};

use crate::admin::AdminClient;
use crate::admin_requests::{LedGroup, leader_of};
use crate::limits::{
    AVAILABILITY_CHECK_INTERVAL, AVAILABILITY_CHECK_INTERVAL_MIN, LAG_FAILED_AFTER, LAG_PROBED_AFTER,
    LEADERS_INTERVAL,
};
use crate::load_stats::GroupLoads;

pub(crate) struct Availability {
    storage: Arc<Storage>,
    router: Arc<Router>,
    metadata: Arc<MetadataStore>,
    admin: Arc<AdminClient>,
    loads: Arc<GroupLoads>,
    latest: Mutex<Survey>,
}

/// The result of one poll.
#[derive(Debug, Default)]
struct Survey {
    /// The groups in which this node reaches no leader with a quorum.
    outages: BTreeMap<GroupId, Outage>,
    /// The groups with a working leader that the local replica does not follow.
    missed: BTreeSet<GroupId>,
    /// For how long each replica on a responding node has been reported as lagging.
    lagging: BTreeMap<(GroupId, NodeId), Duration>,
    /// Whether a data group without a local replica has a working leader.
    serves_remote_group: bool,
    /// For how long this node has been able to serve no data group.
    unavailable_for: Option<Duration>,
    /// Whether this node's disk is full, and that of another node is not.
    has_peer_with_space: bool,
    failure_tolerance: FailureTolerance,
}

#[derive(Debug, Clone, Copy)]
struct Outage {
    duration: Duration,
    is_majority_up: bool,
}

impl Availability {
    pub(crate) fn new(node: &Node, admin: Arc<AdminClient>, loads: Arc<GroupLoads>) -> Self {
        Self {
            storage: node.storage().clone(),
            router: node.requests().router.clone(),
            metadata: node.metadata_store().clone(),
            admin,
            loads,
            latest: Mutex::default(),
        }
    }

    /// Returns whether this node has been able to serve none of the data groups for the request timeout. A
    /// shorter outage does not count, because requests wait for its end.
    pub(crate) fn is_unavailable(&self) -> bool {
        let unavailable_for = self.latest.lock().unavailable_for;
        // The second condition ends the state as soon as requests succeed again, before the next poll.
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

    /// Returns whether a group has a working leader, which this node's replica does not follow.
    pub(crate) fn misses_leader_of(&self, group: GroupId) -> bool {
        self.latest.lock().missed.contains(&group)
    }

    /// Returns whether this node's disk is full, and another node has free space.
    pub(crate) fn has_peer_with_space(&self) -> bool {
        self.latest.lock().has_peer_with_space
    }

    /// Returns whether a node responds and stores entries. Its replica of the meta group decides: every node
    /// has one, in the same log as its other replicas, which may lag for hours only because they are large.
    pub(crate) fn is_working(&self, node: NodeId) -> bool {
        let lagging_for = self.latest.lock().lagging.get(&(META_GROUP, node)).copied();
        self.storage.is_alive(node) && lagging_for < Some(LAG_FAILED_AFTER)
    }

    pub(crate) fn failure_tolerance(&self) -> FailureTolerance {
        self.latest.lock().failure_tolerance
    }

    /// Returns this node's response to a poll.
    pub(crate) fn led_groups(&self) -> Vec<LedGroup> {
        let metadata = self.metadata.get();
        let mut led = Vec::new();
        for replica in self.storage.replicas.all().into_iter().filter(|replica| replica.leads()) {
            let status = replica.status();
            let Some((term, _)) = status.leadership_seen() else { continue };
            let view = status.view(false);
            let health = metadata.as_ref().map(|metadata| metadata.health_of(&view));
            let lagging = view.replicas.iter().filter(|replica| !replica.caught_up && replica.lag > 0);
            led.push(LedGroup {
                group: replica.id(),
                term,
                operations: self.loads.in_last_period(replica.id()),
                bytes: replica.quotas().memory_bytes(),
                voters: status.voters(),
                lagging: lagging.map(|replica| replica.node).collect(),
                lacks_quorum: !status.is_available(),
                failure_tolerance: health.unwrap_or_default().failure_tolerance,
            });
        }
        led
    }

    /// Background task that polls periodically, and when the metadata or the state of a peer changes.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut metadata = self.metadata.subscribe();
        let mut health = self.storage.transport.watch_health();
        let mut polled_at = Instant::now();
        loop {
            // A pause of this process must not count as an outage of the groups.
            let elapsed = polled_at.elapsed().min(2 * LEADERS_INTERVAL);
            polled_at = Instant::now();
            let mut survey = match self.metadata.get() {
                Some(metadata) => self.poll(&metadata).await,
                None => Survey { unavailable_for: Some(Duration::ZERO), ..Survey::default() },
            };
            survey.continue_from(&self.latest.lock(), elapsed);
            self.probe_lagging_nodes(&survey);
            self.router.set_outages(
                survey.outages.iter().map(|(&group, outage)| (group, outage.duration)).collect(),
            );
            let interval =
                if survey.outages.is_empty() { LEADERS_INTERVAL } else { AVAILABILITY_CHECK_INTERVAL };
            *self.latest.lock() = survey;
            sleep(AVAILABILITY_CHECK_INTERVAL_MIN).await;
            tokio::select! {
                _ = metadata.changed() => {}
                _ = health.changed() => {}
                () = sleep(interval.saturating_sub(AVAILABILITY_CHECK_INTERVAL_MIN)) => {}
            }
        }
    }

    /// Makes the idle groups that this node leads test the nodes that lag in any group. Without a new entry,
    /// a replica on a stuck disk would stay caught up.
    fn probe_lagging_nodes(&self, survey: &Survey) {
        let lasting = survey.lagging.iter().filter(|(_, duration)| **duration >= LAG_PROBED_AFTER);
        let suspects = lasting.map(|(&(_, node), _)| node).collect();
        for replica in self.storage.replicas.all() {
            replica.members().probe_if_idle(&suspects);
        }
    }

    async fn poll(&self, metadata: &ClusterMetadata) -> Survey {
        let has_peer_with_space =
            self.storage.is_disk_full() && !self.admin.nodes_with_free_space().await.is_empty();
        let nodes = metadata.nodes.keys().filter(|&&node| self.storage.is_alive(node));
        let responses = self.admin.query_led_groups(nodes).await;
        let mut survey =
            Survey { unavailable_for: Some(Duration::ZERO), has_peer_with_space, ..Survey::default() };
        let mut tolerances = Vec::new();
        for group in [META_GROUP].into_iter().chain(metadata.groups.keys().copied()) {
            let reported = leader_of(group, &responses).map(|(_, led)| led);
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
                self.cache_leader(group, &responses);
            }
            if led.is_none() && !replica.as_ref().is_some_and(|replica| replica.status().is_available()) {
                let voters = replica.map(|replica| replica.status().voters());
                let voters = voters.or_else(|| metadata.groups.get(&group).cloned()).unwrap_or_default();
                let up = voters.iter().filter(|&&node| self.storage.is_alive(node)).count();
                survey.outages.insert(
                    group,
                    Outage { duration: Duration::ZERO, is_majority_up: 2 * up > voters.len() },
                );
                continue;
            }
            if metadata.has_slots(group) {
                survey.unavailable_for = None;
                survey.serves_remote_group |= replica.is_none();
            }
            if replica.is_none_or(|replica| replica.status().leader().is_none()) {
                survey.missed.insert(group);
            }
        }
        survey.failure_tolerance = FailureTolerance::of_all(tolerances);
        survey
    }

    fn cache_leader(&self, group: GroupId, responses: &BTreeMap<NodeId, Vec<LedGroup>>) {
        let leader = leader_of(group, responses).map(|(leader, _)| leader);
        // A cached leader stays until it or its successor reports otherwise.
        if leader.is_some()
            || self.router.known_leader(group).is_some_and(|known| responses.contains_key(&known))
        {
            self.router.cache_leader(group, leader);
        }
    }
}

impl Survey {
    /// Adds the time for which the outages and the lags had lasted before this poll.
    fn continue_from(&mut self, before: &Self, elapsed: Duration) {
        if let (Some(now), Some(before)) = (&mut self.unavailable_for, before.unavailable_for) {
            *now = before + elapsed;
        }
        for (replica, duration) in &mut self.lagging {
            if let Some(&before) = before.lagging.get(replica) {
                *duration = before + elapsed;
            }
        }
        for (group, outage) in &mut self.outages {
            let Some(before) = before.outages.get(group) else { continue };
            // When a majority returns, requests wait for its election again.
            let has_returned = outage.is_majority_up && !before.is_majority_up;
            if !has_returned {
                outage.duration = before.duration + elapsed;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_with_highest_term_wins() {
        let one = |group, term| LedGroup { group, term, ..LedGroup::default() };
        let led = |term| vec![one(5, 1), one(7, term)];
        let responses = BTreeMap::from([(1, led(3)), (2, led(4)), (3, led(2)), (4, Vec::new())]);
        assert_eq!(leader_of(7, &responses), Some((2, &one(7, 4))));
        assert_eq!(leader_of(9, &responses), None);
    }
}
