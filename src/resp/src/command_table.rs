//! The table of all commands by name: those about data, and those about connections and the server.
//!
//! The number of a row stands for its command in the metrics.

use std::ops::Range;
use std::sync::OnceLock;

use quorate_redis::commands::args::parse_integer;
use quorate_redis::commands::spec::{DataCommand, KeyPositions, Spec};
use crate::server;
use crate::server::Server;

/// Separates a command from its subcommand in descriptions. Clients cannot call a command by such a name.
const SUBCOMMAND: char = '|';

/// A command.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Known {
    /// The description of the command.
    pub(crate) spec: &'static Spec,
    /// The row of the command in the table.
    pub(crate) row: usize,
    /// What carries out the command.
    pub(crate) what: What,
}

/// What carries out a command.
#[derive(Debug, Clone, Copy)]
pub(crate) enum What {
    /// A plan made from its arguments.
    Data(&'static DataCommand),
    /// The server itself.
    Server(Server),
}

/// Returns every command, sorted by name.
pub(crate) fn all() -> &'static [Known] {
    static ALL: OnceLock<Vec<Known>> = OnceLock::new();
    ALL.get_or_init(|| {
        let data = quorate_redis::commands::commands().map(|command| (&command.spec, What::Data(command)));
        let server = server::COMMANDS.iter().map(|(spec, server)| (spec, What::Server(*server)));
        let mut all: Vec<_> =
            data.chain(server).filter(|(spec, _)| !spec.name.contains(SUBCOMMAND)).collect();
        all.sort_by_key(|(spec, _)| spec.name);
        all.into_iter().enumerate().map(|(row, (spec, what))| Known { spec, row, what }).collect()
    })
}

/// Returns the command with this name, in upper or lower case.
pub(crate) fn find(name: &[u8]) -> Option<&'static Known> {
    // Numbers that stand side by side are searched much faster than names all over the memory.
    static PREFIXES: OnceLock<Vec<u64>> = OnceLock::new();
    let prefixes =
        PREFIXES.get_or_init(|| all().iter().map(|known| prefix_of(known.spec.name.as_bytes())).collect());
    let prefix = prefix_of(name);
    let rows =
        prefixes.partition_point(|other| *other < prefix)..prefixes.partition_point(|other| *other <= prefix);
    all()[rows].iter().find(|known| known.spec.name.as_bytes().eq_ignore_ascii_case(name))
}

/// Returns the first eight letters of a name in lower case, as a number that is ordered as the names are.
fn prefix_of(name: &[u8]) -> u64 {
    u64::from_be_bytes(std::array::from_fn(|at| name.get(at).map_or(0, u8::to_ascii_lowercase)))
}

/// Returns every command, each followed by its subcommands.
pub(crate) fn every() -> impl Iterator<Item = &'static Spec> {
    all().iter().flat_map(|known| [known.spec].into_iter().chain(known.spec.subcommands))
}

/// Returns the description of a command or, for a name such as `object|encoding`, of a subcommand.
pub(crate) fn named(name: &[u8]) -> Option<&'static Spec> {
    every().find(|spec| spec.is_named(name))
}

/// Returns the number of rows.
pub(crate) fn rows() -> usize {
    all().len()
}

/// Returns the name of the command in a row, or `NULL`, as Redis does, if there is none.
pub(crate) fn name_of(row: usize) -> &'static str {
    all().get(row).map_or("NULL", |known| known.spec.name)
}

/// Returns the keys among the words of a command. The first word is its name.
pub(crate) fn keys<'a, T: AsRef<[u8]>>(spec: &Spec, words: &'a [T]) -> impl Iterator<Item = &'a T> {
    let subcommand = || words.get(1).and_then(|word| spec.subcommand(word.as_ref()));
    let called = if spec.subcommands.is_empty() { None } else { subcommand() };
    let positions = called.unwrap_or(spec).keys;
    let count =
        || words.get(positions.first as usize - 1).and_then(|word| parse_integer(word.as_ref())).unwrap_or(0);
    let last = match positions.last {
        KeyPositions::SAID_BEFORE if positions.first > 0 => {
            count().clamp(0, words.len() as i64) as i32 + positions.first - 1
        }
        last if last < 0 => words.len() as i32 + last,
        last => last,
    };
    let range = match positions.first {
        0 => 0..0,
        from @ ..0 => keys_of_streams(words, from.unsigned_abs() as usize),
        first => first..last + 1,
    };
    range.step_by(positions.step.max(1) as usize).filter_map(|at| words.get(usize::try_from(at).ok()?))
}

/// Returns the places of the keys behind the word `STREAMS`. Each has an id behind all keys.
fn keys_of_streams<T: AsRef<[u8]>>(words: &[T], from: usize) -> Range<i32> {
    let word = words.iter().skip(from).position(|word| word.as_ref().eq_ignore_ascii_case(b"streams"));
    let first = word.map_or(words.len(), |at| from + at + 1);
    first as i32..((first + words.len()) / 2) as i32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_found_in_any_case_and_once() {
        for known in all() {
            let found = find(known.spec.name.to_ascii_uppercase().as_bytes()).map(|found| found.row);
            assert_eq!(found, Some(known.row), "{}", known.spec.name);
        }
        assert!(all().windows(2).all(|pair| pair[0].spec.name < pair[1].spec.name));
        for none in [&b""[..], b"nosuch", b"client|list", &[b'x'; 100]] {
            assert!(find(none).is_none());
        }
    }

    #[test]
    fn keys_are_where_the_description_says() {
        let of = |positions, words: &'static str| {
            let spec = Spec::new("generic", "x", -1, &[], positions);
            let words: Vec<&str> = words.split(' ').collect();
            keys(&spec, &words).copied().collect::<Vec<_>>()
        };
        assert_eq!(of(KeyPositions::NONE, "ping a"), Vec::<&str>::new());
        assert_eq!(of(KeyPositions::ONE, "get a b"), ["a"]);
        assert_eq!(of(KeyPositions::ALL, "del a b c"), ["a", "b", "c"]);
        assert_eq!(of(KeyPositions::PAIRS, "mset a 1 b 2"), ["a", "b"]);
        assert_eq!(of(KeyPositions::TWO, "rename a"), ["a"]);
        assert_eq!(of(KeyPositions::COUNTED, "eval x 2 a b c"), ["a", "b"]);
        assert_eq!(of(KeyPositions::COUNTED, "eval x 9 a b"), ["a", "b"]);
        assert_eq!(of(KeyPositions::STREAMS, "xread count 1 STREAMS a b 0 0"), ["a", "b"]);
        assert_eq!(of(KeyPositions::STREAMS_OF_GROUP, "xreadgroup group streams c streams a >"), ["a"]);
        assert_eq!(of(KeyPositions::STREAMS, "xread count 1"), Vec::<&str>::new());
        assert_eq!(of(KeyPositions::COUNTED, "eval x -1 a b"), Vec::<&str>::new());
    }
}
