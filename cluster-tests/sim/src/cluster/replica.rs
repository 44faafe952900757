//! The state of a replica, as it is observed from outside.

use std::collections::BTreeSet;

use quorate_state::map::SlotSet;

/// Identifies a leadership by term and node, since openraft orders the votes of one term by node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Leadership {
    /// The leader's term.
    pub(crate) term: u64,
    /// The leader's node id.
    pub(crate) node: u64,
}

/// The id of a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct LogId {
    /// The leadership that created the entry.
    pub(crate) by: Leadership,
    /// The entry's log index.
    pub(crate) index: u64,
}

/// A group's membership configuration, as one replica sees it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Members {
    /// The log entry that contains the configuration, if any.
    pub(crate) at: Option<LogId>,
    /// The voter sets, each of which needs a majority. There are two during joint consensus.
    pub(crate) voters: Vec<BTreeSet<u64>>,
}

/// The observed state of one replica at one time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Replica {
    /// The id of the replica's node.
    pub(crate) node: u64,
    /// The sequence number of the node's current process.
    pub(crate) process: u64,
    /// How often the replica was closed. One that leaves its group and is added again starts from scratch.
    pub(crate) closings: u64,
    /// Its group.
    pub(crate) group: u32,
    /// The newest vote it holds, and whether a quorum confirmed it.
    pub(crate) vote: (Leadership, bool),
    /// Whether its log has failed. If so, it reports no votes or entries, and its process is about to exit.
    pub(crate) log_failed: bool,
    /// The newest vote on its disk.
    pub(crate) stored_vote: Option<(Leadership, bool)>,
    /// Whether it leads.
    pub(crate) leads: bool,
    /// The last entry purged from its log.
    pub(crate) purged: Option<LogId>,
    /// Its last entry.
    pub(crate) last: Option<LogId>,
    /// The log entries that are new since the last observation, in order.
    pub(crate) new_entries: Vec<LogId>,
    /// The entry just before the new ones, if the log has it.
    pub(crate) before_new: Option<LogId>,
    /// The last entry it knows to be committed.
    pub(crate) committed: Option<LogId>,
    /// The last entry it applied.
    pub(crate) applied: Option<LogId>,
    /// The last entry in its current snapshot.
    pub(crate) snapshot: Option<LogId>,
    /// Its newest configuration.
    pub(crate) members: Members,
    /// The group time, in ms.
    pub(crate) time_ms: u64,
    /// The group's mutation counter, from which written keys get their versions.
    pub(crate) version: u64,
    /// The checksum of the replicated state, if it was computed.
    pub(crate) digest: Option<u64>,
    /// The slots that the replica believes its group owns, among those of the keys that the simulator
    /// watches.
    pub(crate) slots: SlotSet,
}
