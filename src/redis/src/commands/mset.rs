//! `MSET` and `MSETNX`: set several keys atomically.

use bytes::Bytes;
use quorate_state::command::{Command, Condition, Expiry, Rejection, Reply};

use super::args::{PlanResult, arity_error, fallback_reply, key, value, write_one};
use super::atomic_plan::transaction;
use super::set::write_command;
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
    Ok(transaction(absent, pairs, |reply| match reply {
        Reply::Rejected(Rejection::VersionMismatch { .. }) => Value::Int(0),
        reply => all_set(reply, Value::Int(1)),
    }))
}

fn pairs(context: &Context, args: &[Bytes], command: &str) -> Result<Vec<Command>, Value> {
    let (pairs, []) = args.as_chunks() else { return Err(arity_error(command)) };
    let set = |key, value| write_command(key, value, Expiry::Default, Condition::None);
    pairs.iter().map(|[name, bytes]| Ok(set(key(context, name)?, value(context, bytes)?))).collect()
}

fn all_set(reply: Reply, success: Value) -> Value {
    match reply {
        Reply::Written(_) | Reply::Done => success,
        Reply::Many(replies) => {
            let failure = replies.into_iter().find(|reply| !matches!(reply, Reply::Written(_)));
            failure.map_or(success, fallback_reply)
        }
        reply => fallback_reply(reply),
    }
}
