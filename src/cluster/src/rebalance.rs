//! The rebalancer: while this node leads the meta group, it adds groups and moves replicas, slots and
//! leaders as planned by [`crate::placement`].
//!
//! Manual operations take priority: while one is running, replicas move only to repair a group.

mod controls;
mod rules;
mod survey;
mod view;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_api::error::Result;
use quorate_api::types::{MoveKind, Operation, OperationKind, OperationState};
use quorate_node::catalog::store::{MetadataChange, MetadataStore};
use quorate_node::limits::LEADERSHIP_TRANSFER_TIMEOUT;
use quorate_node::metadata::{ClusterMetadata, META_GROUP};
use quorate_node::storage::Storage;
use quorate_node::{Node, Requesters};
use quorate_primitives::NodeId;
use quorate_runtime::clock::wall_ms;
use tokio::time::{Instant, sleep};

use self::rules::{
    MORE_NODES, UNEVEN_SLOTS, abandoned_group, lacks_groups, may_add_groups, next_replica, slot_moves,
    would_recur,
};
use crate::admin::AdminClient;
use crate::admin_requests::{AdminRequest, ChangeOrigin, GroupChange};
use crate::changes::Changes;
use crate::health::availability::Availability;
use crate::limits::{LEADERS_PAUSE, REBALANCE_IDLE_INTERVAL, REBALANCE_INTERVAL, REBALANCE_PAUSE};
use crate::load_stats::GroupLoads;
use crate::membership::{Membership, is_transient};
use crate::migration::Migration;
use crate::operations::Operations;
use crate::placement::{Move, PlacedGroup, PlacedNode, Placement, Uptime, groups_for};

/// Records that the cluster was balanced. While nothing changes, nodes are polled less often, so an idle
/// rebalancer costs almost nothing.
struct Balanced {
    since: Instant,
    metadata: Arc<ClusterMetadata>,
    nodes: BTreeMap<NodeId, PlacedNode>,
}

impl Balanced {
    /// Returns `Some` if every group has a leader and nothing needs to move.
    fn of(metadata: &Arc<ClusterMetadata>, placement: &Placement) -> Option<Self> {
        let is_balanced = placement.groups.values().all(|group| !group.is_stuck)
            && placement.replica_move().is_none()
            && placement.leader_moves().is_empty();
        is_balanced.then(|| Self {
            since: Instant::now(),
            metadata: metadata.clone(),
            nodes: placement.nodes.clone(),
        })
    }

    /// Returns whether nothing has changed locally and the next poll is not due yet. The caller's `nodes`
    /// assume that every node has free space, whereas the recorded ones reflect the reports. The two
    /// therefore differ while a disk is full, so polling continues and that node gets replicas as soon as
    /// it has space.
    fn is_current(&self, metadata: &ClusterMetadata, nodes: &BTreeMap<NodeId, PlacedNode>) -> bool {
        self.since.elapsed() < REBALANCE_IDLE_INTERVAL && *self.metadata == *metadata && self.nodes == *nodes
    }
}

/// Balances replicas, slots and leaders over the nodes.
pub struct Rebalancer {
    storage: Arc<Storage>,
    metadata: Arc<MetadataStore>,
    availability: Arc<Availability>,
    admin: Arc<AdminClient>,
    operations: Arc<Operations>,
    membership: Arc<Membership>,
    migration: Arc<Migration>,
    loads: Arc<GroupLoads>,
    /// Since when each node has been working or not, while this node leads the meta group.
    uptimes: Mutex<BTreeMap<NodeId, Uptime>>,
}

impl Rebalancer {
    pub(crate) fn new(
        node: &Node,
        availability: Arc<Availability>,
        admin: Arc<AdminClient>,
        operations: Arc<Operations>,
        membership: Arc<Membership>,
        migration: Arc<Migration>,
        loads: Arc<GroupLoads>,
    ) -> Self {
        Self {
            storage: node.storage().clone(),
            metadata: node.metadata_store().clone(),
            availability,
            admin,
            operations,
            membership,
            migration,
            loads,
            uptimes: Mutex::default(),
        }
    }

    /// Background task that rebalances while this node leads the meta group.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut pause = REBALANCE_INTERVAL;
        let mut balanced = None;
        let mut changes = Changes::of(&self.storage, &self.metadata);

        loop {
            sleep(std::mem::replace(&mut pause, REBALANCE_INTERVAL)).await;
            let is_meta_leader = self.storage.leads(META_GROUP);
            let Some(metadata) = self.metadata.get().filter(|_| is_meta_leader) else {
                self.uptimes.lock().clear();
                changes.next().await;
                pause = Duration::ZERO;
                continue;
            };

            self.update_uptimes(&metadata);
            let nodes = self.placed_nodes(&metadata, |_| true);
            if !metadata.rebalances
                || balanced.as_ref().is_some_and(|balanced: &Balanced| balanced.is_current(&metadata, &nodes))
            {
                continue;
            }

            let placement = self.placement(&metadata).await;
            balanced = Balanced::of(&metadata, &placement);
            pause = self.rebalance_once(&metadata, placement).await.unwrap_or_else(|error| {
                tracing::info!(%error, "rebalancing failed; pausing before the next attempt");
                if would_recur(&error) { REBALANCE_PAUSE } else { REBALANCE_INTERVAL }
            });
        }
    }

    /// Takes the first of these steps that is needed: forget an abandoned group, remove a replaced node,
    /// record that the cluster has grown, add groups, move one replica, move slots, or move some leaders.
    /// Returns the delay before the next iteration.
    async fn rebalance_once(&self, metadata: &ClusterMetadata, mut placement: Placement) -> Result<Duration> {
        if abandoned_group(metadata, &placement).is_some() {
            return self.forget_abandoned_group(&placement).await.map(|()| REBALANCE_INTERVAL);
        }

        if let Some(node) = self.removable_node(metadata, &placement) {
            tracing::info!(node, "removing a node that has joined again under a new id");
            return self.membership.remove_node(node).await.map(|_| REBALANCE_INTERVAL);
        }

        if let Some(nodes) = self.grown_nodes(metadata, &placement, self.steady_ms()) {
            let size = |metadata: &mut ClusterMetadata| {
                metadata.size_for(nodes, groups_for(nodes, metadata.replication_factor));
            };
            return self.metadata.modify(Requesters::NONE, size).await.map(|()| REBALANCE_INTERVAL);
        }

        // New groups go directly to the empty nodes, which copies less than moving the existing replicas
        // first.
        let total = metadata.groups_wanted;
        if may_add_groups(metadata, wall_ms()) && lacks_groups(metadata, &placement, total) {
            tracing::info!(total, reason = MORE_NODES, "add-groups");
            return self.migration.grow_to(total, MORE_NODES.to_owned()).await.map(|_| REBALANCE_INTERVAL);
        }

        if let Some(next) = next_replica(metadata, &mut placement, wall_ms()) {
            let has_moved = self.move_replica(next, &placement).await;
            return Ok(if has_moved { Duration::ZERO } else { REBALANCE_INTERVAL });
        }

        if metadata.running().next().is_none()
            && !metadata.slot_migration_paused
            && !slot_moves(metadata).is_empty()
        {
            return self.spread_slots().await.map(|_| REBALANCE_INTERVAL);
        }

        let mut leader_moves = placement.leader_moves();
        leader_moves.retain(|next| !metadata.is_adding_replica(next.group));
        if let Err(error) = self.move_leaders(leader_moves).await {
            tracing::info!(%error, "leadership transfer failed");
            return Ok(LEADERS_PAUSE);
        }
        Ok(REBALANCE_INTERVAL)
    }

    /// Returns a replaced node (one that has joined again under a new id) that can be removed now. Every
    /// group's leader must report that it has no vote. It must also be down, because a node that is up has
    /// its data directory back. The node stays until the groups have all their replicas again, because
    /// operators wait for its removal before they replace the next disk.
    fn removable_node(&self, metadata: &ClusterMetadata, placement: &Placement) -> Option<NodeId> {
        if metadata.running().next().is_some() {
            return None;
        }
        let hosts = metadata.nodes.len().saturating_sub(metadata.drained.len());
        metadata.replaced.iter().copied().find(|node| {
            let is_repaired = |group: &PlacedGroup| {
                let replicas = placement.voters_target(group).min(hosts);
                !group.is_stuck && !group.voters.contains(node) && group.voters.len() >= replicas
            };
            !self.storage.is_alive(*node) && placement.groups.values().all(is_repaired)
        })
    }

    async fn spread_slots(&self) -> Result<Operation> {
        tracing::info!(reason = UNEVEN_SLOTS, "move-slots");
        let reason = Some(UNEVEN_SLOTS.to_owned());
        let operation = Operation { reason, ..self.operations.create(OperationKind::MoveSlots, None, None) };
        let target = |metadata: &ClusterMetadata| metadata.rebalancing_target();
        self.migration.start_migration(operation, target).await
    }

    /// Returns the number of nodes for which the cluster should now be sized, if it has grown. Waits until
    /// all nodes that are up have settled (have been up long enough to get replicas), so that each of them
    /// is counted.
    fn grown_nodes(
        &self,
        metadata: &ClusterMetadata,
        placement: &Placement,
        steady_ms: u64,
    ) -> Option<usize> {
        if !metadata.adds_groups || !self.settling(metadata).is_empty() {
            return None;
        }
        placement.grown_nodes(metadata.sized_for_nodes, steady_ms, self.storage.config().replace_after)
    }

    async fn forget_abandoned_group(&self, placement: &Placement) -> Result<()> {
        self.metadata
            .update(Requesters::NONE, |metadata| {
                let Some(group) = abandoned_group(metadata, placement) else {
                    return Ok(MetadataChange::Keep(()));
                };
                tracing::info!(group, "removing a new group that lost its quorum before it received slots");
                metadata.forget_group(group);
                Ok(MetadataChange::Write(()))
            })
            .await
    }

    /// Starts a replica move and waits briefly. Returns whether it has finished; otherwise it continues in
    /// the background.
    async fn move_replica(&self, next: Move, placement: &Placement) -> bool {
        let Move { kind, group, node, reason } = next;
        let is_added = kind == MoveKind::AddReplica;
        let change = if is_added { GroupChange::AddVoter(node) } else { GroupChange::RemoveVoter(node) };
        let PlacedGroup { voters, manual_voters, .. } = placement.groups[&group].clone();
        let origin = ChangeOrigin::Rebalancer { reason: reason.clone(), voters, manual_voters };
        match self.membership.change_group_for(group, change, origin).await {
            Ok(started) => {
                tracing::info!(group, node, reason, "{kind}");
                let known = self.operations.wait(&started.id, Instant::now() + REBALANCE_INTERVAL).await;
                return known.is_ok_and(|known| known.state == OperationState::Done);
            }
            // The group is in the middle of an election or a membership change, or the plan is stale.
            Err(error) if is_transient(&error) => {}
            Err(error) => {
                // Record the refusal as a failed operation. `recent_failures` then keeps the group's
                // replicas in place for a while.
                let refused = self.operations.create(change.kind(), Some(group), Some(node));
                self.operations.finish(Operation { reason: Some(reason), ..refused }, Err(error)).await;
            }
        }
        false
    }

    async fn move_leaders(&self, moves: Vec<Move>) -> Result<()> {
        let Some(first) = moves.first() else { return Ok(()) };
        let reason = format!(
            "{}; groups: {:?}",
            first.reason,
            moves.iter().map(|next| next.group).collect::<Vec<_>>()
        );
        let moved = join_all(moves.iter().map(|next| self.move_leader(next))).await;
        if moved.contains(&Ok(true)) {
            let mut operation = self.operations.create(OperationKind::SpreadLeaders, None, None);
            operation.reason = Some(reason);
            self.operations.finish(operation, Ok(())).await;
        }
        moved.into_iter().find_map(Result::err).map_or(Ok(()), Err)
    }

    /// Transfers leadership if the transferee has nearly caught up, since a lagging one would stall the
    /// group. Returns whether it did.
    async fn move_leader(&self, next: &Move) -> Result<bool> {
        let group = next.group;
        let to = next.node;
        let view = self.admin.view_from_leader(group).await?;
        let is_close = view.replicas.iter().any(|replica| replica.node == to && replica.caught_up);
        if is_close {
            tracing::info!(group, node = to, reason = next.reason, "{}", next.kind);
            let request = AdminRequest::Transfer {
                group,
                to,
                timeout_ms: LEADERSHIP_TRANSFER_TIMEOUT.as_millis() as u64,
            };
            self.admin.query_leader::<()>(group, &request).await?;
        }
        Ok(is_close)
    }
}

#[cfg(test)]
mod tests {
    use quorate_node::metadata::testing::bootstrap;

    use super::*;
    use crate::placement::NodeTrust;

    #[tokio::test(start_paused = true)]
    async fn balanced_state_expires_on_any_change_or_timeout() {
        let metadata = Arc::new(bootstrap(3, 3).initial_metadata());
        let node = PlacedNode { zone: String::new(), trust: NodeTrust::Stable };
        let group =
            |leader| PlacedGroup { voters: [1, 2, 3].into(), leader: Some(leader), ..PlacedGroup::default() };
        let placement = |groups: [PlacedGroup; 3]| Placement {
            replication_factor: 3,
            nodes: (1..=3).map(|id| (id, node.clone())).collect(),
            groups: (1..).zip(groups).collect(),
            sentinel_master: None,
        };
        let leaderless = PlacedGroup { leader: None, is_stuck: true, ..group(3) };
        assert!(Balanced::of(&metadata, &placement([group(1), group(2), leaderless])).is_none());
        assert!(Balanced::of(&metadata, &placement([1, 1, 1].map(group))).is_none());

        let even = placement([1, 2, 3].map(group));
        let balanced = Balanced::of(&metadata, &even).unwrap();
        assert!(balanced.is_current(&metadata, &even.nodes));
        assert!(!balanced.is_current(
            &ClusterMetadata { drained: [3].into(), ..ClusterMetadata::clone(&metadata) },
            &even.nodes
        ));
        let mut nodes = even.nodes.clone();
        nodes.insert(2, PlacedNode { trust: NodeTrust::Suspect, ..node.clone() });
        assert!(!balanced.is_current(&metadata, &nodes));
        tokio::time::advance(REBALANCE_IDLE_INTERVAL).await;
        assert!(!balanced.is_current(&metadata, &even.nodes));
    }
}
