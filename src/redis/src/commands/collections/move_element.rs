//! Commands that take parts from one collection and add them to another, or take them from the first that has any.

use bytes::Bytes;
use quorate_state::collection::CollectionCommand;
use quorate_state::command::{Command, GivingCommand, MovePart};

use crate::plan::{Context, Plan, StepsPlan, TakePlan, WriteShape};
use quorate_common::Few;
use crate::protocol::Value;
use super::super::args::{Planned, at_least, exactly, is, key, parse_integer, syntax, unanswered};
use super::super::spec::{DataCommand, GROW, GROW_FAST, KeyPositions, Spec, WRITE};
use super::{answered, call, plan};

/// The commands of this file.
pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("list", "lmove", 5, GROW, KeyPositions::TWO)
        .docs("6.2.0", "O(1)", "Move an element from an end of one list to an end of another.")
        .planned_by(lmove),
    Spec::new("list", "rpoplpush", 3, GROW, KeyPositions::TWO)
        .docs("1.2.0", "O(1)", "Move the last element of one list to the front of another.")
        .planned_by(rpoplpush),
    Spec::new("list", "lmpop", -4, WRITE, KeyPositions::COUNTED_FIRST)
        .docs(
            "7.0.0",
            "O(N + M) for N lists and M elements",
            "Take elements from the first list that has any.",
        )
        .planned_by(lmpop),
    Spec::new("sorted-set", "zmpop", -4, WRITE, KeyPositions::COUNTED_FIRST)
        .docs(
            "7.0.0",
            "O(N + M log M) for N sets and M members",
            "Take members from the first sorted set that has any.",
        )
        .planned_by(zmpop),
    Spec::new("set", "smove", 4, GROW_FAST, KeyPositions::TWO)
        .docs("1.0.0", "O(1)", "Move a member from one set to another.")
        .planned_by(smove),
];

pub(super) fn lmove(context: &Context, args: &[Bytes]) -> Planned {
    let [source, target, from, to] = exactly(args)?;
    let pop = if is_left(from)? { "lpop" } else { "rpop" };
    let push = if is_left(to)? { "lpush" } else { "rpush" };
    moved(context, [source, target], pop, push)
}

pub(super) fn rpoplpush(context: &Context, args: &[Bytes]) -> Planned {
    let [source, target] = exactly(args)?;
    moved(context, [source, target], "rpop", "lpush")
}

fn is_left(word: &[u8]) -> Result<bool, Value> {
    match word {
        word if is(word, "left") => Ok(true),
        word if is(word, "right") => Ok(false),
        _ => Err(syntax()),
    }
}

fn moved(context: &Context, [source, target]: [&Bytes; 2], pop: &str, push: &str) -> Planned {
    let (from, to) = (key(context, source)?, key(context, target)?);
    let give = CollectionCommand::find(push.as_bytes()).ok_or_else(unanswered)?;
    let moved = MovePart { from, take: call(pop, Vec::new())?, to, give: GivingCommand(give) };
    let shape =
        WriteShape::new(|_, mut applied| applied.pop().map_or_else(unanswered, |one| answered(one.reply)));
    Ok(Plan::Take(Few::from([TakePlan { command: Command::MovePart(moved), shape }]), Value::Null))
}

pub(super) fn lmpop(context: &Context, args: &[Bytes]) -> Planned {
    let (keys, options) = counted(args)?;
    let (word, options) = options.split_first().ok_or_else(syntax)?;
    let pop = if is_left(word)? { "lpop" } else { "rpop" };
    take_first(context, keys, (pop, &[count_option(options)?]), with_parts)
}

pub(super) fn zmpop(context: &Context, args: &[Bytes]) -> Planned {
    let (keys, options) = counted(args)?;
    let (word, options) = options.split_first().ok_or_else(syntax)?;
    let pop = match word {
        word if is(word, "min") => "zpopmin",
        word if is(word, "max") => "zpopmax",
        _ => return Err(syntax()),
    };
    take_first(context, keys, (pop, &[count_option(options)?]), with_parts)
}

/// Returns the keys, whose number is the first argument, and what is behind them.
pub(super) fn counted(args: &[Bytes]) -> Result<(&[Bytes], &[Bytes]), Value> {
    let ([count], rest) = at_least(args)?;
    let count = parse_integer(count).and_then(|count| usize::try_from(count).ok()).filter(|count| *count > 0);
    let count = count.ok_or_else(|| Value::err("numkeys should be greater than 0"))?;
    rest.split_at_checked(count).ok_or_else(syntax)
}

/// Parses `[COUNT count]`.
fn count_option(options: &[Bytes]) -> Result<Bytes, Value> {
    match options {
        [] => Ok(Bytes::from_static(b"1")),
        [name, count, ..] if is(name, "count") && parse_integer(count).is_none_or(|count| count < 1) => {
            Err(Value::err("count should be greater than 0"))
        }
        [name, count] if is(name, "count") => Ok(count.clone()),
        _ => Err(syntax()),
    }
}

/// Plans a command that takes parts of the first key that has any. `pop` takes them of one, and `answer` gets the key and them.
pub(super) fn take_first(
    context: &Context,
    keys: &[Bytes],
    (pop, options): (&str, &[Bytes]),
    answer: fn(Bytes, Value) -> Value,
) -> Planned {
    let take = |key: &Bytes| {
        let planned = plan(pop, context, &[std::slice::from_ref(key), options].concat())?;
        let Plan::Write { commands, shape } = planned else { return Err(unanswered()) };
        let (key, command) = (key.clone(), commands.into_iter().next().ok_or_else(unanswered)?);
        let shape = WriteShape::new(move |context, applied| answer(key, shape.answer(context, applied)));
        Ok(TakePlan { command, shape })
    };
    Ok(Plan::Take(keys.iter().map(take).collect::<Result<_, _>>()?, Value::NullArray))
}

fn with_parts(key: Bytes, parts: Value) -> Value {
    let parts = match parts {
        Value::Array(parts) if !parts.is_empty() => parts,
        Value::Pairs(pairs) if !pairs.is_empty() => {
            pairs.into_iter().map(|(member, score)| Value::Array(vec![member, score])).collect()
        }
        failed @ Value::Error(_) => return failed,
        _ => return Value::NullArray,
    };
    Value::Array(vec![Value::Bulk(key), Value::Array(parts)])
}

fn smove(_: &Context, args: &[Bytes]) -> Planned {
    let [source, target, member] = exactly(args)?.clone();
    Ok(StepsPlan::plan(move |call| {
        let is_member = call("sismember", vec![source.clone(), member.clone()])?;
        if call("exists", vec![source.clone()])? == Value::Int(1) {
            // It must be a set even if nothing is added.
            call("scard", vec![target.clone()])?;
        }
        if is_member == Value::Int(1) && source != target {
            call("sadd", vec![target, member.clone()])?;
            call("srem", vec![source, member])?;
        }
        Ok(is_member)
    }))
}
