//! The health model, which `status`, `doctor`, the console, the metrics and the alerts share. It computes
//! the health of a group and of the cluster from their status reports, and does no I/O.
//!
//! A voter counts only if it is caught up: it responds, and has every entry that was applied two seconds
//! ago. A voter that is further behind does not keep its group writable when another one fails
//! (`docs/design/placement.md`).
//!
//! Group 0 is the meta group, which serves no keys.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};

use quorate_primitives::slot::SLOTS;
use quorate_primitives::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

use crate::types::{ClusterView, GroupView};

/// The health of a group or of the cluster. Its number is the value of `quorate_group_health`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum HealthState {
    /// Requests are served, with the configured redundancy.
    #[default]
    Available = 0,
    /// Requests are served, but redundancy is reduced or something else needs attention.
    Degraded = 1,
    /// Some keys cannot be written.
    Unavailable = 2,
    /// A value of another release, as the command line reads it. It cannot be serialized.
    #[serde(skip_serializing)]
    Unknown = 3,
}

impl HealthState {
    /// Returns the name that the API uses.
    pub fn name(self) -> &'static str {
        match self {
            Self::Available => "available",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
            Self::Unknown => "unknown",
        }
    }
}

/// How many more nodes or zones can fail, in the worst case, without the loss of a quorum.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FailureTolerance {
    /// The number of nodes that may fail at the same time.
    pub nodes: usize,
    /// The number of zones that may fail at the same time. Nodes without a zone count as one zone.
    pub zones: usize,
}

impl FailureTolerance {
    /// Returns the tolerance of a system that needs all of these parts, which is that of its weakest part.
    pub fn of_all(parts: impl IntoIterator<Item = Self>) -> Self {
        let least = |one: Self, other: Self| Self {
            nodes: one.nodes.min(other.nodes),
            zones: one.zones.min(other.zones),
        };
        parts.into_iter().reduce(least).unwrap_or_default()
    }

    /// Returns the tolerance of a set of voters, given the zone of each one that is caught up.
    fn of_voters<'a>(voters: usize, caught_up_zones: impl Iterator<Item = &'a str>) -> Self {
        let mut by_zone: BTreeMap<&str, usize> = BTreeMap::new();
        for zone in caught_up_zones {
            *by_zone.entry(zone).or_default() += 1;
        }
        let mut sizes: Vec<usize> = by_zone.into_values().collect();
        sizes.sort_unstable();
        let nodes = sizes.iter().sum::<usize>().saturating_sub(voters / 2 + 1);
        let mut failed = 0;
        let mut zones = 0;
        // In the worst case, the largest zones fail.
        for size in sizes.into_iter().rev() {
            failed += size;
            zones += usize::from(failed <= nodes);
        }
        Self { nodes, zones }
    }
}

impl Display for FailureTolerance {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let plural = |count| if count == 1 { "" } else { "s" };
        let Self { nodes, zones } = *self;
        write!(f, "{nodes} node failure{}, {zones} zone failure{}", plural(nodes), plural(zones))
    }
}

/// The health of one group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GroupHealth {
    /// Whether the group is available, degraded or unavailable.
    pub state: HealthState,
    /// Why the group is degraded or unavailable. Empty if it is available.
    pub reason: String,
    /// The voters that are caught up.
    pub caught_up: Vec<NodeId>,
    /// The voters that must not fail: without any one of them, the other caught-up voters are too few for a
    /// quorum.
    pub essential: Vec<NodeId>,
    /// The failures that the group tolerates now.
    pub failure_tolerance: FailureTolerance,
}

impl GroupHealth {
    /// Computes the health of a group from its leader's view. A group with fewer than `replication_factor`
    /// caught-up voters is degraded.
    pub fn of<'a>(view: &GroupView, replication_factor: usize, zone_of: impl Fn(NodeId) -> &'a str) -> Self {
        let voters = &view.summary.voters;
        let is_caught_up =
            |node: &NodeId| view.replicas.iter().any(|replica| replica.node == *node && replica.caught_up);
        let caught_up: Vec<NodeId> = voters.iter().copied().filter(is_caught_up).collect();

        // A joint configuration needs a majority of each of its sets.
        let sets = if view.joint.is_empty() { std::slice::from_ref(voters) } else { &view.joint };
        let has_quorum_without = |failed: Option<NodeId>| {
            let counts = |node: &&NodeId| Some(**node) != failed && caught_up.contains(node);
            sets.iter().all(|set| 2 * set.iter().filter(counts).count() > set.len())
        };

        let count =
            format!("{} of {} voters caught up", caught_up.len(), voters.len().max(replication_factor));
        if view.summary.leader.is_none() || !has_quorum_without(None) {
            let reason = view
                .summary
                .leader
                .map_or("no leader".to_owned(), |_| format!("{count}, which is no quorum"));
            return Self {
                state: HealthState::Unavailable,
                reason,
                essential: voters.clone(),
                caught_up,
                ..Self::default()
            };
        }

        let essential: Vec<NodeId> =
            caught_up.iter().copied().filter(|&node| !has_quorum_without(Some(node))).collect();

        let mut reasons = Vec::new();
        if caught_up.len() < voters.len().max(replication_factor) {
            reasons.push(count);
        }
        if !view.joint.is_empty() {
            reasons.push("a membership change is unfinished".to_owned());
        }
        if !reasons.is_empty() && !essential.is_empty() {
            reasons.push("one more failure stops writes".to_owned());
        }
        for replica in &view.replicas {
            if replica.transfer.is_some_and(|transfer| transfer.write_limit.is_some()) {
                reasons.push(format!("writes are slowed so that node {} can catch up", replica.node));
            }
        }

        let state = if reasons.is_empty() { HealthState::Available } else { HealthState::Degraded };
        let failure_tolerance = FailureTolerance::of_all(sets.iter().map(|set| {
            let working = set.iter().copied().filter(is_caught_up);
            FailureTolerance::of_voters(set.len(), working.map(&zone_of))
        }));
        Self { state, reason: reasons.join("; "), caught_up, essential, failure_tolerance }
    }
}

/// The health of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HealthView {
    /// Whether the cluster is available, degraded or unavailable. If only the meta group (which stores the
    /// cluster metadata) is unavailable, the cluster is degraded, because all keys are still served.
    pub state: HealthState,
    /// Why the cluster is degraded or unavailable. Empty if it is available.
    pub reasons: Vec<String>,
    /// The number of reachable nodes.
    pub nodes_up: u32,
    /// Groups with a leader.
    pub groups_ok: u32,
    /// Slots whose group is not unavailable.
    pub slots_served: u32,
    /// The failures that the meta group and every group with slots tolerate now.
    pub failure_tolerance: FailureTolerance,
}

impl HealthView {
    /// Computes the health of a cluster from its nodes and from the health of its groups. The cluster health
    /// that `cluster` already contains is ignored.
    pub fn of(cluster: &ClusterView) -> Self {
        let mut slots_served = 0;
        let mut tolerances = Vec::new();
        let mut by_reason: BTreeMap<&str, Vec<GroupId>> = BTreeMap::new();

        for group in &cluster.groups {
            let Some(health) = &group.health else { continue };
            if group.id == 0 || group.slots > 0 {
                tolerances.push(health.failure_tolerance);
            }
            if group.id != 0 && health.state != HealthState::Unavailable {
                slots_served += group.slots;
            }
            if health.state != HealthState::Available {
                by_reason.entry(&health.reason).or_default().push(group.id);
            }
        }

        let unserved = u32::from(SLOTS).saturating_sub(slots_served);
        let mut reasons = Vec::new();
        if unserved > 0 {
            reasons.push(format!("{unserved} of {SLOTS} slots are not served"));
        }
        reasons.extend(node_problems(cluster));
        reasons
            .extend(by_reason.iter().map(|(reason, groups)| format!("{}: {reason}", named("group", groups))));
        reasons.extend(cluster.consistency.mismatches.iter().map(ToString::to_string));

        let state = match (unserved, reasons.len()) {
            (1.., _) => HealthState::Unavailable,
            (0, 1..) => HealthState::Degraded,
            (0, 0) => HealthState::Available,
        };
        Self {
            state,
            reasons,
            nodes_up: cluster.nodes.iter().filter(|node| node.is_up()).count() as u32,
            groups_ok: cluster.groups.iter().filter(|group| group.leader.is_some()).count() as u32,
            slots_served,
            failure_tolerance: FailureTolerance::of_all(tolerances),
        }
    }
}

fn node_problems(cluster: &ClusterView) -> Vec<String> {
    let mut problems = Vec::new();
    for node in &cluster.nodes {
        let mut problem = |what: &str| problems.push(format!("node {} {what}", node.id));
        if !node.is_up() {
            problem("is down");
        }
        if node.disk_full.is_some() {
            problem("has a full disk");
        }
        if !node.diverged.is_empty() {
            problem(&format!("has acknowledged writes that {} lost", named("group", &node.diverged)));
        }
        if !cluster.leaders_missed_by(node).is_empty() {
            problem("does not reach every leader");
        }
    }
    if let links @ 1.. = cluster.impaired_links().len() {
        problems.push(format!("broken or slow links: {links}"));
    }
    problems
}

impl ClusterView {
    /// Returns the groups that are in this state.
    pub fn groups_in(&self, state: HealthState) -> Vec<GroupId> {
        let found = self
            .groups
            .iter()
            .filter(|group| group.health.as_ref().is_some_and(|health| health.state == state));
        found.map(|group| group.id).collect()
    }

    /// Returns the groups that would have no quorum of caught-up voters if `node` stopped now.
    pub fn groups_needing(&self, node: NodeId) -> Vec<GroupId> {
        let found = self
            .groups
            .iter()
            .filter(|group| group.health.as_ref().is_some_and(|health| health.essential.contains(&node)));
        found.map(|group| group.id).collect()
    }
}

/// Returns `node 4` or `nodes 4,5`.
pub fn named(noun: &str, ids: &[impl Display]) -> String {
    let ids: Vec<String> = ids.iter().map(ToString::to_string).collect();
    format!("{noun}{} {}", if ids.len() == 1 { "" } else { "s" }, ids.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tolerance_assumes_that_the_largest_zones_fail() {
        // Each case has the number of voters, the zone of each caught-up voter, and how many nodes and how
        // many zones may fail.
        for (voters, caught_up, nodes, zones) in [
            (1, "a", 0, 0),
            (3, "a b c", 1, 1),
            (3, "a a b", 1, 0),
            (3, "a b", 0, 0),
            (4, "a a b c", 1, 0),
            (5, "a a b b c", 2, 1),
            (5, "a a a b c", 2, 0),
            (5, "a b c d e", 2, 2),
            (5, "a b c d", 1, 1),
        ] {
            let tolerance = FailureTolerance::of_voters(voters, caught_up.split(' '));
            assert_eq!(tolerance, FailureTolerance { nodes, zones }, "{caught_up} of {voters}");
        }
    }
}
