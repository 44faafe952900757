//! Moves replicas and leaderships by itself, as [`crate::placement`] decides, while this node leads the meta group.
//!
//! What people start comes first: while an operation is under way, no replica moves.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use raft_store::{GroupId, NodeId};
use tokio::time::{Instant, sleep};

use super::doc::{ClusterDoc, META_GROUP};
use super::leaders::leader_of;
use super::meta::DocChange;
use crate::clock::boot_ms;
use crate::error::{Error, ErrorKind, Result};
use crate::limits::{
    ASK_TIMEOUT, CAUGHT_UP_LAG, HAND_OVER_TIMEOUT, LEADERS_PAUSE, REBALANCE_INTERVAL, REBALANCE_PAUSE,
};
use crate::node::peer::Ask;
use crate::node::{Cluster, GroupChange};
use crate::placement::{Move, MoveKind, NodeTrust, PlacedGroup, PlacedNode, Placement, Uptime};
use crate::transport::PeerState;
use crate::views::{MoveView, Operation, OperationState, RebalanceView};

/// Why slots move by themselves.
const UNEVEN_SLOTS: &str = "some groups have far more slots than others";

impl Cluster {
    /// Moves what has to move, for ever.
    pub(in crate::node) async fn rebalance(self: Arc<Self>) {
        let mut pause = REBALANCE_INTERVAL;
        loop {
            sleep(std::mem::replace(&mut pause, REBALANCE_INTERVAL)).await;
            let is_in_charge = self.storage.replicas.get(META_GROUP).is_some_and(|meta| meta.leads());
            let Some(doc) = self.doc().filter(|_| is_in_charge) else {
                self.uptimes.lock().clear();
                continue;
            };
            self.note_uptimes(&doc);
            if !doc.rebalances {
                continue;
            }
            pause = self.rebalance_once(&doc).await.unwrap_or_else(|error| {
                tracing::info!(%error, "nothing moves for a while");
                REBALANCE_PAUSE
            });
        }
    }

    fn note_uptimes(&self, doc: &ClusterDoc) {
        let (mut uptimes, now_ms) = (self.uptimes.lock(), boot_ms());
        uptimes.retain(|node, _| doc.nodes.contains_key(node));
        for &node in doc.nodes.keys() {
            let health = self.transport.health(node);
            let is_up = node == self.id || health.is_some_and(|health| health.state == PeerState::Alive);
            uptimes.entry(node).or_insert_with(|| Uptime::new(is_up, now_ms)).note(is_up, now_ms);
        }
    }

    /// Returns the nodes that others replace: they have been down for long, or are being emptied.
    pub(super) fn lost_nodes(&self, doc: &ClusterDoc) -> BTreeSet<NodeId> {
        let (uptimes, now_ms) = (self.uptimes.lock(), boot_ms());
        let down = uptimes.iter().filter(|(_, uptime)| uptime.is_lost(now_ms, self.config.replace_after));
        down.map(|(&node, _)| node).chain(doc.drained.iter().copied()).collect()
    }

    /// Moves a replica, or else some leaderships. Returns how long to wait before the next look.
    async fn rebalance_once(self: &Arc<Self>, doc: &ClusterDoc) -> Result<Duration> {
        let placement = self.placement(doc).await;
        let is_busy = doc.operations.iter().any(|operation| operation.state == OperationState::Running);
        if let Some(next) = placement.replica_move().filter(|_| !is_busy) {
            // The document may be a moment old, and a second replica must not go in place of the first one.
            let voters = self.leaders_word(next.group).await?.summary.voters;
            let is_new =
                placement.groups.get(&next.group).is_some_and(|group| group.voters.iter().eq(&voters));
            let has_moved = is_new && self.move_replica(next).await?;
            return Ok(if has_moved { Duration::ZERO } else { REBALANCE_INTERVAL });
        }
        if next_slots(doc).is_some() && !is_busy {
            return self.spread_slots().await.map(|_| REBALANCE_INTERVAL);
        }
        let moved = self.move_leaders(placement.leader_moves()).await;
        Ok(moved.map_or_else(
            |error| {
                tracing::info!(%error, "a leadership stayed where it was");
                LEADERS_PAUSE
            },
            |()| REBALANCE_INTERVAL,
        ))
    }

    /// Starts to give each group its share of the slots.
    async fn spread_slots(self: &Arc<Self>) -> Result<Operation> {
        let reason = Some(UNEVEN_SLOTS.to_owned());
        let operation = Operation { reason, ..self.new_operation("move-slots", None, None) };
        // Whoever pauses the cluster stops this too.
        self.begin_moving(operation, |doc| {
            if doc.rebalances { doc.table().shared_among(&doc.groups_with_slots()) } else { doc.table() }
        })
        .await
    }

    /// Returns where everything is, as far as the nodes that answer know.
    async fn placement(self: &Arc<Self>, doc: &ClusterDoc) -> Placement {
        let (mut with_room, led) =
            futures_util::future::join(self.nodes_with_room(), self.ask_who_leads(doc.nodes.keys())).await;
        if !self.is_draining() && self.storage.disk.state().full.is_none() {
            with_room.insert(self.id);
        }
        let (lost, uptimes, now_ms) = (self.lost_nodes(doc), self.uptimes.lock().clone(), boot_ms());
        let trust = |node: &NodeId| {
            let is_settled = uptimes.get(node).is_some_and(|uptime| uptime.is_settled(now_ms));
            match is_settled && with_room.contains(node) && doc.may_join_groups(*node) {
                _ if lost.contains(node) => NodeTrust::Lost,
                true => NodeTrust::Steady,
                false => NodeTrust::Unsure,
            }
        };
        let nodes = doc.nodes.iter();
        let nodes = nodes.map(|(id, node)| (*id, PlacedNode { zone: node.zone.clone(), trust: trust(id) }));
        let groups = doc.groups.iter().map(|(&id, voters)| {
            let (leader, said) = leader_of(id, &led).unzip();
            (id, PlacedGroup { voters: voters.clone(), leader, load: self.loads.learn(id, said) })
        });
        Placement { replication: doc.replication, nodes: nodes.collect(), groups: groups.collect() }
    }

    /// Starts to move a replica, and waits for a moment. Returns whether the move has ended by then. A long one goes on
    /// meanwhile.
    async fn move_replica(self: &Arc<Self>, next: Move) -> Result<bool> {
        let change = match next.kind {
            MoveKind::AddReplica => GroupChange::AddVoter(next.node),
            MoveKind::RemoveReplica => GroupChange::RemoveVoter(next.node),
            MoveKind::Lead => return self.move_leaders(vec![next]).await.map(|()| false),
        };
        let Move { kind, group, node, reason } = next;
        tracing::info!(group, node, reason, "{}", kind.name());
        let begun = self.change_group(group, change, Some(reason)).await?;
        let known = self.await_operation(&begun.id, Instant::now() + REBALANCE_INTERVAL).await?;
        known.error.map_or(Ok(known.state == OperationState::Done), Err)
    }

    async fn move_leaders(self: &Arc<Self>, moves: Vec<Move>) -> Result<()> {
        let Some(first) = moves.first() else { return Ok(()) };
        let reason = format!("{} of group {} and {} others", first.reason, first.group, moves.len() - 1);
        let moved = join_all(moves.iter().map(|next| self.move_leader(next.group, next.node))).await;
        if moved.contains(&Ok(true)) {
            let mut operation = self.new_operation("spread-leaders", None, None);
            operation.reason = Some(reason);
            self.finish(operation, Ok(())).await;
        }
        moved.into_iter().find_map(Result::err).map_or(Ok(()), Err)
    }

    /// Hands a group to a voter that has nearly all of the log. Returns whether it did. Others would keep the group waiting.
    async fn move_leader(self: &Arc<Self>, group: GroupId, to: NodeId) -> Result<bool> {
        let view = self.leaders_word(group).await?;
        let is_close = view
            .replicas
            .iter()
            .any(|replica| replica.node == to && replica.healthy && replica.lag <= CAUGHT_UP_LAG);
        if is_close {
            let ask = Ask::Transfer { group, to, timeout_ms: HAND_OVER_TIMEOUT.as_millis() as u64 };
            self.ask_leader::<()>(group, &ask, Instant::now() + ASK_TIMEOUT).await?;
        }
        Ok(is_close)
    }

    /// Returns whether the cluster moves things by itself, and what would move next.
    pub(in crate::node) async fn rebalance_view(self: &Arc<Self>) -> Result<RebalanceView> {
        let (doc, _) = self.read_doc().await.map_err(Error::without_outcome)?;
        let placement = self.placement(&doc).await;
        let moves = placement.replica_move().into_iter().chain(placement.leader_moves());
        let views = moves.map(|next| MoveView {
            kind: next.kind.name().to_owned(),
            group: next.group,
            node: Some(next.node),
            reason: next.reason,
        });
        let next = views.chain(next_slots(&doc)).collect();
        Ok(RebalanceView { paused: !doc.rebalances, replication: doc.replication, next })
    }

    /// Empties a node, or lets it have replicas again.
    pub(in crate::node) async fn drain_member(&self, node: NodeId, drained: bool) -> Result<()> {
        self.change_doc(|doc| {
            if !doc.nodes.contains_key(&node) {
                let detail = format!("no node {node} in this cluster");
                return Err(Error::not_applied(ErrorKind::UnknownMember, detail));
            }
            if drained && !doc.rebalances {
                let detail = "nothing moves by itself now; `quorate rebalance resume` changes that";
                return Err(Error::not_applied(ErrorKind::Conflict, detail));
            }
            let left = doc.nodes.keys().filter(|&&other| other != node && !doc.drained.contains(&other)).count();
            let needed = doc.replication.min(doc.nodes.len());
            if drained && !doc.drained.contains(&node) && left < needed {
                let detail = format!(
                    "its replicas would have nowhere to go: {left} other nodes take replicas, and each group has {needed}. Start \
                     another node first, or take this one out of the cluster with `quorate member remove`"
                );
                return Err(Error::not_applied(ErrorKind::Conflict, detail));
            }
            let is_new = if drained { doc.drained.insert(node) } else { doc.drained.remove(&node) };
            Ok(if is_new { DocChange::Write(()) } else { DocChange::Keep(()) })
        })
        .await
    }

    /// Lets things move by themselves, or stops that.
    pub(in crate::node) async fn pause_rebalancing(&self, paused: bool) -> Result<()> {
        self.change_doc(|doc| {
            let is_new = doc.rebalances == paused;
            doc.rebalances = !paused;
            Ok(if is_new { DocChange::Write(()) } else { DocChange::Keep(()) })
        })
        .await
    }
}

/// Returns the first group that gets slots, if some groups have far too few.
fn next_slots(doc: &ClusterDoc) -> Option<MoveView> {
    let (table, groups) = (doc.table(), doc.groups_with_slots());
    let next = || table.next_move(&table.shared_among(&groups));
    let (_, group, _) = table.is_uneven(&groups).then(next)??;
    Some(MoveView { kind: "move-slots".to_owned(), group, node: None, reason: UNEVEN_SLOTS.to_owned() })
}
