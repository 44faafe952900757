//! Administrative operations as simulator faults: leadership transfers, snapshots, membership changes, slot
//! migrations and node replacement.

use quorate_api::types::OperationState;
use quorate_cluster::{ClusterNode, GroupChange};
use quorate_primitives::slot::SLOTS;
use rand::RngExt;
use rand::seq::IndexedRandom;
use tokio::time::{Duration, Instant};

use super::{Nemesis, Undo};
use crate::cluster::Cluster;
use crate::plan::Fault;

/// The timeout of an administrative request.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(5);

impl Nemesis {
    /// Requests a leadership transfer, a snapshot or a membership change of a random group through node
    /// `number`, as `fault` says. The result is ignored.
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
        // The cluster manages the membership of group 0, the meta group, automatically.
        let data_group = group.max(1);
        cluster.trace.event(format!("group {group}, node {other}, {change:?}"));
        let Some(machine) = cluster.machines.get(&number) else { return };
        machine.spawn(move |node| async move {
            let deadline = Instant::now() + ADMIN_TIMEOUT;
            match fault {
                Fault::Transfer => drop(node.membership().transfer_leader(group, other, deadline).await),
                Fault::Snapshot => drop(node.snapshot(group, deadline).await),
                _ => drop(node.membership().change_group(data_group, change).await),
            }
        });
    }

    /// Requests a migration of random slots to a random group through node `number`.
    pub(super) fn move_slots(&mut self, cluster: &mut Cluster, number: u64) {
        let to = self.random.random_range(1..=cluster.plan.groups);
        let one = self.random.random_range(0..SLOTS);
        let other = self.random.random_range(0..SLOTS);
        let slots = (one.min(other), one.max(other));
        cluster.trace.event(format!("slots {slots:?} to group {to}"));
        let Some(machine) = cluster.machines.get(&number) else { return };
        machine.spawn(move |node| async move {
            if node.migration().move_slots(slots, to).await.is_err() {
                cancel_operations(&node).await;
                let _ = node.migration().move_slots(slots, to).await;
            }
        });
    }

    /// Requests another group through node `number`, or the removal of one that was added.
    pub(super) fn change_groups(&mut self, cluster: &mut Cluster, number: u64) {
        let initial_groups = cluster.plan.groups;
        let prefers_removal = self.random.random_bool(0.6);
        cluster.added_groups += 1;
        let Some(machine) = cluster.machines.get(&number) else { return };
        machine.spawn(move |node| async move {
            match node.data_groups().into_iter().find(|group| *group > initial_groups) {
                Some(added) if prefers_removal => drop(node.migration().remove_group(added).await),
                _ => drop(node.migration().add_groups(1).await),
            }
        });
    }

    /// Cuts the power to a machine, which then stays off for good.
    pub(crate) fn destroy(&mut self, cluster: &mut Cluster, number: u64) {
        self.lost.push(number);
        self.crash(cluster, &[number], true, 0);
    }

    /// Permanently destroys a node's disks, at most once per simulation, and replaces it with a node under
    /// a new id.
    pub(super) fn replace(&mut self, cluster: &mut Cluster, number: u64) {
        // Losing a node before bootstrap has finished would leave the others waiting for it.
        let bootstrapped = cluster.leader_of(0).is_some();
        if !self.lost.is_empty() || number > cluster.plan.nodes || !bootstrapped {
            return;
        }
        self.destroy(cluster, number);
        let new = cluster.machines.keys().copied().max().unwrap_or(0) + 1;

        // With 0 as the expected cluster size, the node joins instead of bootstrapping.
        cluster.add(new, &self.dir.clone(), 0);
        self.schedule(cluster, 0, Undo::Start(new));
        let helpers: Vec<u64> = cluster.numbers(|machine| machine.is_up());
        let Some(machine) = helpers.choose(&mut self.random).and_then(|n| cluster.machines.get(n)) else {
            return;
        };
        let groups = cluster.plan.groups;
        machine.spawn(move |node| replace_node(node, number, new, groups));
    }
}

/// Once the new node has joined, removes the old one and adds the new one as a voter.
async fn replace_node(node: ClusterNode, old: u64, new: u64, groups: u32) {
    while !node.status().nodes().await.is_ok_and(|nodes| nodes.iter().any(|view| view.id == new)) {
        tokio::time::sleep(ADMIN_TIMEOUT / 10).await;
    }
    while node.membership().remove_node(old).await.is_err() {
        tokio::time::sleep(ADMIN_TIMEOUT / 10).await;
    }
    for group in 1..=groups {
        while node.membership().change_group(group, GroupChange::AddVoter(new)).await.is_err() {
            tokio::time::sleep(ADMIN_TIMEOUT / 10).await;
        }
    }
}

/// Cancels running operations such as slot migrations, whose coordinating node may be gone.
pub(crate) async fn cancel_operations(node: &ClusterNode) {
    for operation in node.operations().list().await.unwrap_or_default() {
        if operation.state == OperationState::Running {
            // The operation may have finished in the meantime.
            let _ = node.operations().cancel(&operation.id).await;
        }
    }
    // Give the nodes that execute the operations simulated time to notice the cancellation.
    tokio::time::sleep(ADMIN_TIMEOUT / 50).await;
}
