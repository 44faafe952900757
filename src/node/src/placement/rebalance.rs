//! Moves replicas and leaderships by itself, as [`crate::placement`] decides, while this node leads the meta group.
//!
//! What people start comes first: while an operation is under way, replicas move only to repair a group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::{GroupId, NodeId};
use tokio::time::{Instant, sleep};

use crate::metadata::{ClusterDoc, META_GROUP, MOVE_SLOTS};
use crate::cluster::leader_discovery::leader_of;
use crate::metadata::store::DocChange;
use quorate_util::clock::{boot_ms, wall_ms};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::limits::{ASK_TIMEOUT, CAUGHT_UP_LAG, HAND_OVER_TIMEOUT, LEADERS_PAUSE, REBALANCE_CALM_INTERVAL, REBALANCE_INTERVAL, REBALANCE_PAUSE};
use crate::rpc::Ask;
use crate::{Cluster, GroupChange};
use crate::placement::{Move, MoveKind, NodeTrust, PlacedGroup, PlacedNode, Placement, Uptime};
use quorate_net::transport::PeerState;
use quorate_common::api_types::{MoveView, Operation, OperationState, RebalanceView};

/// Why slots move by themselves.
const UNEVEN_SLOTS: &str = "some groups have far more slots than others";
/// Why they do not.
const CANCELLED_SLOTS: &str = "they stay until `quorate rebalance`, because a move was cancelled";

/// A cluster in which nothing had to move. Its nodes are asked less often, so that it pays nearly nothing for placement.
struct Calm {
    since: Instant,
    doc: Arc<ClusterDoc>,
    nodes: BTreeMap<NodeId, PlacedNode>,
}

impl Calm {
    /// Returns the calm that begins now, if every group has a leader and nothing has to move.
    fn of(doc: &Arc<ClusterDoc>, placement: &Placement) -> Option<Self> {
        let is_calm = placement.groups.values().all(|group| !group.is_stuck)
            && placement.replica_move().is_none()
            && placement.leader_moves().is_empty();
        is_calm.then(|| Self { since: Instant::now(), doc: doc.clone(), nodes: placement.nodes.clone() })
    }

    /// Returns whether nothing has happened that this node knows of without asking, and it is too early to ask. `nodes` are as
    /// if all had room. So there is no calm while one has none, and it gets its share as soon as it has.
    fn lasts(&self, doc: &ClusterDoc, nodes: &BTreeMap<NodeId, PlacedNode>) -> bool {
        self.since.elapsed() < REBALANCE_CALM_INTERVAL && *self.doc == *doc && self.nodes == *nodes
    }
}

impl Cluster {
    /// Moves what has to move, for ever.
    pub(crate) async fn rebalance(self: Arc<Self>) {
        let (mut pause, mut calm) = (REBALANCE_INTERVAL, None);
        loop {
            sleep(std::mem::replace(&mut pause, REBALANCE_INTERVAL)).await;
            let is_in_charge = self.storage.replicas.get(META_GROUP).is_some_and(|meta| meta.leads());
            let Some(doc) = self.doc().filter(|_| is_in_charge) else {
                self.uptimes.lock().clear();
                continue;
            };
            self.note_uptimes(&doc);
            let nodes = self.placed_nodes(&doc, |_| true);
            if !doc.rebalances || calm.as_ref().is_some_and(|calm: &Calm| calm.lasts(&doc, &nodes)) {
                continue;
            }
            let placement = self.placement(&doc).await;
            calm = Calm::of(&doc, &placement);
            pause = self.rebalance_once(&doc, placement).await.unwrap_or_else(|error| {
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

    /// Moves a replica, slots, or else some leaderships. Returns how long to wait before the next look.
    async fn rebalance_once(
        self: &Arc<Self>,
        doc: &ClusterDoc,
        mut placement: Placement,
    ) -> Result<Duration> {
        if let Some(next) = next_replica(doc, &mut placement, wall_ms()) {
            let has_moved = self.move_replica(next, &placement).await;
            return Ok(if has_moved { Duration::ZERO } else { REBALANCE_INTERVAL });
        }
        if doc.running().next().is_none() && !doc.slots_stay && !slot_moves(doc).is_empty() {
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
        tracing::info!(reason = UNEVEN_SLOTS, "move-slots");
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
        let groups = doc.groups.iter().map(|(&id, named)| {
            let (leader, said) = leader_of(id, &led).filter(|(_, said)| !said.lacks_quorum).unzip();
            // The document names learners too, and may be a moment old.
            let voters = said.map(|said| &said.voters).filter(|voters| !voters.is_empty()).unwrap_or(named);
            let load = self.loads.learn(id, said);
            (id, PlacedGroup { voters: voters.clone(), leader, load, is_stuck: leader.is_none() })
        });
        let nodes = self.placed_nodes(doc, |node| with_room.contains(&node));
        Placement { replication: doc.replication, nodes, groups: groups.collect() }
    }

    /// Returns the nodes, and how far each can be relied on.
    pub(crate) fn placed_nodes(
        &self,
        doc: &ClusterDoc,
        has_room: impl Fn(NodeId) -> bool,
    ) -> BTreeMap<NodeId, PlacedNode> {
        let (uptimes, now_ms) = (self.uptimes.lock(), boot_ms());
        let trust = |node: NodeId| match uptimes.get(&node) {
            _ if doc.drained.contains(&node) => NodeTrust::Lost,
            Some(uptime) if uptime.is_lost(now_ms, self.config.replace_after) => NodeTrust::Lost,
            Some(uptime) if uptime.is_settled(now_ms) && has_room(node) && doc.may_join_groups(node) => {
                NodeTrust::Steady
            }
            _ => NodeTrust::Unsure,
        };
        let nodes = doc.nodes.iter();
        nodes.map(|(&id, node)| (id, PlacedNode { zone: node.zone.clone(), trust: trust(id) })).collect()
    }

    /// Starts to move a replica, and waits for a moment. Returns whether the move has ended by then. A long one goes on
    /// meanwhile.
    async fn move_replica(self: &Arc<Self>, next: Move, placement: &Placement) -> bool {
        let Move { kind, group, node, reason } = next;
        let is_added = kind == MoveKind::AddReplica;
        let change = if is_added { GroupChange::AddVoter(node) } else { GroupChange::RemoveVoter(node) };
        let begun = async {
            // A leader that was deposed may have answered, and a second replica must not go in place of the first one.
            let voters = self.leaders_word(group).await?.summary.voters;
            if !placement.groups[&group].voters.iter().eq(&voters) {
                return Ok(None);
            }
            tracing::info!(group, node, reason, "{}", kind.name());
            self.change_group(group, change, Some(reason.clone())).await.map(Some)
        };
        match begun.await {
            Ok(Some(begun)) => {
                let known = self.await_operation(&begun.id, Instant::now() + REBALANCE_INTERVAL).await;
                return known.is_ok_and(|known| known.state == OperationState::Done);
            }
            Ok(None) => {}
            // The group is changing its leader or its members just now.
            Err(error) if matches!(error.kind, ErrorKind::NoLeader | ErrorKind::OperationRunning) => {}
            Err(error) => {
                let refused = self.new_operation(change.name(), Some(group), Some(node));
                self.finish(Operation { reason: Some(reason), ..refused }, Err(error)).await;
            }
        }
        false
    }

    async fn move_leaders(self: &Arc<Self>, moves: Vec<Move>) -> Result<()> {
        let Some(first) = moves.first() else { return Ok(()) };
        let reason = format!(
            "{}; groups: {:?}",
            first.reason,
            moves.iter().map(|next| next.group).collect::<Vec<_>>()
        );
        let moved = join_all(moves.iter().map(|next| self.move_leader(next))).await;
        if moved.contains(&Ok(true)) {
            let mut operation = self.new_operation("spread-leaders", None, None);
            operation.reason = Some(reason);
            self.finish(operation, Ok(())).await;
        }
        moved.into_iter().find_map(Result::err).map_or(Ok(()), Err)
    }

    /// Hands a group to a voter that has nearly all of the log. Returns whether it did. Others would keep the group waiting.
    async fn move_leader(self: &Arc<Self>, next: &Move) -> Result<bool> {
        let (group, to) = (next.group, next.node);
        let view = self.leaders_word(group).await?;
        let is_close = view
            .replicas
            .iter()
            .any(|replica| replica.node == to && replica.healthy && replica.lag <= CAUGHT_UP_LAG);
        if is_close {
            tracing::info!(group, node = to, reason = next.reason, "{}", next.kind.name());
            let ask = Ask::Transfer { group, to, timeout_ms: HAND_OVER_TIMEOUT.as_millis() as u64 };
            self.ask_leader::<()>(group, &ask, Instant::now() + ASK_TIMEOUT).await?;
        }
        Ok(is_close)
    }

    /// Returns whether the cluster moves things by itself, and what would move next.
    pub(crate) async fn rebalance_view(self: &Arc<Self>) -> Result<RebalanceView> {
        let (doc, _) = self.read_doc().await.map_err(Error::without_outcome)?;
        let placement = self.placement(&doc).await;
        let leaderless =
            placement.groups.iter().filter_map(|(&id, group)| group.is_stuck.then_some(id)).collect();
        let views = placement.plan().into_iter().map(|next| MoveView {
            kind: next.kind.name().to_owned(),
            group: next.group,
            node: Some(next.node),
            reason: next.reason,
        });
        let next = views.chain(slot_moves(&doc)).collect();
        let (uptimes, now_ms) = (self.uptimes.lock(), boot_ms());
        let is_new = |node: &NodeId| {
            uptimes.get(node).is_none_or(|uptime| uptime.is_up() && !uptime.is_settled(now_ms))
        };
        let settling = doc.nodes.keys().copied().filter(is_new).collect();
        Ok(RebalanceView {
            paused: !doc.rebalances,
            replication: doc.replication,
            next,
            settling,
            leaderless,
        })
    }

    /// Empties a node, or lets it have replicas again.
    pub(crate) async fn drain_member(&self, node: NodeId, drained: bool) -> Result<()> {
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
    pub(crate) async fn pause_rebalancing(&self, paused: bool) -> Result<()> {
        self.change_doc(|doc| {
            let is_new = doc.rebalances == paused || doc.slots_stay;
            (doc.rebalances, doc.slots_stay) = (!paused, false);
            Ok(if is_new { DocChange::Write(()) } else { DocChange::Keep(()) })
        })
        .await
    }
}

/// Returns the replica that moves next. Beside a move of slots, which may take hours, groups are only repaired.
fn next_replica(doc: &ClusterDoc, placement: &mut Placement, now_ms: u64) -> Option<Move> {
    if doc.running().any(|operation| !MOVE_SLOTS.contains(&operation.kind.as_str())) {
        return None;
    }
    let has_failed = |operation: &&Operation| {
        let is_recent = u128::from(now_ms.abs_diff(operation.updated_ms)) < REBALANCE_PAUSE.as_millis();
        operation.state == OperationState::Failed && operation.reason.is_some() && is_recent
    };
    let mut stuck: BTreeSet<GroupId> =
        doc.operations.iter().filter(has_failed).filter_map(|failed| failed.group).collect();
    let moves_slots = doc.running().next().is_some();
    if moves_slots {
        // Groups without slots are being founded or removed.
        let table = doc.table();
        stuck.extend(doc.groups.keys().filter(|&&group| table.slots_of(group).is_empty()));
    }
    placement.groups.iter_mut().for_each(|(id, group)| group.is_stuck |= stuck.contains(id));
    if moves_slots { placement.repair() } else { placement.replica_move() }
}

/// Returns the groups that get slots, if some have far too few or a move for that reason is under way.
fn slot_moves(doc: &ClusterDoc) -> Vec<MoveView> {
    let (table, groups) = (doc.table(), doc.groups_with_slots());
    let has_begun = doc.running().any(|operation| operation.reason.as_deref() == Some(UNEVEN_SLOTS));
    if !has_begun && !table.is_uneven(&groups) {
        return Vec::new();
    }
    let why = if doc.slots_stay { CANCELLED_SLOTS } else { UNEVEN_SLOTS };
    let wanted = table.shared_among(&groups);
    let gets = |group| {
        let count = wanted.slots_of(group).without(&table.slots_of(group)).len();
        let reason = format!("{count} slots: {why}");
        (count > 0).then(|| MoveView { kind: "move-slots".to_owned(), group, node: None, reason })
    };
    groups.into_iter().filter_map(gets).collect()
}

#[cfg(test)]
mod tests {
    use crate::metadata::tests::founding;
    use crate::cluster::operations::new_operation;
    use super::*;

    /// Returns the group of the next move, in a cluster of these operations where node 4 is empty. Node 1 may be lost.
    fn next_group(operations: &[Operation], first_node: NodeTrust) -> Option<GroupId> {
        let doc = ClusterDoc { operations: operations.to_vec(), ..founding(3, 3).document() };
        let node = |id| PlacedNode {
            zone: String::new(),
            trust: if id == 1 { first_node } else { NodeTrust::Steady },
        };
        let group =
            |voters: &BTreeSet<NodeId>| PlacedGroup { voters: voters.clone(), ..PlacedGroup::default() };
        let mut placement = Placement {
            replication: 3,
            nodes: (1..=4).map(|id| (id, node(id))).collect(),
            groups: doc.groups.iter().map(|(&id, voters)| (id, group(voters))).collect(),
        };
        next_replica(&doc, &mut placement, 100_000).map(|next| next.group)
    }

    #[tokio::test(start_paused = true)]
    async fn calm_ends_with_any_news_and_after_a_while() {
        let doc = Arc::new(founding(3, 3).document());
        let node = PlacedNode { zone: String::new(), trust: NodeTrust::Steady };
        let group =
            |leader| PlacedGroup { voters: [1, 2, 3].into(), leader: Some(leader), ..PlacedGroup::default() };
        let placement = |groups: [PlacedGroup; 3]| Placement {
            replication: 3,
            nodes: (1..=3).map(|id| (id, node.clone())).collect(),
            groups: (1..).zip(groups).collect(),
        };
        let leaderless = PlacedGroup { leader: None, is_stuck: true, ..group(3) };
        assert!(Calm::of(&doc, &placement([group(1), group(2), leaderless])).is_none());
        assert!(Calm::of(&doc, &placement([1, 1, 1].map(group))).is_none());

        let even = placement([1, 2, 3].map(group));
        let calm = Calm::of(&doc, &even).unwrap();
        assert!(calm.lasts(&doc, &even.nodes));
        assert!(!calm.lasts(&ClusterDoc { drained: [3].into(), ..ClusterDoc::clone(&doc) }, &even.nodes));
        let mut nodes = even.nodes.clone();
        nodes.insert(2, PlacedNode { trust: NodeTrust::Unsure, ..node.clone() });
        assert!(!calm.lasts(&doc, &nodes));
        tokio::time::advance(REBALANCE_CALM_INTERVAL).await;
        assert!(!calm.lasts(&doc, &even.nodes));
    }

    #[test]
    fn only_a_change_of_members_holds_up_a_repair() {
        assert_eq!(next_group(&[], NodeTrust::Steady), Some(1));
        for long in MOVE_SLOTS {
            let running = [new_operation(1, long, None, None)];
            assert_eq!(next_group(&running, NodeTrust::Steady), None, "{long}");
            assert_eq!(next_group(&running, NodeTrust::Lost), Some(1), "{long}");
        }
        assert_eq!(next_group(&[new_operation(1, "add-voter", Some(2), Some(4))], NodeTrust::Lost), None);
    }

    #[test]
    fn a_group_whose_move_has_failed_waits_and_the_others_do_not() {
        let failed = |updated_ms| Operation {
            state: OperationState::Failed,
            reason: Some(String::new()),
            updated_ms,
            ..new_operation(1, "add-voter", Some(1), Some(4))
        };
        assert_eq!(next_group(&[failed(99_000)], NodeTrust::Lost), Some(2));
        assert_eq!(next_group(&[failed(60_000)], NodeTrust::Lost), Some(1));
    }
}
