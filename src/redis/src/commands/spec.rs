//! Descriptions of commands: their names, arguments and costs. `COMMAND` and `COMMAND DOCS` show them to
//! clients, the docs show them to people.

use bytes::Bytes;

use crate::plan::{Context, Plan, Planner};
use crate::protocol::Value;

/// A command's description, as Redis gives it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Spec {
    /// The name in lower case. The name of a subcommand has the form `object|encoding`.
    pub name: &'static str,
    /// The number of arguments, the name included. A negative number means at least that many.
    pub arity: i32,
    /// Flags such as `write`, `readonly`, `denyoom` and `fast`.
    pub flags: &'static [&'static str],
    /// The positions of its keys.
    pub keys: KeyPositions,
    /// The group of commands it belongs to, such as `string`, `generic` or `bitmap`.
    pub group: &'static str,
    /// The first version of Redis that had it.
    pub since: &'static str,
    /// What the command does, in one line.
    pub summary: &'static str,
    /// What the command costs.
    pub complexity: &'static str,
    /// How the command differs from Redis here, in one sentence.
    pub differs: Option<&'static str>,
    /// Its subcommands.
    pub subcommands: &'static [Spec],
}

/// No flags.
pub const NO_FLAGS: &[&str] = &[];
/// The flags of a command that reads.
pub const READ: &[&str] = &["readonly"];
/// The flags of a command that reads, in constant time for each key.
pub const READ_FAST: &[&str] = &["readonly", "fast"];
/// The flags of a command that changes data and needs no more memory.
pub const WRITE: &[&str] = &["write"];
/// The flags of a command that changes data, needs no more memory, and takes constant time for each key.
pub const WRITE_FAST: &[&str] = &["write", "fast"];
/// The flags of a command that changes data and may need more memory.
pub const GROW: &[&str] = &["write", "denyoom"];
/// The flags of a command that changes data, may need more memory, and takes constant time for each key.
pub const GROW_FAST: &[&str] = &["write", "denyoom", "fast"];

/// The positions of the arguments that are keys. The name is argument 0. A negative last position counts from
/// the end. A negative first position says where the search for the word `STREAMS` begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyPositions {
    /// The position of the first key. 0 if there is none.
    pub first: i32,
    /// The position of the last key.
    pub last: i32,
    /// The step from one key to the next.
    pub step: i32,
}

impl KeyPositions {
    /// No argument is a key.
    pub const NONE: Self = Self::new(0, 0, 0);
    /// The first argument.
    pub const ONE: Self = Self::new(1, 1, 1);
    /// The second argument, after a subcommand.
    pub const SECOND: Self = Self::new(2, 2, 1);
    /// The first two arguments.
    pub const TWO: Self = Self::new(1, 2, 1);
    /// Every argument.
    pub const ALL: Self = Self::new(1, -1, 1);
    /// Every argument but the first.
    pub const BEHIND_FIRST: Self = Self::new(2, -1, 1);
    /// Every other argument.
    pub const PAIRS: Self = Self::new(1, -1, 2);
    /// As many as the second argument says, right after it.
    pub const COUNTED: Self = Self::new(3, Self::SAID_BEFORE, 1);
    /// As many as the first argument says, right after it.
    pub const COUNTED_FIRST: Self = Self::new(2, Self::SAID_BEFORE, 1);

    /// The first half of what stands behind the word `STREAMS`, which comes after the command's name.
    pub const STREAMS: Self = Self::new(-1, 0, 1);
    /// The same if options with two arguments may come before.
    pub const STREAMS_OF_GROUP: Self = Self::new(-4, 0, 1);

    /// Stands for the last position if the argument before the first key says how many keys there are.
    pub const SAID_BEFORE: i32 = 0;

    const fn new(first: i32, last: i32, step: i32) -> Self {
        Self { first, last, step }
    }
}

impl Spec {
    /// Creates a description without texts.
    pub const fn new(
        group: &'static str,
        name: &'static str,
        arity: i32,
        flags: &'static [&'static str],
        keys: KeyPositions,
    ) -> Self {
        let (since, complexity, summary) = ("", "", "");
        Self { name, arity, flags, keys, group, since, summary, complexity, differs: None, subcommands: &[] }
    }

    /// Adds the first version of Redis that had the command, its cost, and what it does.
    pub const fn docs(self, since: &'static str, complexity: &'static str, summary: &'static str) -> Self {
        Self { since, complexity, summary, ..self }
    }

    /// Adds how the command differs from Redis.
    pub const fn differs(self, how: &'static str) -> Self {
        Self { differs: Some(how), ..self }
    }

    /// Adds the subcommands.
    pub const fn with(self, subcommands: &'static [Self]) -> Self {
        Self { subcommands, ..self }
    }

    /// Makes a data command from this description and its planner.
    pub const fn planned_by(self, planner: Planner) -> DataCommand {
        DataCommand { spec: self, planner: Some(planner) }
    }

    /// Makes a data command that the store carries out on a collection.
    pub const fn on_collection(self) -> DataCommand {
        DataCommand { spec: self, planner: None }
    }

    /// Returns whether the command has this name, in upper or lower case.
    pub fn is_named(&self, name: &[u8]) -> bool {
        self.name.as_bytes().eq_ignore_ascii_case(name)
    }

    /// Returns the subcommand with this name, in upper or lower case.
    pub fn subcommand(&self, name: &[u8]) -> Option<&'static Self> {
        let is_named = |of: &&Self| {
            of.name.split_once('|').is_some_and(|(_, own)| own.as_bytes().eq_ignore_ascii_case(name))
        };
        self.subcommands.iter().find(is_named)
    }

    /// Returns whether the command may be called with this many arguments, the name included.
    pub fn takes(&self, arguments: usize) -> bool {
        let needed = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { arguments >= needed } else { arguments == needed }
    }

    /// Returns the description that applies to a call: that of the subcommand, if the command has subcommands. `None` if the
    /// subcommand is unknown. `args` are the arguments after the name.
    pub fn resolve(&'static self, args: &[Bytes]) -> Option<&'static Self> {
        match args.first() {
            Some(name) if !self.subcommands.is_empty() => self.subcommand(name),
            _ => Some(self),
        }
    }

    /// Returns whether the command may change data.
    pub fn writes(&self) -> bool {
        self.flags.contains(&"write")
    }
}

/// A command about data.
#[derive(Debug, Clone, Copy)]
pub struct DataCommand {
    /// The description of the command.
    pub spec: Spec,
    /// Turns the arguments of the command into a plan. `None` if the store has a command of this name for collections.
    planner: Option<Planner>,
}

impl DataCommand {
    /// Adds how the command differs from Redis.
    pub const fn differs(self, how: &'static str) -> Self {
        Self { spec: self.spec.differs(how), ..self }
    }

    /// Turns the arguments of the command into a plan.
    ///
    /// # Errors
    /// The answer to wrong arguments.
    pub fn plan(&self, context: &Context, args: &[Bytes]) -> Result<Plan, Value> {
        match self.planner {
            Some(planner) => planner(context, args),
            None => super::collections::plan(self.spec.name, context, args),
        }
    }
}
