//! Safety invariants that must hold throughout a simulation. Each cites its source.
//!
//! After each tick, every replica that changed is inspected ([`Replica`]), and each invariant retains only
//! the state it needs. The invariants observe real nodes from outside, so they do not rely on a node's own
//! checks.

mod election_safety;
mod joint_consensus;
mod leader_append_only;
mod leader_completeness;
mod log_matching;
mod membership_matching;
mod replica_determinism;
mod slot_owner;
mod snapshot_covers_purge;
mod state_machine_safety;
#[cfg(test)]
mod tests;
mod time_and_versions;
mod vote_durability;

use std::collections::BTreeSet;

use quorate_state::map::SlotSet;

/// Identifies a leadership by term and node, since openraft orders the votes of one term by node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Leadership {
    /// The leader's term.
    pub term: u64,
    /// The leader's node id.
    pub node: u64,
}

/// The id of a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId {
    /// The leadership that created the entry.
    pub by: Leadership,
    /// The entry's log index.
    pub index: u64,
}

/// A group's membership configuration, as one replica sees it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Members {
    /// The log entry that contains the configuration, if any.
    pub at: Option<LogId>,
    /// The voter sets, each of which needs a majority. There are two during joint consensus.
    pub voters: Vec<BTreeSet<u64>>,
}

/// The observed state of one replica at one time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replica {
    /// The id of the replica's node.
    pub node: u64,
    /// The sequence number of the node's current process.
    pub process: u64,
    /// How often the replica was closed. One that leaves its group and is added again starts from scratch.
    pub closings: u64,
    /// Its group.
    pub group: u32,
    /// The newest vote it holds, and whether a quorum confirmed it.
    pub vote: (Leadership, bool),
    /// Whether its log has failed. If so, it reports no votes or entries, and its process is about to exit.
    pub log_failed: bool,
    /// The newest vote on its disk.
    pub stored_vote: Option<(Leadership, bool)>,
    /// Whether it leads.
    pub leads: bool,
    /// The last entry purged from its log.
    pub purged: Option<LogId>,
    /// Its last entry.
    pub last: Option<LogId>,
    /// The log entries that are new since the last observation, in order.
    pub new_entries: Vec<LogId>,
    /// The entry just before the new ones, if the log has it.
    pub before_new: Option<LogId>,
    /// The last entry it knows to be committed.
    pub committed: Option<LogId>,
    /// The last entry it applied.
    pub applied: Option<LogId>,
    /// The last entry in its current snapshot.
    pub snapshot: Option<LogId>,
    /// Its newest configuration.
    pub members: Members,
    /// Group time, ms.
    pub time_ms: u64,
    /// The group's mutation counter.
    pub version: u64,
    /// The checksum of the replicated state, if it was computed.
    pub digest: Option<u64>,
    /// The slots that the replica believes its group owns.
    pub slots: SlotSet,
}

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
    /// The invariants that still hold when committed entries are lost and their indexes reused.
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
