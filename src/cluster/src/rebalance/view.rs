//! The plan that an operator sees, which changes nothing.

use quorate_api::error::{Error, Result};
use quorate_api::types::{MoveKind, MoveView, RebalanceView};
use quorate_node::metadata::{ClusterMetadata, META_GROUP};
use quorate_primitives::NodeId;

use super::Rebalancer;
use super::controls::set_replication_factor;
use super::rules::{MORE_NODES, lacks_groups, slot_moves};
use crate::admin_requests::AdminRequest;
use crate::limits::JOIN_WINDOW_MS;
use crate::placement::{MetaGroup, Move, Placement, groups_for};

impl Rebalancer {
    /// Returns whether automatic rebalancing is enabled, and the next planned moves. With a
    /// `replication_factor`, returns the plan for that factor and changes nothing.
    ///
    /// # Errors
    /// `no-leader` or `timeout` if the leader of the meta group, which plans the moves, does not respond.
    /// `invalid-value` if the replication factor is 0 or exceeds the available nodes.
    pub async fn status(&self, replication_factor: Option<usize>) -> Result<RebalanceView> {
        let request = AdminRequest::Rebalance { replication_factor };
        self.admin.query_leader(META_GROUP, &request).await.map_err(Error::without_outcome)
    }

    pub(crate) async fn rebalance_view(&self, replication_factor: Option<usize>) -> Result<RebalanceView> {
        let (mut metadata, _) = self.metadata.read().await.map_err(Error::without_outcome)?;
        if let Some(factor) = replication_factor {
            set_replication_factor(&mut metadata, factor)?;
        }

        // List the settling nodes before querying the placement. A node that settles during the query would
        // otherwise be missing from both the plan and this list.
        let settling = self.settling(&metadata);
        let placement = self.placement(&metadata).await;
        let growth = self.growth_view(&metadata, &placement);
        let add_groups_in_seconds =
            if growth.is_none() { self.growth_wait_seconds(&metadata, &placement) } else { None };
        let leaderless =
            placement.groups.iter().filter_map(|(&id, group)| group.is_stuck.then_some(id)).collect();

        let promotions = self.meta_group(&metadata, &placement)?.promotions().map(|(node, reason)| Move {
            kind: MoveKind::AddReplica,
            group: META_GROUP,
            node,
            reason: reason.to_owned(),
        });
        let views = promotions.chain(placement.plan()).map(|next| MoveView {
            kind: next.kind,
            group: next.group,
            node: Some(next.node),
            reason: next.reason,
        });

        let next = growth.into_iter().chain(views).chain(slot_moves(&metadata)).collect();
        Ok(RebalanceView {
            paused: !metadata.rebalances,
            replication_factor: metadata.replication_factor,
            next,
            settling,
            leaderless,
            add_groups_in_seconds,
        })
    }

    /// Returns the addition of groups, if it is planned or running.
    fn growth_view(&self, metadata: &ClusterMetadata, placement: &Placement) -> Option<MoveView> {
        let is_running = metadata.running().any(|operation| operation.reason.as_deref() == Some(MORE_NODES));
        let group = if is_running {
            *metadata.groups.keys().next_back()?
        } else {
            // The plan includes growth that only waits for further nodes, so `quorate rebalance` awaits it.
            let nodes = self.grown_nodes(metadata, placement, self.steady_ms().max(JOIN_WINDOW_MS));
            let total =
                nodes.map_or(metadata.groups_wanted, |nodes| groups_for(nodes, metadata.replication_factor));
            lacks_groups(metadata, placement, total).then(|| metadata.next_group_id())?
        };
        Some(MoveView { kind: MoveKind::AddGroups, group, node: None, reason: MORE_NODES.to_owned() })
    }

    /// Returns how much of `--replace-after` remains, if the cluster will need more groups once that time has
    /// passed. A single additional node causes this wait, because it may be replacing another node.
    fn growth_wait_seconds(&self, metadata: &ClusterMetadata, placement: &Placement) -> Option<u64> {
        // A new node counts before it is stable. Its links may still be connecting, and the cluster must not
        // look balanced meanwhile.
        let is_new = |node: NodeId| placement.groups.values().all(|group| !group.voters.contains(&node));
        let counts = |node: NodeId| {
            !placement.trust(node).is_lost() && (is_new(node) || self.availability.is_working(node))
        };
        let nodes = placement.nodes.keys().filter(|&&node| counts(node)).count();
        let has_one_more = nodes == metadata.sized_for_nodes.max(metadata.replication_factor) + 1;

        let total = groups_for(nodes, metadata.replication_factor);
        let remaining_ms = self.storage.config().replace_after.saturating_sub(self.steady_ms());
        let is_waiting = has_one_more && remaining_ms > 0 && lacks_groups(metadata, placement, total);
        is_waiting.then(|| remaining_ms.div_ceil(1000))
    }

    /// Returns the meta group as it will be once the learners that are up have caught up.
    fn meta_group(&self, metadata: &ClusterMetadata, placement: &Placement) -> Result<MetaGroup> {
        let summary = self.storage.replica(META_GROUP)?.status().summary();
        Ok(MetaGroup {
            nodes: placement.nodes.clone(),
            replication_factor: placement.replication_factor,
            manual_voters: metadata.manual_voters.get(&META_GROUP).copied(),
            leader: self.storage.id,
            voters: summary.voters.into_iter().collect(),
            caught_up: summary.learners.into_iter().filter(|&id| self.availability.is_working(id)).collect(),
        })
    }
}
