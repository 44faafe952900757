//! Collects the input of the planner: how far each node is trusted, and the voters and load of each group.

use std::collections::BTreeMap;

use quorate_node::metadata::ClusterMetadata;
use quorate_primitives::NodeId;
use quorate_runtime::clock::boot_ms;

use super::Rebalancer;
use crate::admin_requests::{NodeReport, leader_of};
use crate::placement::{NodeTrust, PlacedGroup, PlacedNode, Placement, Uptime};

impl Rebalancer {
    pub(super) fn update_uptimes(&self, metadata: &ClusterMetadata) {
        let mut uptimes = self.uptimes.lock();
        let now_ms = boot_ms();
        uptimes.retain(|node, _| metadata.nodes.contains_key(node));
        for &node in metadata.nodes.keys() {
            let is_up = self.availability.is_working(node);
            uptimes.entry(node).or_insert_with(|| Uptime::new(is_up, now_ms)).record(is_up, now_ms);
        }
    }

    /// Returns the time since a node last came up or went down, or since this node has led the meta group.
    pub(super) fn steady_ms(&self) -> u64 {
        let now_ms = boot_ms();
        self.uptimes.lock().values().map(|uptime| uptime.steady_ms(now_ms)).min().unwrap_or(0)
    }

    pub(super) async fn placement(&self, metadata: &ClusterMetadata) -> Placement {
        let reports = self.admin.query_reports(metadata.nodes.keys().copied().collect()).await;

        let groups = metadata.groups.iter().map(|(&id, named)| {
            let (leader, reported) =
                leader_of(id, &reports).filter(|(_, reported)| !reported.lacks_quorum).unzip();
            // Prefer the leader's report: the metadata also lists learners and may be stale.
            let voters = reported
                .map(|reported| &reported.voters)
                .filter(|voters| !voters.is_empty())
                .unwrap_or(named);
            let load = self.loads.learn(id, reported);
            let manual_voters = metadata.manual_voters.get(&id).copied();
            (
                id,
                PlacedGroup {
                    voters: voters.clone(),
                    manual_voters,
                    leader,
                    load,
                    is_stuck: leader.is_none(),
                },
            )
        });

        let nodes =
            self.placed_nodes(metadata, |node| reports.get(&node).is_some_and(NodeReport::has_free_space));
        Placement {
            replication_factor: metadata.replication_factor,
            nodes,
            groups: groups.collect(),
            sentinel_master: metadata.sentinel_master,
        }
    }

    /// Classifies the nodes for placement. Only a `Stable` node gets replicas and leaderships. A `Suspect`
    /// node keeps its replicas, and a `Lost` or `Replaced` node loses them.
    pub(crate) fn placed_nodes(
        &self,
        metadata: &ClusterMetadata,
        has_free_space: impl Fn(NodeId) -> bool,
    ) -> BTreeMap<NodeId, PlacedNode> {
        let uptimes = self.uptimes.lock();
        let now_ms = boot_ms();

        // A leader with impaired links (far slower to the voters than those of another voter) steps down,
        // so moving a leadership to its node would make it flap.
        let connectivity = self.storage.transport.connectivity();
        let is_impaired = |node: NodeId| {
            let mut groups = metadata.groups.values().filter(|voters| voters.contains(&node));
            groups.any(|voters| connectivity.is_impaired(node, voters))
        };

        // While DNS caches have the old addresses of new Kubernetes pods, those pods cannot reach each
        // other. If one such pod led a group, the clients of another would get errors. So a new node gets
        // no replicas until it accepts connections.
        let is_new_and_hidden = |node: NodeId| {
            node != self.storage.id
                && !connectivity.accepts_connections(node)
                && !metadata.groups.values().any(|voters| voters.contains(&node))
        };

        let trust = |node: NodeId| match uptimes.get(&node) {
            // A replaced node seems alive: either its failure has not been detected yet, or it has its data
            // directory back.
            _ if metadata.replaced.contains(&node) && self.storage.is_alive(node) => NodeTrust::Suspect,
            _ if metadata.replaced.contains(&node) => NodeTrust::Replaced,
            _ if metadata.drained.contains(&node) => NodeTrust::Lost,
            Some(uptime) if uptime.is_lost(now_ms, self.storage.config().replace_after) => NodeTrust::Lost,
            _ if is_impaired(node) || is_new_and_hidden(node) => NodeTrust::Suspect,
            Some(uptime)
                if uptime.is_settled(now_ms) && has_free_space(node) && metadata.may_join_groups(node) =>
            {
                NodeTrust::Stable
            }
            _ => NodeTrust::Suspect,
        };

        let nodes = metadata.nodes.iter();
        nodes.map(|(&id, node)| (id, PlacedNode { zone: node.zone.clone(), trust: trust(id) })).collect()
    }

    /// Returns the nodes that came up too recently to receive replicas.
    pub(super) fn settling(&self, metadata: &ClusterMetadata) -> Vec<NodeId> {
        let uptimes = self.uptimes.lock();
        let now_ms = boot_ms();
        let is_new = |node: &NodeId| {
            uptimes.get(node).is_none_or(|uptime| uptime.is_up() && !uptime.is_settled(now_ms))
        };
        metadata.nodes.keys().copied().filter(is_new).collect()
    }
}
