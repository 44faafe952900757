//! Watches the cluster version rise during the faults (`Plan::raises_version`). It must not take effect
//! anywhere while a member could still be rolled back, and must reach every replica once no node holds it
//! back.

use std::collections::BTreeSet;

use quorate_node::storage::IdentityFile;
use quorate_primitives::version::ClusterVersion;

use crate::cluster::Cluster;
use crate::cluster::machine::Machine;
use crate::outcome::Violation;
use crate::simulation::{Simulation, Workload};
use crate::world::clock::SECOND;

/// The kind of this check's violations.
const KIND: &str = "cluster-version";
/// The time in which a healed cluster must rise, in ns.
const RISES_WITHIN_NS: u64 = 20 * SECOND;

#[derive(Default)]
pub(super) struct VersionWatch {
    /// The nodes that have ever run without holding the version back.
    willing: BTreeSet<u64>,
    has_risen: bool,
    violation: Option<Violation>,
}

impl Workload for VersionWatch {
    fn tick(&mut self, cluster: &mut Cluster) {
        if !cluster.plan.raises_version || self.has_risen {
            return;
        }
        self.willing.extend(cluster.numbers(|machine| !holds(machine)));

        let mut nodes = cluster.machines.values().filter_map(Machine::node);
        if nodes.any(|node| node.storage().cluster_version() == ClusterVersion::NEWEST) {
            cluster.trace.event("the cluster version has risen");
            self.has_risen = true;
            self.violation = self.check_first_step(cluster).err();
        }
    }

    fn check_responses(&mut self) -> Result<(), Violation> {
        self.violation.take().map_or(Ok(()), Err)
    }

    fn check_final_state(&mut self, sim: &mut Simulation, node: u64) -> Result<(), Violation> {
        if !sim.cluster.plan.raises_version {
            return check_configured_version(&sim.cluster);
        }

        // A lost node holds the version back until its replacement has removed it.
        let members = members_known_to(&sim.cluster.machines[&node]);
        let is_held =
            members.iter().any(|id| sim.nemesis.lost.contains(id) || holds(&sim.cluster.machines[id]));
        if is_held && !self.has_risen {
            return Ok(());
        }

        sim.until("each group's leader has the new cluster version", RISES_WITHIN_NS, |cluster| {
            (0..=cluster.plan.groups).all(|group| {
                let leader = cluster.leader_of(group).and_then(|id| cluster.machines[&id].node());
                let probe = leader.and_then(|leader| leader.probe(group, false));
                probe.is_some_and(|probe| probe.cluster_version == ClusterVersion::NEWEST)
            })
        })
    }
}

impl VersionWatch {
    /// Checks that each member has agreed to the rise, and has that on its disk.
    fn check_first_step(&self, cluster: &Cluster) -> Result<(), Violation> {
        let has_risen = |machine: &&Machine| {
            machine.node().is_some_and(|node| node.storage().cluster_version() == ClusterVersion::NEWEST)
        };
        for id in cluster.machines.values().filter(has_risen).flat_map(members_known_to) {
            let identity = IdentityFile::read(&cluster.machines[&id].config.data_dir);
            let identity = identity.map_err(|error| Violation::new(KIND, format!("{error:#}")))?;

            // A founder that has not entered the cluster yet gets the version when it does.
            let Some(identity) = identity.filter(|identity| identity.cluster.is_some()) else { continue };
            if identity.format_version < ClusterVersion::NEWEST || !self.willing.contains(&id) {
                return Err(Violation::new(
                    KIND,
                    format!("the version rose while node {id} could be rolled back"),
                ));
            }
        }
        Ok(())
    }
}

/// Checks that a cluster whose nodes all have the same setting runs at exactly that version.
fn check_configured_version(cluster: &Cluster) -> Result<(), Violation> {
    for machine in cluster.machines.values() {
        let Some(metadata) = machine.node().and_then(|node| node.metadata_store().get()) else { continue };
        let (version, configured) = (metadata.cluster_version, machine.config.cluster_version_max);
        if version != configured {
            return Err(Violation::new(KIND, format!("the version is {version} instead of {configured}")));
        }
    }
    Ok(())
}

fn holds(machine: &Machine) -> bool {
    machine.config.cluster_version_max < ClusterVersion::NEWEST
}

fn members_known_to(machine: &Machine) -> Vec<u64> {
    let metadata = machine.node().and_then(|node| node.metadata_store().get());
    metadata.map(|metadata| metadata.nodes.keys().copied().collect()).unwrap_or_default()
}
