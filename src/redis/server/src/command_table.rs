//! The command table, sorted by name. It has the *data commands*, which `quorate-commands` plans as
//! operations on keys, and the *server commands*, which this crate implements itself.
//!
//! A command's row number also indexes its metrics.

pub(crate) mod audited;
mod command_specs;
mod server_command;
mod subcommand_specs;

use std::ops::Range;
use std::sync::OnceLock;

use quorate_commands::planners::spec::{DataCommand, KeyPositions, Property, Spec};
use quorate_commands::protocol::parse::Frame;
use quorate_primitives::integer::parse_integer;

use crate::limits::RESP_RUN_TXN_COMMANDS_MAX;

pub(crate) use server_command::{EvalVariant, ScriptSource, ServerCommand, TopicKind};

/// Separates a command from its subcommand in spec names. Clients cannot call a command by such a name.
const SUBCOMMAND: char = '|';

/// The size of the hash table in which `find` looks up names.
const BUCKET_COUNT: usize = 1024;
/// Only this many leading bytes of a name are hashed.
const HASHED_BYTES_MAX: usize = 6;

/// An entry of the command table.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CommandEntry {
    pub(crate) spec: &'static Spec,
    /// The entry's index in the table.
    pub(crate) row: usize,
    pub(crate) kind: CommandKind,
    /// The result of [`Spec::writes`], which searches the flags.
    pub(crate) writes: bool,
    /// Whether an argument may be the number of a database.
    pub(crate) names_database: bool,
    /// Whether the command or one of its subcommands is audited. Other commands cost only a test of this.
    pub(crate) may_be_audited: bool,
    /// Whether this is a data command that Redis flags as `fast`, or a range read. See `is_cheap_read`.
    is_cheap: bool,
}

impl CommandEntry {
    /// Returns whether a read is cheap enough to go through the Raft log, where every replica executes it.
    /// That keeps it in order with the writes of its pipeline.
    pub(crate) fn is_cheap_read(&self, frame: &Frame) -> bool {
        self.is_cheap && frame.len() <= RESP_RUN_TXN_COMMANDS_MAX
    }

    fn new(row: usize, spec: &'static Spec, kind: CommandKind) -> Self {
        let is_cheap = matches!(kind, CommandKind::Data(_))
            && (spec.flags.contains(&"fast") || spec.has(Property::RangeRead));
        let names_database = matches!(kind, CommandKind::Server(ServerCommand::Select))
            || spec.has(Property::WritesOtherDatabase);
        let may_be_audited = audited::may_be_audited(spec);
        Self { spec, row, kind, writes: spec.writes(), names_database, may_be_audited, is_cheap }
    }
}

/// How a command is executed.
#[derive(Debug, Clone, Copy)]
pub(crate) enum CommandKind {
    Data(&'static DataCommand),
    Server(ServerCommand),
}

pub(crate) fn all() -> &'static [CommandEntry] {
    static ALL: OnceLock<Vec<CommandEntry>> = OnceLock::new();
    ALL.get_or_init(|| {
        let data =
            quorate_commands::planners::commands().map(|command| (&command.spec, CommandKind::Data(command)));
        let server =
            command_specs::COMMANDS.iter().map(|(spec, server)| (spec, CommandKind::Server(*server)));
        let mut all: Vec<_> =
            data.chain(server).filter(|(spec, _)| !spec.name.contains(SUBCOMMAND)).collect();
        all.sort_by_key(|(spec, _)| spec.name);
        all.into_iter().enumerate().map(|(row, (spec, kind))| CommandEntry::new(row, spec, kind)).collect()
    })
}

pub(crate) fn find(name: &[u8]) -> Option<&'static CommandEntry> {
    static BUCKETS: OnceLock<Vec<Vec<&'static CommandEntry>>> = OnceLock::new();
    let buckets = BUCKETS.get_or_init(|| {
        let mut buckets = vec![Vec::new(); BUCKET_COUNT];
        for entry in all() {
            buckets[bucket_of(entry.spec.name.as_bytes())].push(entry);
        }
        buckets
    });
    buckets[bucket_of(name)].iter().copied().find(|entry| entry.spec.is_named(name))
}

/// Hashes the start of a name, in upper or lower case. The table is fixed, so a client cannot make it
/// degenerate.
fn bucket_of(name: &[u8]) -> usize {
    // Setting bit 0x20 converts an ASCII letter to lower case.
    let hash =
        name.iter().take(HASHED_BYTES_MAX).fold(0_usize, |hash, byte| hash * 31 + usize::from(byte | 0x20));
    hash % BUCKET_COUNT
}

pub(crate) fn all_specs() -> impl Iterator<Item = &'static Spec> {
    all().iter().flat_map(|entry| [entry.spec].into_iter().chain(entry.spec.subcommands))
}

/// Returns the description of a command or, for a name such as `object|encoding`, of a subcommand.
pub(crate) fn spec_by_name(name: &[u8]) -> Option<&'static Spec> {
    all_specs().find(|spec| spec.is_named(name))
}

pub(crate) fn rows() -> usize {
    all().len()
}

/// Returns the name of the command in a row, or `NULL`, as Redis does, if there is none.
pub(crate) fn name_of(row: usize) -> &'static str {
    all().get(row).map_or("NULL", |entry| entry.spec.name)
}

/// Returns the keys among a command's arguments. `args[0]` is the command name.
pub(crate) fn keys<'a, T: AsRef<[u8]>>(spec: &Spec, args: &'a [T]) -> impl Iterator<Item = &'a T> {
    let subcommand = || args.get(1).and_then(|arg| spec.subcommand(arg.as_ref()));
    let resolved = if spec.subcommands.is_empty() { None } else { subcommand() };
    let positions = resolved.unwrap_or(spec).keys;

    // With `LAST_FROM_NUMKEYS`, the argument before the first key is the number of keys. Any other negative
    // `last` counts from the end.
    let count =
        || args.get(positions.first as usize - 1).and_then(|arg| parse_integer(arg.as_ref())).unwrap_or(0);
    let last = match positions.last {
        KeyPositions::LAST_FROM_NUMKEYS if positions.first > 0 => {
            count().clamp(0, args.len() as i64) as i32 * positions.step + positions.first - 1
        }
        last if last < 0 => args.len() as i32 + last,
        last => last,
    };

    // A `first` of 0 means that there are no keys. A negative one is the position from which to search for
    // `STREAMS`.
    let range = match positions.first {
        0 => 0..0,
        from @ ..0 => keys_of_streams(args, from.unsigned_abs() as usize),
        first => first..last + 1,
    };
    range.step_by(positions.step.max(1) as usize).filter_map(|at| args.get(usize::try_from(at).ok()?))
}

/// Returns the indexes of the keys after `STREAMS`: the first half of the remaining arguments. The second
/// half are their ids.
fn keys_of_streams<T: AsRef<[u8]>>(args: &[T], from: usize) -> Range<i32> {
    let keyword_at =
        args.iter().skip(from).position(|keyword_at| keyword_at.as_ref().eq_ignore_ascii_case(b"streams"));
    let first = keyword_at.map_or(args.len(), |at| from + at + 1);
    first as i32..((first + args.len()) / 2) as i32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_lookup_is_case_insensitive_and_unique() {
        for entry in all() {
            let found = find(entry.spec.name.to_ascii_uppercase().as_bytes()).map(|found| found.row);
            assert_eq!(found, Some(entry.row), "{}", entry.spec.name);
        }
        assert!(all().windows(2).all(|pair| pair[0].spec.name < pair[1].spec.name));
        for none in [&b""[..], b"nosuch", b"client|list", &[b'x'; 100]] {
            assert!(find(none).is_none());
        }
    }

    #[test]
    fn keys_follow_key_positions() {
        let of = |positions, args: &'static str| {
            let spec = Spec::new("generic", "x", -1, &[], positions);
            let args: Vec<&str> = args.split(' ').collect();
            keys(&spec, &args).copied().collect::<Vec<_>>()
        };
        assert_eq!(of(KeyPositions::NONE, "ping a"), Vec::<&str>::new());
        assert_eq!(of(KeyPositions::ONE, "get a b"), ["a"]);
        assert_eq!(of(KeyPositions::ALL, "del a b c"), ["a", "b", "c"]);
        assert_eq!(of(KeyPositions::PAIRS, "mset a 1 b 2"), ["a", "b"]);
        assert_eq!(of(KeyPositions::TWO, "rename a"), ["a"]);
        assert_eq!(of(KeyPositions::NUMKEYS_SECOND, "eval x 2 a b c"), ["a", "b"]);
        assert_eq!(of(KeyPositions::NUMKEYS_SECOND, "eval x 9 a b"), ["a", "b"]);
        assert_eq!(of(KeyPositions::STREAMS, "xread count 1 STREAMS a b 0 0"), ["a", "b"]);
        assert_eq!(of(KeyPositions::STREAMS_OF_GROUP, "xreadgroup group streams c streams a >"), ["a"]);
        assert_eq!(of(KeyPositions::STREAMS, "xread count 1"), Vec::<&str>::new());
        assert_eq!(of(KeyPositions::NUMKEYS_SECOND, "eval x -1 a b"), Vec::<&str>::new());
    }

    #[test]
    fn specs_match_redis_command_info() {
        let assert_matches = |spec: &Spec| {
            let info = quorate_commands::command_info::by_name(spec.name)
                .unwrap_or_else(|| panic!("no command info for {}", spec.name));
            let keys = spec.keys;
            let writes = info.flags.contains(&"write");
            // Such keys have no fixed positions.
            let is_counted =
                [KeyPositions::NUMKEYS_SECOND, KeyPositions::NUMKEYS_FIRST, KeyPositions::NUMKEYS_PAIRS]
                    .contains(&keys)
                    || keys.first < 0;
            let keys = if is_counted { KeyPositions::NONE } else { keys };
            let here = (spec.arity.into(), [keys.first, keys.last, keys.step].map(i64::from));
            assert_eq!((info.arity, info.positions), here, "{}", spec.name);
            let writes = writes || spec.subcommands.iter().any(Spec::writes);
            assert!(writes == spec.writes() || spec.name.starts_with("function"), "{}", spec.name);
        };
        for known in all() {
            assert_matches(known.spec);
            for subcommand in known.spec.subcommands {
                assert_matches(subcommand);
            }
        }
    }
}
