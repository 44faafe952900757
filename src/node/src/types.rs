//! The requests that the adapters send to a node, and its answers.

use std::time::Duration;

use quorate_state::command::{Condition, Reply};
use quorate_base::key::Key;
use quorate_state::map::{Entry, ValuePart};
use quorate_base::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

pub use quorate_common::config::Consistency;

pub use quorate_common::Few;

/// A read of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Read {
    /// The key.
    pub key: Key,
    /// How fresh the answer must be.
    pub consistency: Consistency,
    /// For `Local`: the longest time by which the replica may lag. If it may lag by more, the read fails with
    /// `too-stale`.
    pub max_staleness: Option<Duration>,
    /// The part of the value to return.
    pub part: ValuePart,
}

/// The result of a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadOk {
    /// The group that answered.
    pub group: GroupId,
    /// The entry, or `None` if it is absent or expired.
    pub entry: Option<Entry>,
    /// The group's version at the time of the answer. If the key was absent, `Condition::AbsentSince` takes
    /// this version.
    pub version: u64,
    /// The version at which a transaction over several groups last took effect in the group.
    pub parted: u64,
    /// The group time of the answer, in ms. The entry expires `deadline - time_ms` later.
    pub time_ms: u64,
    /// The consistency of the answer.
    pub consistency: Consistency,
    /// For `Local`: an upper bound on the age of the answer, in ms. The answer reflects every write that was
    /// acknowledged at least this long before the read was requested. `None` if nothing has confirmed the
    /// replica yet.
    pub staleness_ms: Option<u64>,
}

impl ReadOk {
    /// Returns a condition that holds as long as nobody changes the key.
    pub fn unchanged(&self) -> Condition {
        let absent = Condition::AbsentSince(self.version);
        self.entry.as_ref().map_or(absent, |entry| Condition::Version(entry.version))
    }
}

/// The result of a write. If `reply` is a rejection, the write changed nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteOk {
    /// The group that applied the write.
    pub group: GroupId,
    /// The group time at which the write was applied, in ms.
    pub time_ms: u64,
    /// The reply of the group.
    pub reply: Reply,
}

/// A change of a group's members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GroupChange {
    /// Adds a node as a learner, waits until it has caught up, and makes it a voter.
    AddVoter(NodeId),
    /// Removes a voter from the group, and its replica from the node.
    RemoveVoter(NodeId),
    /// Adds a replica that does not vote.
    AddLearner(NodeId),
    /// Removes a learner from the group, and its replica from the node.
    RemoveLearner(NodeId),
}
