//! Safety invariants that must hold throughout a simulation. The module of each cites its source.
//!
//! After each tick (one simulated millisecond), every replica that changed is inspected ([`Replica`]), and
//! each invariant retains only the state it needs. The invariants observe real nodes from outside, so they
//! do not rely on a node's own checks.

mod election_safety;
mod joint_consensus;
mod leader_append_only;
mod leader_completeness;
mod log_matching;
mod membership_matching;
pub(crate) mod observer;
mod replica_determinism;
mod slot_owner;
mod snapshot_covers_purge;
mod state_machine_safety;
#[cfg(test)]
mod tests;
mod time_and_versions;
mod vote_durability;

use crate::cluster::replica::{Leadership, LogId, Members, Replica};

/// The result of an invariant check. The error describes the violation.
pub(crate) type InvariantResult = anyhow::Result<()>;

/// One invariant.
pub(crate) trait Invariant {
    /// The invariant's name in reports.
    fn name(&self) -> &'static str;
    /// Checks a replica that changed.
    fn observe(&mut self, replica: &Replica) -> InvariantResult;
    /// Compares the replicas with each other, after all changed ones were observed.
    fn compare(&mut self) -> InvariantResult {
        Ok(())
    }
}

/// All invariants.
pub(crate) struct Invariants(Vec<Box<dyn Invariant>>);

impl Default for Invariants {
    fn default() -> Self {
        Self(vec![
            Box::<election_safety::ElectionSafety>::default(),
            Box::<leader_append_only::LeaderAppendOnly>::default(),
            Box::<log_matching::LogMatching>::default(),
            Box::<leader_completeness::LeaderCompleteness>::default(),
            Box::<state_machine_safety::StateMachineSafety>::default(),
            Box::<replica_determinism::SameState>::default(),
            Box::<vote_durability::VoteDurability>::default(),
            Box::<time_and_versions::TimeAndVersions>::default(),
            Box::<snapshot_covers_purge::SnapshotCoversPurge>::default(),
            Box::<joint_consensus::JointMembers>::default(),
            Box::<membership_matching::SameMembers>::default(),
            Box::<slot_owner::SlotOwner>::default(),
        ])
    }
}

impl Invariants {
    /// The invariants that still hold when committed entries are lost and their indexes reused. That
    /// happens when a majority loses power with `semi-sync` writes, which are acknowledged before they are
    /// on disk.
    pub(crate) fn despite_losses() -> Self {
        let by_index = ["leader-completeness", "state-machine-safety", "time-and-versions"];
        Self(
            Self::default().0.into_iter().filter(|invariant| !by_index.contains(&invariant.name())).collect(),
        )
    }

    /// Checks a changed replica against all invariants. Returns the name and description of the first
    /// violation.
    pub(crate) fn observe(&mut self, replica: &Replica) -> Result<(), (&'static str, String)> {
        for invariant in &mut self.0 {
            invariant.observe(replica).map_err(|how| {
                let Replica { node, group, .. } = replica;
                (invariant.name(), format!("group {group} on node {node}: {how}"))
            })?;
        }
        Ok(())
    }

    /// Runs every invariant's cross-replica comparison.
    pub(crate) fn compare(&mut self) -> Result<(), (&'static str, String)> {
        for invariant in &mut self.0 {
            invariant.compare().map_err(|how| (invariant.name(), how.to_string()))?;
        }
        Ok(())
    }
}
