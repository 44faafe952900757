//! The plan of a command: what it asks of the cluster, worked out from its arguments alone, and how its
//! answer is made from the results. This module is pure: the code that holds the connection carries out the
//! plans.
//!
//! A shape is called only if every part of its plan succeeded. If a part failed, the answer is its error. If
//! another part of the same write may have been applied, that error begins with `UNKNOWN`.

use std::fmt;

use bytes::Bytes;
use quorate_state::budget::ReplyBudget;
use quorate_state::command::{Command, Reply};
use quorate_base::key::{Key, NamespaceId};
use quorate_state::map::{Entry, ValuePart};

use crate::commands::glob::Glob;
use crate::protocol::Value;
use quorate_common::limits::RESP_STEP_REPLIES_BYTES_MAX;
pub use quorate_common::Few;

/// The context in which commands are planned and answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Context {
    /// The namespace that the connection works in.
    pub namespace: NamespaceId,
    /// The number of databases that the connection may use.
    pub databases: NamespaceId,
    /// The longest value that a command may leave, in bytes.
    pub value_bytes_max: usize,
    /// The wall clock when the command was read, in ms since 1970. Absolute times are compared with it.
    pub wall_ms: u64,
    /// A random number for each command.
    pub chance: u64,
}

/// Turns the arguments after a command's name into a plan, or into the error that answers it. The number of
/// arguments was already checked against the command's arity.
pub type Planner = fn(&Context, &[Bytes]) -> Result<Plan, Value>;

/// What a command asks for.
#[derive(Debug)]
pub enum Plan {
    /// Nothing: this is the answer.
    Now(Value),
    /// The entries of these keys, in this order.
    Read {
        /// One or more keys, possibly of several groups.
        keys: Few<Key>,
        /// The part of each value to read.
        part: ValuePart,
        /// Makes the answer.
        shape: ReadShape,
    },
    /// Changes, in this order.
    Write {
        /// One or more commands that do not depend on each other, possibly of several groups. Changes that
        /// must happen together are one command (a `Txn`, if need be).
        commands: Few<Command>,
        /// Makes the answer.
        shape: WriteShape,
    },
    /// Takes parts of the first key that has any. If none has, the value is the answer.
    Take(Few<TakePlan>, Value),
    /// Other commands, which depend on each other.
    Steps(StepsPlan),
    /// A request about all keys of the namespace.
    Keyspace(Keyspace),
}

/// What takes parts of one key. It is one change, so others who push and take meanwhile are no hindrance.
#[derive(Debug)]
pub struct TakePlan {
    /// The change.
    pub command: Command,
    /// Makes the answer, which is null if the key had no part.
    pub shape: WriteShape,
}

/// Carries out a command about data, and returns its answer or its error.
pub type StepCall<'a> = dyn FnMut(&'static str, Vec<Bytes>) -> Result<Value, Value> + 'a;

type StepsFn = dyn FnOnce(&mut StepCall<'_>) -> Result<Value, Value> + Send;

/// A command that is made of others, about keys of any groups. What they do takes effect together, as with a script. If one
/// fails, nothing does.
pub struct StepsPlan(Box<StepsFn>);

impl StepsPlan {
    /// Plans a command that is carried out by `run`.
    pub fn plan(run: impl FnOnce(&mut StepCall<'_>) -> Result<Value, Value> + Send + 'static) -> Plan {
        Plan::Steps(Self(Box::new(run)))
    }

    /// Carries the steps out.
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
        // A command may ignore the error of a step, but not this one: its result would be incomplete.
        charged.map_err(Value::err)?;
        let reply = reply?;
        reply.charge(&mut ReplyBudget::default()).map_err(Value::err)?;
        Ok(reply)
    }
}

impl fmt::Debug for StepsPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StepsPlan")
    }
}

impl Plan {
    /// Returns the same plan with another part of the values to read.
    pub(crate) fn with(self, part: ValuePart) -> Self {
        match self {
            Self::Read { keys, shape, .. } => Self::Read { keys, part, shape },
            other => other,
        }
    }
}

/// The result of a read of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The entry. `None` if the key is absent or expired.
    pub entry: Option<Entry>,
    /// The group time of the answer, in ms.
    pub time_ms: u64,
}

/// The result of a command that was applied. Its reply may be a rejection, which changed nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The reply of the command.
    pub reply: Reply,
    /// The group time when the command was applied, in ms.
    pub time_ms: u64,
}

type ShapeFn<T> = dyn FnOnce(&Context, Few<T>) -> Value + Send;

/// Makes the answer from the results of a plan.
pub struct Shape<T>(Box<ShapeFn<T>>);

/// Makes the answer from the results of reads: one [`Found`] for each key of the plan, in its order.
pub type ReadShape = Shape<Found>;

/// Makes the answer from the results of writes: one [`Applied`] for each command of the plan, in its order.
pub type WriteShape = Shape<Applied>;

impl<T> Shape<T> {
    /// Creates a shape that makes the answer with `answer`. A closure that captures nothing needs no
    /// allocation.
    pub fn new(answer: impl FnOnce(&Context, Few<T>) -> Value + Send + 'static) -> Self {
        Self(Box::new(answer))
    }

    /// Makes the answer.
    pub fn answer(self, context: &Context, parts: Few<T>) -> Value {
        (self.0)(context, parts)
    }
}

impl<T> fmt::Debug for Shape<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Shape")
    }
}

/// A request about all keys of the namespace, or about those that the connection sees.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Keyspace {
    /// One page of the keys. `data::keyspace::scanned` makes the answer.
    Scan(ScanPlan),
    /// Every key that matches. The answer is an array of `data::keyspace::matching`.
    Keys(Glob),
    /// The number of keys, as an integer.
    Size,
    /// Any key, or null. `data::keyspace::drawn` makes the answer.
    Random,
    /// Deletes all keys of the namespace. The answer is `OK`.
    Flush,
    /// Deletes all keys of all namespaces. The answer is `OK`.
    FlushAll,
}

/// A page of `SCAN`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScanPlan {
    /// The cursor to go on from. 0 begins at the start.
    pub cursor: u64,
    /// The number of keys to look at.
    pub limit: usize,
    /// The pattern of the keys to return. `None` returns all of them.
    pub pattern: Option<Glob>,
    /// The type of the keys to return, as `TYPE` names it. `None` returns all of them.
    pub kind: Option<String>,
}
