//! Decides which replicas and leaderships move, so that a cluster heals and stays balanced. Pure: what is known
//! comes in, and moves come out.
//!
//! Replicas move one at a time, by the first of these rules that applies:
//! 1. A group gets another replica if too few are on nodes that stay.
//! 2. A group with too many replicas gives one up.
//! 3. A group whose replicas share a zone gets one in a zone of its own.
//! 4. A node with little to hold gets a replica of a group that a node with much has.
//!
//! Rules 3 and 4 only add a replica, and rule 2 then takes the one that is needed least. Each such pair spreads a
//! group over more zones, or makes the nodes more equal. So the moves come to an end.
//!
//! What a group adds to a node is counted in hundredths of an empty group: [`EMPTY`], and as much again for a group of average
//! size, or for the leader of one that is asked as much as the average. So nodes have about as many replicas and
//! leaderships as each other, unless some groups are much larger or busier.

pub(crate) mod load_stats;
mod rebalance;
mod meta_voters;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quorate_base::{GroupId, NodeId};

pub(crate) use self::meta_voters::{MetaGroup, VoteChange};
use quorate_common::limits::{BUSY_OPERATIONS, FALLS_REMEMBERED, LARGE_BYTES, LEADERS_MOVED_MAX, PLANNED_MOVES_MAX, SETTLED_AFTER, SETTLED_AFTER_MAX};

/// What an empty group costs a node, which keeps a log of it and hears heartbeats. Moves that gain less are not made: sizes and
/// loads change all the time.
const EMPTY: u64 = 100;

/// How far a node can be relied on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeTrust {
    /// The node has been up for a while and has room.
    Steady,
    /// The node is down, came back a moment ago, or has no room. It gets nothing, and keeps what it has.
    Unsure,
    /// Others replace the node: it has been down for long, or it is being emptied.
    Lost,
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
    /// The leader, or `None` if it is not known.
    pub(crate) leader: Option<NodeId>,
    pub(crate) load: GroupLoad,
    /// Whether its replicas cannot change now. The rules pass it over, so that it holds up no other group.
    pub(crate) is_stuck: bool,
}

/// How much a group takes, as far as it is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct GroupLoad {
    /// The reads and writes of a period of the node's history.
    pub(crate) operations: u64,
    /// The bytes of its map.
    pub(crate) bytes: u64,
}

/// Where everything is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Placement {
    /// The number of replicas that each group should have.
    pub(crate) replication: usize,
    pub(crate) nodes: BTreeMap<NodeId, PlacedNode>,
    pub(crate) groups: BTreeMap<GroupId, PlacedGroup>,
}

/// What a move does with its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MoveKind {
    /// The node gets a replica of the group.
    AddReplica,
    /// The node gives up its replica.
    RemoveReplica,
    /// The node becomes the leader.
    Lead,
}

/// A move, and why it is made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Move {
    pub(crate) kind: MoveKind,
    pub(crate) group: GroupId,
    pub(crate) node: NodeId,
    pub(crate) reason: String,
}

/// What a rule wants for a group: what happens to which node, and why.
type Advice = (MoveKind, NodeId, String);

impl MoveKind {
    /// Returns the name that users see.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::AddReplica => "add-replica",
            Self::RemoveReplica => "remove-replica",
            Self::Lead => "lead",
        }
    }
}

impl Placement {
    /// Returns the next change of replicas, or `None` if all is well or nothing can be done.
    pub(crate) fn replica_move(&self) -> Option<Move> {
        self.repair().or_else(|| self.first(Self::use_another_zone)).or_else(|| self.even_out())
    }

    /// Returns the next change that gives a group the right number of replicas: rules 1 and 2.
    pub(crate) fn repair(&self) -> Option<Move> {
        self.first(Self::refill).or_else(|| self.first(Self::shrink))
    }

    /// Returns the moves that come if nothing else happens: of at most [`PLANNED_MOVES_MAX`] replicas, and then of leaderships.
    pub(crate) fn plan(mut self) -> Vec<Move> {
        let next = || self.replica_move().inspect(|next| self.make(next));
        let mut moves: Vec<Move> = std::iter::from_fn(next).take(PLANNED_MOVES_MAX).collect();
        moves.extend(self.leader_moves());
        moves
    }

    /// Takes a move as made. Who follows a leader that goes is not known.
    fn make(&mut self, next: &Move) {
        let Some(group) = self.groups.get_mut(&next.group) else { return };
        match next.kind {
            MoveKind::AddReplica => group.voters.extend([next.node]),
            MoveKind::RemoveReplica => group.voters.retain(|&voter| voter != next.node),
            MoveKind::Lead => group.leader = Some(next.node),
        }
        group.leader = group.leader.filter(|leader| group.voters.contains(leader));
    }

    fn first(&self, rule: fn(&Self, &PlacedGroup) -> Option<Advice>) -> Option<Move> {
        self.groups.iter().filter(|(_, group)| !group.is_stuck).find_map(|(&id, group)| {
            let (kind, node, reason) = rule(self, group)?;
            Some(Move { kind, group: id, node, reason })
        })
    }

    /// Returns the node on which a new group begins: the one that holds least.
    pub(crate) fn node_for_new_group(&self) -> Option<NodeId> {
        self.best_new(&BTreeSet::new(), &BTreeSet::new())
    }

    /// Returns the node that should get another replica of a group, or `None` if the group has as many as it needs or
    /// there is no such node.
    pub(crate) fn missing_replica(&self, group: GroupId) -> Option<NodeId> {
        let (_, node, _) = self.refill(self.groups.get(&group)?)?;
        Some(node)
    }

    fn trust(&self, node: NodeId) -> NodeTrust {
        // A node that left the cluster does not come back.
        self.nodes.get(&node).map_or(NodeTrust::Lost, |node| node.trust)
    }

    fn is_steady(&self, node: NodeId) -> bool {
        self.trust(node) == NodeTrust::Steady
    }

    /// Returns what each group adds to a node that holds it: [`EMPTY`] and its size, compared with the average.
    fn weights(&self, size: fn(&GroupLoad) -> u64, average_min: u64) -> BTreeMap<GroupId, u64> {
        let sum: u64 = self.groups.values().map(|group| size(&group.load)).sum();
        let average = (sum / self.groups.len().max(1) as u64).max(average_min);
        let weight = |group: &PlacedGroup| EMPTY + EMPTY * size(&group.load) / average;
        self.groups.iter().map(|(&id, group)| (id, weight(group))).collect()
    }

    /// Returns how much each node holds: the weights of its replicas.
    fn held(&self, weights: &BTreeMap<GroupId, u64>) -> BTreeMap<NodeId, u64> {
        let mut held: BTreeMap<NodeId, u64> = self.nodes.keys().map(|&node| (node, 0)).collect();
        for (id, group) in &self.groups {
            group.voters.iter().for_each(|&node| *held.entry(node).or_default() += weights[id]);
        }
        held
    }

    fn sizes(&self) -> BTreeMap<GroupId, u64> {
        self.weights(|load| load.bytes, LARGE_BYTES)
    }

    /// Returns the number of different zones that these nodes are in.
    fn zones(&self, nodes: impl Iterator<Item = NodeId>) -> usize {
        nodes.filter_map(|node| Some(&self.nodes.get(&node)?.zone)).collect::<BTreeSet<_>>().len()
    }

    fn refill(&self, group: &PlacedGroup) -> Option<Advice> {
        let working: BTreeSet<_> =
            group.voters.iter().copied().filter(|&node| self.trust(node) != NodeTrust::Lost).collect();
        if working.len() >= self.replication {
            return None;
        }
        let reason = format!("{} of the {} replicas are on nodes that stay", working.len(), self.replication);
        Some((MoveKind::AddReplica, self.best_new(&group.voters, &working)?, reason))
    }

    /// Returns the node that should get a replica: one in a zone where the `working` replicas are not, if there is
    /// any, and of these the one that holds least.
    fn best_new(&self, voters: &BTreeSet<NodeId>, working: &BTreeSet<NodeId>) -> Option<NodeId> {
        let free = self.nodes.keys().copied().filter(|&node| self.is_steady(node) && !voters.contains(&node));
        let zones = |node| self.zones(working.iter().copied().chain([node]));
        let held = self.held(&self.sizes());
        free.min_by_key(|&node| (Reverse(zones(node)), held[&node]))
    }

    fn shrink(&self, group: &PlacedGroup) -> Option<Advice> {
        let voters = || group.voters.iter().copied();
        if voters().len() <= self.replication {
            return None;
        }
        if let Some(lost) = voters().find(|&node| self.trust(node) == NodeTrust::Lost) {
            let reason = "the node is lost or being emptied, and another one has taken its place";
            return Some((MoveKind::RemoveReplica, lost, reason.to_owned()));
        }
        // While a node may be down, no other gives up a replica.
        if !voters().all(|node| self.is_steady(node)) {
            return None;
        }
        let zones_without = |gone| self.zones(voters().filter(move |&node| node != gone));
        let held = self.held(&self.sizes());
        let needed_least =
            voters().max_by_key(|&node| (zones_without(node), held[&node], group.leader != Some(node)))?;
        let reason = format!("the group has {} replicas and needs {}", voters().len(), self.replication);
        Some((MoveKind::RemoveReplica, needed_least, reason))
    }

    /// Returns whether a group is as it should be, so that a replica can move.
    fn is_whole(&self, group: &PlacedGroup) -> bool {
        let are_steady = || group.voters.iter().all(|&node| self.is_steady(node));
        !group.is_stuck && group.voters.len() == self.replication && are_steady()
    }

    fn use_another_zone(&self, group: &PlacedGroup) -> Option<Advice> {
        let zones = self.zones(group.voters.iter().copied());
        let steady = self.nodes.keys().copied().filter(|&node| self.is_steady(node));
        if !self.is_whole(group) || zones == group.voters.len() || zones == self.zones(steady) {
            return None;
        }
        let reason = "replicas of the group share a zone".to_owned();
        Some((MoveKind::AddReplica, self.best_new(&group.voters, &group.voters)?, reason))
    }

    fn even_out(&self) -> Option<Move> {
        let weights = self.sizes();
        let held = self.held(&weights);
        let most = held.values().copied().max()?;
        let mut free: Vec<NodeId> = self.nodes.keys().copied().filter(|&node| self.is_steady(node)).collect();
        free.retain(|node| held[node] + 2 * EMPTY <= most);
        free.sort_by_key(|node| held[node]);
        free.into_iter().find_map(|node| {
            let whole = self.groups.iter().filter(|(_, of)| self.is_whole(of) && !of.voters.contains(&node));
            let moves = whole.flat_map(|(&group, of)| of.voters.iter().map(move |&from| (group, of, from)));
            let better = moves.filter(|(group, of, from)| {
                let after = of.voters.iter().copied().filter(|voter| voter != from).chain([node]);
                is_more_even(held[from], held[&node], weights[group])
                    && self.zones(after) >= self.zones(of.voters.iter().copied())
            });
            let evenness = |group: &GroupId, from: &NodeId| evenness(held[from], held[&node], weights[group]);
            let (group, _, from) =
                better.max_by_key(|(group, _, from)| (held[from], evenness(group, from), Reverse(*group)))?;
            let reason =
                format!("node {from} holds {}, this node {}", shares(held[&from]), shares(held[&node]));
            Some(Move { kind: MoveKind::AddReplica, group, node, reason })
        })
    }

    /// Returns moves of leaderships after which steady nodes lead about as much as each other, as far as their
    /// replicas allow. At most [`LEADERS_MOVED_MAX`] at a time.
    pub(crate) fn leader_moves(&self) -> Vec<Move> {
        let mut leaders: BTreeMap<GroupId, NodeId> =
            self.groups.iter().filter_map(|(&id, group)| Some((id, group.leader?))).collect();
        let weights = self.weights(|load| load.operations, BUSY_OPERATIONS);
        let mut led: BTreeMap<NodeId, u64> = BTreeMap::new();
        leaders.iter().for_each(|(group, leader)| *led.entry(*leader).or_default() += weights[group]);
        let mut moves = Vec::new();
        while moves.len() < LEADERS_MOVED_MAX {
            let leads = |node: NodeId| led.get(&node).copied().unwrap_or(0);
            let heirs = leaders.iter().flat_map(|(&group, &from)| {
                let voters = self.groups[&group].voters.iter();
                voters.filter(|&&node| self.is_steady(node)).map(move |&to| (group, from, to))
            });
            let better = heirs
                .clone()
                .filter(|&(group, from, to)| is_more_even(leads(from), leads(to), weights[&group]));
            let best = better.max_by_key(|&(group, from, to)| {
                let evenness = evenness(leads(from), leads(to), weights[&group]);
                (leads(from) - leads(to), evenness, Reverse(group))
            });
            let direct = best.map(|(group, from, to)| ((group, from, to), from));
            let next = direct.or_else(|| make_way(&heirs.collect::<Vec<_>>(), leads, &weights));
            let Some(((group, from, to), busy)) = next else { break };
            let reason =
                format!("node {busy} leads {}, node {to} {}", shares(leads(busy)), shares(leads(to)));
            moves.push(Move { kind: MoveKind::Lead, group, node: to, reason });
            leaders.insert(group, to);
            *led.entry(from).or_default() -= weights[&group];
            *led.entry(to).or_default() += weights[&group];
        }
        moves
    }
}

/// A group, its leader, and a voter that could take over.
type Handover = (GroupId, NodeId, NodeId);

/// Returns a handover that gains nothing by itself, but lets a busy node hand over next. Also returns that node. So leaderships get
/// to a node that shares no group with it.
fn make_way(
    handovers: &[Handover],
    leads: impl Fn(NodeId) -> u64,
    weights: &BTreeMap<GroupId, u64>,
) -> Option<(Handover, NodeId)> {
    // For each node, the busiest one that could hand a group to it, and that group's weight.
    let mut givers: BTreeMap<NodeId, (u64, NodeId, u64)> = BTreeMap::new();
    for &(group, from, to) in handovers.iter().filter(|(_, from, to)| from != to) {
        let giver = givers.entry(to).or_default();
        *giver = (*giver).max((leads(from), from, weights[&group]));
    }
    handovers.iter().filter(|(_, from, to)| from != to).find_map(|&(group, from, to)| {
        let (&(most, busy, next_weight), weight) = (givers.get(&from)?, weights[&group]);
        let helps =
            is_more_even(most, leads(to), weight) && is_more_even(most, leads(from) - weight, next_weight);
        helps.then_some(((group, from, to), busy))
    })
}

/// Returns whether two nodes become clearly more equal when a group of this weight goes from one to the other.
fn is_more_even(from: u64, to: u64, weight: u64) -> bool {
    to + weight + EMPTY <= from
}

/// Writes a sum of weights for people.
fn shares(weights: u64) -> String {
    format!("{:.1} shares", weights as f64 / EMPTY as f64)
}

/// Returns how equal two nodes are after that: the larger, the better.
fn evenness(from: u64, to: u64, weight: u64) -> Reverse<u64> {
    Reverse((from - weight).abs_diff(to + weight))
}

/// What is remembered of a node: since when it has been up or down, and when it went down before. All times are
/// milliseconds of one clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Uptime {
    is_up: bool,
    since_ms: u64,
    falls_ms: Vec<u64>,
}

impl Uptime {
    pub(crate) fn new(is_up: bool, now_ms: u64) -> Self {
        Self { is_up, since_ms: now_ms, falls_ms: Vec::new() }
    }

    /// Notes whether the node is up.
    pub(crate) fn note(&mut self, is_up: bool, now_ms: u64) {
        self.falls_ms.retain(|fell_ms| fell_ms + (FALLS_REMEMBERED.as_millis() as u64) > now_ms);
        if is_up != self.is_up {
            (self.is_up, self.since_ms) = (is_up, now_ms);
            self.falls_ms.extend((!is_up).then_some(now_ms));
        }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.is_up
    }

    /// Returns whether the node has been up for long enough. A node that went down often has to stay up for longer.
    pub(crate) fn is_settled(&self, now_ms: u64) -> bool {
        let often = self.falls_ms.len().saturating_sub(1).min(8) as u32;
        let settled_after = (SETTLED_AFTER * 4_u32.pow(often)).min(SETTLED_AFTER_MAX);
        self.is_up && now_ms.saturating_sub(self.since_ms) >= settled_after.as_millis() as u64
    }

    /// Returns whether the node has been down for at least `replace_after_ms`.
    pub(crate) fn is_lost(&self, now_ms: u64, replace_after_ms: u64) -> bool {
        !self.is_up && now_ms.saturating_sub(self.since_ms) >= replace_after_ms
    }
}
