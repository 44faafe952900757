//! The request and result types of the node API.

use std::time::Duration;

use quorate_base::GroupId;
use quorate_base::key::Key;
use quorate_state::command::{Condition, Reply};
use quorate_state::map::{Entry, ValuePart};

pub use quorate_common::Few;
pub use quorate_common::config::Consistency;

/// A read of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Read {
    /// The key to read.
    pub key: Key,
    /// How fresh the result must be.
    pub consistency: Consistency,
    /// For `Local`: the maximum staleness allowed. If the replica may be staler, the read fails with
    /// `too-stale`.
    pub max_staleness: Option<Duration>,
    /// What to read: the whole value, only metadata, a byte range, or a collection command reply.
    pub part: ValuePart,
}

impl Read {
    /// Returns a read without a limit on staleness.
    pub fn new(key: Key, consistency: Consistency, part: ValuePart) -> Self {
        Self { key, consistency, max_staleness: None, part }
    }
}

/// The result of a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadOk {
    /// The group that served the read.
    pub group: GroupId,
    /// The entry, or `None` if it is absent or expired.
    pub entry: Option<Entry>,
    /// The group's version at the time of the read. For an absent key, this is the argument to
    /// `Condition::AbsentSince`.
    pub version: u64,
    /// The version at which a cross-group transaction last committed in the group.
    pub last_cross_group_commit: u64,
    /// The group time of the read, in ms. The entry expires `deadline - time_ms` later.
    pub time_ms: u64,
    /// The consistency level of the read.
    pub consistency: Consistency,
    /// For `Local`: the maximum staleness in ms. The result reflects every write acknowledged at least this
    /// long before the read. `None` if the replica's freshness has not been confirmed yet.
    pub staleness_ms: Option<u64>,
}

impl ReadOk {
    /// Returns the condition that the key has not changed since this read.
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
    /// The reply to the write command.
    pub reply: Reply,
}
