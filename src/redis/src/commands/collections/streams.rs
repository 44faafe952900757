//! Streams: entries in the order in which they were added, and groups of consumers.

use std::time::Duration;

use bytes::Bytes;
use quorate_state::collection::NO_GROUP;

use crate::plan::{Context, Plan, ReadShape, StepCall, StepsPlan, WriteShape};
use crate::protocol::Value;
use super::super::args::{Planned, at_least, integer, is, parse_integer, syntax, wrong_number};
use super::super::spec::{
    DataCommand, GROW, GROW_FAST, KeyPositions, READ, READ_FAST, Spec, WRITE, WRITE_FAST,
};
use super::{on_one, plan};

/// The commands of this file.
pub(super) const COMMANDS: &[DataCommand] = &[
    on_one("stream", "xadd", -5, GROW_FAST, ["5.0.0", "O(1), and O(N) to trim N entries", "Add an entry."])
        .differs("`~` trims exactly."),
    on_one("stream", "xlen", 2, READ_FAST, ["5.0.0", "O(1)", "How many entries a stream has."]),
    on_one(
        "stream",
        "xrange",
        -4,
        READ,
        ["5.0.0", "O(N) for N answered entries", "The entries of a range of ids."],
    ),
    on_one(
        "stream",
        "xrevrange",
        -4,
        READ,
        ["5.0.0", "O(N) for N answered entries", "The entries of a range of ids, from the last one on."],
    ),
    on_one("stream", "xdel", -3, WRITE_FAST, ["5.0.0", "O(1) for each entry", "Delete entries."]),
    on_one("stream", "xtrim", -4, WRITE, ["5.0.0", "O(N) for N entries", "Delete the oldest entries."])
        .differs("`~` trims exactly."),
    on_one("stream", "xsetid", -3, GROW_FAST, ["5.0.0", "O(1)", "Set the largest id so far."]),
    on_one("stream", "xack", -4, WRITE_FAST, ["5.0.0", "O(1) for each entry", "Say that entries are done."]),
    Spec::new("stream", "xclaim", -6, WRITE_FAST, KeyPositions::ONE)
        .docs("5.0.0", "O(log N)", "Take over entries of another consumer.")
        .planned_by(|context, args| on_group("xclaim", context, args)),
    Spec::new("stream", "xautoclaim", -6, WRITE_FAST, KeyPositions::ONE)
        .docs("6.2.0", "O(1) for a small COUNT", "Take over entries that others have held for long.")
        .planned_by(|context, args| on_group("xautoclaim", context, args)),
    Spec::new("stream", "xpending", -3, READ, KeyPositions::ONE)
        .docs("5.0.0", "O(N) for N pending entries", "The entries that consumers got and have not acknowledged.")
        .planned_by(|context, args| on_group("xpending", context, args)),
    Spec::new("stream", "xgroup", -2, WRITE, KeyPositions::NONE)
        .docs("5.0.0", "O(1)", "Create, change and delete groups of consumers.")
        .differs("`ENTRIESREAD` is checked and not needed: the number follows from the stream.")
        .with(&GROUP_SUBCOMMANDS)
        .planned_by(|context, args| subcommand(context, args, "xgroup", &GROUP_SUBCOMMANDS, &GROUP_HELP)),
    Spec::new("stream", "xinfo", -2, READ, KeyPositions::NONE)
        .docs("5.0.0", "O(1)", "Facts about a stream, its groups and their consumers.")
        .differs("The numbers about the radix tree are those of the pages that hold the entries. `entries-read` and `lag` are computed from the stream, so `lag` is always known and exact.")
        .with(&INFO_SUBCOMMANDS)
        .planned_by(|context, args| subcommand(context, args, "xinfo", &INFO_SUBCOMMANDS, &INFO_HELP)),
    Spec::new("stream", "xread", -4, &["readonly", "blocking"], KeyPositions::STREAMS)
        .docs(
            "5.0.0",
            "O(N) for N answered entries",
            "The entries behind given ids, of several streams, or wait for one.",
        )
        .planned_by(|_, args| read(args, false)),
    Spec::new("stream", "xreadgroup", -7, &["write", "blocking"], KeyPositions::STREAMS_OF_GROUP)
        .docs(
            "5.0.0",
            "O(N) for N answered entries",
            "The next entries for a consumer of a group, or wait for one.",
        )
        .planned_by(|_, args| read(args, true)),
];

/// The parts of `XREAD` and `XREADGROUP` about one stream. Clients cannot call them.
pub(super) const STEPS: &[DataCommand] = &[
    on_one("stream", "xread", 4, READ, ["", "", ""]),
    on_one("stream", "xreadgroup", 7, WRITE, ["", "", ""]),
];

const fn about(
    name: &'static str,
    arity: i32,
    flags: &'static [&'static str],
    summary: &'static str,
) -> Spec {
    Spec::new("stream", name, arity, flags, KeyPositions::SECOND).docs("5.0.0", "O(1)", summary)
}

const GROUP_SUBCOMMANDS: [Spec; 6] = [
    about("xgroup|create", -5, GROW, "Create a group."),
    about("xgroup|setid", -5, WRITE, "Set the entry behind which a group goes on."),
    about("xgroup|destroy", 4, WRITE, "Delete a group."),
    about("xgroup|createconsumer", 5, GROW, "Create a consumer."),
    about("xgroup|delconsumer", 5, WRITE, "Delete a consumer and its pending entries."),
    Spec::new("stream", "xgroup|help", 2, &[], KeyPositions::NONE).docs("5.0.0", "O(1)", "The subcommands."),
];

const INFO_SUBCOMMANDS: [Spec; 4] = [
    about("xinfo|stream", -3, READ, "Facts about a stream."),
    about("xinfo|groups", 3, READ, "Facts about its groups."),
    about("xinfo|consumers", 4, READ, "Facts about the consumers of a group."),
    Spec::new("stream", "xinfo|help", 2, &[], KeyPositions::NONE).docs("5.0.0", "O(1)", "The subcommands."),
];

const GROUP_HELP: [&str; 11] = [
    "XGROUP <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CREATE <key> <groupname> <id|$> [MKSTREAM] [ENTRIESREAD <count>]",
    "    Create a group that goes on behind <id>.",
    "CREATECONSUMER <key> <groupname> <consumer>",
    "    Create a consumer.",
    "DELCONSUMER <key> <groupname> <consumer>",
    "    Delete a consumer.",
    "DESTROY <key> <groupname>",
    "    Delete a group.",
    "SETID <key> <groupname> <id|$> [ENTRIESREAD <count>]",
    "    Set the id behind which the group goes on.",
];

const INFO_HELP: [&str; 7] = [
    "XINFO <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CONSUMERS <key> <groupname>",
    "    Show the consumers of a group.",
    "GROUPS <key>",
    "    Show the groups.",
    "STREAM <key> [FULL [COUNT <count>]]",
    "    Show facts about the stream.",
];

/// Plans a command whose subcommand stands before the key.
fn subcommand(
    context: &Context,
    args: &[Bytes],
    name: &'static str,
    all: &[Spec],
    help: &'static [&'static str],
) -> Planned {
    let (word, rest) = args.split_first().ok_or_else(syntax)?;
    let is_meant = |spec: &&Spec| spec.name.split_once('|').is_some_and(|(_, own)| is(word, own));
    let Some(spec) = all.iter().find(is_meant) else {
        let (word, name) = (String::from_utf8_lossy(word), name.to_ascii_uppercase());
        return Err(Value::err(format_args!("unknown subcommand '{word}'. Try {name} HELP.")));
    };
    if !spec.takes(args.len() + 1) {
        return Err(wrong_number(spec.name));
    }
    let Some((key, rest)) = rest.split_first() else {
        return Ok(Plan::Now(Value::Array(help.iter().copied().map(Value::Simple).collect())));
    };
    let plan = plan(name, context, &[&[key.clone(), word.clone()], rest].concat())?;
    let (key, group) = (key.clone(), rest.first().cloned().unwrap_or_default());
    Ok(with_group_error(plan, move || {
        let (key, group) = (String::from_utf8_lossy(&key), String::from_utf8_lossy(&group));
        format!("NOGROUP No such consumer group '{group}' for key name '{key}'")
    }))
}

/// Plans a command whose arguments begin with a key and a group.
fn on_group(name: &str, context: &Context, args: &[Bytes]) -> Planned {
    let [key, group] = at_least(args)?.0.clone();
    Ok(with_group_error(plan(name, context, args)?, move || no_key_or_group(&key, &group)))
}

fn no_key_or_group(key: &[u8], group: &[u8]) -> String {
    let (key, group) = (String::from_utf8_lossy(key), String::from_utf8_lossy(group));
    format!("NOGROUP No such key '{key}' or consumer group '{group}'")
}

/// Returns the plan with `message` in place of the store's `NOGROUP` error, which does not name the key and the group.
fn with_group_error(plan: Plan, message: impl FnOnce() -> String + Send + 'static) -> Plan {
    match plan {
        Plan::Read { keys, part, shape } => {
            let shape = ReadShape::new(|context, found| group_error(shape.answer(context, found), message));
            Plan::Read { keys, part, shape }
        }
        Plan::Write { commands, shape } => {
            let shape = WriteShape::new(|context, done| group_error(shape.answer(context, done), message));
            Plan::Write { commands, shape }
        }
        plan => plan,
    }
}

fn group_error(reply: Value, message: impl FnOnce() -> String) -> Value {
    match reply {
        Value::Error(text) if text == NO_GROUP => Value::Error(message()),
        reply => reply,
    }
}

/// The arguments of `XREAD` and `XREADGROUP`.
#[derive(Debug, Default)]
struct StreamArguments {
    /// The group and the consumer.
    group: Option<[Bytes; 2]>,
    count: i64,
    /// Whether parsing reached a `BLOCK` option, valid or not.
    has_block: bool,
    block: Option<Duration>,
    /// Whether what the consumer gets does not become pending.
    forgets: bool,
    /// Each stream with the id behind which its entries are wanted.
    streams: Vec<(Bytes, Bytes)>,
}

impl StreamArguments {
    fn read(args: &[Bytes], is_of_group: bool) -> Result<Self, Value> {
        let mut read = Self::default();
        read.parse(args, is_of_group).map(|()| read)
    }

    fn parse(&mut self, mut rest: &[Bytes], is_of_group: bool) -> Result<(), Value> {
        let only_in_xreadgroup = |option: &str| {
            Value::err(format_args!(
                "The {option} option is only supported by XREADGROUP. You called XREAD instead."
            ))
        };
        loop {
            rest = match rest {
                [word, streams @ ..] if is(word, "streams") && !streams.is_empty() => {
                    let (keys, ids) = streams.split_at(streams.len() / 2);
                    if keys.len() != ids.len() {
                        return Err(Value::err(
                            "Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.",
                        ));
                    }
                    self.streams = keys.iter().cloned().zip(ids.iter().cloned()).collect();
                    return Ok(());
                }
                [word, count, after @ ..] if is(word, "count") => {
                    self.count = integer(count)?;
                    after
                }
                [word, time, after @ ..] if is(word, "block") => {
                    self.has_block = true;
                    let ms = parse_integer(time);
                    let ms = ms.ok_or_else(|| Value::err("timeout is not an integer or out of range"))?;
                    let ms = u64::try_from(ms).map_err(|_| Value::err("timeout is negative"))?;
                    self.block = Some(Duration::from_millis(ms));
                    after
                }
                [word, _, _, ..] if is(word, "group") && !is_of_group => {
                    return Err(only_in_xreadgroup("GROUP"));
                }
                [word, group, consumer, after @ ..] if is(word, "group") => {
                    self.group = Some([group.clone(), consumer.clone()]);
                    after
                }
                [word, ..] if is(word, "noack") && !is_of_group => return Err(only_in_xreadgroup("NOACK")),
                [word, after @ ..] if is(word, "noack") => {
                    self.forgets = true;
                    after
                }
                _ => return Err(syntax()),
            };
        }
    }
}

/// Returns whether `XREAD` or `XREADGROUP` has a `BLOCK` option before any invalid one.
pub(super) fn has_block_option(spec: &Spec, args: &[Bytes]) -> bool {
    let mut read = StreamArguments::default();
    drop(read.parse(args, spec.writes()));
    read.has_block
}

/// Returns how long one of the two commands waits, if it does.
pub(super) fn time_to_wait(args: &[Bytes]) -> Option<Duration> {
    StreamArguments::read(args, true).ok()?.block
}

/// Returns the places of the keys and ids of an `XREAD` for which only entries are wanted that are added from now on.
pub fn from_now_on(frame: &[Bytes]) -> Vec<(usize, usize)> {
    let is_xread = frame.first().is_some_and(|name| is(name, "xread"));
    if !is_xread || !frame.iter().any(|id| id == "$") {
        return Vec::new();
    }
    // Without BLOCK the command is not executed again, so `$` need not be resolved.
    let blocking = StreamArguments::read(&frame[1..], false).ok().filter(|read| read.block.is_some());
    let count = blocking.map_or(0, |read| read.streams.len());
    let ids = frame.len() - count..frame.len();
    ids.filter(|id| frame[*id] == "$").map(|id| (id - count, id)).collect()
}

fn read(args: &[Bytes], is_of_group: bool) -> Planned {
    let StreamArguments { group, count, forgets, streams, .. } = StreamArguments::read(args, is_of_group)?;
    if is_of_group && group.is_none() {
        return Err(Value::err("Missing GROUP option for XREADGROUP"));
    }
    let (count, forgets) = (Bytes::from(count.to_string()), if forgets { "1" } else { "0" });
    Ok(StepsPlan::plan(move |call| {
        let mut found = Vec::new();
        for (key, id) in streams {
            let entries = match &group {
                Some([group, consumer]) => {
                    let args =
                        vec![key.clone(), group.clone(), consumer.clone(), id, count.clone(), forgets.into()];
                    let message = || no_key_or_group(&key, group) + " in XREADGROUP with GROUP option";
                    call("xreadgroup", args).map_err(|error| group_error(error, message))?
                }
                None => read_stream(call, key.clone(), id, count.clone())?,
            };
            if !entries.is_null() {
                found.push((Value::Bulk(key), entries));
            }
        }
        Ok(if found.is_empty() { Value::NullArray } else { Value::Named(found) })
    }))
}

/// Executes `XREAD` for one stream. Returns null if it has no entries after `id`.
fn read_stream(call: &mut StepCall<'_>, key: Bytes, id: Bytes, count: Bytes) -> Result<Value, Value> {
    if id == "$" || id == ">" {
        // Only checks the type: no entry is added while the command executes.
        call("xlen", vec![key])?;
        if id == ">" {
            return Err(Value::err(
                "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
            ));
        }
        return Ok(Value::Null);
    }
    Ok(match call("xread", vec![key, id, count])? {
        Value::Array(entries) if entries.is_empty() => Value::Null,
        entries => entries,
    })
}
