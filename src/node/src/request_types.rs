//! The request and result types of the node API.

use std::time::Duration;

use quorate_api::error::{Error, Result};
use quorate_config::namespace::ReplicationMode;
use quorate_primitives::GroupId;
use quorate_primitives::key::Key;
use quorate_primitives::time::GroupTime;
use quorate_state::command::{Command, Condition, Fence, Guarded, IdempotentRequest, Reply};
use quorate_state::map::{Entry, KeyRead, Revision, ValuePart};

pub use quorate_config::Consistency;
pub use quorate_primitives::Few;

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
    #[inline]
    pub fn new(key: Key, consistency: Consistency, part: ValuePart) -> Self {
        Self { key, consistency, max_staleness: None, part }
    }
}

impl KeyRead for Read {
    fn key(&self) -> &Key {
        &self.key
    }

    fn part(&self) -> &ValuePart {
        &self.part
    }
}

/// The result of a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadOk {
    /// The group that served the read.
    pub group: GroupId,
    /// The entry, or `None` if it is absent or expired.
    pub entry: Option<Entry>,
    /// The group's revision (the value of its change counter) at the time of the read. For an absent key,
    /// this is the argument to `Condition::AbsentSince`.
    pub revision: Revision,
    /// The revision at which a cross-group transaction last committed in the group.
    pub last_cross_group_commit: Revision,
    /// The group time of the read. The entry's remaining TTL is its expiry time minus this.
    pub time_ms: GroupTime,
    /// The consistency level of the read.
    pub consistency: Consistency,
    /// For `Local`: the maximum staleness in ms. The result reflects every write acknowledged at least this
    /// long before the read. `None` if the replica's freshness has not been confirmed yet.
    pub staleness_ms: Option<u64>,
}

impl ReadOk {
    /// Returns the result of a read within a transaction. A transaction does not report its group's
    /// revision, so the earliest revision at which the key can have its version stands in for it.
    pub(crate) fn of_txn(
        group: GroupId,
        entry: Option<Entry>,
        time_ms: GroupTime,
        consistency: Consistency,
    ) -> Self {
        let revision = Revision::earliest_with(entry.as_ref().map_or(0, |entry| entry.version));
        Self {
            group,
            entry,
            revision,
            last_cross_group_commit: Revision(0),
            time_ms,
            consistency,
            staleness_ms: None,
        }
    }

    /// Returns the condition that the key has not changed since this read.
    pub fn unchanged(&self) -> Condition {
        let absent = Condition::AbsentSince(self.revision);
        self.entry.as_ref().map_or(absent, |entry| Condition::Version(entry.version))
    }
}

/// A client's write. A [`Command`] converts into one without a fence and without an idempotency key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// The command. With a fence or an idempotency key, it must be a command on keys, a transaction or a
    /// branch.
    pub command: Command,
    /// If set, the write is executed only while this lock has this fencing token.
    pub fence: Option<Box<Fence>>,
    /// The request that the client's [idempotency key](quorate_api::idempotency::IdempotencyKey) names. If
    /// set, the write is executed at most once, and every copy of the request gets its result.
    pub idempotency: Option<Box<IdempotentRequest>>,
    /// Set if this copy must not be executed, for example because its user is over a rate limit. It gets the
    /// stored result if there is one, and otherwise this error.
    pub refusal: Option<Box<Error>>,
}

impl From<Command> for Write {
    fn from(command: Command) -> Self {
        Self { command, fence: None, idempotency: None, refusal: None }
    }
}

impl Write {
    /// Returns the command for the log, and the refusal.
    pub(crate) fn into_command(self) -> (Command, Option<Error>) {
        let Self { command, fence, idempotency, refusal } = self;

        // A request that changes nothing can simply be executed again, so it takes no memory for a record.
        let request = idempotency.filter(|_| command.written_keys().next().is_some());
        let is_guarded = fence.is_some() || request.is_some();
        let command =
            if is_guarded { Command::Guarded(Guarded::new(command, fence, request)) } else { command };
        (command, refusal.map(|refusal| *refusal))
    }
}

/// The order in which the writes of a pipeline take effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// The order of the pipeline, for every observer and in any number of groups.
    Pipeline,
    /// The order of the pipeline within each group. Each group executes its commands independently of the
    /// others, and the pipeline never stops early.
    PerGroup,
}

/// When a write may be acknowledged. A request can require a stronger guarantee than its namespace's
/// replication mode gives, but cannot weaken it. The modes acknowledge a write once it is on the disks of a
/// majority (`sync`), in the memory of a majority (`semi-sync`), or at the leader (`async`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Acknowledge {
    /// After the write is committed and applied, even in an `async` namespace. In a `sync` namespace, which
    /// is the default, a write is committed once it is on the disks of a majority.
    AfterCommit,
    /// As soon as the leader has the write, if it is an unconditional set in an `async` namespace. Its reply
    /// is then only `Reply::Done`. Every other write is acknowledged after its commit.
    EarlyIfAsync,
}

impl Acknowledge {
    /// Returns the weakest replication mode that gives this guarantee. The writer strengthens it to the
    /// modes of the write's namespaces.
    pub(crate) fn weakest_mode(self) -> ReplicationMode {
        match self {
            Self::AfterCommit => ReplicationMode::SemiSync,
            Self::EarlyIfAsync => ReplicationMode::Async,
        }
    }
}

/// The leading commands of a pipeline that were executed. The others have had no effect, and must be
/// submitted again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Completed<T> {
    /// The result of each executed command.
    pub results: Vec<Result<T>>,
    /// Why the next command was not executed, if there is one.
    pub stop: Option<Stop>,
}

/// The reason why a pipeline has stopped early.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    /// The results have reached their size limit, or the pipeline its time slice. There is at least one
    /// result.
    Limit,
    /// The leader lacks memory or disk space, but the next command needs none. It may succeed on its own.
    OutOfSpace,
}

impl<T> Completed<T> {
    /// Wraps the results of a pipeline of `count` commands. If there are fewer results, it has stopped at a
    /// limit.
    pub(crate) fn prefix(results: Vec<Result<T>>, count: usize) -> Self {
        Self { stop: (results.len() < count).then_some(Stop::Limit), results }
    }
}

/// The result of a write. If `reply` is a rejection, the write changed nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteOk {
    /// The group that applied the write.
    pub group: GroupId,
    /// The group time at which the write was applied.
    pub time_ms: GroupTime,
    /// The reply to the write command.
    pub reply: Reply,
    /// Whether an idempotency record has the result, so that every copy of the request gets the same one.
    pub is_stored: bool,
}

impl WriteOk {
    /// Creates a result that is not stored.
    pub fn new(group: GroupId, time_ms: GroupTime, reply: Reply) -> Self {
        Self { group, time_ms, reply, is_stored: false }
    }
}
