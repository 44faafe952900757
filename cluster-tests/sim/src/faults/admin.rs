//! What operators do at bad moments: hand leaders over, take snapshots, change members, replace a lost node.

use quorate_node::{GroupChange, Node};
use quorate_common::api_types::OperationState;
use quorate_base::slot::SLOTS;
use rand::Rng;
use rand::seq::IndexedRandom;
use tokio::time::{Duration, Instant};

use super::{Nemesis, Undo};
use crate::cluster::Cluster;
use crate::plan::Fault;

/// How long an operator waits.
const PATIENCE: Duration = Duration::from_secs(5);

impl Nemesis {
    /// Asks node `number` for a change of some group. Whether that is refused or works is all the same here.
    pub(super) fn change(&mut self, fault: Fault, cluster: &mut Cluster, number: u64) {
        let group = self.random.random_range(0..=cluster.plan.groups);
        let all: Vec<u64> = cluster.machines.keys().copied().collect();
        let Some(&other) = all.choose(&mut self.random) else { return };
        let change = match self.random.random_range(0..4) {
            0 => GroupChange::AddLearner(other),
            1 => GroupChange::RemoveLearner(other),
            2 => GroupChange::RemoveVoter(other),
            _ => GroupChange::AddVoter(other),
        };
        // The meta group's members are the cluster's own business.
        let data_group = group.max(1);
        cluster.trace.event(format!("group {group}, node {other}, {change:?}"));
        let Some(machine) = cluster.machines.get(&number) else { return };
        machine.spawn(move |node| async move {
            let deadline = Instant::now() + PATIENCE;
            match fault {
                Fault::Transfer => drop(node.transfer_leader(group, other, deadline).await),
                Fault::Snapshot => drop(node.snapshot(group, deadline).await),
                _ => drop(node.change_group(data_group, change).await),
            }
        });
    }

    /// Asks node `number` to move some slots to some group.
    pub(super) fn move_slots(&mut self, cluster: &mut Cluster, number: u64) {
        let to = self.random.random_range(1..=cluster.plan.groups);
        let (one, other) = (self.random.random_range(0..SLOTS), self.random.random_range(0..SLOTS));
        let slots = (one.min(other), one.max(other));
        cluster.trace.event(format!("slots {slots:?} to group {to}"));
        let Some(machine) = cluster.machines.get(&number) else { return };
        machine.spawn(move |node| async move {
            if node.move_slots(slots, to).await.is_err() {
                end_moves(&node).await;
                let _ = node.move_slots(slots, to).await;
            }
        });
    }

    /// A node loses its disks for good, at most one in a run; another takes its place under a new id.
    pub(super) fn replace(&mut self, cluster: &mut Cluster, number: u64) {
        // A founder that is lost before there is a cluster leaves the others waiting for it.
        let founded = cluster.leader_of(0).is_some();
        if !self.lost.is_empty() || number > cluster.plan.nodes || !founded {
            return;
        }
        self.lost.push(number);
        self.crash(cluster, &[number], true, 0);
        let new = cluster.machines.keys().copied().max().unwrap_or(0) + 1;
        cluster.add(new, &self.folder.clone(), 0);
        self.later(cluster, 0, Undo::Start(new));
        let helpers: Vec<u64> = cluster.numbers(|machine| machine.is_up());
        let Some(machine) = helpers.choose(&mut self.random).and_then(|n| cluster.machines.get(n)) else {
            return;
        };
        let groups = cluster.plan.groups;
        machine.spawn(move |node| take_place(node, number, new, groups));
    }
}

/// Takes the old node out and the new one in, once the cluster knows it.
async fn take_place(node: Node, old: u64, new: u64, groups: u32) {
    while !node.members().await.is_ok_and(|members| members.iter().any(|member| member.id == new)) {
        tokio::time::sleep(PATIENCE / 10).await;
    }
    while node.remove_member(old).await.is_err() {
        tokio::time::sleep(PATIENCE / 10).await;
    }
    for group in 1..=groups {
        while node.change_group(group, GroupChange::AddVoter(new)).await.is_err() {
            tokio::time::sleep(PATIENCE / 10).await;
        }
    }
}

/// Ends what was asked for before and still moves slots. Who asked for it may be gone.
pub(crate) async fn end_moves(node: &Node) {
    for operation in node.operations().await.unwrap_or_default() {
        if operation.state == OperationState::Running {
            // It may end by itself meanwhile.
            let _ = node.cancel_operation(&operation.id).await;
        }
    }
    // Simulated time, in which those who carry them out notice it.
    tokio::time::sleep(PATIENCE / 50).await;
}
