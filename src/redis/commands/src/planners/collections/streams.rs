//! Stream and consumer group commands. They are implemented in the store (the replicated state machine),
//! whose commands each work on one stream and take its key first. The functions here rearrange the
//! arguments accordingly, and split `XREAD` and `XREADGROUP` by stream. "Group" means a consumer group in
//! this file.

use std::time::Duration;

use bytes::Bytes;
use quorate_primitives::Few;
use quorate_primitives::integer::parse_integer;
use quorate_primitives::key::Key;
use quorate_state::collection::{CollectionCall, CollectionCommand, CollectionReply, NO_GROUP};
use quorate_state::command::{Command, ReadGroup};
use quorate_state::map::{Entry, ValuePart};
use quorate_state::reply_budget::ReplyBudget;

use super::super::args::{
    PlanResult, arity_error, at_least, integer, is_keyword, syntax_error, unexpected_reply,
    unknown_subcommand, write_one,
};
use super::super::spec::{DataCommand, GROW, KeyPositions, Property, READ, Spec, WRITE};
use super::row::Cost::{Fast, Range, Slow};
use super::row::Output::{Stable, Varying};
use super::row::{ACCESS, DELETE, Row, UPDATE};
use super::{plan, write_reply};
use crate::plan::{Context, Plan, ReadReplyBuilder, WriteReplyBuilder};
use crate::protocol::Value;

const XDEL_EVENT: &str = "The keyspace event `xdel` is also sent if only pending entries were removed.";

#[rustfmt::skip]
pub(super) const COMMANDS: &[DataCommand] = &[
    Row::new("stream", "xadd", -5, Fast, &[UPDATE], Varying)
        .docs("5.0.0", "O(1), and O(N) to trim N entries", "Append an entry to a stream.")
        .differs("`~` trims exactly. Accepts `KEEPREF`, `DELREF` and `ACKED`, as Redis 8.2 does."),
    Row::new("stream", "xlen", 2, Fast, &[], Stable)
        .docs("5.0.0", "O(1)", "Get the number of entries in a stream."),
    Row::new("stream", "xrange", -4, Range, &[ACCESS], Stable)
        .docs("5.0.0", "O(N) for N returned entries", "Get the entries in a range of ids."),
    Row::new("stream", "xrevrange", -4, Range, &[ACCESS], Stable)
        .docs("5.0.0", "O(N) for N returned entries", "Get the entries in a range of ids, in reverse order."),
    Row::new("stream", "xdel", -3, Fast, &[DELETE], Stable)
        .docs("5.0.0", "O(1) for each entry", "Delete entries from a stream."),
    Row::new("stream", "xdelex", -5, Fast, &[DELETE], Stable)
        .docs(
            "8.2.0",
            "O(1) for each entry and group",
            "Delete entries, with a policy for their references in consumer groups.",
        )
        .differs(XDEL_EVENT),
    Row::new("stream", "xackdel", -6, Fast, &[UPDATE, DELETE], Stable)
        .docs(
            "8.2.0",
            "O(1) for each entry and group",
            "Acknowledge entries for a consumer group, and delete them.",
        )
        .differs(XDEL_EVENT),
    Row::new("stream", "xtrim", -4, Slow, &[DELETE], Varying)
        .docs("5.0.0", "O(N) for N entries", "Trim a stream by deleting its oldest entries.")
        .differs("`~` trims exactly. Accepts `KEEPREF`, `DELREF` and `ACKED`, as Redis 8.2 does."),
    Row::new("stream", "xsetid", -3, Fast, &[UPDATE], Stable)
        .docs("5.0.0", "O(1)", "Set the last generated id of a stream."),
    Row::new("stream", "xack", -4, Fast, &[UPDATE], Stable)
        .docs("5.0.0", "O(1) for each entry", "Acknowledge entries on behalf of a consumer group."),
    Row::new("stream", "xclaim", -6, Fast, &[UPDATE], Varying)
        .with(&[Property::RevealsValue])
        .docs("5.0.0", "O(log N)", "Claim pending entries from another consumer.")
        .planned_by(|context, args| on_group("xclaim", context, args)),
    Row::new("stream", "xautoclaim", -6, Fast, &[DELETE], Varying)
        .with(&[Property::RevealsValue])
        .docs(
            "6.2.0",
            "O(1) for a small COUNT",
            "Claim pending entries that have been idle for a minimum time.",
        )
        .planned_by(|context, args| on_group("xautoclaim", context, args)),
    Row::new("stream", "xpending", -3, Slow, &[ACCESS], Varying)
        .docs("5.0.0", "O(N) for N pending entries", "List entries that were delivered but not acknowledged.")
        .planned_by(|context, args| on_group("xpending", context, args)),
    Spec::new("stream", "xgroup", -2, WRITE, KeyPositions::NONE)
        .docs("5.0.0", "O(1)", "Manage consumer groups.")
        .differs("`ENTRIESREAD` is validated but ignored: the number is computed from the stream.")
        .with_subcommands(&GROUP_SUBCOMMANDS)
        .planned_by(|context, args| subcommand(context, args, "xgroup", &GROUP_SUBCOMMANDS, &GROUP_HELP)),
    Spec::new("stream", "xinfo", -2, READ, KeyPositions::NONE)
        .docs("5.0.0", "O(1)", "Inspect a stream, its consumer groups and their consumers.")
        .differs(
            "The radix tree fields describe the pages that store the entries. `entries-read` and `lag` are \
             computed from the stream, so `lag` is always known and exact.",
        )
        .with_subcommands(&INFO_SUBCOMMANDS)
        .planned_by(|context, args| subcommand(context, args, "xinfo", &INFO_SUBCOMMANDS, &INFO_HELP)),
    Spec::new("stream", "xread", -4, &["readonly", "blocking"], KeyPositions::STREAMS)
        .docs(
            "5.0.0",
            "O(N) for N returned entries",
            "Read entries after given ids from several streams, optionally blocking.",
        )
        .planned_by(xread),
    Spec::new("stream", "xreadgroup", -7, &["write", "blocking"], KeyPositions::STREAMS_OF_GROUP)
        .docs(
            "5.0.0",
            "O(N) for N returned entries",
            "Read entries as a member of a consumer group, optionally blocking.",
        )
        .planned_by(xreadgroup),
];

const fn subcommand_spec(
    name: &'static str,
    arity: i32,
    flags: &'static [&'static str],
    summary: &'static str,
) -> Spec {
    Spec::new("stream", name, arity, flags, KeyPositions::SECOND).docs("5.0.0", "O(1)", summary)
}

const GROUP_SUBCOMMANDS: [Spec; 6] = [
    subcommand_spec("xgroup|create", -5, GROW, "Create a consumer group."),
    subcommand_spec("xgroup|setid", -5, WRITE, "Set the last delivered id of a consumer group."),
    subcommand_spec("xgroup|destroy", 4, WRITE, "Delete a consumer group."),
    subcommand_spec("xgroup|createconsumer", 5, GROW, "Create a consumer."),
    subcommand_spec("xgroup|delconsumer", 5, WRITE, "Delete a consumer and its pending entries."),
    Spec::help("stream", "xgroup|help", "5.0.0"),
];

const INFO_SUBCOMMANDS: [Spec; 4] = [
    subcommand_spec("xinfo|stream", -3, READ, "Get information about a stream."),
    subcommand_spec("xinfo|groups", 3, READ, "List the consumer groups of a stream."),
    subcommand_spec("xinfo|consumers", 4, READ, "List the consumers of a group."),
    Spec::help("stream", "xinfo|help", "5.0.0"),
];

const GROUP_HELP: [&str; 11] = [
    "XGROUP <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CREATE <key> <groupname> <id|$> [MKSTREAM] [ENTRIESREAD <count>]",
    "    Create a consumer group that reads entries after <id>.",
    "CREATECONSUMER <key> <groupname> <consumer>",
    "    Create a consumer.",
    "DELCONSUMER <key> <groupname> <consumer>",
    "    Delete a consumer.",
    "DESTROY <key> <groupname>",
    "    Delete a group.",
    "SETID <key> <groupname> <id|$> [ENTRIESREAD <count>]",
    "    Set the last delivered id of the group.",
];

const INFO_HELP: [&str; 7] = [
    "XINFO <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CONSUMERS <key> <groupname>",
    "    Show the consumers of a group.",
    "GROUPS <key>",
    "    Show the groups.",
    "STREAM <key> [FULL [COUNT <count>]]",
    "    Show information about the stream.",
];

/// Plans a command whose subcommand precedes the key.
fn subcommand(
    context: &Context,
    args: &[Bytes],
    name: &'static str,
    all: &[Spec],
    help: &'static [&'static str],
) -> PlanResult {
    let (arg, rest) = args.split_first().ok_or_else(syntax_error)?;
    let is_match = |spec: &&Spec| spec.name.split_once('|').is_some_and(|(_, own)| is_keyword(arg, own));
    let Some(spec) = all.iter().find(is_match) else {
        return Err(unknown_subcommand(&name.to_ascii_uppercase(), arg));
    };
    if !spec.accepts_arity(args.len() + 1) {
        return Err(arity_error(spec.name));
    }

    // Only `HELP` has no key.
    let Some((key, rest)) = rest.split_first() else {
        return Ok(Plan::Immediate(Value::Array(help.iter().copied().map(Value::Simple).collect())));
    };
    let plan = plan(name, context, &[&[key.clone(), arg.clone()], rest].concat())?;
    let key = key.clone();
    let group = rest.first().cloned().unwrap_or_default();
    Ok(with_group_error(plan, move || {
        let key = String::from_utf8_lossy(&key);
        let group = String::from_utf8_lossy(&group);
        format!("NOGROUP No such consumer group '{group}' for key name '{key}'")
    }))
}

/// Plans a command whose arguments begin with a stream key and a consumer group.
fn on_group(name: &str, context: &Context, args: &[Bytes]) -> PlanResult {
    let [key, group] = at_least(args)?.0.clone();
    Ok(with_group_error(plan(name, context, args)?, move || no_key_or_group(&key, &group)))
}

fn no_key_or_group(key: &[u8], group: &[u8]) -> String {
    let key = String::from_utf8_lossy(key);
    let group = String::from_utf8_lossy(group);
    format!("NOGROUP No such key '{key}' or consumer group '{group}'")
}

/// Returns the plan with `message` in place of the store's `NOGROUP` error, which does not name the key and
/// the group.
fn with_group_error(plan: Plan, message: impl FnOnce() -> String + Send + 'static) -> Plan {
    match plan {
        Plan::Read { reads, builder } => {
            let builder =
                ReadReplyBuilder::new(|context, found| group_error(builder.build(context, found), message));
            Plan::Read { reads, builder }
        }
        Plan::Write { commands, builder } => {
            let builder =
                WriteReplyBuilder::new(|context, done| group_error(builder.build(context, done), message));
            Plan::Write { commands, builder }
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
    /// The consumer group and consumer names of `XREADGROUP`.
    group: Option<[Bytes; 2]>,
    /// The maximum number of entries from each stream. 0 means no limit.
    count: i64,
    /// Whether parsing reached a `BLOCK` option, valid or not.
    has_block: bool,
    block: Option<Duration>,
    no_ack: bool,
    /// Each stream's key, and the id after which to read.
    streams: Vec<(Bytes, Bytes)>,
}

impl StreamArguments {
    fn from_args(args: &[Bytes], is_xreadgroup: bool) -> Result<Self, Value> {
        let mut read = Self::default();
        read.parse(args, is_xreadgroup).map(|()| read)
    }

    fn parse(&mut self, mut rest: &[Bytes], is_xreadgroup: bool) -> Result<(), Value> {
        let only_in_xreadgroup = |option: &str| {
            Value::err(format_args!(
                "The {option} option is only supported by XREADGROUP. You called XREAD instead."
            ))
        };

        loop {
            rest = match rest {
                [arg, streams @ ..] if is_keyword(arg, "streams") && !streams.is_empty() => {
                    let (keys, ids) = streams.split_at(streams.len() / 2);
                    if keys.len() != ids.len() {
                        return Err(Value::err(
                            "Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.",
                        ));
                    }
                    self.streams = keys.iter().cloned().zip(ids.iter().cloned()).collect();
                    return Ok(());
                }
                [arg, count, after @ ..] if is_keyword(arg, "count") => {
                    self.count = integer(count)?;
                    after
                }
                [arg, time, after @ ..] if is_keyword(arg, "block") => {
                    self.has_block = true;
                    let ms = parse_integer(time);
                    let ms = ms.ok_or_else(|| Value::err("timeout is not an integer or out of range"))?;
                    let ms = u64::try_from(ms).map_err(|_| Value::err("timeout is negative"))?;
                    self.block = Some(Duration::from_millis(ms));
                    after
                }

                [arg, _, _, ..] if is_keyword(arg, "group") && !is_xreadgroup => {
                    return Err(only_in_xreadgroup("GROUP"));
                }
                [arg, group, consumer, after @ ..] if is_keyword(arg, "group") => {
                    self.group = Some([group.clone(), consumer.clone()]);
                    after
                }
                [arg, ..] if is_keyword(arg, "noack") && !is_xreadgroup => {
                    return Err(only_in_xreadgroup("NOACK"));
                }
                [arg, after @ ..] if is_keyword(arg, "noack") => {
                    self.no_ack = true;
                    after
                }

                _ => return Err(syntax_error()),
            };
        }
    }
}

/// Returns whether `XREAD` or `XREADGROUP` has a `BLOCK` option before any invalid one.
pub(super) fn has_block_option(spec: &Spec, args: &[Bytes]) -> bool {
    let mut read = StreamArguments::default();
    let _ = read.parse(args, spec.writes());
    read.has_block
}

/// Returns the `BLOCK` timeout of `XREAD` or `XREADGROUP`. Both are parsed as `XREADGROUP`, which accepts
/// all options of `XREAD`.
pub(super) fn block_timeout(args: &[Bytes]) -> Option<Duration> {
    StreamArguments::from_args(args, true).ok()?.block
}

/// Returns the argument indexes (key, id) of each stream that a blocking `XREAD` reads from `$`. The caller
/// replaces each `$` with the stream's current last id, so that later attempts see the entries added since.
pub fn dollar_id_positions(frame: &[Bytes]) -> Vec<(usize, usize)> {
    let is_xread = frame.first().is_some_and(|name| is_keyword(name, "xread"));
    if !is_xread || !frame.iter().any(|id| id == "$") {
        return Vec::new();
    }
    // Without BLOCK the command is not executed again, so `$` need not be resolved.
    let blocking = StreamArguments::from_args(&frame[1..], false).ok().filter(|read| read.block.is_some());
    let count = blocking.map_or(0, |read| read.streams.len());
    let ids = frame.len() - count..frame.len();
    ids.filter(|id| frame[*id] == "$").map(|id| (id - count, id)).collect()
}

fn xread(context: &Context, args: &[Bytes]) -> PlanResult {
    let StreamArguments { count, streams, .. } = StreamArguments::from_args(args, false)?;
    let count = Bytes::from(count.to_string());

    let mut reads = Few::new();
    let mut builders = Vec::new();
    for (key, id) in &streams {
        let planned = if id == "$" || id == ">" {
            // `$` means entries added from now on, so this attempt finds none, and `>` is refused below.
            // `XLEN` is planned only to check the key's type.
            plan("xlen", context, std::slice::from_ref(key))
        } else {
            plan("xread", context, &[key.clone(), id.clone(), count.clone()])
        };
        let Plan::Read { reads: own, builder } = planned? else { return Err(unexpected_reply()) };
        reads.extend(own);
        builders.push(builder);
    }

    let builder = ReadReplyBuilder::new(move |context, results| {
        let mut found = Vec::new();
        let mut budget = ReplyBudget::default();
        for (((key, id), builder), result) in streams.into_iter().zip(builders).zip(results) {
            let reply = builder.build(context, std::slice::from_mut(result));
            if let Err(error) = reply.charge(&mut budget) {
                return Value::err(error);
            }

            match reply {
                failed @ Value::Error(_) => return failed,
                _ if id == ">" => {
                    return Value::err(
                        "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
                    );
                }
                Value::Array(entries) if !entries.is_empty() => {
                    found.push((Value::Bulk(key), Value::Array(entries)))
                }
                _ => {}
            }
        }

        entries_by_stream(found)
    });
    Ok(Plan::Read { reads, builder })
}

fn xreadgroup(context: &Context, args: &[Bytes]) -> PlanResult {
    let StreamArguments { group, count, no_ack, streams, .. } = StreamArguments::from_args(args, true)?;
    let [group, consumer] = group.ok_or_else(|| Value::err("Missing GROUP option for XREADGROUP"))?;
    let count = Bytes::from(count.to_string());
    let no_ack = Bytes::from(if no_ack { "1" } else { "0" });
    // Each stream's command repeats the names of the group and the consumer, so the total can be far larger
    // than the request.
    let names_bytes = (group.len() + consumer.len()).saturating_mul(streams.len());
    ReplyBudget::default().charge(names_bytes).map_err(Value::err)?;
    let mut read = ReadGroup { streams: Vec::with_capacity(streams.len()) };
    for (key, id) in &streams {
        let args = [key, &group, &consumer, id, &count, &no_ack].map(Bytes::clone);
        let Plan::Write { mut commands, .. } = plan("xreadgroup", context, &args)? else {
            return Err(unexpected_reply());
        };
        let Some(Command::OnCollection(stream)) = commands.pop() else { return Err(unexpected_reply()) };
        read.streams.push(stream);
    }
    Ok(write_one(Command::ReadGroup(read), move |reply| match write_reply(reply) {
        Value::Array(replies) => {
            let all = streams.into_iter().map(|(key, _)| Value::Bulk(key)).zip(replies);
            entries_by_stream(all.filter(|(_, entries)| !entries.is_null()).collect())
        }
        failed => failed,
    }))
}

fn entries_by_stream(found: Vec<(Value, Value)>) -> Value {
    if found.is_empty() { Value::NullArray } else { Value::Named(found) }
}

/// Returns reads that show whether `command`, the write of an `XREADGROUP`, would deliver nothing. If so,
/// the caller can skip the write. See [`is_idle`].
pub fn idle_reads(command: &Command) -> impl Iterator<Item = (Key, ValuePart)> {
    command.group_reads().iter().filter_map(|stream| {
        let command = CollectionCommand::find(b"xidle")?;
        let call = CollectionCall { command, arguments: stream.call.arguments.clone() };
        Some((stream.key.clone(), ValuePart::Call(call)))
    })
}

/// Returns whether the result of one of the [`idle_reads`] says that the stream has nothing to deliver.
pub fn is_idle(entry: &Entry) -> bool {
    matches!(CollectionReply::decode(entry.value.clone()), Ok(CollectionReply::Int(1)))
}
