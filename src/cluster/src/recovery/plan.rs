//! Derives the plan for the recovery from a lost quorum, from the reports of all surviving nodes. For each
//! group without a quorum, the plan chooses the replica whose data survives, and the new voters.
//!
//! The plan depends only on the reports, so every survivor derives the same plan.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};
use quorate_api::health::named;
use quorate_group::LogFloor;
use quorate_node::metadata::META_GROUP;
use quorate_node::storage::{Addresses, PendingRecovery};
use quorate_primitives::time::UnixTime;
use quorate_primitives::{GroupId, NodeId, mutant};
use quorate_state::command::SkipVersions;
use quorate_state::map::{SlotSet, SlotSpan};
use serde::Serialize;

use super::report::{ClusterReport, ReplicaReport, SurvivorReport};
use super::settlement::{OpenStates, TxnName, commits, unowned_slots};
use crate::limits::UNKNOWN_SKIPS_MAX;

/// What a recovery changes, and what may be lost.
#[derive(Debug, Clone, Serialize)]
pub struct RecoveryPlan {
    /// The new id of the cluster. Only nodes that have applied this same plan accept each other.
    pub cluster_id: String,
    /// The survivors that had two data directories. They supply their logs, but count towards no quorum,
    /// because the directory that is kept may lack what the other has acknowledged.
    pub duplicated_nodes: BTreeSet<NodeId>,
    /// The groups that have a quorum among the survivors.
    pub intact_groups: Vec<GroupId>,
    /// The groups that have no quorum among the survivors, each with its plan.
    pub recovered_groups: BTreeMap<GroupId, GroupPlan>,
    /// The known transactions and slot migrations whose outcome may differ from the one that their clients
    /// saw.
    pub in_doubt: Vec<TxnInDoubt>,
    /// The slots that no surviving replica owns, as ranges. Their keys are lost, except for those that an
    /// unfinished migration has copied.
    pub unowned_slots: Vec<SlotSpan>,
    /// The record that each survivor stores until the recovery has finished.
    #[serde(skip)]
    pub(super) recovery: PendingRecovery,
    /// The peer addresses of the survivors.
    #[serde(skip)]
    pub(super) peers: Addresses,
    #[serde(skip)]
    pub(super) reports: Reports,
}

/// The recovery of one group.
#[derive(Debug, Clone, Serialize)]
pub struct GroupPlan {
    /// The node whose replica becomes the group's state.
    pub source: NodeId,
    /// The last index of that replica's log. `None` if no replica has survived, so that the group restarts
    /// empty.
    pub last_index: Option<u64>,
    /// When its last commands were proposed, if that is known.
    pub written_ms: Option<UnixTime>,
    /// The slots that continue from a surviving copy and lose the group's later writes, as ranges.
    pub rolled_back_slots: Vec<SlotSpan>,
    /// The new voters.
    pub voters: BTreeSet<NodeId>,
    /// The nodes whose replicas do not load and are deleted, each with the reason.
    pub deleted: BTreeMap<NodeId, String>,
    /// The term in which the source writes the new members. It exceeds every term that a survivor has seen.
    #[serde(skip)]
    pub(super) term: u64,
}

/// A transaction with a participant that has lost the end of its log.
#[derive(Debug, Clone, Serialize)]
pub struct TxnInDoubt {
    /// The id, in hexadecimal.
    pub id: String,
    /// Whether the recovery commits it in the groups that have prepared it.
    pub commits: bool,
    /// The recovered participants that have no trace of it. If it commits, its writes there may be missing.
    pub missing_in: Vec<GroupId>,
    /// The keys that it has locked in the surviving replicas, as `NAMESPACE/KEY`.
    pub keys: Vec<String>,
}

pub(super) type Reports = BTreeMap<NodeId, SurvivorReport>;

impl RecoveryPlan {
    /// Plans the recovery of a cluster in which each node either has a report or is among `lost_nodes`.
    ///
    /// # Errors
    /// If that is not so, if no report has the cluster metadata, or if every group has a quorum.
    pub fn new(reports: Vec<SurvivorReport>, lost_nodes: &BTreeSet<NodeId>) -> anyhow::Result<Self> {
        let reports = by_node(reports)?;
        let cluster =
            most_advanced(&reports, META_GROUP).and_then(|(node, _)| reports[&node].cluster.clone());
        let cluster = cluster
            .context("no survivor can read the cluster metadata; restore a backup into a new cluster")?;
        let mut recovery = continue_attempts(&reports);
        recovery.lost_nodes.extend(lost_nodes);
        let mut groups = cluster.groups.clone();
        // The surviving metadata may be older than a group.
        groups.extend(reports.values().flat_map(|report| report.replicas.keys()));
        groups.retain(|group| !cluster.removed_groups.contains(group));
        check_nodes(&reports, &cluster, &groups, &recovery.lost_nodes)?;

        let (intact_groups, lost_groups): (Vec<GroupId>, Vec<GroupId>) =
            groups.iter().partition(|&&group| has_quorum(&reports, group, &recovery.duplicated_nodes));
        recovery.recovered_groups.extend(&lost_groups);
        ensure!(!recovery.recovered_groups.is_empty(), why_needless(&recovery.duplicated_nodes));

        let mut states = OpenStates::new();
        for &group in groups.iter().filter(|&&group| group != META_GROUP) {
            let state =
                most_advanced(&reports, group).map(|(_, replica)| replica.state.clone()).unwrap_or_default();
            recovery.versions.entry(group).or_insert(state.version);
            states.insert(group, state);
        }
        recovery.version_floor = version_floor(&reports, cluster.version_floor);

        // The metadata may have the address of a duplicated node's other directory.
        let mut peers = Addresses::new();
        for (node, in_metadata) in cluster.peers {
            if let Some(report) = reports.get(&node) {
                peers.insert(node, report.address.clone().unwrap_or(in_metadata));
            }
        }

        Ok(Self {
            duplicated_nodes: recovery.duplicated_nodes.clone(),
            cluster_id: format!("{:032x}", reports.values().fold(0, |id, report| id ^ report.nonce)),
            intact_groups,
            recovered_groups: lost_groups
                .into_iter()
                .map(|group| {
                    let slots = rolled_back_slots(&states, group, &recovery.recovered_groups);
                    (group, plan_group(&reports, group, &slots))
                })
                .collect(),
            in_doubt: in_doubt(&reports, &states, &recovery.recovered_groups),
            unowned_slots: unowned_slots(&states).spans(),
            recovery,
            peers,
            reports,
        })
    }

    /// Returns the nodes that must apply this plan.
    pub fn survivors(&self) -> Vec<NodeId> {
        self.reports.keys().copied().collect()
    }

    /// Returns the log floors that keep a survivor from electing a replica that lacks entries. Only a
    /// duplicated node needs any. Its vote does not count in this plan, but Raft counts it.
    pub(super) fn floors(&self, node: NodeId) -> BTreeMap<GroupId, LogFloor> {
        let mut floors = BTreeMap::new();
        if !self.duplicated_nodes.contains(&node) {
            return floors;
        }

        for &group in self.intact_groups.iter().chain(self.recovered_groups.keys()) {
            let Some((_, best)) = most_advanced(&self.reports, group) else { continue };
            let is_voter = replicas(&self.reports, group)
                .any(|(_, replica)| replica.voters.iter().any(|voters| voters.contains(&node)));

            let floor = match self.recovered_groups.get(&group) {
                _ if !is_voter => continue,
                None => best.last,
                Some(change) if change.source == node => continue,
                // This is the entry with which the source sets the new members.
                Some(change) => {
                    LogFloor { term: change.term, node: change.source, index: best.last.index + 1 }
                }
            };
            floors.insert(group, floor);
        }
        floors
    }
}

/// Explains what to do instead of a recovery, if every group has a quorum.
fn why_needless(duplicated_nodes: &BTreeSet<NodeId>) -> String {
    if duplicated_nodes.is_empty() {
        return "every group has a quorum among these nodes; start them, and run `quorate node remove` for each \
                lost node"
            .to_owned();
    }

    let refused = named("node", &Vec::from_iter(duplicated_nodes));
    format!(
        "every group has a quorum without {refused}, which cannot start; start the other nodes, and run `quorate \
         node remove` for {refused} and for each lost node"
    )
}

fn by_node(reports: Vec<SurvivorReport>) -> anyhow::Result<Reports> {
    let mut by_node = Reports::new();
    let mut common_ids = reports.first().map(cluster_ids).unwrap_or_default();
    for report in reports {
        let node = report.node;
        common_ids = &common_ids & &cluster_ids(&report);
        ensure!(
            !common_ids.is_empty(),
            "node {node} belongs to another cluster, {}; omit its report",
            report.cluster_id
        );
        ensure!(
            by_node.insert(node, report).is_none(),
            "there are two reports of node {node}; pass only that of the data directory which has served clients \
             last, and keep the other directory stopped"
        );
    }
    Ok(by_node)
}

fn cluster_ids(report: &SurvivorReport) -> BTreeSet<String> {
    let earlier = report.recovery.iter().flat_map(|recovery| &recovery.earlier_ids);
    earlier.chain([&report.cluster_id]).cloned().collect()
}

/// Merges the records of earlier recoveries that did not finish. A group that such an attempt has changed
/// has a quorum now, but still lacks entries, so it must still count as recovered.
fn continue_attempts(reports: &Reports) -> PendingRecovery {
    let mut merged = PendingRecovery::default();
    for report in reports.values() {
        merged.survivors.insert(report.node);
        merged.earlier_ids.extend(cluster_ids(report));
        merged.duplicated_nodes.extend(&report.duplicated_nodes);
        if let Some(earlier) = &report.recovery {
            merged.duplicated_nodes.extend(&earlier.duplicated_nodes);
            merged.lost_nodes.extend(&earlier.lost_nodes);
            merged.recovered_groups.extend(&earlier.recovered_groups);
            merged.versions.extend(&earlier.versions);
        }
    }

    merged.duplicated_nodes.retain(|node| reports.contains_key(node));
    merged
}

/// Checks that every node either has a report or is declared lost, and not both. The operator must account
/// for every node, because a forgotten report would lose data.
fn check_nodes(
    reports: &Reports,
    cluster: &ClusterReport,
    groups: &BTreeSet<GroupId>,
    lost_nodes: &BTreeSet<NodeId>,
) -> anyhow::Result<()> {
    for node in reports.keys() {
        ensure!(
            !lost_nodes.contains(node),
            "node {node} has a report, but is declared lost; correct --lost-nodes, and if an earlier attempt has \
             declared it lost, first restore the copies of all data directories"
        );
        ensure!(
            cluster.peers.contains_key(node),
            "node {node} is not in the surviving cluster metadata; omit its report"
        );
    }
    let mut nodes: BTreeSet<NodeId> = cluster.peers.keys().copied().collect();
    for (_, replica) in groups.iter().filter_map(|&group| most_advanced(reports, group)) {
        nodes.extend(replica.voters.iter().flatten().filter(|node| !cluster.removed_nodes.contains(node)));
    }
    let missing: Vec<_> = nodes.difference(lost_nodes).filter(|node| !reports.contains_key(node)).collect();
    ensure!(
        missing.is_empty(),
        "there is no report of {}; pass the report of each survivor, and name the other nodes in --lost-nodes",
        named("node", &missing)
    );
    Ok(())
}

fn replicas(reports: &Reports, group: GroupId) -> impl Iterator<Item = (NodeId, &ReplicaReport)> {
    reports.values().filter_map(move |report| Some((report.node, report.replicas.get(&group)?)))
}

/// Returns the surviving replica of a group with the most up-to-date log. By Raft's order of logs, it has
/// every committed entry that any survivor has.
fn most_advanced(reports: &Reports, group: GroupId) -> Option<(NodeId, &ReplicaReport)> {
    mutant!(RecoverFromLaggard => return replicas(reports, group).min_by_key(|(_, replica)| replica.last));
    replicas(reports, group).max_by_key(|(node, replica)| (replica.last, Reverse(*node)))
}

/// Returns whether a survivor can win an election without the duplicated nodes. Each replica is tried as the
/// candidate, because the replicas know different voters during a membership change.
fn has_quorum(reports: &Reports, group: GroupId, duplicated_nodes: &BTreeSet<NodeId>) -> bool {
    replicas(reports, group).any(|(node, candidate)| {
        let supporters = &supporters(reports, group, candidate) - duplicated_nodes;
        supporters.contains(&node)
            && candidate
                .voters
                .iter()
                .all(|voters| 2 * voters.intersection(&supporters).count() > voters.len())
    })
}

/// Returns the surviving voters that would vote for a candidate. A replica that may have lost entries in a
/// power loss votes only if all voters respond, and so only if all have survived.
fn supporters(reports: &Reports, group: GroupId, candidate: &ReplicaReport) -> BTreeSet<NodeId> {
    let voters: BTreeSet<NodeId> = candidate.voters.iter().flatten().copied().collect();
    let all_survive = voters.iter().all(|voter| reports.contains_key(voter));
    let mut supporters = BTreeSet::new();
    for (node, replica) in replicas(reports, group) {
        let votes = voters.contains(&node) && !replica.abstains && (all_survive || !replica.has_lost_power);
        if votes && replica.last <= candidate.last {
            supporters.insert(node);
        }
    }
    supporters
}

/// Returns the slots that have a surviving copy, and that a recovered group may have written in its lost
/// entries.
fn rolled_back_slots(states: &OpenStates, group: GroupId, recovered: &BTreeSet<GroupId>) -> SlotSet {
    let mut slots = states.get(&group).map(|state| state.owned.clone()).unwrap_or_default();
    for (&source, state) in states {
        for (id, released) in &state.released {
            let is_destination = state.prepared.get(id).is_some_and(|groups| groups.contains(&group));
            if source == group || is_destination {
                slots = slots.union(released);
            }
        }
    }
    // A slot that has since migrated to an intact group has all its writes.
    let intact = states.iter().filter(|(other, _)| !recovered.contains(other));
    intact.fold(slots, |slots, (_, state)| slots.without(&state.owned))
}

fn plan_group(reports: &Reports, group: GroupId, rolled_back: &SlotSet) -> GroupPlan {
    let (source, replica) = most_advanced(reports, group).unzip();
    // A group without a surviving replica restarts empty. Such groups are spread over the survivors.
    let source = source.or_else(|| reports.keys().copied().cycle().nth(group as usize)).unwrap_or_default();
    let mut voters = replica.map(|replica| supporters(reports, group, replica)).unwrap_or_default();
    voters.insert(source);
    let mut term = replica.map_or(0, |replica| replica.last.term);
    let mut deleted = BTreeMap::new();
    for report in reports.values() {
        term = term.max(report.terms.get(&group).copied().unwrap_or(0));
        deleted.extend(report.unreadable.get(&group).map(|reason| (report.node, reason.clone())));
    }
    GroupPlan {
        source,
        last_index: replica.map(|replica| replica.last.index),
        written_ms: replica.and_then(|replica| replica.written_ms),
        rolled_back_slots: rolled_back.spans(),
        voters,
        deleted,
        term: term + 1,
    }
}

/// Returns a key version above any that the lost entries may have used, so that no version is reused. All
/// groups count: a slot migration raises the version of its destination, so a lost entry may continue from
/// the version of any group. A group also skips a range of versions after a power loss, and the lost
/// entries may contain such skips, so the result allows for `UNKNOWN_SKIPS_MAX` of them.
fn version_floor(reports: &Reports, previous_floor: u64) -> u64 {
    let replicas = reports.values().flat_map(|report| report.replicas.values());
    let mut floor = replicas.map(|replica| replica.state.version).fold(previous_floor, u64::max);
    for _ in 0..=UNKNOWN_SKIPS_MAX {
        floor = SkipVersions::after(floor);
    }
    floor
}

/// Returns the transactions with a participant that is recovered or unknown, except those that have a
/// commit record and a trace in every such participant.
fn in_doubt(reports: &Reports, states: &OpenStates, recovered: &BTreeSet<GroupId>) -> Vec<TxnInDoubt> {
    let known: BTreeMap<&TxnName, &Vec<GroupId>> =
        states.values().flat_map(|state| state.committed.iter().chain(&state.prepared)).collect();

    let mut in_doubt = Vec::new();
    for (&id, participants) in known {
        let has_trace = |group: &GroupId| {
            states
                .get(group)
                .is_some_and(|state| state.prepared.contains_key(&id) || state.committed.contains_key(&id))
        };
        let affected = || {
            participants
                .iter()
                .copied()
                .filter(|group| recovered.contains(group) || !states.contains_key(group))
        };

        let missing_in: Vec<GroupId> = affected().filter(|group| !has_trace(group)).collect();
        let has_record = states.values().any(|state| state.committed.contains_key(&id));
        if affected().next().is_none() || has_record && missing_in.is_empty() {
            continue;
        }

        let mut keys = Vec::new();
        for (_, replica) in participants.iter().filter_map(|&group| most_advanced(reports, group)) {
            keys.extend(replica.locked_keys.get(&id).into_iter().flatten().cloned());
        }
        in_doubt.push(TxnInDoubt {
            id: id.into(),
            commits: commits(states, id, participants),
            missing_in,
            keys,
        });
    }
    in_doubt
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recovery::settlement::OpenState;

    /// Returns a replica whose log ends at this term and index. Two sets of voters are a joint
    /// configuration.
    fn replica(term: u64, index: u64, voters: &[&[NodeId]]) -> ReplicaReport {
        ReplicaReport {
            last: LogFloor { term, node: 1, index },
            written_ms: None,
            voters: voters.iter().map(|set| set.iter().copied().collect()).collect(),
            abstains: false,
            has_lost_power: false,
            state: OpenState::default(),
            locked_keys: BTreeMap::new(),
        }
    }

    /// Returns the node from which group 1 is recovered if only nodes 1 and 2 survive, or `None` if it is
    /// intact.
    fn source(survivors: [ReplicaReport; 2]) -> Option<NodeId> {
        let report = |(node, replica)| SurvivorReport {
            node,
            replicas: BTreeMap::from([(1, replica)]),
            ..Default::default()
        };
        let reports = by_node((1..).zip(survivors).map(report).collect()).unwrap();
        (!has_quorum(&reports, 1, &BTreeSet::new())).then(|| plan_group(&reports, 1, &SlotSet::none()).source)
    }

    #[test]
    fn group_is_recovered_only_if_no_survivor_can_be_elected() {
        let old = || replica(1, 9, &[&[1, 2, 3]]);
        assert_eq!(source([old(), old()]), None);
        assert_eq!(
            source([old(), replica(1, 10, &[&[1, 2, 3], &[1, 2, 3, 4]])]),
            Some(2),
            "a joint configuration"
        );
        assert_eq!(source([old(), replica(1, 20, &[&[2, 3, 4]])]), Some(2), "node 1 has been removed");

        // A replica that may have lost entries in a power loss does not vote while a voter is missing.
        assert_eq!(source([old(), ReplicaReport { has_lost_power: true, ..old() }]), Some(1));
    }

    /// Group 1 is intact, group 2 has one outdated replica, and group 3 has none.
    #[test]
    fn plan_names_the_slots_that_lose_data() {
        let owning = |span: SlotSpan, voters: &[NodeId]| ReplicaReport {
            state: OpenState { owned: SlotSet::from_iter([span]), ..OpenState::default() },
            ..replica(1, 9, &[voters])
        };
        let report = SurvivorReport {
            node: 1,
            replicas: BTreeMap::from([
                (0, replica(1, 9, &[&[1]])),
                (1, owning((0, 99), &[1])),
                (2, owning((50, 199), &[1, 2])),
            ]),
            cluster: Some(ClusterReport {
                peers: [(1, String::new())].into(),
                groups: [1, 2, 3].into(),
                ..ClusterReport::default()
            }),
            ..SurvivorReport::default()
        };
        let plan = RecoveryPlan::new(vec![report], &[2].into()).unwrap();

        // The intact group keeps slots 50 to 99, which the outdated replica also claims.
        assert_eq!(plan.recovered_groups[&2].rolled_back_slots, [(100, 199)]);
        assert_eq!(plan.unowned_slots, [(200, 16383)]);
    }

    /// Plans for three survivors whose logs of group 0 end at these indexes. Only node 3 knows of the
    /// duplicated nodes. Group 1 has lost its quorum in any case.
    fn plan_with(duplicated_nodes: &[NodeId], ends: [u64; 3]) -> RecoveryPlan {
        let mut reports = Vec::new();
        for (node, end) in (1..).zip(ends) {
            reports.push(SurvivorReport {
                node,
                replicas: [(0, replica(1, end, &[&[1, 2, 3]])), (1, replica(1, 5, &[&[3, 4, 5]]))].into(),
                cluster: Some(ClusterReport {
                    peers: (1..=3).map(|node| (node, String::new())).collect(),
                    ..ClusterReport::default()
                }),
                ..SurvivorReport::default()
            });
        }

        reports[2].duplicated_nodes.extend(duplicated_nodes);
        RecoveryPlan::new(reports, &[4, 5].into()).unwrap()
    }

    #[test]
    fn duplicated_node_supplies_its_log_but_counts_towards_no_quorum() {
        let plan = plan_with(&[1, 2], [7, 9, 8]);
        let GroupPlan { source, voters, .. } = &plan.recovered_groups[&0];
        assert_eq!((*source, voters), (2, &[1, 2, 3].into()));

        // Nodes 1 and 3 are a majority of the old voters, so node 1 must vote only for the source's new
        // entry.
        assert_eq!(plan.floors(1), [(0, LogFloor { term: 2, node: 2, index: 10 })].into());
        assert!(plan.floors(2).is_empty() && plan.floors(3).is_empty());
    }

    #[test]
    fn duplicated_node_elects_no_lagging_replica_of_an_intact_group() {
        // Node 2 may have committed its last two entries with the other directory of node 1.
        let plan = plan_with(&[1], [7, 9, 7]);

        assert_eq!(plan.intact_groups, [0]);
        assert_eq!(plan.floors(1), [(0, LogFloor { term: 1, node: 1, index: 9 })].into());
    }

    #[test]
    fn later_term_is_more_advanced_than_a_longer_log() {
        let voters: &[&[NodeId]] = &[&[1, 2, 3, 4, 5]];
        assert_eq!(source([replica(1, 90, voters), replica(2, 50, voters)]), Some(2));
    }
}
