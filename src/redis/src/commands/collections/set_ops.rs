//! What several sets have in common, have together, or have not.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_state::budget::ReplyBudget;
use quorate_state::collection::{Collection, Dict};
use quorate_state::map::ValuePart;

use crate::plan::{Context, Plan, ReadShape, StepsPlan};
use crate::protocol::Value;
use super::super::args::{Planned, at_least, is, keys, parse_integer, syntax};
use super::super::spec::{DataCommand, GROW, KeyPositions, READ, Spec};
use super::move_element::counted;
use super::{held, strings, wrong_type};

const COMPLEXITY: &str = "O(N) for N members of all sets";

/// The commands of this file.
pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("set", "sinter", -2, READ, KeyPositions::ALL)
        .docs("1.0.0", COMPLEXITY, "The members that all sets have.")
        .planned_by(|context, args| looked(context, args, SetOperation::Intersection)),
    Spec::new("set", "sunion", -2, READ, KeyPositions::ALL)
        .docs("1.0.0", COMPLEXITY, "The members that any of the sets has.")
        .planned_by(|context, args| looked(context, args, SetOperation::Union)),
    Spec::new("set", "sdiff", -2, READ, KeyPositions::ALL)
        .docs("1.0.0", COMPLEXITY, "The members that only the first set has.")
        .planned_by(|context, args| looked(context, args, SetOperation::Difference)),
    Spec::new("set", "sintercard", -3, READ, KeyPositions::COUNTED_FIRST)
        .docs("7.0.0", COMPLEXITY, "How many members all sets have in common.")
        .planned_by(sintercard),
    Spec::new("set", "sinterstore", -3, GROW, KeyPositions::ALL)
        .docs("1.0.0", COMPLEXITY, "Keep the members that all sets have in another set.")
        .planned_by(|_, args| stored("sinter", args)),
    Spec::new("set", "sunionstore", -3, GROW, KeyPositions::ALL)
        .docs("1.0.0", COMPLEXITY, "Keep the members that any of the sets has in another set.")
        .planned_by(|_, args| stored("sunion", args)),
    Spec::new("set", "sdiffstore", -3, GROW, KeyPositions::ALL)
        .docs("1.0.0", COMPLEXITY, "Keep the members that only the first set has in another set.")
        .planned_by(|_, args| stored("sdiff", args)),
];

/// How sets are combined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SetOperation {
    Intersection,
    Union,
    Difference,
}

fn looked(context: &Context, args: &[Bytes], operation: SetOperation) -> Planned {
    read_sets(context, args, move |sets| {
        let (mut members, mut budget) = (Vec::new(), ReplyBudget::default());
        for member in combined(&sets, operation) {
            if let Err(error) = budget.charge(member.len()) {
                return Value::err(error);
            }
            members.push(Value::Bulk(Bytes::copy_from_slice(member)));
        }
        Value::Set(members)
    })
}

fn sintercard(context: &Context, args: &[Bytes]) -> Planned {
    let (keys, options) = counted(args).map_err(|refused| match refused == syntax() {
        true => Value::err("Number of keys can't be greater than number of args"),
        false => refused,
    })?;
    let limit = limit(options)?;
    read_sets(context, keys, move |sets| {
        Value::count(combined(&sets, SetOperation::Intersection).len().min(limit))
    })
}

/// Reads the option `LIMIT`, in which 0 stands for no limit.
pub(super) fn limit(options: &[Bytes]) -> Result<usize, Value> {
    let mut limit = 0;
    for option in options.chunks(2) {
        match option {
            [word, number] if is(word, "limit") => {
                let number = parse_integer(number).and_then(|number| usize::try_from(number).ok());
                limit = number.ok_or_else(|| Value::err("LIMIT can't be negative"))?;
            }
            _ => return Err(syntax()),
        }
    }
    Ok(if limit == 0 { usize::MAX } else { limit })
}

fn read_sets(
    context: &Context,
    args: &[Bytes],
    answer: impl FnOnce(Vec<Dict>) -> Value + Send + 'static,
) -> Planned {
    let shape = ReadShape::new(|_, found| {
        let set = |found| match held(found)? {
            None => Ok(Dict::default()),
            Some(Collection::Set(set)) => Ok(set),
            Some(_) => Err(wrong_type()),
        };
        found.into_iter().map(set).collect::<Result<_, _>>().map_or_else(|wrong| wrong, answer)
    });
    Ok(Plan::Read { keys: keys(context, args)?, part: ValuePart::Whole, shape })
}

fn combined(sets: &[Dict], operation: SetOperation) -> Vec<&[u8]> {
    let Some((first, others)) = sets.split_first() else { return Vec::new() };
    let of_first = first.iter().map(|(member, _)| member);
    match operation {
        SetOperation::Intersection => {
            of_first.filter(|member| others.iter().all(|set| set.has(member))).collect()
        }
        SetOperation::Difference => {
            of_first.filter(|member| !others.iter().any(|set| set.has(member))).collect()
        }
        SetOperation::Union => {
            let mut all = BTreeSet::new();
            all.extend(sets.iter().flat_map(|set| set.iter()).map(|(member, _)| member));
            all.into_iter().collect()
        }
    }
}

fn stored(command: &'static str, args: &[Bytes]) -> Planned {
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
