//! Union, intersection and difference of sets.

use bytes::Bytes;
use quorate_primitives::integer::parse_integer;
use quorate_state::collection::{Collection, CollectionKind, Combination, SetOperation};
use quorate_state::command::{Command, Store, StoreQuery};
use quorate_state::map::ValuePart;
use quorate_state::reply_budget::ReplyBudget;

use super::super::args::{PlanResult, at_least, is_keyword, key, keys, syntax_error, write_one};
use super::super::spec::{DataCommand, GROW, KeyPositions, READ, Spec};
use super::move_element::split_numkeys;
use super::{collection_of, write_reply, wrong_type};
use crate::plan::{Context, Plan, ReadReplyBuilder};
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
        .planned_by(|context, args| store_sets(context, args, SetOperation::Intersection)),
    Spec::new("set", "sunionstore", -3, GROW, KeyPositions::ALL)
        .docs("1.0.0", COMPLEXITY, "Store the union of sets.")
        .planned_by(|context, args| store_sets(context, args, SetOperation::Union)),
    Spec::new("set", "sdiffstore", -3, GROW, KeyPositions::ALL)
        .docs("1.0.0", COMPLEXITY, "Store the difference between the first set and the others.")
        .planned_by(|context, args| store_sets(context, args, SetOperation::Difference)),
];

fn plan_read(context: &Context, args: &[Bytes], operation: SetOperation) -> PlanResult {
    read_sets(context, args, CollectionKind::Set, move |sets| {
        let mut members = Vec::new();

        // The budget limits the size of the reply, in bytes.
        let mut budget = ReplyBudget::default();
        for (member, _) in Combination::new(operation).members(&sets) {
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
    read_sets(context, keys, CollectionKind::Set, move |sets| count_common(&sets, limit))
}

/// Counts the members that all sets have, up to `limit`.
pub(super) fn count_common(sets: &[Collection], limit: usize) -> Value {
    Value::count(Combination::new(SetOperation::Intersection).members(sets).take(limit).count())
}

/// Parses the `LIMIT` option. Returns `usize::MAX` if it is absent or 0, which means no limit.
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

/// Plans a read of the operands of a command for collections of type `kind`.
pub(super) fn read_sets(
    context: &Context,
    args: &[Bytes],
    kind: CollectionKind,
    to_reply: impl FnOnce(Vec<Collection>) -> Value + Send + 'static,
) -> PlanResult {
    let builder = ReadReplyBuilder::new(move |_, found| {
        let set = |found| match collection_of(found)? {
            None => Ok(kind.empty()),
            Some(set) if kind.accepts_operand(&set) => Ok(set),
            Some(_) => Err(wrong_type()),
        };
        found
            .iter_mut()
            .map(std::mem::take)
            .map(set)
            .collect::<Result<_, _>>()
            .map_or_else(|error| error, to_reply)
    });
    Ok(Plan::read(keys(context, args)?, ValuePart::Full, builder))
}

fn store_sets(context: &Context, args: &[Bytes], operation: SetOperation) -> PlanResult {
    let ([target], sources) = at_least(args)?;
    plan_store(context, target, sources, StoreQuery::Sets(operation))
}

/// Plans a command that replaces `target` with the result of a query on `sources`.
pub(super) fn plan_store(
    context: &Context,
    target: &Bytes,
    sources: &[Bytes],
    query: StoreQuery,
) -> PlanResult {
    let store = Store { to: key(context, target)?, sources: keys(context, sources)?.into_vec(), query };
    Ok(write_one(Command::Store(store), write_reply))
}
