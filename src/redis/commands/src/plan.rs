//! Command plans: the reads or writes that a command needs, derived from its arguments alone, and a
//! function that builds the reply from their results. A plan only describes operations on the store (the
//! replicated state machine). The executor in `quorate-redis-server` performs them.
//!
//! The reply builder is called only if every operation of the plan succeeded. Otherwise the reply is the
//! error, which starts with `UNKNOWN` if another part of the same write may have been applied.

use std::time::Duration;

use bytes::Bytes;
pub use quorate_primitives::Few;
use quorate_primitives::key::{Key, NamespaceId};
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_state::command::{AcquireLock, Command, Reply};
use quorate_state::map::{Entry, ValuePart};
use quorate_state::reply_budget::ReplyBudget;

use crate::limits::RESP_STEP_REPLIES_BYTES_MAX;
use crate::planners::glob::Glob;
use crate::protocol::Value;

/// The context in which a command is planned and its reply is built.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Context {
    /// The connection's selected namespace, which is what Redis calls a database.
    pub namespace: NamespaceId,
    /// The number of databases that the connection may use.
    pub databases: NamespaceId,
    /// The maximum size of a value after the command, in bytes.
    pub value_bytes_max: usize,
    /// This node's wall clock when the command was read. It must not affect what a plan stores or returns,
    /// because the leader's clock may differ.
    pub wall_ms: UnixTime,
    /// A random seed, new for each command.
    pub seed: u64,
    /// The id of the connection's user, which scopes its idempotency keys (the ids by which retried writes
    /// are deduplicated). That of the user `default` is 0.
    pub caller: u64,
}

/// Converts the arguments after a command's name into a plan or an error reply. Arity has already been
/// checked.
pub type Planner = fn(&Context, &[Bytes]) -> Result<Plan, Value>;

/// The execution plan of a Redis command: the store operations that it needs.
pub enum Plan {
    /// The command needs no store operation and replies with this value.
    Immediate(Value),
    /// Reads keys as of a single point in time.
    Read {
        /// One or more keys, possibly of several groups, each with the part of its value to read.
        reads: Few<(Key, ValuePart)>,
        /// Builds the command's reply from the results of the reads.
        builder: ReadReplyBuilder,
    },
    /// Applies store commands, in order.
    Write {
        /// One or more commands, possibly for several groups. If they are too many for one transaction,
        /// they are applied in several. Changes that must always be atomic therefore form a single command,
        /// such as a `Txn`.
        commands: Few<Command>,
        /// Builds the command's reply from the results of the writes.
        builder: WriteReplyBuilder,
    },
    /// Pops from the first non-empty key. If all are empty, replies with the given `Value`.
    Pop(Few<PopPlan>, Value),
    /// A multi-step command, whose steps depend on each other.
    Steps(StepsPlan),
    /// An operation on all keys of the namespace.
    Keyspace(KeyspaceOp),
    /// A command that may wait for another client. It cannot be part of a transaction or a script.
    Wait(WaitPlan),
}

/// A command that may wait for a lock or a fill lease. Later commands of its pipeline must not overtake it.
#[derive(Debug)]
pub enum WaitPlan {
    /// `LOCK.ACQUIRE`, which waits this long while another owner has the lock.
    Lock(AcquireLock, Duration),
    /// `CACHE.GET` with `FILL`.
    Fill(FillPlan),
}

impl WaitPlan {
    /// Returns how long the command may wait. The executor reduces this by the time that the command has
    /// already waited.
    pub fn wait_mut(&mut self) -> &mut Duration {
        match self {
            Self::Lock(_, wait) | Self::Fill(FillPlan { wait, .. }) => wait,
        }
    }
}

/// A read that acquires the key's fill lease, the exclusive right to fetch the key from the origin, unless
/// it finds a fresh value. A hit is batched like any other read.
#[derive(Debug)]
pub struct FillPlan {
    /// The key to read.
    pub key: Key,
    /// The duration of the lease.
    pub lease_ttl: Duration,
    /// How long to wait while another client has the lease.
    pub wait: Duration,
    /// A value that is this close to its expiry time is not fresh.
    pub refresh: Duration,
}

/// A pop from one key. It is a single store command, so concurrent pushes and pops cause no conflicts.
pub struct PopPlan {
    /// The store command that pops.
    pub command: Command,
    /// Builds the reply, which is null if the key was empty.
    pub builder: WriteReplyBuilder,
}

/// Executes one data command, given by its name and arguments, as a step, and returns its reply or error.
pub type StepCall<'a> = dyn FnMut(&'static str, Vec<Bytes>) -> Result<Value, Value> + 'a;

type StepsFn = dyn FnOnce(&mut StepCall<'_>) -> Result<Value, Value> + Send;

/// A command composed of other commands, on keys of any groups. As in a script, their effects are applied
/// atomically. If one step fails, none takes effect.
pub struct StepsPlan(Box<StepsFn>);

impl StepsPlan {
    /// Plans a command that `run` implements.
    pub fn plan(run: impl FnOnce(&mut StepCall<'_>) -> Result<Value, Value> + Send + 'static) -> Plan {
        Plan::Steps(Self(Box::new(run)))
    }

    /// Executes the steps.
    ///
    /// # Errors
    /// The error of the step that failed, or an error if the steps or the final reply exceed their budgets.
    pub fn run(self, call: &mut StepCall<'_>) -> Result<Value, Value> {
        let mut budget = ReplyBudget::new(RESP_STEP_REPLIES_BYTES_MAX);
        let mut charged = Ok(());
        let reply = (self.0)(&mut |name, arguments| {
            charged.map_err(Value::err)?;
            let reply = call(name, arguments)?;
            charged = reply.charge(&mut budget);
            charged.map(|()| reply).map_err(Value::err)
        });
        // A command may ignore a step's error, but an exceeded budget leaves its reply incomplete.
        charged.map_err(Value::err)?;
        let reply = reply?;
        reply.charge(&mut ReplyBudget::default()).map_err(Value::err)?;
        Ok(reply)
    }
}

impl Plan {
    /// Plans a read of the same part of each key.
    pub(crate) fn read(keys: Few<Key>, part: ValuePart, builder: ReadReplyBuilder) -> Self {
        Self::Read { reads: keys.into_iter().map(|key| (key, part.clone())).collect(), builder }
    }

    /// Makes a read plan read this part of each value instead. Other plans stay unchanged.
    pub(crate) fn with_part(mut self, part: ValuePart) -> Self {
        if let Self::Read { reads, .. } = &mut self {
            for read in reads.iter_mut() {
                read.1 = part.clone();
            }
        }
        self
    }
}

/// The result of a read of one key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReadResult {
    /// The entry. `None` if the key is absent or expired.
    pub entry: Option<Entry>,
    /// The group time of the read.
    pub time_ms: GroupTime,
}

/// The result of a command that was applied. Its reply may be a rejection, which changed nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The reply of the command.
    pub reply: Reply,
    /// The group time when the command was applied.
    pub time_ms: GroupTime,
}

type ReadReplyFn = dyn FnOnce(&Context, &mut [ReadResult]) -> Value + Send;
type WriteReplyFn = dyn FnOnce(&Context, Few<Applied>) -> Value + Send;

/// Builds the reply to a read from one [`ReadResult`] per key, in plan order. The results are borrowed,
/// because they are too large to move cheaply.
pub struct ReadReplyBuilder(Box<ReadReplyFn>);

/// Builds the reply to a write from one [`Applied`] per command, in plan order.
pub struct WriteReplyBuilder(Box<WriteReplyFn>);

impl ReadReplyBuilder {
    /// Wraps a closure. A closure that captures nothing needs no allocation.
    pub fn new(build: impl FnOnce(&Context, &mut [ReadResult]) -> Value + Send + 'static) -> Self {
        Self(Box::new(build))
    }

    /// Builds the command's reply, and may take the entries.
    pub fn build(self, context: &Context, results: &mut [ReadResult]) -> Value {
        (self.0)(context, results)
    }
}

impl WriteReplyBuilder {
    /// Wraps a closure. A closure that captures nothing needs no allocation.
    pub fn new(build: impl FnOnce(&Context, Few<Applied>) -> Value + Send + 'static) -> Self {
        Self(Box::new(build))
    }

    /// Builds the command's reply.
    pub fn build(self, context: &Context, results: Few<Applied>) -> Value {
        (self.0)(context, results)
    }

    /// Returns a builder for the same plan, executed as a single `Txn` of its commands.
    pub fn for_transaction(self) -> Self {
        Self::new(move |context, mut applied| {
            let results = match applied.pop() {
                Some(Applied { reply: Reply::Many(replies), time_ms }) => {
                    replies.into_iter().map(|reply| Applied { reply, time_ms }).collect()
                }
                rejected => rejected.into_iter().collect(),
            };
            self.build(context, results)
        })
    }
}

/// An operation on all keys of the namespace that are visible to the connection, or on their statistics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyspaceOp {
    /// `SCAN`: one page of keys.
    Scan(ScanPlan),
    /// `KEYS`: every key that matches the pattern.
    Keys(Glob),
    /// `DBSIZE`: the number of keys.
    Size,
    /// `RANDOMKEY`: a random key, or null.
    Random,
    /// `FLUSHDB`: deletes all keys of the namespace.
    Flush,
    /// `FLUSHALL`: deletes all keys of all namespaces.
    FlushAll,
    /// `OBJECT FREQ` and `OBJECT IDLETIME`: a statistic of one key, or null if the key does not exist.
    Accesses(Key, AccessStatistic),
    /// `MEMORY STATS`: the memory that the keys and everything else take on this node.
    MemoryStats,
}

/// A statistic of the accesses to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessStatistic {
    /// The number of recent reads and writes.
    Frequency,
    /// The seconds since the last read or write.
    IdleTime,
}

/// A page of `SCAN`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScanPlan {
    /// The cursor to resume from. 0 starts a new scan.
    pub cursor: u64,
    /// The number of keys to examine.
    pub limit: usize,
    /// The pattern of the keys to return. `None` returns all of them.
    pub pattern: Option<Glob>,
    /// The type of the keys to return, as `TYPE` names it. `None` returns all of them.
    pub kind: Option<String>,
}
