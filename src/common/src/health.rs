//! The health model, which `status`, `doctor`, the console, the metrics and the alerts share. Pure.
//!
//! A voter counts only if it is caught up: it responds, and has every entry that was applied two seconds ago. A voter that is
//! further behind does not keep its group writable when another one fails (`docs/decisions/health.md`).

use std::collections::BTreeMap;
use std::fmt::Display;

use quorate_base::slot::SLOTS;
use quorate_base::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

use crate::api_types::{ClusterView, GroupView};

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
}

impl HealthState {
    /// Returns the name that the API uses.
    pub fn name(self) -> &'static str {
        match self {
            Self::Available => "available",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
        }
    }
}

/// The health of one group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GroupHealth {
    /// The verdict.
    pub state: HealthState,
    /// Why the group is not available. Empty if it is.
    pub reason: String,
    /// The voters that are caught up.
    pub caught_up: Vec<NodeId>,
    /// The voters without which the others that are caught up are no quorum.
    pub essential: Vec<NodeId>,
}

impl GroupHealth {
    /// Judges a group by its leader's view. It should have at least `replication_factor` voters.
    pub fn of(view: &GroupView, replication_factor: usize) -> Self {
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
            return Self { state: HealthState::Unavailable, reason, essential: voters.clone(), caught_up };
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
        Self { state, reason: reasons.join("; "), caught_up, essential }
    }
}

/// The health of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HealthView {
    /// The verdict. Without the meta group the cluster is only degraded, because all keys are still served.
    pub state: HealthState,
    /// Why the cluster is not available. Empty if it is.
    pub reasons: Vec<String>,
    /// The number of reachable nodes.
    pub nodes_up: u32,
    /// Groups with a leader.
    pub groups_ok: u32,
    /// Slots whose group is not unavailable.
    pub slots_served: u32,
}

impl HealthView {
    /// Judges a cluster by its nodes and by the health of its groups. The health that it has now is ignored.
    pub fn of(cluster: &ClusterView) -> Self {
        let mut slots_served = 0;
        let mut by_reason: BTreeMap<&str, Vec<GroupId>> = BTreeMap::new();
        for group in &cluster.groups {
            let Some(health) = &group.health else { continue };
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
