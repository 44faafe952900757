//! Keeps every node defragmenting its maps, so that the comparison of the replicas covers it.
//!
//! A simulated node cannot measure its memory, and so never starts a pass. The number of steps depends on
//! addresses, which differ between runs. They therefore run outside of the node's tasks, and draw no random
//! numbers.

use std::collections::BTreeMap;

use quorate_group::Defragmentation;

use crate::cluster::Cluster;
use crate::simulation::Workload;
use crate::world::clock::MS;

/// The time between two steps of a node, in ns.
const PAUSE_NS: u64 = 50 * MS;

/// The pass that is in progress on each machine.
#[derive(Default)]
pub(super) struct Passes {
    passes: BTreeMap<u64, Defragmentation>,
    next_ns: u64,
}

impl Workload for Passes {
    fn tick(&mut self, cluster: &mut Cluster) {
        if cluster.now_ns < self.next_ns || cluster.plan.scenario.is_some() {
            return;
        }
        self.next_ns = cluster.now_ns + PAUSE_NS;

        for (number, machine) in &cluster.machines {
            let Some(node) = machine.node() else { continue };
            let pass = self.passes.entry(*number).or_default();
            if !pass.step() {
                *pass = node.storage().defragmentation();
            }
        }
    }
}
