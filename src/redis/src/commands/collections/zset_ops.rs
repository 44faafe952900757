//! Union, intersection and difference of sorted sets. Members of an ordinary set have the score 1.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_state::collection::{Collection, Dict, parse_double};
use quorate_state::map::ValuePart;
use quorate_state::reply_budget::ReplyBudget;

use super::super::args::{PlanResult, at_least, integer, is_keyword, keys, syntax_error};
use super::super::spec::{DataCommand, GROW, KeyPositions, READ, Spec};
use super::move_element::split_numkeys;
use super::set_ops::{SetOperation, parse_limit};
use super::{collection_of, strings, wrong_type};
use crate::plan::{Context, Plan, ReadReplyBuilder, StepCall, StepsPlan};
use crate::protocol::Value;
use crate::protocol::encode::double;

const COMPLEXITY: &str = "O(N log N) for N members of all sets";

pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("sorted-set", "zunion", -3, READ, KeyPositions::NUMKEYS_FIRST)
        .docs("6.2.0", COMPLEXITY, "Get the union of sorted sets.")
        .planned_by(|context, args| plan_read(context, args, SetOperation::Union)),
    Spec::new("sorted-set", "zinter", -3, READ, KeyPositions::NUMKEYS_FIRST)
        .docs("6.2.0", COMPLEXITY, "Get the intersection of sorted sets.")
        .planned_by(|context, args| plan_read(context, args, SetOperation::Intersection)),
    Spec::new("sorted-set", "zdiff", -3, READ, KeyPositions::NUMKEYS_FIRST)
        .docs("6.2.0", COMPLEXITY, "Get the difference between the first sorted set and the others.")
        .planned_by(|context, args| plan_read(context, args, SetOperation::Difference)),
    Spec::new("sorted-set", "zintercard", -3, READ, KeyPositions::NUMKEYS_FIRST)
        .docs("7.0.0", COMPLEXITY, "Count the members in the intersection of sorted sets.")
        .planned_by(zintercard),
    Spec::new("sorted-set", "zunionstore", -4, GROW, KeyPositions::ONE)
        .docs("2.0.0", COMPLEXITY, "Store the union of sorted sets.")
        .planned_by(|_, args| plan_store("zunion", SetOperation::Union, args)),
    Spec::new("sorted-set", "zinterstore", -4, GROW, KeyPositions::ONE)
        .docs("2.0.0", COMPLEXITY, "Store the intersection of sorted sets.")
        .planned_by(|_, args| plan_store("zinter", SetOperation::Intersection, args)),
    Spec::new("sorted-set", "zdiffstore", -4, GROW, KeyPositions::ONE)
        .docs("6.2.0", COMPLEXITY, "Store the difference between the first sorted set and the others.")
        .planned_by(|_, args| plan_store("zdiff", SetOperation::Difference, args)),
    Spec::new("sorted-set", "zrangestore", -5, GROW, KeyPositions::TWO)
        .docs("6.2.0", "O(log N + M) for M stored members", "Store a range of members in another sorted set.")
        .planned_by(zrangestore),
];

/// A member of one set, and its score.
type MemberScore<'a> = (&'a [u8], f64);

/// The `AGGREGATE` option: how a member's scores in several sets are combined.
#[derive(Debug, Clone, Copy, Default)]
enum Aggregate {
    #[default]
    Sum,
    Min,
    Max,
}

impl Aggregate {
    fn apply(self, one: f64, other: f64) -> f64 {
        match self {
            // As in Redis, the sum of `+inf` and `-inf` is 0.
            Self::Sum if (one + other).is_nan() => 0.0,
            Self::Sum => one + other,
            Self::Min => one.min(other),
            Self::Max => one.max(other),
        }
    }
}

/// The options after the keys of `ZUNION`, `ZINTER`, `ZDIFF` and their variants.
#[derive(Debug, Default)]
struct CombineOptions {
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
}

impl CombineOptions {
    fn parse(
        mut rest: &[Bytes],
        keys: usize,
        operation: SetOperation,
        is_stored: bool,
    ) -> Result<Self, Value> {
        let mut options = Self::default();
        let has_scores = operation != SetOperation::Difference;
        while let [arg, after @ ..] = rest {
            rest = match arg {
                arg if is_keyword(arg, "withscores") && !is_stored => {
                    options.with_scores = true;
                    after
                }
                arg if is_keyword(arg, "weights") && has_scores => {
                    let (weights, after) = after.split_at_checked(keys).ok_or_else(syntax_error)?;
                    options.weights = weights.iter().map(weight).collect::<Result<_, _>>()?;
                    after
                }
                arg if is_keyword(arg, "aggregate") && has_scores => {
                    let ([mode], after) = at_least(after).map_err(|_| syntax_error())?;
                    options.aggregate = match mode {
                        mode if is_keyword(mode, "sum") => Aggregate::Sum,
                        mode if is_keyword(mode, "min") => Aggregate::Min,
                        mode if is_keyword(mode, "max") => Aggregate::Max,
                        _ => return Err(syntax_error()),
                    };
                    after
                }
                _ => return Err(syntax_error()),
            };
        }
        Ok(options)
    }
}

fn weight(text: &Bytes) -> Result<f64, Value> {
    parse_double(text).ok_or_else(|| Value::err("weight value is not a float"))
}

fn plan_read(context: &Context, args: &[Bytes], operation: SetOperation) -> PlanResult {
    let name = match operation {
        SetOperation::Union => "zunion",
        SetOperation::Intersection => "zinter",
        SetOperation::Difference => "zdiff",
    };
    let (names, rest) = sources(args, name)?;
    // Redis checks the types of the keys before the options.
    let options = CombineOptions::parse(rest, names.len(), operation, false);
    read_scored(context, names, move |sets| {
        let options = match options {
            Ok(options) => options,
            Err(error) => return error,
        };
        let mut members = combine(&sets, operation, &options);
        let mut budget = ReplyBudget::default();
        if let Err(error) = members.iter().try_for_each(|(member, _)| budget.charge(member.len())) {
            return Value::err(error);
        }
        // Adding 0 makes -0 equal to 0.
        members.sort_by(|(one, score), (other, other_score)| {
            (score + 0.0).total_cmp(&(other_score + 0.0)).then_with(|| one.cmp(other))
        });
        let members = members
            .into_iter()
            .map(|(member, score)| (Value::Bulk(Bytes::copy_from_slice(member)), Value::Double(score)));
        if options.with_scores {
            Value::Pairs(members.collect())
        } else {
            Value::Array(members.map(|(member, _)| member).collect())
        }
    })
}

fn sources<'a>(args: &'a [Bytes], name: &str) -> Result<(&'a [Bytes], &'a [Bytes]), Value> {
    match integer(args.first().ok_or_else(syntax_error)?)? {
        ..1 => Err(Value::err(format_args!("at least 1 input key is needed for '{name}' command"))),
        _ => split_numkeys(args),
    }
}

fn zintercard(context: &Context, args: &[Bytes]) -> PlanResult {
    let (names, rest) = sources(args, "zintercard")?;
    let limit = parse_limit(rest);
    read_scored(context, names, move |sets| match limit {
        Ok(limit) => {
            let common = combine(&sets, SetOperation::Intersection, &CombineOptions::default());
            Value::count(common.len().min(limit))
        }
        Err(error) => error,
    })
}

fn read_scored(
    context: &Context,
    args: &[Bytes],
    to_reply: impl FnOnce(Vec<Collection>) -> Value + Send + 'static,
) -> PlanResult {
    let builder = ReadReplyBuilder::new(|_, found| {
        let members = |found| match collection_of(found)? {
            None => Ok(Collection::Set(Dict::default())),
            Some(set @ (Collection::Set(_) | Collection::SortedSet(_))) => Ok(set),
            Some(_) => Err(wrong_type()),
        };
        found.into_iter().map(members).collect::<Result<_, _>>().map_or_else(|error| error, to_reply)
    });
    Ok(Plan::Read { keys: keys(context, args)?, part: ValuePart::Full, builder })
}

fn scored_members(set: &Collection) -> Box<dyn Iterator<Item = MemberScore<'_>> + '_> {
    match set {
        Collection::Set(set) => Box::new(set.iter().map(|(member, _)| (member, 1.0))),
        Collection::SortedSet(set) => Box::new(set.iter().map(|(score, member)| (member, score))),
        _ => Box::new(std::iter::empty()),
    }
}

fn combine<'a>(
    sets: &'a [Collection],
    operation: SetOperation,
    options: &CombineOptions,
) -> Vec<MemberScore<'a>> {
    let count = sets.len();
    let weights = options.weights.iter().copied().chain(std::iter::repeat(1.0));
    let mut sets: Vec<_> = sets.iter().zip(weights).collect();
    if operation != SetOperation::Difference {
        // Floating-point sums depend on the order, and Redis begins with the smallest set.
        sets.sort_by_key(|(set, _)| set.len());
    }
    // For each member: its score, and the number of sets that have it.
    let mut all: BTreeMap<&[u8], (f64, usize)> = BTreeMap::new();
    for (at, (set, weight)) in sets.into_iter().enumerate() {
        for (member, score) in scored_members(set) {
            let mut score = score * weight;
            // In an intersection, Redis leaves the NaN of a later set to the aggregation.
            if score.is_nan() && (at == 0 || operation == SetOperation::Union) {
                score = 0.0;
            }
            match all.get_mut(member) {
                Some((known, sets)) => (*known, *sets) = (options.aggregate.apply(*known, score), *sets + 1),
                None if at > 0 && operation != SetOperation::Union => {}
                None => drop(all.insert(member, (score, 1))),
            }
        }
    }
    let is_included = |sets: usize| match operation {
        SetOperation::Union => true,
        SetOperation::Intersection => sets == count,
        SetOperation::Difference => sets == 1,
    };
    all.into_iter()
        .filter(|(_, (_, sets))| is_included(*sets))
        .map(|(member, (score, _))| (member, score))
        .collect()
}

fn plan_store(command: &'static str, operation: SetOperation, args: &[Bytes]) -> PlanResult {
    let ([target], rest) = at_least(args)?;
    let (names, options) = sources(rest, &format!("{command}store"))?;
    let invalid = CombineOptions::parse(options, names.len(), operation, true).err();
    let (target, mut rest) = (target.clone(), rest.to_vec());
    if invalid.is_some() {
        // The sets are still read, because a wrong type is reported before an invalid option.
        rest.truncate(1 + names.len());
    }
    rest.push(Bytes::from_static(b"withscores"));
    Ok(StepsPlan::plan(move |call| {
        let members = strings(call(command, rest)?);
        if let Some(error) = invalid {
            return Err(error);
        }
        let members =
            members.as_chunks::<2>().0.iter().map(|[member, score]| (member.clone(), score.clone()));
        replace(call, target, members.collect())
    }))
}

/// Replaces `target` with a sorted set of these members and scores, and returns their count.
pub(super) fn replace(
    call: &mut StepCall<'_>,
    target: Bytes,
    members: Vec<(Bytes, Bytes)>,
) -> Result<Value, Value> {
    call("del", vec![target.clone()])?;
    if members.is_empty() {
        return Ok(Value::Int(0));
    }
    let command_args = members.into_iter().flat_map(|(member, score)| [score, member]);
    call("zadd", [target].into_iter().chain(command_args).collect())
}

fn zrangestore(_: &Context, args: &[Bytes]) -> PlanResult {
    let ([target], range) = at_least(args)?;
    let (target, mut range) = (target.clone(), range.to_vec());
    // `ZRANGESTORE` does not accept `WITHSCORES`. Blanking the argument makes `ZRANGE` fail with the same
    // error as `ZRANGESTORE` would.
    for option in range.iter_mut().skip(3).filter(|option| is_keyword(option, "withscores")) {
        option.clear();
    }
    Ok(StepsPlan::plan(move |call| {
        let source = range[0].clone();
        let members = strings(call("zrange", range)?);
        if members.is_empty() {
            return replace(call, target, Vec::new());
        }
        let zmscore_args = [source].into_iter().chain(members.iter().cloned()).collect();
        let Value::Array(scores) = call("zmscore", zmscore_args)? else { return Err(syntax_error()) };
        let scores = scores.into_iter().map(|score| match score {
            Value::Double(score) => Bytes::from(double(score)),
            _ => Bytes::from_static(b"0"),
        });
        replace(call, target, members.into_iter().zip(scores).collect())
    }))
}
