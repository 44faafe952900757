//! The command metadata reported by `COMMAND INFO`: flags, ACL categories, tips and key specifications. ACL
//! checks use it too.
//!
//! It covers every Redis 7.4 command, supported or not, because clients and proxies route by the key
//! positions, which are the same for every server. For a command on a single collection, the metadata is
//! derived from the command table in `planners`. For all other commands it is read from `command_info.tsv`.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use bytes::Bytes;

use crate::planners::args::is_keyword;
use crate::planners::commands;
use crate::planners::spec::Spec;

/// The embedded metadata table. Its first lines describe the format.
const COMMAND_INFO_TSV: &str = include_str!("command_info.tsv");

/// Strings that are sent to clients exactly as they appear in the table.
type Tokens = Vec<&'static str>;

/// The metadata of one command.
#[derive(Debug, PartialEq, Eq)]
pub struct CommandInfo {
    /// The name in lower case. The name of a subcommand has the form `object|encoding`.
    pub name: &'static str,
    /// The number of arguments, the name included. A negative number means at least that many.
    pub arity: i64,
    /// Flags such as `write` and `noscript`.
    pub flags: Tokens,
    /// The first key, last key and step. These cannot describe every command's keys; `keys` can.
    pub positions: [i64; 3],
    /// The categories that `ACL CAT` lists the command in, such as `string`.
    pub categories: Tokens,
    /// Command tips: how a cluster client should route the command, and whether the reply is deterministic.
    pub tips: Tokens,
    /// Where the keys are among the arguments.
    pub keys: Vec<KeySpec>,
}

/// A Redis key specification, which locates one sequence of keys among a command's arguments.
#[derive(Debug, PartialEq, Eq)]
pub struct KeySpec {
    /// Where the keys start.
    pub begin: BeginSearch,
    /// Which of the following arguments are keys.
    pub find: FindKeys,
    /// How the command uses the keys, such as `access` and `update`.
    pub flags: Tokens,
}

/// The `begin_search` step of a key specification: where the keys start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BeginSearch {
    /// The keys start at this argument index. The command name is argument 0.
    Index(i64),
    /// The keys start after this keyword, which is searched for from the given index.
    Keyword(&'static str, i64),
    /// No general rule describes them.
    Unknown,
}

/// The `find_keys` step of a key specification. Indexes are relative to the start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FindKeys {
    /// The arguments up to `last`, which counts from the end if negative. If `last` is negative and `limit`
    /// is above 1, only the first `1 / limit` of the arguments are keys.
    Range {
        /// The index of the last key.
        last: i64,
        /// The step from one key to the next.
        step: i64,
        /// The divisor of the number of arguments.
        limit: i64,
    },
    /// The argument at `count` gives the number of keys.
    Counted {
        /// The index of the number of keys.
        count: i64,
        /// The index of the first key.
        first: i64,
        /// The step from one key to the next.
        step: i64,
    },
    /// No general rule describes them.
    Unknown,
}

/// Returns the metadata of all commands by name. It is built at the first use.
fn all() -> &'static BTreeMap<&'static str, CommandInfo> {
    static ALL: OnceLock<BTreeMap<&'static str, CommandInfo>> = OnceLock::new();
    ALL.get_or_init(|| {
        let listed = COMMAND_INFO_TSV.lines().filter(|line| !line.starts_with('#')).filter_map(parse_line);
        listed.chain(commands().filter_map(|command| derive(&command.spec))).collect()
    })
}

/// Returns the name and the metadata of a command whose spec describes its only key.
fn derive(spec: &Spec) -> Option<(&'static str, CommandInfo)> {
    let (category, mode) = if spec.writes() { ("write", "RW") } else { ("read", "RO") };
    let group = if spec.group == "sorted-set" { "sortedset" } else { spec.group };
    let speed = if spec.flags.contains(&"fast") { "fast" } else { "slow" };
    let key = KeySpec {
        begin: BeginSearch::Index(1),
        find: FindKeys::Range { last: 0, step: 1, limit: 0 },
        flags: [&[mode], spec.key_flags?].concat(),
    };
    let info = CommandInfo {
        name: spec.name,
        arity: spec.arity.into(),
        flags: spec.flags.to_vec(),
        positions: [1, 1, 1],
        categories: vec![category, group, speed],
        tips: spec.tips.to_vec(),
        keys: vec![key],
    };
    Some((spec.name, info))
}

/// Returns a command's metadata. A subcommand is named like `object|encoding`.
pub fn by_name(name: &str) -> Option<&'static CommandInfo> {
    all().get(name)
}

/// Returns all commands and subcommands, supported or not, in the order of their names.
pub fn every() -> impl Iterator<Item = &'static CommandInfo> {
    all().values()
}

/// Returns whether the command with this name has subcommands.
pub fn is_container(name: &str) -> bool {
    let prefix = format!("{name}|");
    all().range::<&str, _>(&*prefix..).next().is_some_and(|(next, _)| next.starts_with(&prefix))
}

/// Returns the metadata of the command or subcommand that `args` call. `args[0]` is the command name.
pub fn for_call(args: &[Bytes]) -> Option<&'static CommandInfo> {
    let lower = |arg: &Bytes| String::from_utf8_lossy(arg).to_ascii_lowercase();
    let name = lower(args.first()?);
    if is_container(&name) { by_name(&format!("{name}|{}", lower(args.get(1)?))) } else { by_name(&name) }
}

/// Returns the keys that a replicated Redis command may change, or `None` if they are not at fixed positions
/// or the command is unknown. Read-only commands count too: Redis replicates `PFCOUNT` because it updates a
/// cache inside the value.
pub fn changed_keys(args: &[Bytes]) -> Option<Vec<Bytes>> {
    let info = for_call(args).filter(|info| !info.flags.contains(&"movablekeys"))?;
    Some(info.keys(args)?.into_iter().map(|(key, _)| key.clone()).collect())
}

/// The categories of commands, in Redis's order.
pub const CATEGORIES: &[&str; 21] = &[
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];

fn parse_line(line: &'static str) -> Option<(&'static str, CommandInfo)> {
    let mut columns = line.split('\t');
    let name = columns.next()?;
    let arity = columns.next()?.parse().ok()?;
    let mut next_column = || Some(columns.next()?.split_whitespace().collect::<Tokens>());
    let flags = next_column()?;
    let positions = next_column()?.iter().map(|number| number.parse().ok()).collect::<Option<Vec<i64>>>()?;
    let categories = next_column()?.iter().map(|name| name.strip_prefix('@')).collect::<Option<_>>()?;
    let tips = next_column()?;
    let specs = columns.next()?.split("; ").filter(|key_spec| !key_spec.is_empty());
    let keys = specs.map(parse_key_spec).collect::<Option<_>>()?;
    let positions = positions.try_into().ok()?;
    Some((name, CommandInfo { name, arity, flags, positions, categories, tips, keys }))
}

/// Parses a key specification of the table: the start (`INDEX` or `KEYWORD@FROM`), the keys
/// (`LAST,STEP,LIMIT` or `#COUNT,FIRST,STEP`), and the flags. `?` stands for an unknown part.
fn parse_key_spec(text: &'static str) -> Option<KeySpec> {
    let mut tokens = text.split(' ');
    let begin = match tokens.next()? {
        "?" => BeginSearch::Unknown,
        token => match token.split_once('@') {
            Some((keyword, from)) => BeginSearch::Keyword(keyword, from.parse().ok()?),
            None => BeginSearch::Index(token.parse().ok()?),
        },
    };
    let find = match tokens.next()? {
        "?" => FindKeys::Unknown,
        token => {
            let numbers = token.trim_start_matches('#').split(',').map(|number| number.parse().ok());
            match numbers.collect::<Option<Vec<i64>>>()?[..] {
                [count, first, step] if token.starts_with('#') => FindKeys::Counted { count, first, step },
                [last, step, limit] => FindKeys::Range { last, step, limit },
                _ => return None,
            }
        }
    };
    Some(KeySpec { begin, find, flags: tokens.collect() })
}

impl CommandInfo {
    /// Returns whether the command accepts this many arguments, including its name.
    pub fn accepts_arity(&self, arg_count: usize) -> bool {
        let arg_count = arg_count as i64;
        if self.arity < 0 { arg_count >= -self.arity } else { arg_count == self.arity }
    }

    /// Returns whether a call without keys is valid.
    pub fn has_optional_keys(&self) -> bool {
        self.flags.contains(&"no_mandatory_keys")
    }

    /// Returns whether the command reveals the value of each of its keys, whatever its options are.
    pub fn reveals_all_keys(&self) -> bool {
        let reveals = |key_spec: &KeySpec| {
            key_spec.flags.contains(&"access") && !key_spec.flags.contains(&"variable_flags")
        };
        !self.keys.is_empty() && self.keys.iter().all(reveals)
    }

    /// Returns the keys among a command's arguments, each with its access flags, or `None` if the key
    /// specifications cannot locate them.
    pub fn keys<'a>(&'a self, args: &'a [Bytes]) -> Option<Vec<(&'a Bytes, &'a [&'static str])>> {
        let with_flags = |keys: &'a [Bytes], flags| Some(keys.iter().map(|key| (key, flags)).collect());
        match self.name {
            "migrate" => return with_flags(keys_of_migrate(args)?, &self.keys.first()?.flags[..]),
            "set" | "delex" | "bitfield" => return with_flags(args.get(1..2)?, self.variable_flags(args)),
            _ => {}
        }
        let specs = self.keys.iter().filter(|key_spec| !key_spec.flags.contains(&"not_key"));
        let keys = specs.map(|key_spec| {
            Some(key_spec.keys(args)?.into_iter().map(move |key| (key, &key_spec.flags[..])))
        });
        Some(keys.collect::<Option<Vec<_>>>()?.into_iter().flatten().collect())
    }

    /// Returns the flags of the key of `SET`, `DELEX` or `BITFIELD`, which depend on the options.
    fn variable_flags(&self, args: &[Bytes]) -> &'static [&'static str] {
        let has_option = |from: usize, options: &[&str]| {
            args.iter().skip(from).any(|arg| options.iter().any(|option| is_keyword(arg, option)))
        };
        match self.name {
            "set" if !has_option(3, &["get", "ifeq", "ifne", "ifdeq", "ifdne"]) => &["OW", "update"],
            "delex" if args.len() == 2 => &["RM", "delete"],
            "delex" => &["RW", "access", "delete"],
            "bitfield" if !has_option(2, &["set", "incrby"]) => &["RO", "access"],
            _ => &["RW", "access", "update"],
        }
    }
}

/// Returns the keys of `MIGRATE`: those after the option `KEYS`, or else the third argument.
fn keys_of_migrate(args: &[Bytes]) -> Option<&[Bytes]> {
    // The options follow `MIGRATE host port key db timeout`. `AUTH` has one argument, and `AUTH2` two.
    let mut options = args.get(6..)?;
    while let [option, rest @ ..] = options {
        options = match option {
            _ if is_keyword(option, "keys") => return Some(rest),
            _ if is_keyword(option, "auth") => rest.get(1..)?,
            _ if is_keyword(option, "auth2") => rest.get(2..)?,
            _ => rest,
        };
    }
    args.get(3..4)
}

impl KeySpec {
    fn keys<'a>(&self, args: &'a [Bytes]) -> Option<Vec<&'a Bytes>> {
        let len = args.len() as i64;
        let begin = match self.begin {
            BeginSearch::Index(index) => Some(index),
            BeginSearch::Keyword(keyword, from) => index_after(keyword, from, args),
            // The destination of `SORT` follows the last `STORE`. The arguments of `BY` and `GET` are
            // patterns, not keys.
            BeginSearch::Unknown if is_sort(args) && self.flags.contains(&"OW") => {
                let store = args.iter().rposition(|arg| arg.eq_ignore_ascii_case(b"store"));
                return Some(store.and_then(|store| args.get(store + 1)).into_iter().collect());
            }
            BeginSearch::Unknown if is_sort(args) => return Some(Vec::new()),
            BeginSearch::Unknown => return None,
        };
        let Some(begin) = begin else { return Some(Vec::new()) };

        let (first, end, step) = match self.find {
            FindKeys::Range { last, step, limit } if last < 0 && limit > 1 => {
                (begin, begin + (len - begin) / limit, step)
            }
            FindKeys::Range { last, step, .. } if last < 0 => (begin, len + last + 1, step),
            FindKeys::Range { last, step, .. } => (begin, begin + last + 1, step),
            FindKeys::Counted { count, first, step } => {
                let count = arg_at(args, begin + count).and_then(|arg| std::str::from_utf8(arg).ok());
                let count =
                    count.and_then(|count| count.parse().ok()).filter(|count| (1..=len).contains(count));
                (begin + first, begin + first + count.unwrap_or(0) * step, step)
            }
            FindKeys::Unknown => return None,
        };

        // If `numkeys` exceeds the number of arguments, the command has no keys.
        let range = if end <= len { first..end } else { 0..0 };
        Some(range.step_by(step.max(1) as usize).filter_map(|index| arg_at(args, index)).collect())
    }
}

/// Returns whether the command is `SORT` or `SORT_RO`.
fn is_sort(args: &[Bytes]) -> bool {
    args.first().is_some_and(|name| name.len() >= 4 && name[..4].eq_ignore_ascii_case(b"sort"))
}

fn arg_at(args: &[Bytes], index: i64) -> Option<&Bytes> {
    args.get(usize::try_from(index).ok()?)
}

fn index_after(keyword: &str, from: i64, args: &[Bytes]) -> Option<i64> {
    let is_keyword =
        |index: &i64| arg_at(args, *index).is_some_and(|arg| arg.eq_ignore_ascii_case(keyword.as_bytes()));
    (from..args.len() as i64).find(is_keyword).map(|index| index + 1)
}

#[cfg(test)]
mod tests;
