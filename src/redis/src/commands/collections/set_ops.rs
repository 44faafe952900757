//! Union, intersection and difference of sets.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_state::collection::{Collection, Dict};
use quorate_state::map::ValuePart;
use quorate_state::reply_budget::ReplyBudget;

use super::super::args::{PlanResult, at_least, is_keyword, keys, parse_integer, syntax_error};
use super::super::spec::{DataCommand, GROW, KeyPositions, READ, Spec};
use super::move_element::split_numkeys;
use super::{collection_of, strings, wrong_type};
use crate::plan::{Context, Plan, ReadReplyBuilder, StepsPlan};
use crate::protocol::Value;

const COMPLEXITY: &str = "O(N) for N members of all sets";

pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("set", "sinter", -2, READ, KeyPositions::ALL)
        .docs("1.0.0", COMPLEXITY, "Get the intersection of sets.")
        .planned_by(|context, args| plan_read(context, args, SetOperation::Intersection)),
    Spec::new("set", "sunion", -2, READ, KeyPositions::ALL)
        .docs("1.0.0", COMPLEXITY, "Get the union of sets.")
        .planned_by(|context, args| plan_read(context, args, SetOperation::Union)),
    Spec::new("set", "sdiff", -2, READ, KeyPositions::ALL)
        .docs("1.0.0", COMPLEXITY, "Get the difference between the first set and the others.")
        .planned_by(|context, args| plan_read(context, args, SetOperation::Difference)),
    Spec::new("set", "sintercard", -3, READ, KeyPositions::NUMKEYS_FIRST)
        .docs("7.0.0", COMPLEXITY, "Count the members in the intersection of sets.")
        .planned_by(sintercard),
    Spec::new("set", "sinterstore", -3, GROW, KeyPositions::ALL)
        .docs("1.0.0", COMPLEXITY, "Store the intersection of sets.")
        .planned_by(|_, args| plan_store("sinter", args)),
    Spec::new("set", "sunionstore", -3, GROW, KeyPositions::ALL)
        .docs("1.0.0", COMPLEXITY, "Store the union of sets.")
        .planned_by(|_, args| plan_store("sunion", args)),
    Spec::new("set", "sdiffstore", -3, GROW, KeyPositions::ALL)
        .docs("1.0.0", COMPLEXITY, "Store the difference between the first set and the others.")
        .planned_by(|_, args| plan_store("sdiff", args)),
];

/// A set operation: union, intersection or difference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SetOperation {
    Intersection,
    Union,
    Difference,
}

fn plan_read(context: &Context, args: &[Bytes], operation: SetOperation) -> PlanResult {
    read_sets(context, args, move |sets| {
        let mut members = Vec::new();
        let mut budget = ReplyBudget::default();
        for member in combine(&sets, operation) {
            if let Err(error) = budget.charge(member.len()) {
                return Value::err(error);
            }
            members.push(Value::Bulk(Bytes::copy_from_slice(member)));
        }
        Value::Set(members)
    })
}

fn sintercard(context: &Context, args: &[Bytes]) -> PlanResult {
    let (keys, options) = split_numkeys(args).map_err(|error| {
        if error == syntax_error() {
            Value::err("Number of keys can't be greater than number of args")
        } else {
            error
        }
    })?;
    let limit = parse_limit(options)?;
    read_sets(context, keys, move |sets| {
        Value::count(combine(&sets, SetOperation::Intersection).len().min(limit))
    })
}

/// Parses the `LIMIT` option. 0 means no limit.
pub(super) fn parse_limit(options: &[Bytes]) -> Result<usize, Value> {
    let mut limit = 0;
    for option in options.chunks(2) {
        match option {
            [arg, number] if is_keyword(arg, "limit") => {
                let number = parse_integer(number).and_then(|number| usize::try_from(number).ok());
                limit = number.ok_or_else(|| Value::err("LIMIT can't be negative"))?;
            }
            _ => return Err(syntax_error()),
        }
    }
    Ok(if limit == 0 { usize::MAX } else { limit })
}

fn read_sets(
    context: &Context,
    args: &[Bytes],
    to_reply: impl FnOnce(Vec<Dict>) -> Value + Send + 'static,
) -> PlanResult {
    let builder = ReadReplyBuilder::new(|_, found| {
        let set = |found| match collection_of(found)? {
            None => Ok(Dict::default()),
            Some(Collection::Set(set)) => Ok(set),
            Some(_) => Err(wrong_type()),
        };
        found.into_iter().map(set).collect::<Result<_, _>>().map_or_else(|error| error, to_reply)
    });
    Ok(Plan::Read { keys: keys(context, args)?, part: ValuePart::Full, builder })
}

fn combine(sets: &[Dict], operation: SetOperation) -> Vec<&[u8]> {
    let Some((first, others)) = sets.split_first() else { return Vec::new() };
    let of_first = first.iter().map(|(member, _)| member);
    match operation {
        SetOperation::Intersection => {
            of_first.filter(|member| others.iter().all(|set| set.contains(member))).collect()
        }
        SetOperation::Difference => {
            of_first.filter(|member| !others.iter().any(|set| set.contains(member))).collect()
        }
        SetOperation::Union => {
            let all: BTreeSet<_> = sets.iter().flat_map(|set| set.iter()).map(|(member, _)| member).collect();
            all.into_iter().collect()
        }
    }
}

fn plan_store(command: &'static str, args: &[Bytes]) -> PlanResult {
    let ([target], sources) = at_least(args)?;
    let (target, sources) = (target.clone(), sources.to_vec());
    Ok(StepsPlan::plan(move |call| {
        let mut members = strings(call(command, sources)?);
        call("del", vec![target.clone()])?;
        if members.is_empty() {
            return Ok(Value::Int(0));
        }
        members.insert(0, target);
        call("sadd", members)
    }))
}
