//! The rebalancer: while this node leads the meta group, it adds groups and moves replicas, slots and
//! leaders as planned by [`crate::placement`].
//!
//! Manual operations take priority: while one is running, replicas move only to repair a group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_api::error::{Error, Result};
use quorate_api::health::named;
use quorate_api::types::{
    MoveKind, MoveView, Operation, OperationKind, OperationState, RebalanceSettings, RebalanceView,
};
use quorate_node::catalog::store::{MetadataChange, MetadataStore};
use quorate_node::errors::{conflict, invalid_value};
use quorate_node::limits::LEADERSHIP_TRANSFER_TIMEOUT;
use quorate_node::metadata::{ClusterMetadata, META_GROUP, SLOT_MIGRATION_KINDS};
use quorate_node::storage::Storage;
use quorate_node::{Node, Requesters};
use quorate_primitives::outcome::Outcome;
use quorate_primitives::slot::SLOTS;
use quorate_primitives::time::UnixTime;
use quorate_primitives::{GroupId, NodeId};
use quorate_runtime::clock::{boot_ms, wall_ms};
use quorate_state::map::SlotSpan;
use quorate_transport::peer::Route;
use tokio::time::{Instant, sleep};

use crate::admin::AdminClient;
use crate::admin_requests::{AdminRequest, ChangeOrigin, GroupChange, NodeReport, leader_of};
use crate::changes::Changes;
use crate::health::availability::Availability;
use crate::health::status::RESUME_REMEDY;
use crate::limits::{
    JOIN_WINDOW_MS, LEADERS_PAUSE, REBALANCE_IDLE_INTERVAL, REBALANCE_INTERVAL, REBALANCE_PAUSE,
};
use crate::load_stats::GroupLoads;
use crate::membership::{Membership, is_transient, unknown_node};
use crate::migration::Migration;
use crate::operations::Operations;
use crate::placement::manual_changes::undoes_slot_move;
use crate::placement::{MetaGroup, Move, NodeTrust, PlacedGroup, PlacedNode, Placement, Uptime, groups_for};

// The reasons that operations and plans show. A running operation is also recognized by its reason.
const UNEVEN_SLOTS: &str = "some groups have far more slots than others";
const MORE_NODES: &str = "the cluster has grown, and needs more groups to give its nodes equal shares";
const PAUSE_REMEDY: &str = r#"send {"paused":true} to PUT /v1/cluster/rebalance (`quorate rebalance pause`)"#;
const CANCELLED_SLOTS: &str = "they stay until rebalancing is resumed, because a move was cancelled";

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

    fn update_uptimes(&self, metadata: &ClusterMetadata) {
        let mut uptimes = self.uptimes.lock();
        let now_ms = boot_ms();
        uptimes.retain(|node, _| metadata.nodes.contains_key(node));
        for &node in metadata.nodes.keys() {
            let is_up = self.availability.is_working(node);
            uptimes.entry(node).or_insert_with(|| Uptime::new(is_up, now_ms)).record(is_up, now_ms);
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

    /// Returns the time since a node last came up or went down, or since this node has led the meta group.
    fn steady_ms(&self) -> u64 {
        let now_ms = boot_ms();
        self.uptimes.lock().values().map(|uptime| uptime.steady_ms(now_ms)).min().unwrap_or(0)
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

    async fn placement(&self, metadata: &ClusterMetadata) -> Placement {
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

    /// Returns the nodes that came up too recently to receive replicas.
    fn settling(&self, metadata: &ClusterMetadata) -> Vec<NodeId> {
        let uptimes = self.uptimes.lock();
        let now_ms = boot_ms();
        let is_new = |node: &NodeId| {
            uptimes.get(node).is_none_or(|uptime| uptime.is_up() && !uptime.is_settled(now_ms))
        };
        metadata.nodes.keys().copied().filter(is_new).collect()
    }

    /// Checks a slot migration that an operator requests.
    ///
    /// # Errors
    /// Fails with a conflict if rebalancing is on and would move some of the slots again.
    pub async fn check_slot_move(&self, span: SlotSpan, to: GroupId) -> Result<()> {
        let (first, last) = span;
        let metadata = self.metadata.read_for_update().await?;
        // The migration itself reports an unknown group or an invalid range.
        if !metadata.rebalances || !metadata.groups.contains_key(&to) || first > last || last >= SLOTS {
            return Ok(());
        }
        let Some(reason) = undoes_slot_move(&metadata, &(first..=last).collect(), to) else { return Ok(()) };
        Err(conflict(format!(
            "the rebalancer would undo the move of slots {first}-{last}: {reason}. Move fewer slots, or first {PAUSE_REMEDY}"
        )))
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

    /// Marks a node as drained, so that the rebalancer moves all replicas off it, or clears the mark.
    ///
    /// # Errors
    /// `unknown-node`, or `conflict` for a drain while rebalancing is paused or too few other working nodes
    /// can take the replicas. Neither is applied. Otherwise as for [`MetadataStore::update`].
    pub async fn drain_node(&self, node: NodeId, drained: bool) -> Result<()> {
        let usable = if drained { self.usable_nodes().await } else { BTreeSet::new() };

        self.metadata
            .update(Requesters::NONE, |metadata| {
                if !metadata.nodes.contains_key(&node) {
                    return Err(unknown_node(node));
                }
                if drained && !metadata.rebalances {
                    return Err(conflict(format!("rebalancing is paused; first {RESUME_REMEDY}")));
                }
                if drained && !metadata.drained.contains(&node) {
                    check_drain(metadata, node, &usable)?;
                }
                // A node that was marked as replaced is back, so clear that mark. Otherwise a drain for
                // maintenance would remove the node as soon as it stops.
                let is_back = (!drained || self.storage.is_alive(node)) && metadata.replaced.remove(&node);
                let is_new =
                    if drained { metadata.drained.insert(node) } else { metadata.drained.remove(&node) };
                Ok(MetadataChange::write_if(is_new || is_back, ()))
            })
            .await
    }

    /// Returns the nodes that could receive replicas now: they respond, accept connections, are not stopping
    /// and have free disk space.
    async fn usable_nodes(&self) -> BTreeSet<NodeId> {
        let Some(metadata) = self.metadata.get() else { return BTreeSet::new() };
        let reports = self.admin.query_reports(metadata.nodes.keys().copied().collect()).await;

        let mut usable = BTreeSet::new();
        for (node, report) in reports {
            // A node that has only just joined has no measured links yet, so this node's own route decides.
            // `Route::Reverse` means that new connections to that node fail, so that it has to open them
            // itself.
            let route = self.storage.transport.links().get(&node).map(|link| link.route);
            let has_replicas = metadata.groups.values().any(|voters| voters.contains(&node));
            let is_hidden = route == Some(Route::Reverse)
                && !has_replicas
                && !self.storage.transport.connectivity().accepts_connections(node);
            if report.has_free_space() && !is_hidden {
                usable.insert(node);
            }
        }
        usable
    }

    /// Changes the given settings atomically, and returns all of them. The groups reach a new replication
    /// factor in the background, while rebalancing is on.
    ///
    /// # Errors
    /// Fails if the replication factor is 0 or exceeds the number of nodes that can host replicas. If the
    /// factor rises, only working nodes count.
    pub async fn configure(&self, settings: RebalanceSettings) -> Result<RebalanceSettings> {
        let usable = match settings.replication_factor {
            Some(_) => self.usable_nodes().await,
            None => BTreeSet::new(),
        };

        self.metadata
            .update(Requesters::NONE, |metadata| {
                let before = metadata.clone();
                if let Some(factor) = settings.replication_factor {
                    set_replication_factor(metadata, factor)?;
                    if factor > before.replication_factor {
                        check_higher_factor(metadata, factor, &usable)?;
                    }
                }
                if let Some(paused) = settings.paused {
                    metadata.rebalances = !paused;
                    metadata.slot_migration_paused = false;
                }
                if let Some(adds_groups) = settings.adds_groups {
                    metadata.set_adds_groups(adds_groups);
                }
                let now = RebalanceSettings {
                    paused: Some(!metadata.rebalances),
                    replication_factor: Some(metadata.replication_factor),
                    adds_groups: Some(metadata.adds_groups),
                };
                Ok(MetadataChange::write_if(*metadata != before, now))
            })
            .await
    }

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
}

fn set_replication_factor(metadata: &mut ClusterMetadata, factor: usize) -> Result<()> {
    let may_host = |node: &&NodeId| !metadata.drained.contains(node) && metadata.may_join_groups(**node);
    let nodes = metadata.nodes.keys().filter(may_host).count();
    let problem = match factor {
        0 => "every group needs at least 1 replica; use 3 to survive the loss of a node".to_owned(),
        _ if factor > nodes => format!(
            "it exceeds the number of nodes that are not drained or leaving, which is {nodes}; add nodes first, \
             or choose a lower factor"
        ),
        _ => {
            metadata.replication_factor = factor;
            return Ok(());
        }
    };
    Err(invalid_value(format!("invalid replication factor {factor}: {problem}")))
}

/// Counts the nodes other than `except` that can receive replicas. Also returns a clause for an error
/// message, which names the members that do not count because they are not `usable`.
fn count_hosts(
    metadata: &ClusterMetadata,
    usable: &BTreeSet<NodeId>,
    except: Option<NodeId>,
) -> (usize, String) {
    let is_listed = |node: &NodeId| {
        Some(*node) != except && !metadata.drained.contains(node) && metadata.may_join_groups(*node)
    };
    let (hosts, unusable): (Vec<NodeId>, Vec<NodeId>) =
        metadata.nodes.keys().copied().filter(is_listed).partition(|node| usable.contains(node));

    if unusable.is_empty() {
        return (hosts.len(), String::new());
    }
    let unusable = named("node", &unusable);
    (hosts.len(), format!(" (not counting {unusable}: down, unreachable, stopping or short of disk space)"))
}

/// Fails unless enough working nodes can take the additional replicas.
fn check_higher_factor(metadata: &ClusterMetadata, factor: usize, usable: &BTreeSet<NodeId>) -> Result<()> {
    let (hosts, unusable) = count_hosts(metadata, usable, None);
    if hosts < factor {
        return Err(invalid_value(format!(
            "invalid replication factor {factor}: only {hosts} nodes take replicas{unusable}; repair or add nodes \
             first, or choose a lower factor"
        )));
    }
    Ok(())
}

/// Fails unless enough other working nodes can take the replicas of a node.
fn check_drain(metadata: &ClusterMetadata, node: NodeId, usable: &BTreeSet<NodeId>) -> Result<()> {
    let (left, unusable) = count_hosts(metadata, usable, Some(node));
    let needed = metadata.replication_factor.min(metadata.nodes.len());
    if left < needed {
        return Err(conflict(format!(
            "its replicas would have nowhere to go: {left} other nodes take replicas{unusable}, and each group has \
             {needed}. Start another node first, lower the replication factor, or take this one out of the cluster \
             with DELETE /v1/cluster/nodes/{node} (`quorate node remove {node}`)"
        )));
    }

    for (group, &voters) in &metadata.manual_voters {
        if left < voters && metadata.groups.get(group).is_some_and(|nodes| nodes.contains(&node)) {
            return Err(conflict(format!(
                "group {group} is placed manually with {voters} voters, but only {left} other nodes take replicas{unusable}. Start \
                 another node first, or remove this voter with DELETE /v1/cluster/groups/{group}/voters/{node} \
                 (`quorate group remove-voter {group} {node}`)"
            )));
        }
    }
    Ok(())
}

/// Returns whether an immediate retry would fail with the same error. That is not so after a change of
/// leader, which refuses the operation only for a moment or leaves its outcome unknown.
fn would_recur(error: &Error) -> bool {
    !is_transient(error) && error.outcome != Some(Outcome::Unknown)
}

/// Returns the rebalancer's operations (those with a `reason`) that failed within [`REBALANCE_PAUSE`] and
/// would fail again. An operation that failed because its node stopped has no `error`, and is left out.
fn recent_failures(metadata: &ClusterMetadata, now_ms: UnixTime) -> impl Iterator<Item = &Operation> {
    metadata.operations.iter().filter(move |operation| {
        let is_recent = u128::from(now_ms.ms_apart(operation.updated_ms)) < REBALANCE_PAUSE.as_millis();
        operation.error.as_ref().is_some_and(would_recur) && operation.reason.is_some() && is_recent
    })
}

/// Returns whether the cluster should get more groups, and is healthy enough for that.
fn lacks_groups(metadata: &ClusterMetadata, placement: &Placement, total: usize) -> bool {
    metadata.adds_groups && metadata.groups.len() < total && placement.is_healed()
}

fn may_add_groups(metadata: &ClusterMetadata, now_ms: UnixTime) -> bool {
    metadata.running().next().is_none()
        && !metadata.slot_migration_paused
        && !recent_failures(metadata, now_ms).any(|failed| failed.kind == OperationKind::AddGroups)
}

/// Returns a new group that lost a node, and with it its quorum, before it had all its replicas. It owns no
/// slots and can never elect a leader, so the rebalancer removes it and adds another if the cluster needs
/// one.
fn abandoned_group(metadata: &ClusterMetadata, placement: &Placement) -> Option<GroupId> {
    if !metadata.adds_groups || metadata.running().next().is_some() {
        return None;
    }
    placement.groups.iter().find_map(|(&id, group)| {
        let is_abandoned = group.leader.is_none()
            && group.voters.iter().any(|&node| placement.trust(node).is_lost())
            && !metadata.groups_with_slots().contains(&id);
        is_abandoned.then_some(id)
    })
}

/// Returns the next replica move. During a slot migration, which can take hours, only repairs are made.
fn next_replica(metadata: &ClusterMetadata, placement: &mut Placement, now_ms: UnixTime) -> Option<Move> {
    if metadata.running().any(|operation| !SLOT_MIGRATION_KINDS.contains(&operation.kind)) {
        return None;
    }
    let mut stuck: BTreeSet<GroupId> =
        recent_failures(metadata, now_ms).filter_map(|failed| failed.group).collect();
    let moves_slots = metadata.running().next().is_some();
    if moves_slots {
        // Groups without slots are being added or removed.
        let table = metadata.table();
        stuck.extend(metadata.groups.keys().filter(|&&group| table.slots_of(group).is_empty()));
    }
    for (id, group) in &mut placement.groups {
        group.is_stuck |= stuck.contains(id);
    }
    if moves_slots { placement.repair() } else { placement.replica_move() }
}

/// Returns the groups that should receive slots, if the distribution is very uneven or is already being
/// evened out.
fn slot_moves(metadata: &ClusterMetadata) -> Vec<MoveView> {
    let table = metadata.table();
    let groups = metadata.groups_with_slots();
    let has_started = metadata.running().any(|operation| operation.reason.as_deref() == Some(UNEVEN_SLOTS));
    if !has_started && !table.is_uneven(&groups) {
        return Vec::new();
    }
    let why = if metadata.slot_migration_paused { CANCELLED_SLOTS } else { UNEVEN_SLOTS };
    let target = table.balanced_among(&groups);
    let gets = |group| {
        let count = target.slots_of(group).without(&table.slots_of(group)).len();
        let reason = format!("{count} slots: {why}");
        (count > 0).then_some(MoveView { kind: MoveKind::MoveSlots, group, node: None, reason })
    };
    groups.into_iter().filter_map(gets).collect()
}

#[cfg(test)]
mod tests {
    use quorate_api::error::ErrorKind;

    use super::*;
    use quorate_node::metadata::new_operation;
    use quorate_node::metadata::testing::bootstrap;

    /// Returns the group of the next move, given these operations and an empty node 4. `first_node` is the
    /// state of node 1. The time is 100,000 ms.
    fn next_group(operations: &[Operation], first_node: NodeTrust) -> Option<GroupId> {
        let metadata =
            ClusterMetadata { operations: operations.to_vec(), ..bootstrap(3, 3).initial_metadata() };
        let node = |id| PlacedNode {
            zone: String::new(),
            trust: if id == 1 { first_node } else { NodeTrust::Stable },
        };
        let group =
            |voters: &BTreeSet<NodeId>| PlacedGroup { voters: voters.clone(), ..PlacedGroup::default() };
        let mut placement = Placement {
            replication_factor: 3,
            nodes: (1..=4).map(|id| (id, node(id))).collect(),
            groups: metadata.groups.iter().map(|(&id, voters)| (id, group(voters))).collect(),
            sentinel_master: None,
        };
        next_replica(&metadata, &mut placement, UnixTime::from_ms(100_000)).map(|next| next.group)
    }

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

    #[test]
    fn only_a_membership_change_blocks_a_repair() {
        assert_eq!(next_group(&[], NodeTrust::Stable), Some(1));
        for long in SLOT_MIGRATION_KINDS {
            let running = [new_operation(1, long, None, None)];
            assert_eq!(next_group(&running, NodeTrust::Stable), None, "{long}");
            assert_eq!(next_group(&running, NodeTrust::Lost), Some(1), "{long}");
        }
        assert_eq!(
            next_group(&[new_operation(1, OperationKind::AddVoter, Some(2), Some(4))], NodeTrust::Lost),
            None
        );
    }

    #[test]
    fn groups_are_not_added_during_an_operation_or_after_a_failure_or_cancellation() {
        let mut metadata = bootstrap(3, 1).initial_metadata();
        assert!(may_add_groups(&metadata, UnixTime::from_ms(100_000)));
        let growth = Operation {
            reason: Some(MORE_NODES.to_owned()),
            ..new_operation(1, OperationKind::AddGroups, None, None)
        };
        metadata.record(growth.clone());
        assert!(!may_add_groups(&metadata, UnixTime::from_ms(100_000)));
        metadata.record(Operation {
            state: OperationState::Failed,
            error: Some(conflict("failed")),
            updated_ms: UnixTime::from_ms(99_000),
            ..growth
        });

        // A failure delays the next attempt by `REBALANCE_PAUSE`, which is 30 s.
        assert!(
            !may_add_groups(&metadata, UnixTime::from_ms(100_000))
                && may_add_groups(&metadata, UnixTime::from_ms(200_000))
        );
        metadata.slot_migration_paused = true;
        assert!(!may_add_groups(&metadata, UnixTime::from_ms(200_000)));
    }

    #[test]
    fn groups_are_healed_before_more_are_added() {
        let metadata = ClusterMetadata { adds_groups: true, ..bootstrap(3, 1).initial_metadata() };
        let node = PlacedNode { zone: String::new(), trust: NodeTrust::Stable };
        let adds_a_group = |voters| {
            let placement = Placement {
                replication_factor: 3,
                nodes: (1..=3).map(|id| (id, node.clone())).collect(),
                groups: [(1, PlacedGroup { voters, leader: Some(1), ..PlacedGroup::default() })].into(),
                sentinel_master: None,
            };
            lacks_groups(&metadata, &placement, 2)
        };

        assert!(!adds_a_group(BTreeSet::from([1, 2])));
        assert!(adds_a_group(BTreeSet::from([1, 2, 3])));
    }

    #[test]
    fn only_a_new_group_whose_node_is_lost_is_abandoned() {
        let mut metadata = bootstrap(3, 1).initial_metadata();
        let new = metadata.add_group(3);
        let abandoned = |trust: NodeTrust| {
            // Neither group has a leader, but group 1 owns slots.
            let group =
                |voters: &BTreeSet<NodeId>| PlacedGroup { voters: voters.clone(), ..PlacedGroup::default() };
            let placement = Placement {
                replication_factor: 3,
                nodes: (1..=3).map(|id| (id, PlacedNode { zone: String::new(), trust })).collect(),
                groups: metadata.groups.iter().map(|(&id, voters)| (id, group(voters))).collect(),
                sentinel_master: None,
            };
            abandoned_group(&metadata, &placement)
        };
        assert_eq!([NodeTrust::Suspect, NodeTrust::Lost].map(abandoned), [None, new]);
    }

    #[test]
    fn failed_move_delays_only_its_own_group() {
        let failed = |updated_ms| Operation {
            state: OperationState::Failed,
            reason: Some(String::new()),
            error: Some(conflict("failed")),
            updated_ms,
            ..new_operation(1, OperationKind::AddVoter, Some(1), Some(4))
        };

        // The first failure is 1 s old. The second is 40 s old, which is more than `REBALANCE_PAUSE`.
        assert_eq!(next_group(&[failed(UnixTime::from_ms(99_000))], NodeTrust::Lost), Some(2));
        assert_eq!(next_group(&[failed(UnixTime::from_ms(60_000))], NodeTrust::Lost), Some(1));
    }

    #[test]
    fn move_that_met_a_change_of_leader_is_repeated_at_once() {
        let failed = |kind| Operation {
            state: OperationState::Failed,
            reason: Some(String::new()),
            error: Some(Error::not_applied(kind, "failed")),
            updated_ms: UnixTime::from_ms(99_000),
            ..new_operation(1, OperationKind::AddVoter, Some(1), Some(4))
        };
        assert_eq!(next_group(&[failed(ErrorKind::NoLeader)], NodeTrust::Lost), Some(1));
        // The leader was killed, or it was deposed after it had proposed the change.
        for error in [None, Some(Error::unknown(ErrorKind::Internal, "failed"))] {
            assert_eq!(
                next_group(&[Operation { error, ..failed(ErrorKind::NoLeader) }], NodeTrust::Lost),
                Some(1)
            );
        }
        assert_eq!(next_group(&[failed(ErrorKind::Timeout)], NodeTrust::Lost), Some(2));
    }
}
