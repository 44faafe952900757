//! Placement: decides which replicas and leaderships move, so that a cluster heals and stays balanced. A pure
//! function from cluster state to moves.
//!
//! Replicas move one at a time, by the first rule that applies:
//! 1. An under-replicated group gets another replica. A voter that has lost its data is removed first.
//! 2. An over-replicated group loses one.
//! 3. A group whose replicas share a zone gets one in another zone.
//! 4. A lightly loaded node gets a replica of a group on a heavily loaded node.
//!
//! Rules 3 and 4 only add a replica; rule 2 then removes the least needed one. Each such pair spreads a group
//! more evenly over the zones or evens out the nodes, so the process terminates.
//!
//! In a manually placed group, rules 1 and 2 only replace lost voters, and rules 3 and 4 do not apply.
//!
//! Load is measured in hundredths of an empty group: `BASE_WEIGHT`, plus as much again for a group of average
//! size, or for the leader of a group with average traffic. Nodes therefore have similar numbers of replicas
//! and leaderships, unless some groups are much larger or busier.
//!
//! The number of groups follows the number of nodes: see [`groups_for`].

mod growth;
pub(crate) mod manual_changes;
mod meta_voters;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quorate_api::types::MoveKind;
use quorate_primitives::limits::REPLICAS_MAX;
use quorate_primitives::time::BootTime;
use quorate_primitives::{GroupId, NodeId};

use crate::limits::{
    BUSY_OPERATIONS, FLAP_WINDOW, LARGE_BYTES, LEADERS_MOVED_MAX, PLANNED_MOVES_MAX, SETTLED_AFTER,
    SETTLED_AFTER_MAX,
};

pub use self::growth::groups_for;
pub(crate) use self::meta_voters::{MetaGroup, VoteChange};

/// The weight of an empty group, which still costs a log and heartbeats. A move must also leave a margin of
/// this much (`is_more_even`), since sizes and loads fluctuate.
const BASE_WEIGHT: u64 = 100;

const REJOINED: &str = "the node has lost its data and has joined again under a new id";

/// A node's eligibility for placement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeTrust {
    /// The node has been up for a while and has free capacity.
    Stable,
    /// The node is down, has just returned, or is full. It keeps its replicas but gets no new ones.
    Suspect,
    /// The node's replicas move to other nodes: it has been down or has stored no entries for a long time,
    /// or is being drained.
    Lost,
    /// The node has lost its data and has joined again under a new id. It loses its votes before the new id
    /// gets any. Otherwise both would count towards the quorum, and the failure of one machine would cost two
    /// votes.
    Replaced,
}

impl NodeTrust {
    pub(crate) fn is_lost(self) -> bool {
        matches!(self, Self::Lost | Self::Replaced)
    }
}

/// A node, as placement sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PlacedNode {
    pub(crate) zone: String,
    pub(crate) trust: NodeTrust,
}

/// A group, as placement sees it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct PlacedGroup {
    pub(crate) voters: BTreeSet<NodeId>,
    /// The number of voters that an operator has chosen, if the group is placed manually.
    pub(crate) manual_voters: Option<usize>,
    pub(crate) leader: Option<NodeId>,
    pub(crate) load: GroupLoad,
    /// Whether its membership cannot change now. The rules skip it, so that it does not block other groups.
    pub(crate) is_stuck: bool,
}

/// The measured load of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct GroupLoad {
    /// The number of reads and writes in the last period of the metrics history.
    pub(crate) operations: u64,
    pub(crate) bytes: u64,
}

/// The current placement of all replicas and leaderships.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Placement {
    pub(crate) replication_factor: usize,
    pub(crate) nodes: BTreeMap<NodeId, PlacedNode>,
    pub(crate) groups: BTreeMap<GroupId, PlacedGroup>,
    /// The node to which Redis Sentinel clients are directed.
    pub(crate) sentinel_master: Option<NodeId>,
}

/// A move, and why it is made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Move {
    pub(crate) kind: MoveKind,
    pub(crate) group: GroupId,
    pub(crate) node: NodeId,
    pub(crate) reason: String,
}

/// A rule's recommendation for a group.
struct Advice {
    kind: MoveKind,
    node: NodeId,
    reason: String,
}

impl Placement {
    pub(crate) fn replica_move(&self) -> Option<Move> {
        self.repair().or_else(|| self.first(Self::use_another_zone)).or_else(|| self.even_out())
    }

    /// Returns the next change that gives a group the right number of replicas: rules 1 and 2.
    pub(crate) fn repair(&self) -> Option<Move> {
        self.first(Self::remove_replaced)
            .or_else(|| self.first(Self::refill))
            .or_else(|| self.first(Self::shrink))
    }

    /// Returns the planned moves if nothing else changes: at most [`PLANNED_MOVES_MAX`] replica moves, then
    /// leadership transfers.
    pub(crate) fn plan(mut self) -> Vec<Move> {
        let next = || self.replica_move().inspect(|next| self.apply_move(next));
        let mut moves: Vec<Move> = std::iter::from_fn(next).take(PLANNED_MOVES_MAX).collect();
        moves.extend(self.leader_moves());
        moves
    }

    /// Applies a move to this model. If a leader is removed, its successor is unknown.
    fn apply_move(&mut self, next: &Move) {
        let Some(group) = self.groups.get_mut(&next.group) else { return };
        match next.kind {
            MoveKind::AddReplica => group.voters.extend([next.node]),
            MoveKind::RemoveReplica => group.voters.retain(|&voter| voter != next.node),
            MoveKind::Lead => group.leader = Some(next.node),
            // Slots have no effect on the placement of replicas.
            MoveKind::MoveSlots | MoveKind::AddGroups => {}
        }
        group.leader = group.leader.filter(|leader| group.voters.contains(leader));
    }

    fn first(&self, rule: fn(&Self, &PlacedGroup) -> Option<Advice>) -> Option<Move> {
        self.groups.iter().filter(|(_, group)| !group.is_stuck).find_map(|(&id, group)| {
            let Advice { kind, node, reason } = rule(self, group)?;
            Some(Move { kind, group: id, node, reason })
        })
    }

    pub(crate) fn node_for_new_group(&self) -> Option<NodeId> {
        self.best_new(&BTreeSet::new(), &BTreeSet::new())
    }

    /// Returns the node that should get another replica of a group, or `None` if the group has as many as it
    /// needs or there is no such node.
    pub(crate) fn missing_replica(&self, group: GroupId) -> Option<NodeId> {
        Some(self.refill(self.groups.get(&group)?)?.node)
    }

    pub(crate) fn trust(&self, node: NodeId) -> NodeTrust {
        // A node that left the cluster does not come back.
        self.nodes.get(&node).map_or(NodeTrust::Lost, |node| node.trust)
    }

    fn is_stable(&self, node: NodeId) -> bool {
        self.trust(node) == NodeTrust::Stable
    }

    fn may_receive_replica(&self, node: NodeId) -> bool {
        let replicas = self.groups.values().filter(|group| group.voters.contains(&node));
        self.is_stable(node) && replicas.count() < REPLICAS_MAX
    }

    /// Returns the load that each group adds to a node: [`BASE_WEIGHT`], plus a part for its `size`
    /// relative to the average. An average below `average_min` is raised to it, so that differences between
    /// small groups hardly count.
    fn weights(&self, size: fn(&GroupLoad) -> u64, average_min: u64) -> BTreeMap<GroupId, u64> {
        let sum: u64 = self.groups.values().map(|group| size(&group.load)).sum();
        let average = (sum / self.groups.len().max(1) as u64).max(average_min);
        let weight = |group: &PlacedGroup| BASE_WEIGHT + BASE_WEIGHT * size(&group.load) / average;
        self.groups.iter().map(|(&id, group)| (id, weight(group))).collect()
    }

    fn node_loads(&self, weights: &BTreeMap<GroupId, u64>) -> BTreeMap<NodeId, u64> {
        let mut loads: BTreeMap<NodeId, u64> = self.nodes.keys().map(|&node| (node, 0)).collect();
        for (id, group) in &self.groups {
            for &node in &group.voters {
                *loads.entry(node).or_default() += weights[id];
            }
        }
        loads
    }

    fn sizes(&self) -> BTreeMap<GroupId, u64> {
        self.weights(|load| load.bytes, LARGE_BYTES)
    }

    /// Returns how many pairs of these nodes share a zone; fewer are better. Counting zones would not do:
    /// five replicas spread as 2, 2 and 1 survive the failure of any zone, but 3, 1 and 1 do not.
    fn zone_sharing(&self, nodes: impl Iterator<Item = NodeId>) -> usize {
        let mut seen: BTreeMap<&str, usize> = BTreeMap::new();
        let mut pairs = 0;
        for node in nodes.filter_map(|node| self.nodes.get(&node)) {
            let earlier = seen.entry(&node.zone).or_default();
            pairs += *earlier;
            *earlier += 1;
        }
        pairs
    }

    pub(crate) fn voters_target(&self, group: &PlacedGroup) -> usize {
        group.manual_voters.unwrap_or(self.replication_factor)
    }

    /// The first part of rule 1: removes a voter that has lost its data.
    fn remove_replaced(&self, group: &PlacedGroup) -> Option<Advice> {
        let node = group.voters.iter().copied().find(|&node| self.trust(node) == NodeTrust::Replaced)?;
        Some(Advice { kind: MoveKind::RemoveReplica, node, reason: REJOINED.to_owned() })
    }

    /// Rule 1: adds a replica to a group that has too few on nodes that are not lost.
    fn refill(&self, group: &PlacedGroup) -> Option<Advice> {
        let working: BTreeSet<_> =
            group.voters.iter().copied().filter(|&node| !self.trust(node).is_lost()).collect();
        if working.len() >= self.voters_target(group) {
            return None;
        }
        let reason = format!(
            "{} of the {} replicas are on nodes that are not lost or draining",
            working.len(),
            self.voters_target(group)
        );
        Some(Advice { kind: MoveKind::AddReplica, node: self.best_new(&group.voters, &working)?, reason })
    }

    /// Returns the node that should get a replica: the least loaded node in a zone with the fewest
    /// `working` replicas.
    fn best_new(&self, voters: &BTreeSet<NodeId>, working: &BTreeSet<NodeId>) -> Option<NodeId> {
        let free = self
            .nodes
            .keys()
            .copied()
            .filter(|&node| self.may_receive_replica(node) && !voters.contains(&node));
        let sharing = |node| self.zone_sharing(working.iter().copied().chain([node]));
        let loads = self.node_loads(&self.sizes());
        free.min_by_key(|&node| (sharing(node), loads[&node]))
    }

    /// Rule 2: removes a surplus replica, preferably a lost one.
    fn shrink(&self, group: &PlacedGroup) -> Option<Advice> {
        let voters = || group.voters.iter().copied();
        if voters().len() <= self.voters_target(group) {
            return None;
        }
        if let Some(lost) = voters().find(|&node| self.trust(node).is_lost()) {
            let reason = "the node is lost or being drained, and has been replaced";
            return Some(Advice { kind: MoveKind::RemoveReplica, node: lost, reason: reason.to_owned() });
        }
        // Remove no replica that an operator has chosen, and none while another one may be down.
        if group.manual_voters.is_some() || !voters().all(|node| self.is_stable(node)) {
            return None;
        }
        let spread_without = |gone| Reverse(self.zone_sharing(voters().filter(move |&node| node != gone)));
        let loads = self.node_loads(&self.sizes());
        let needed_least =
            voters().max_by_key(|&node| (spread_without(node), loads[&node], group.leader != Some(node)))?;
        let reason = format!(
            "the replication factor is {}, so the group can release a replica",
            self.replication_factor
        );
        Some(Advice { kind: MoveKind::RemoveReplica, node: needed_least, reason })
    }

    /// Returns whether a group is placed automatically and fully replicated, so that a replica can move.
    fn may_move_replica(&self, group: &PlacedGroup) -> bool {
        let are_stable = || group.voters.iter().all(|&node| self.is_stable(node));
        group.manual_voters.is_none()
            && !group.is_stuck
            && group.voters.len() == self.replication_factor
            && are_stable()
    }

    /// Rule 3: adds a replica in another zone, if the group can then drop one that shares a zone.
    fn use_another_zone(&self, group: &PlacedGroup) -> Option<Advice> {
        let voters = || group.voters.iter().copied();
        let sharing = self.zone_sharing(voters());
        if !self.may_move_replica(group) || sharing == 0 {
            return None;
        }
        let new = self.best_new(&group.voters, &group.voters)?;
        let after = |gone| self.zone_sharing(voters().filter(move |&node| node != gone).chain([new]));
        let is_better = voters().any(|gone| after(gone) < sharing);
        is_better.then(|| Advice {
            kind: MoveKind::AddReplica,
            node: new,
            reason: "replicas of the group share a zone".to_owned(),
        })
    }

    /// Rule 4: gives the least loaded node that can benefit a replica from a more loaded one.
    fn even_out(&self) -> Option<Move> {
        let weights = self.sizes();
        let loads = self.node_loads(&weights);
        let most = loads.values().copied().max()?;

        let mut free: Vec<NodeId> =
            self.nodes.keys().copied().filter(|&node| self.may_receive_replica(node)).collect();

        // No move can help the other nodes: a group weighs at least `BASE_WEIGHT`, and `is_more_even`
        // requires as much again as a margin.
        free.retain(|node| loads[node] + 2 * BASE_WEIGHT <= most);
        free.sort_by_key(|node| loads[node]);

        free.into_iter().find_map(|node| {
            let healthy =
                self.groups.iter().filter(|(_, of)| self.may_move_replica(of) && !of.voters.contains(&node));
            let moves = healthy.flat_map(|(&group, of)| of.voters.iter().map(move |&from| (group, of, from)));
            let better = moves.filter(|(group, of, from)| {
                let after = of.voters.iter().copied().filter(|voter| voter != from).chain([node]);
                is_more_even(loads[from], loads[&node], weights[group])
                    && self.zone_sharing(after) <= self.zone_sharing(of.voters.iter().copied())
            });
            let evenness =
                |group: &GroupId, from: &NodeId| evenness(loads[from], loads[&node], weights[group]);
            let (group, _, from) = better
                .max_by_key(|(group, _, from)| (loads[from], evenness(group, from), Reverse(*group)))?;

            let reason = format!(
                "replica load is {} on node {from} and {} on node {node}",
                format_load(loads[&from]),
                format_load(loads[&node])
            );
            Some(Move { kind: MoveKind::AddReplica, group, node, reason })
        })
    }

    /// Moves the leadership of a cluster's only group to the Sentinel master, the node to which Sentinel
    /// clients send everything. The master then need not forward their requests. The leadership moves
    /// instead of the master's role, because clients drop their connections when the master changes.
    fn lead_from_sentinel_master(&self, group: &PlacedGroup) -> Option<Advice> {
        let master = self.sentinel_master?;
        let should_lead = group.leader? != master && group.voters.contains(&master) && self.is_stable(master);
        should_lead.then(|| Advice {
            kind: MoveKind::Lead,
            node: master,
            reason: format!("node {master} is the Sentinel master"),
        })
    }

    /// Returns leadership transfers that balance the leader load over stable nodes, as far as their replicas
    /// allow. At most [`LEADERS_MOVED_MAX`] at a time.
    pub(crate) fn leader_moves(&self) -> Vec<Move> {
        if self.groups.len() == 1 {
            return self.first(Self::lead_from_sentinel_master).into_iter().collect();
        }

        let mut leaders: BTreeMap<GroupId, NodeId> =
            self.groups.iter().filter_map(|(&id, group)| Some((id, group.leader?))).collect();
        let weights = self.weights(|load| load.operations, BUSY_OPERATIONS);
        let mut led: BTreeMap<NodeId, u64> = BTreeMap::new();
        for (group, leader) in &leaders {
            *led.entry(*leader).or_default() += weights[group];
        }

        let mut moves = Vec::new();
        while moves.len() < LEADERS_MOVED_MAX {
            let leads = |node: NodeId| led.get(&node).copied().unwrap_or(0);
            let candidates = leaders.iter().flat_map(|(&group, &from)| {
                let voters = self.groups[&group].voters.iter();
                voters.filter(|&&node| self.is_stable(node)).map(move |&to| LeaderTransfer {
                    group,
                    from,
                    to,
                })
            });

            let better = candidates.clone().filter(|&LeaderTransfer { group, from, to }| {
                is_more_even(leads(from), leads(to), weights[&group])
            });
            let best = better.max_by_key(|&LeaderTransfer { group, from, to }| {
                let evenness = evenness(leads(from), leads(to), weights[&group]);
                (leads(from) - leads(to), evenness, Reverse(group))
            });
            let direct = best.map(|transfer| (transfer, transfer.from));
            let next = direct.or_else(|| enabling_transfer(&candidates.collect::<Vec<_>>(), leads, &weights));
            let Some((LeaderTransfer { group, from, to }, busy)) = next else { break };

            let reason = format!(
                "leader load is {} on node {busy} and {} on node {to}",
                format_load(leads(busy)),
                format_load(leads(to))
            );
            moves.push(Move { kind: MoveKind::Lead, group, node: to, reason });
            leaders.insert(group, to);
            *led.entry(from).or_default() -= weights[&group];
            *led.entry(to).or_default() += weights[&group];
        }
        moves
    }
}

/// A possible leadership transfer.
#[derive(Clone, Copy)]
struct LeaderTransfer {
    group: GroupId,
    from: NodeId,
    to: NodeId,
}

/// Returns a transfer that gains nothing directly, but frees a node to take a leadership from a busy node
/// next. Also returns that busy node. This lets load reach a node that shares no group with the busy node.
fn enabling_transfer(
    transfers: &[LeaderTransfer],
    leads: impl Fn(NodeId) -> u64,
    weights: &BTreeMap<GroupId, u64>,
) -> Option<(LeaderTransfer, NodeId)> {
    // For each node, the busiest one that could hand a group to it, as (its load, its id, the group's
    // weight).
    let mut givers: BTreeMap<NodeId, (u64, NodeId, u64)> = BTreeMap::new();
    for &LeaderTransfer { group, from, to } in
        transfers.iter().filter(|transfer| transfer.from != transfer.to)
    {
        let giver = givers.entry(to).or_default();
        *giver = (*giver).max((leads(from), from, weights[&group]));
    }
    transfers.iter().filter(|transfer| transfer.from != transfer.to).find_map(
        |&LeaderTransfer { group, from, to }| {
            let &(most, busy, next_weight) = givers.get(&from)?;
            let weight = weights[&group];
            let helps = is_more_even(most, leads(to), weight)
                && is_more_even(most, leads(from) - weight, next_weight);
            helps.then_some((LeaderTransfer { group, from, to }, busy))
        },
    )
}

/// Returns whether two nodes with the loads `from` and `to` become clearly more equal when a group of this
/// weight goes from one to the other.
fn is_more_even(from: u64, to: u64, weight: u64) -> bool {
    to + weight + BASE_WEIGHT <= from
}

/// Formats a sum of weights in units of the base weight of a group.
fn format_load(weights: u64) -> String {
    format!("{:.1}", weights as f64 / BASE_WEIGHT as f64)
}

/// Returns how equally two nodes are loaded after a group of this weight has moved from one to the other:
/// the larger, the better.
fn evenness(from: u64, to: u64, weight: u64) -> Reverse<u64> {
    Reverse((from - weight).abs_diff(to + weight))
}

/// A node's uptime history: since when it has been up or down, and its recent failures. All times are in ms
/// on one clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Uptime {
    is_up: bool,
    since_ms: BootTime,
    failures_ms: Vec<BootTime>,
}

impl Uptime {
    pub(crate) fn new(is_up: bool, now_ms: BootTime) -> Self {
        Self { is_up, since_ms: now_ms, failures_ms: Vec::new() }
    }

    pub(crate) fn record(&mut self, is_up: bool, now_ms: BootTime) {
        self.failures_ms.retain(|fell_ms| fell_ms.plus_ms(FLAP_WINDOW.as_millis() as u64) > now_ms);
        if is_up != self.is_up {
            self.is_up = is_up;
            self.since_ms = now_ms;
            self.failures_ms.extend((!is_up).then_some(now_ms));
        }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.is_up
    }

    /// Returns whether the node has been up long enough to get replicas. A node that went down often has to
    /// stay up for longer.
    pub(crate) fn is_settled(&self, now_ms: BootTime) -> bool {
        // The exponent is capped so that the power cannot overflow.
        let often = self.failures_ms.len().saturating_sub(1).min(8) as u32;
        let settled_after = (SETTLED_AFTER * 4_u32.pow(often)).min(SETTLED_AFTER_MAX);
        self.is_up && now_ms.ms_since(self.since_ms) >= settled_after.as_millis() as u64
    }

    /// Returns the time since the node came up or went down.
    pub(crate) fn steady_ms(&self, now_ms: BootTime) -> u64 {
        now_ms.ms_since(self.since_ms)
    }

    pub(crate) fn is_lost(&self, now_ms: BootTime, replace_after_ms: u64) -> bool {
        !self.is_up && now_ms.ms_since(self.since_ms) >= replace_after_ms
    }
}
