//! `MSET`, `MSETNX` and `MSETEX`: set several keys atomically.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_primitives::integer::parse_integer;
use quorate_state::command::{Command, Condition, Expiry, Rejection, Reply};

use super::args::{PlanResult, arity_error, at_least, fallback_reply, key, syntax_error, value, write_one};
use super::atomic_plan::transaction;
use super::set::{SetOptions, write_command};
use super::spec::{DataCommand, GROW, KeyPositions, Property, Spec};
use crate::plan::Context;
use crate::protocol::Value;

pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("string", "mset", -3, GROW, KeyPositions::PAIRS)
        .with(&[Property::AsyncAck])
        .docs("1.0.1", "O(N) for N keys", "Set several keys atomically.")
        .planned_by(mset),
    Spec::new("string", "msetnx", -3, GROW, KeyPositions::PAIRS)
        .docs("1.0.1", "O(N) for N keys", "Set several keys atomically if none of them exists.")
        .planned_by(msetnx),
    Spec::new("string", "msetex", -4, GROW, KeyPositions::NUMKEYS_PAIRS)
        .docs(
            "8.4.0",
            "O(N) for N keys",
            "Set several keys atomically, optionally with a condition and an expiry.",
        )
        .planned_by(msetex),
];

fn mset(context: &Context, args: &[Bytes]) -> PlanResult {
    let mut pairs = pairs(context, args, "mset")?;
    // A single key-value pair needs no transaction.
    match pairs.len() {
        1 => Ok(write_one(pairs.remove(0), |reply| all_set(reply, Value::OK))),
        _ => Ok(transaction(Vec::new(), pairs, |reply| all_set(reply, Value::OK))),
    }
}

fn msetnx(context: &Context, args: &[Bytes]) -> PlanResult {
    let pairs = pairs(context, args, "msetnx")?;
    let absent = pairs.iter().filter_map(Command::key).map(|key| (key.clone(), Condition::Absent)).collect();
    Ok(transaction(absent, pairs, all_or_none))
}

fn msetex(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([count], rest) = at_least(args)?;
    let count = parse_integer(count).and_then(|count| i32::try_from(count).ok()).filter(|count| *count > 0);
    let count = count.ok_or_else(|| Value::err("invalid numkeys value"))? as usize;
    let (pairs, options) =
        rest.split_at_checked(2 * count).ok_or_else(|| Value::err("wrong number of key-value pairs"))?;

    let options = SetOptions::parse(options)?;

    // `GET`, `IFEQ` and `IFNE` (`only`) are options of `SET` alone.
    if options.get || options.only.is_some() {
        return Err(syntax_error());
    }
    let expiry = options.expiry(context, "msetex")?;
    let condition = options.condition;

    // Each write repeats the condition, although the transaction checks it too. A conditional write gets no
    // TTL jitter (a configurable shortening that spreads expiry times), so `NX` can create a lock with an
    // exact TTL, as in `SET`. A second write of the same key would fail the condition, so only the last
    // value of each key is written.
    let mut seen = BTreeSet::new();
    let mut commands = Vec::new();
    for [name, bytes] in pairs.as_chunks::<2>().0.iter().rev() {
        if condition == Condition::None || seen.insert(&name[..]) {
            commands.push(write_command(key(context, name)?, value(context, bytes)?, expiry, condition));
        }
    }
    commands.reverse();

    if commands.len() == 1 {
        return Ok(write_one(commands.remove(0), all_or_none));
    }

    let watched = if condition == Condition::None {
        Vec::new()
    } else {
        commands.iter().filter_map(Command::key).map(|key| (key.clone(), condition)).collect()
    };
    Ok(transaction(watched, commands, all_or_none))
}

/// Returns 1 if all keys were set, and 0 if a condition was not met.
fn all_or_none(reply: Reply) -> Value {
    match reply {
        Reply::Rejected(Rejection::VersionMismatch { .. }) => Value::Int(0),
        reply => all_set(reply, Value::Int(1)),
    }
}

fn pairs(context: &Context, args: &[Bytes], command: &str) -> Result<Vec<Command>, Value> {
    let (pairs, []) = args.as_chunks() else { return Err(arity_error(command)) };
    let set = |key, value| write_command(key, value, Expiry::Default, Condition::None);
    let mut commands = Vec::with_capacity(pairs.len());
    for [name, bytes] in pairs {
        commands.push(set(key(context, name)?, value(context, bytes)?));
    }
    Ok(commands)
}

/// Returns `success` unless a write failed. `Deleted` means that the expiry time had already passed, and
/// `Done` that the write was acknowledged before it was applied (asynchronous replication).
fn all_set(reply: Reply, success: Value) -> Value {
    match reply {
        Reply::Written(_) | Reply::Deleted { .. } | Reply::Done => success,
        Reply::Many(replies) => {
            let failure =
                replies.into_iter().find(|reply| !matches!(reply, Reply::Written(_) | Reply::Deleted { .. }));
            failure.map_or(success, fallback_reply)
        }
        reply => fallback_reply(reply),
    }
}
