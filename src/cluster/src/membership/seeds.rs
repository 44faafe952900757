//! What an empty node learns from its seeds, and whether it may bootstrap a cluster with them. This module
//! does no I/O: `bootstrap.rs` sends the probes, and records the responses in a `SeedSurvey`.
//!
//! The initial nodes of a cluster include more than half of the seeds. Any two such sets share a node, and
//! a node takes part in only one bootstrap, so nodes with the same seeds form at most one cluster.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use quorate_api::types::NodeSpec;
use quorate_primitives::NodeId;
use quorate_primitives::version::ClusterVersion;
use serde::{Deserialize, Serialize};

/// An empty node's description of itself, sent in probes, bootstrap requests and join requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Applicant {
    pub(crate) spec: NodeSpec,
    /// The id of its data directory. It identifies a node that is listed under several names.
    pub(crate) store: String,
    pub(crate) cluster_name: Option<String>,
    /// Its `--bootstrap-expect`: the number of nodes with which it bootstraps a cluster, or 0 if it only
    /// joins one.
    pub(crate) bootstrap_expect: usize,
    /// Whether the node replaces the members that have its peer address (`--auto-id`).
    pub(crate) replaces: bool,
    /// The highest version at which it bootstraps a cluster.
    #[serde(default, skip_serializing_if = "ClusterVersion::is_default")]
    pub(crate) cluster_version_max: ClusterVersion,
}

/// The response to `PROBE`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ProbeResponse {
    /// The node belongs to no cluster. Unless `may_be_coordinating`, it has abandoned every bootstrap that it
    /// had begun.
    Fresh { node: Applicant, may_be_coordinating: bool },
    /// The node belongs to a cluster that would admit the sender.
    InCluster,
    /// The node belongs to a cluster, and has this cluster name, which differs from the sender's.
    OtherName(Option<String>),
    /// The node belongs to a cluster that refuses the sender, for this reason.
    Refused(String),
}

/// Describes two different cluster names, from the point of view of the node that has `ours`.
pub(crate) fn name_mismatch(theirs: &Option<String>, ours: &Option<String>) -> String {
    let describe = |name: &Option<String>| match name {
        Some(name) => format!("--cluster-name {name}"),
        None => "no --cluster-name".to_owned(),
    };
    format!("it has {}, but this node has {}; correct the name or --seeds", describe(theirs), describe(ours))
}

/// The result of probing every seed once.
#[derive(Debug)]
pub(crate) struct SeedSurvey {
    me: Applicant,
    /// The empty nodes that could be initial nodes, including this one.
    candidates: BTreeMap<NodeId, Applicant>,
    /// The data directories of the seeds that have responded as empty nodes.
    empty_seeds: BTreeSet<String>,
    /// The number of seeds that have not responded or belong to a cluster. Two of them could be names of
    /// the same node, but that cannot be known, so each counts.
    other_seeds: usize,
    /// Each seed that cannot be an initial node, with the reason.
    missing: Vec<String>,
}

impl SeedSurvey {
    pub(crate) fn new(me: Applicant) -> Self {
        Self {
            candidates: BTreeMap::from([(me.spec.id, me.clone())]),
            me,
            empty_seeds: BTreeSet::new(),
            other_seeds: 0,
            missing: Vec::new(),
        }
    }

    /// Records a seed that has not responded, or belongs to a cluster.
    pub(crate) fn add_missing(&mut self, seed: &str, why: &str) {
        self.other_seeds += 1;
        self.missing.push(format!("{seed} ({why})"));
    }

    /// Records a seed that is an empty node, which may be this one.
    ///
    /// # Errors
    /// If it is another node with this node's id and cluster name.
    pub(crate) fn add_empty(&mut self, seed: &str, other: Applicant) -> anyhow::Result<()> {
        self.empty_seeds.insert(other.store.clone());
        if other.store == self.me.store {
            return Ok(());
        }

        if other.cluster_name != self.me.cluster_name {
            let why = name_mismatch(&other.cluster_name, &self.me.cluster_name);
            self.missing.push(format!("{seed} ({why})"));
            return Ok(());
        }
        ensure!(
            other.spec.id != self.me.spec.id,
            "another node was started with the same id {}, at {}",
            self.me.spec.id,
            other.spec.peer
        );

        // A node without `--bootstrap-expect` only joins clusters. It would join this node's cluster
        // anyway, so it may as well be an initial node.
        let (ours, theirs) = (self.me.bootstrap_expect, other.bootstrap_expect);
        if ours == 0 {
            self.missing.push(format!("{seed} (not part of a cluster either)"));
        } else if theirs == ours || theirs == 0 {
            self.candidates.insert(other.spec.id, other);
        } else {
            self.missing.push(format!("{seed} (started with --bootstrap-expect {theirs}, not {ours})"));
        }
        Ok(())
    }

    /// Returns the data directories of the seeds that have responded as empty nodes.
    pub(crate) fn empty_seeds(&self) -> &BTreeSet<String> {
        &self.empty_seeds
    }

    /// Returns the initial nodes in the order of their ids, if this node is to bootstrap a cluster now.
    pub(crate) fn initial_nodes(&self) -> Option<Vec<Applicant>> {
        if self.coordinator() != self.me.spec.id || self.obstacle().is_some() {
            return None;
        }

        // Use only the expected number of nodes if they are a majority of the seeds. The layout of the
        // groups then does not depend on which other nodes happen to have started.
        let expected: Vec<Applicant> = self.expecting().take(self.me.bootstrap_expect).cloned().collect();
        if self.lacks_majority(expected.iter()).is_none() {
            return Some(expected);
        }
        Some(self.candidates.values().cloned().collect())
    }

    /// Explains why this node has no cluster yet. Returns `None` if it needs no other node.
    pub(crate) fn describe_wait(&self) -> Option<String> {
        let goal = match self.obstacle() {
            Some(obstacle) => obstacle,
            None if self.initial_nodes().is_some_and(|nodes| nodes.len() == 1) => return None,
            None => return Some(format!("waiting for node {} to bootstrap the cluster", self.coordinator())),
        };

        Some(match self.missing.as_slice() {
            [] => format!("{goal}; --seeds lists no further node"),
            missing => format!("{goal}; missing: {}", missing.join(", ")),
        })
    }

    /// Explains that `nodes` are not more than half of the seeds, if that is so.
    pub(crate) fn lacks_majority<'a>(&self, nodes: impl Iterator<Item = &'a Applicant>) -> Option<String> {
        let seeds = self.empty_seeds.len() + self.other_seeds;
        let found = nodes.filter(|node| self.empty_seeds.contains(&node.store)).count();
        (seeds > 0 && 2 * found <= seeds).then(|| {
            format!(
                "the initial nodes must include more than half of the seeds, so that no second cluster can form, \
                 but they include {found} of {seeds}"
            )
        })
    }

    /// Returns the reason why the nodes that were found cannot bootstrap a cluster, if there is one.
    fn obstacle(&self) -> Option<String> {
        let expected = self.me.bootstrap_expect;
        if expected == 0 {
            return Some("waiting to join a cluster (to create one, set --bootstrap-expect)".to_owned());
        }

        // A node with `--auto-id` may have lost its disk, and its cluster may survive on a missing seed.
        if !self.missing.is_empty() && self.candidates.values().any(|node| node.replaces) {
            let wait = "waiting to join a cluster through a majority of its nodes, or to bootstrap one once all \
                seeds respond and are empty";
            return Some(wait.to_owned());
        }

        let found = self.expecting().count();
        if found < expected {
            return Some(format!("waiting to bootstrap a cluster, found {found} of {expected} nodes"));
        }
        let why = self.lacks_majority(self.candidates.values())?;
        Some(format!("waiting to bootstrap a cluster: {why}"))
    }

    /// Returns the candidates that count towards `--bootstrap-expect`, in the order of their ids.
    fn expecting(&self) -> impl Iterator<Item = &Applicant> {
        self.candidates.values().filter(|node| node.bootstrap_expect == self.me.bootstrap_expect)
    }

    /// Returns the node that is to run the bootstrap: the lowest id among those that count towards
    /// `--bootstrap-expect`.
    fn coordinator(&self) -> NodeId {
        self.expecting().next().map_or(self.me.spec.id, |node| node.spec.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: NodeId, bootstrap_expect: usize) -> Applicant {
        let peer = format!("node-{id}:7170");
        let spec =
            NodeSpec { id, http: String::new(), peer, zone: String::new(), resp: None, resp_cluster: None };
        Applicant {
            cluster_version_max: ClusterVersion::NEWEST,
            spec,
            store: format!("store-{id}"),
            cluster_name: None,
            bootstrap_expect,
            replaces: false,
        }
    }

    /// Returns the survey of `me`, whose seeds are the nodes `up` and `down` further addresses.
    fn survey(me: Applicant, up: impl IntoIterator<Item = Applicant>, down: usize) -> SeedSurvey {
        let mut survey = SeedSurvey::new(me);
        for other in up {
            survey.add_empty("seed", other).unwrap();
        }
        for _ in 0..down {
            survey.add_missing("seed", "connection refused");
        }
        survey
    }

    /// Returns the initial nodes that node 1 chooses if all nodes expect `expect`. The result is empty
    /// (`[0; 0]` in the tests) if it does not bootstrap. `up` and `down` are as for `survey`.
    fn chosen(expect: usize, up: &[NodeId], down: usize) -> Vec<NodeId> {
        ids(&survey(node(1, expect), up.iter().map(|&id| node(id, expect)), down))
    }

    fn ids(survey: &SeedSurvey) -> Vec<NodeId> {
        survey.initial_nodes().into_iter().flatten().map(|node| node.spec.id).collect()
    }

    #[test]
    fn initial_nodes_are_as_many_as_expected_and_a_majority_of_the_seeds() {
        assert_eq!(chosen(3, &[1, 2, 3], 3), [0; 0], "half of six");
        assert_eq!(chosen(3, &[1, 2, 3, 4], 2), [1, 2, 3, 4]);
        assert_eq!(chosen(3, &[1, 2, 3, 4, 5, 6], 0), [1, 2, 3, 4, 5, 6]);

        // The expected three suffice here, because they are a majority of five seeds. Of six they are not,
        // so the cases above use all nodes that are up.
        assert_eq!(chosen(3, &[1, 2, 3, 4, 5], 0), [1, 2, 3]);
        assert_eq!(chosen(3, &[1, 2], 1), [0; 0], "a majority, but fewer than expected");
        assert_eq!(chosen(1, &[1], 2), [0; 0]);
        assert_eq!(chosen(1, &[], 0), [1], "a single node has no seeds");
    }

    #[test]
    fn node_that_is_no_seed_does_not_count_towards_the_majority() {
        assert_eq!(chosen(2, &[2], 1), [0; 0]);
        assert_eq!(chosen(3, &[4, 5, 6], 0), [1, 4, 5]);
    }

    #[test]
    fn seed_with_two_names_counts_once() {
        assert_eq!(chosen(3, &[1, 1, 2, 2, 3], 0), [1, 2, 3]);
        assert_eq!(chosen(3, &[1, 1, 2, 2, 3], 3), [0; 0]);
    }

    #[test]
    fn nodes_that_only_join_complete_the_majority_of_a_node_that_expects_one() {
        // A node whose `bootstrap_expect` is 0 only joins, and never bootstraps a cluster.
        assert_eq!(ids(&survey(node(2, 1), [node(1, 0), node(2, 1)], 1)), [1, 2]);
        assert_eq!(ids(&survey(node(1, 0), [node(1, 0), node(2, 1)], 1)), [0; 0]);
    }

    #[test]
    fn one_node_with_auto_id_makes_the_others_wait_for_all_seeds() {
        // `replaces` marks a node with `--auto-id`.
        let up = [node(1, 2), Applicant { replaces: true, ..node(2, 2) }];
        assert_eq!(ids(&survey(node(1, 2), up.clone(), 1)), [0; 0]);
        assert_eq!(ids(&survey(node(1, 2), up, 0)), [1, 2]);
    }

    #[test]
    fn empty_node_with_another_name_is_no_initial_node() {
        let named = Applicant { cluster_name: Some("staging".to_owned()), ..node(2, 2) };
        let survey = survey(node(1, 2), [node(1, 2), named], 0);

        assert_eq!(ids(&survey), [0; 0]);
        let wait = survey.describe_wait().unwrap();
        assert!(
            wait.contains("it has --cluster-name staging, but this node has no --cluster-name"),
            "{wait}"
        );
    }
}
