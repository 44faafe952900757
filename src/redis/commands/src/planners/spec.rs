//! Command specs: name, arity, flags, key positions, properties and documentation. They are the rows
//! of the command table, and the source of `COMMAND`, `COMMAND DOCS` and the command reference.

use bytes::Bytes;
use quorate_primitives::key::check_user_key;
use quorate_state::collection::CollectionCommand;

use super::args::read_keys;
use crate::plan::{Context, Plan, Planner};
use crate::protocol::Value;

/// A command's metadata, as reported by Redis's `COMMAND`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Spec {
    /// The name in lower case. The name of a subcommand has the form `object|encoding`.
    pub name: &'static str,
    /// The number of arguments, the name included. A negative number means at least that many.
    pub arity: i32,
    /// Flags such as `write`, `readonly`, `denyoom` and `fast`.
    pub flags: &'static [&'static str],
    /// The positions of the command's key arguments.
    pub keys: KeyPositions,
    /// Redis's flags for the command's only key, such as `access`. If they are given, the reply to
    /// `COMMAND INFO` is derived from this spec. If `None`, it comes from `command_info.tsv`.
    pub key_flags: Option<&'static [&'static str]>,
    /// Redis's command tips, if there are `key_flags`.
    pub tips: &'static [&'static str],
    /// The command's documentation group, such as `string`, `generic` or `bitmap`.
    pub group: &'static str,
    /// The Redis version that introduced the command.
    pub since: &'static str,
    /// What the command does, in one line.
    pub summary: &'static str,
    /// The command's time complexity.
    pub complexity: &'static str,
    /// How Quorate's behaviour differs from Redis's, if it does.
    pub differs: Option<&'static str>,
    /// The specs of the command's subcommands.
    pub subcommands: &'static [Spec],
    /// How the server treats the command. Unlike `flags`, these are not reported to clients.
    pub properties: &'static [Property],
}

/// A way in which the server treats a command specially.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Property {
    /// The command is executed immediately inside `MULTI` instead of being queued.
    BypassesQueue,
    /// The command is rejected inside `MULTI`. `EXEC` returns exactly one reply per command, so a queued
    /// command must not disable replies, have several, or wait.
    NoMulti,
    /// The command is allowed on a RESP2 connection that has subscriptions.
    SubscriberMode,
    /// The command changes connection state that later commands depend on. If it is rejected for a transient
    /// reason, the connection is closed.
    Stateful,
    /// The command is exempt from the limit on the number of arguments of server commands, because each
    /// further argument costs little.
    UnlimitedArgs,
    /// The command may change keys that are not among its arguments.
    WritesAnyKey,
    /// The command may write to another database than the selected one.
    WritesOtherDatabase,
    /// The command may write to the meta group.
    WritesMetaGroup,
    /// The write may be acknowledged before it is applied, in a namespace (Redis database) whose
    /// replication mode is `async`.
    AsyncAck,
    /// If the namespace has a read-through loader, the command fetches missing keys from the origin
    /// database.
    ReadThrough,
    /// The read's cost is proportional to its reply, whose size is limited. Like a `fast` read, it is
    /// therefore cheap enough to go through the Raft log with the writes of its pipeline.
    RangeRead,
    /// The read needs only the number of a HyperLogLog's registers with each rank. Among the writes of a
    /// pipeline, the store counts them, so that the registers need not be returned.
    CountsRanks,
    /// Planning the command can take as long as decoding the largest value, even if the request is short.
    SlowToPlan,
    /// Building the reply encodes the whole value of the key.
    EncodesValue,
    /// The reply reveals values, although the key flags of Redis and Valkey do not say so. The ACL check
    /// therefore requires permission to read the key.
    RevealsValue,
    /// The command affects or reveals all databases, so a user that is limited to some may not run it. For
    /// example, a low `maxmemory` evicts every key.
    AllDatabases,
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

/// The positions of a command's key arguments. The command name is argument 0. A negative `last` counts from
/// the end. A negative `first` gives the position at which to start searching for the `STREAMS` keyword.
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
    /// The first argument is the only key.
    pub const ONE: Self = Self::new(1, 1, 1);
    /// The only key is the second argument, after a subcommand.
    pub const SECOND: Self = Self::new(2, 2, 1);
    /// The first two arguments are keys.
    pub const TWO: Self = Self::new(1, 2, 1);
    /// Every argument is a key.
    pub const ALL: Self = Self::new(1, -1, 1);
    /// Every argument but the first is a key.
    pub const ALL_BUT_FIRST: Self = Self::new(2, -1, 1);
    /// The arguments are key-value pairs, as in `MSET`.
    pub const PAIRS: Self = Self::new(1, -1, 2);
    /// The second argument is `numkeys`, and the keys follow it.
    pub const NUMKEYS_SECOND: Self = Self::new(3, Self::LAST_FROM_NUMKEYS, 1);
    /// The first argument is `numkeys`, and the keys follow it.
    pub const NUMKEYS_FIRST: Self = Self::new(2, Self::LAST_FROM_NUMKEYS, 1);
    /// The first argument is `numkeys`, and key-value pairs follow it.
    pub const NUMKEYS_PAIRS: Self = Self::new(2, Self::LAST_FROM_NUMKEYS, 2);

    /// The keys are the first half of the arguments after `STREAMS` (`XREAD`).
    pub const STREAMS: Self = Self::new(-1, 0, 1);
    /// Like `STREAMS`, but the search skips `GROUP group consumer` (`XREADGROUP`).
    pub const STREAMS_OF_GROUP: Self = Self::new(-4, 0, 1);

    /// The value of `last` if the argument before the first key is the number of keys.
    pub const LAST_FROM_NUMKEYS: i32 = 0;

    const fn new(first: i32, last: i32, step: i32) -> Self {
        Self { first, last, step }
    }
}

impl Spec {
    /// Creates a spec without documentation.
    pub const fn new(
        group: &'static str,
        name: &'static str,
        arity: i32,
        flags: &'static [&'static str],
        keys: KeyPositions,
    ) -> Self {
        Self {
            name,
            arity,
            flags,
            keys,
            key_flags: None,
            tips: &[],
            group,
            since: "",
            summary: "",
            complexity: "",
            differs: None,
            subcommands: &[],
            properties: &[],
        }
    }

    /// Creates the spec of a `HELP` subcommand.
    pub const fn help(group: &'static str, name: &'static str, since: &'static str) -> Self {
        Self::new(group, name, 2, NO_FLAGS, KeyPositions::NONE).docs(since, "O(1)", "List the subcommands.")
    }

    /// Sets the Redis version that introduced the command, its complexity and its summary.
    pub const fn docs(self, since: &'static str, complexity: &'static str, summary: &'static str) -> Self {
        Self { since, complexity, summary, ..self }
    }

    /// Sets the note on how the command differs from Redis.
    pub const fn differs(self, difference: &'static str) -> Self {
        Self { differs: Some(difference), ..self }
    }

    /// Adds the subcommands.
    pub const fn with_subcommands(self, subcommands: &'static [Self]) -> Self {
        Self { subcommands, ..self }
    }

    /// Sets the properties.
    pub const fn with(self, properties: &'static [Property]) -> Self {
        Self { properties, ..self }
    }

    /// Creates a data command from this spec and a planner.
    pub const fn planned_by(self, planner: Planner) -> DataCommand {
        DataCommand { spec: self, planning: Planning::Planner(planner) }
    }

    /// Creates a data command whose arguments go unchanged to a collection command of the store (the
    /// replicated state machine).
    pub(super) const fn on_collection(self, stored: &'static CollectionCommand) -> DataCommand {
        DataCommand { spec: self, planning: Planning::Stored(stored) }
    }

    /// Returns whether the command has this name, in upper or lower case.
    #[inline]
    pub fn is_named(&self, name: &[u8]) -> bool {
        self.name.len() == name.len()
            && self.name.bytes().zip(name).all(|(own, byte)| own == byte.to_ascii_lowercase())
    }

    /// Returns the subcommand with this name, in upper or lower case.
    pub fn subcommand(&self, name: &[u8]) -> Option<&'static Self> {
        let is_named = |of: &&Self| {
            of.name.split_once('|').is_some_and(|(_, own)| own.as_bytes().eq_ignore_ascii_case(name))
        };
        self.subcommands.iter().find(is_named)
    }

    /// Returns whether the command may be called with this many arguments, the name included.
    pub fn accepts_arity(&self, arguments: usize) -> bool {
        let needed = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { arguments >= needed } else { arguments == needed }
    }

    /// Returns the spec that applies to a call: the subcommand's, if the command has subcommands, or `None`
    /// if the subcommand is unknown. `args` excludes the command name.
    #[inline]
    pub fn resolve(&'static self, args: &[Bytes]) -> Option<&'static Self> {
        match args.first() {
            Some(name) if !self.subcommands.is_empty() => self.subcommand(name),
            _ => Some(self),
        }
    }

    /// Returns whether the command has a property.
    #[inline]
    pub fn has(&self, property: Property) -> bool {
        self.properties.contains(&property)
    }

    /// Returns whether the command, or the subcommand that `args` select, has a property.
    pub fn call_has(&'static self, args: &[Bytes], property: Property) -> bool {
        self.has(property) || self.resolve(args).is_some_and(|called| called.has(property))
    }

    /// Returns whether the command may change data.
    pub fn writes(&self) -> bool {
        self.flags.contains(&"write")
    }
}

/// A command that reads or writes keys.
#[derive(Debug, Clone, Copy)]
pub struct DataCommand {
    /// The description of the command.
    pub spec: Spec,
    planning: Planning,
}

/// How the arguments of a data command become a plan: the reads or writes of the state machine that the
/// command needs, with a function that builds its reply.
#[derive(Debug, Clone, Copy)]
enum Planning {
    /// This function translates the arguments.
    Planner(Planner),
    /// The arguments go unchanged to this command of the state machine.
    Stored(&'static CollectionCommand),
}

impl DataCommand {
    /// See [`Spec::differs`].
    pub(super) const fn differs(self, difference: &'static str) -> Self {
        Self { spec: self.spec.differs(difference), ..self }
    }

    /// Sets the planner of a collection command whose arguments or reply differ from those in the store.
    pub(super) const fn planned_by(self, planner: Planner) -> Self {
        self.spec.planned_by(planner)
    }

    /// Converts the command's arguments into a plan.
    ///
    /// # Errors
    /// The error reply for invalid arguments.
    pub fn plan(&self, context: &Context, args: &[Bytes]) -> Result<Plan, Value> {
        match args.first() {
            Some(name) if check_user_key(name).is_err() && self.spec.keys == KeyPositions::ONE => self
                .run_planner(context, args)
                .or_else(|error| self.plan_overlong_read(context, args).ok_or(error)),
            _ => self.run_planner(context, args),
        }
    }

    /// Plans a read whose only key exceeds the length limit. Such a key is never stored, so the reply is
    /// that for a missing key.
    fn plan_overlong_read(&self, context: &Context, args: &[Bytes]) -> Option<Plan> {
        // The key does not affect the reply, so any valid one can stand in for it.
        let renamed = [&[Bytes::new()][..], &args[1..]].concat();
        let Ok(Plan::Read { mut reads, builder }) = self.run_planner(context, &renamed) else { return None };
        Some(read_keys(context, &args[..1], reads.pop()?.1, builder))
    }

    fn run_planner(&self, context: &Context, args: &[Bytes]) -> Result<Plan, Value> {
        match self.planning {
            Planning::Planner(planner) => planner(context, args),
            Planning::Stored(stored) => super::collections::plan_stored(stored, context, args),
        }
    }
}
