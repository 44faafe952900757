//! Commands that move an element between collections, or pop from the first non-empty of several keys.

use bytes::Bytes;
use quorate_primitives::Few;
use quorate_primitives::integer::parse_integer;
use quorate_state::collection::CollectionCommand;
use quorate_state::command::{Command, MoveElement, MoveMember, PushCommand};

use super::super::args::{
    PlanResult, at_least, exactly, is_keyword, key, one_of, syntax_error, unexpected_reply, value, write_one,
};
use super::super::spec::{DataCommand, GROW, GROW_FAST, KeyPositions, Spec, WRITE};
use super::{call, plan, write_reply};
use crate::plan::{Context, Plan, PopPlan, WriteReplyBuilder};
use crate::protocol::Value;

pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("list", "lmove", 5, GROW, KeyPositions::TWO)
        .docs("6.2.0", "O(1)", "Pop an element from one list and push it to another.")
        .planned_by(lmove),
    Spec::new("list", "rpoplpush", 3, GROW, KeyPositions::TWO)
        .docs("1.2.0", "O(1)", "Move the last element of a list to the head of another.")
        .planned_by(rpoplpush),
    Spec::new("list", "lmpop", -4, WRITE, KeyPositions::NUMKEYS_FIRST)
        .docs("7.0.0", "O(N + M) for N lists and M elements", "Pop elements from the first non-empty list.")
        .planned_by(lmpop),
    Spec::new("sorted-set", "zmpop", -4, WRITE, KeyPositions::NUMKEYS_FIRST)
        .docs(
            "7.0.0",
            "O(N + M log M) for N sets and M members",
            "Pop members from the first non-empty sorted set.",
        )
        .planned_by(zmpop),
    Spec::new("set", "smove", 4, GROW_FAST, KeyPositions::TWO)
        .docs("1.0.0", "O(1)", "Move a member from one set to another.")
        .planned_by(smove),
];

pub(super) fn lmove(context: &Context, args: &[Bytes]) -> PlanResult {
    let [source, target, from, to] = exactly(args)?;
    let pop = if is_left(from)? { "lpop" } else { "rpop" };
    let push = if is_left(to)? { "lpush" } else { "rpush" };
    plan_move(context, [source, target], pop, push)
}

pub(super) fn rpoplpush(context: &Context, args: &[Bytes]) -> PlanResult {
    let [source, target] = exactly(args)?;
    plan_move(context, [source, target], "rpop", "lpush")
}

fn is_left(arg: &[u8]) -> Result<bool, Value> {
    one_of(arg, [("left", true), ("right", false)]).ok_or_else(syntax_error)
}

fn plan_move(context: &Context, [source, target]: [&Bytes; 2], pop: &str, push: &str) -> PlanResult {
    let from = key(context, source)?;
    let to = key(context, target)?;
    let push_command = CollectionCommand::find(push.as_bytes()).ok_or_else(unexpected_reply)?;
    let moved = MoveElement { from, pop: call(pop, Vec::new())?, to, push: PushCommand(push_command) };
    let builder = WriteReplyBuilder::new(|_, mut applied| {
        applied.pop().map_or_else(unexpected_reply, |one| write_reply(one.reply))
    });

    // `Plan::Pop` tries its keys in order, here only one. Its second field is the reply if all are empty.
    Ok(Plan::Pop(Few::from([PopPlan { command: Command::MoveElement(moved), builder }]), Value::Null))
}

pub(super) fn lmpop(context: &Context, args: &[Bytes]) -> PlanResult {
    let (keys, options) = split_numkeys(args)?;
    let (arg, options) = options.split_first().ok_or_else(syntax_error)?;
    let pop = if is_left(arg)? { "lpop" } else { "rpop" };
    pop_first_non_empty(context, keys, pop, &[count_option(options)?], key_with_elements)
}

pub(super) fn zmpop(context: &Context, args: &[Bytes]) -> PlanResult {
    let (keys, options) = split_numkeys(args)?;
    let (arg, options) = options.split_first().ok_or_else(syntax_error)?;
    let pop = one_of(arg, [("min", "zpopmin"), ("max", "zpopmax")]).ok_or_else(syntax_error)?;
    pop_first_non_empty(context, keys, pop, &[count_option(options)?], key_with_elements)
}

/// Splits `numkeys key [key ...] rest` into the keys and the remaining arguments.
pub(super) fn split_numkeys(args: &[Bytes]) -> Result<(&[Bytes], &[Bytes]), Value> {
    let ([count], rest) = at_least(args)?;
    let count = parse_integer(count).and_then(|count| usize::try_from(count).ok()).filter(|count| *count > 0);
    let count = count.ok_or_else(|| Value::err("numkeys should be greater than 0"))?;
    rest.split_at_checked(count).ok_or_else(syntax_error)
}

fn count_option(options: &[Bytes]) -> Result<Bytes, Value> {
    match options {
        [] => Ok(Bytes::from_static(b"1")),
        [name, count, ..]
            if is_keyword(name, "count") && parse_integer(count).is_none_or(|count| count < 1) =>
        {
            Err(Value::err("count should be greater than 0"))
        }
        [name, count] if is_keyword(name, "count") => Ok(count.clone()),
        _ => Err(syntax_error()),
    }
}

/// Plans a pop from the first non-empty key. `pop` is the single-key command, and `to_reply` receives the key
/// and the popped elements.
pub(super) fn pop_first_non_empty(
    context: &Context,
    keys: &[Bytes],
    pop: &str,
    options: &[Bytes],
    to_reply: fn(Bytes, Value) -> Value,
) -> PlanResult {
    let take = |key: &Bytes| {
        let planned = plan(pop, context, &[std::slice::from_ref(key), options].concat())?;
        let Plan::Write { commands, builder } = planned else { return Err(unexpected_reply()) };
        let key = key.clone();
        let command = commands.into_iter().next().ok_or_else(unexpected_reply)?;
        let builder =
            WriteReplyBuilder::new(move |context, applied| to_reply(key, builder.build(context, applied)));
        Ok(PopPlan { command, builder })
    };
    Ok(Plan::Pop(keys.iter().map(take).collect::<Result<_, _>>()?, Value::NullArray))
}

fn key_with_elements(key: Bytes, elements: Value) -> Value {
    let elements = match elements {
        Value::Array(elements) if !elements.is_empty() => elements,
        Value::Pairs(pairs) if !pairs.is_empty() => {
            pairs.into_iter().map(|(member, score)| Value::Array(vec![member, score])).collect()
        }
        failed @ Value::Error(_) => return failed,
        _ => return Value::NullArray,
    };
    Value::Array(vec![Value::Bulk(key), Value::Array(elements)])
}

fn smove(context: &Context, args: &[Bytes]) -> PlanResult {
    let [source, target, member] = exactly(args)?;
    let moved = MoveMember {
        from: key(context, source)?,
        to: key(context, target)?,
        member: value(context, member)?,
    };
    Ok(write_one(Command::MoveMember(moved), write_reply))
}
