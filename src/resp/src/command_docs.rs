//! Makes `docs/redis-commands.md` from the descriptions of the commands. A test compares the file with them,
//! so it is never out of date. `UPDATE_DOCS=1 cargo test -p quorate redis_commands` writes it again.

use std::collections::BTreeMap;
use std::fmt::Write;

use crate::command_table;
use quorate_redis::commands::unsupported::REFUSED;
use quorate_redis::commands::spec::Spec;

/// The path of the file.
const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/redis-commands.md");
const HEAD: &str = "# Redis commands

Semantics, replies and error messages are those of Redis 7.0, except for the general differences below and the *Differs*
column of each command. A [differential test](../cluster-tests/README.md#differential-test-against-redis) checks this. An error
that begins with `UNKNOWN` says that the write may have happened; after any other error it has not.

This file is made by the project: `UPDATE_DOCS=1 cargo test -p quorate redis_commands`.

## General differences

| Topic | Difference |
|---|---|
| Keys | A key has 1 to 1,024 bytes. Databases go from 0 to 1,023. |
| Values | A string or an element has at most `value-max` bytes. |
| Order | Where Redis leaves an order unspecified, it may differ: sets, hashes, keys, scans, `SORT` of a set without sorting or of elements with equal `ALPHA` weights, and a geo search without `ASC` or `DESC`. So may the elements that a random command picks, and the fields of maps that pass through a script. |
| Floating-point replies | Scores and coordinates have the shortest form that parses to the same double, as scores do since Redis 7.2: `0.1`, not `0.10000000000000001`. A score of `-0` is stored as `0`. |
| Floating-point arguments | Hexadecimal numbers such as `0x10` are rejected. |
| Integer overflow | Redis overflows when `RESTORE` gets a TTL near 2^63, or `BITFIELD` with `OVERFLOW SAT` a value near -2^63. Quorate saturates. |
| Patterns | A glob pattern has at most 4,096 wildcards, and at most 1,024 characters between two `*` if they include `?` or `[…]`. Literals are not limited. `**` matches the empty string, as `*` does. |
| Time | TTLs and idle times are measured by the cluster's own clock, and may differ by milliseconds. A later expiry time than the year 10889 is reduced to that. |
| Error messages | Where a message quotes an argument, invalid UTF-8 is replaced by U+FFFD, and a NUL byte does not end the quotation. The error of a script has no line number if it comes from a tail call such as `return redis.call(…)`. |
";

/// Returns the text of the whole file.
fn document<'a>(specs: impl Iterator<Item = &'a Spec>) -> String {
    let mut groups: BTreeMap<&str, BTreeMap<&str, &Spec>> = BTreeMap::new();
    for spec in specs {
        groups.entry(spec.group).or_default().insert(spec.name, spec);
    }
    let mut text = HEAD.to_owned();
    for (group, specs) in groups {
        let _ = write!(text, "\n## {}\n\n| Command | Does | Differs |\n|---|---|---|\n", titled(group));
        let every = specs.values().flat_map(|spec| [*spec].into_iter().chain(spec.subcommands));
        every.for_each(|spec| text += &row(spec));
    }
    text += "\n## Refused\n\nAnswered with `ERR unknown command`, as Redis does, and the reason.\n\n| | Commands | Why |\n|---|---|---|\n";
    for family in REFUSED {
        let names = family.commands.iter().map(|name| markdown(name)).collect::<Vec<_>>();
        let _ = writeln!(text, "| {} | {} | {} |", family.name, names.join(", "), family.why);
    }
    text
}

fn row(spec: &Spec) -> String {
    format!("| {} | {} | {} |\n", markdown(spec.name), spec.summary, spec.differs.unwrap_or_default())
}

/// Returns a name as people write it.
fn markdown(name: &str) -> String {
    format!("`{}`", name.to_uppercase().replace('|', " "))
}

fn titled(group: &str) -> String {
    let mut letters = group.chars();
    letters.next().map(|first| first.to_uppercase().chain(letters).collect()).unwrap_or_default()
}

/// Returns every command.
fn specs() -> impl Iterator<Item = &'static Spec> {
    command_table::all().iter().map(|known| known.spec)
}

#[test]
fn redis_commands_are_documented_as_they_are() {
    let made = document(specs());
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(FILE, &made).unwrap();
    }
    let there = std::fs::read_to_string(FILE).unwrap_or_default();
    assert!(
        there == made,
        "docs/redis-commands.md is behind: UPDATE_DOCS=1 cargo test -p quorate redis_commands"
    );
}

#[test]
fn every_command_of_redis_is_served_or_refused_for_a_reason() {
    // Names with a dot are not Redis's.
    let served = specs().map(|spec| spec.name).filter(|name| !name.contains('.'));
    let refused = REFUSED.iter().flat_map(|family| family.commands).copied();
    let mut all: Vec<&str> = served.chain(refused).collect();
    all.sort_unstable();
    let redis: Vec<&str> = include_str!("../../redis/src/commands/tests/transcripts/commands.txt").lines().collect();
    assert_eq!(all, redis);
}

#[test]
fn every_command_says_what_it_does_in_a_sentence() {
    let every = specs().flat_map(|spec| [spec].into_iter().chain(spec.subcommands));
    for spec in every {
        let sentences = [Some(spec.summary), spec.differs];
        for sentence in sentences.into_iter().flatten() {
            assert!(sentence.ends_with('.') && !sentence.contains('|'), "{}: {sentence}", spec.name);
        }
        assert!(
            spec.since.is_empty() == spec.name.contains('.') && !spec.complexity.is_empty(),
            "{}",
            spec.name
        );
    }
}
