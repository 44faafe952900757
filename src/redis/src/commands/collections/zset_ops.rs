//! What several sorted sets have in common, have together, or have not. Plain sets count as if each member had the score 1.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_state::budget::ReplyBudget;
use quorate_state::collection::{Collection, Dict, parse_double};
use quorate_state::map::ValuePart;

use crate::protocol::encode::double;
use crate::plan::{Context, Plan, ReadShape, StepCall, StepsPlan};
use crate::protocol::Value;
use super::super::args::{Planned, at_least, integer, is, keys, syntax};
use super::super::spec::{DataCommand, GROW, KeyPositions, READ, Spec};
use super::move_element::counted;
use super::set_ops::{SetOperation, limit};
use super::{held, strings, wrong_type};

const COMPLEXITY: &str = "O(N log N) for N members of all sets";

/// The commands of this file.
pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("sorted-set", "zunion", -3, READ, KeyPositions::COUNTED_FIRST)
        .docs("6.2.0", COMPLEXITY, "The members that any of the sets has.")
        .planned_by(|context, args| looked(context, args, SetOperation::Union)),
    Spec::new("sorted-set", "zinter", -3, READ, KeyPositions::COUNTED_FIRST)
        .docs("6.2.0", COMPLEXITY, "The members that all sets have.")
        .planned_by(|context, args| looked(context, args, SetOperation::Intersection)),
    Spec::new("sorted-set", "zdiff", -3, READ, KeyPositions::COUNTED_FIRST)
        .docs("6.2.0", COMPLEXITY, "The members that only the first set has.")
        .planned_by(|context, args| looked(context, args, SetOperation::Difference)),
    Spec::new("sorted-set", "zintercard", -3, READ, KeyPositions::COUNTED_FIRST)
        .docs("7.0.0", COMPLEXITY, "How many members all sets have in common.")
        .planned_by(zintercard),
    Spec::new("sorted-set", "zunionstore", -4, GROW, KeyPositions::ONE)
        .docs("2.0.0", COMPLEXITY, "Keep the members that any of the sets has in another sorted set.")
        .planned_by(|_, args| stored("zunion", SetOperation::Union, args)),
    Spec::new("sorted-set", "zinterstore", -4, GROW, KeyPositions::ONE)
        .docs("2.0.0", COMPLEXITY, "Keep the members that all sets have in another sorted set.")
        .planned_by(|_, args| stored("zinter", SetOperation::Intersection, args)),
    Spec::new("sorted-set", "zdiffstore", -4, GROW, KeyPositions::ONE)
        .docs("6.2.0", COMPLEXITY, "Keep the members that only the first set has in another sorted set.")
        .planned_by(|_, args| stored("zdiff", SetOperation::Difference, args)),
    Spec::new("sorted-set", "zrangestore", -5, GROW, KeyPositions::TWO)
        .docs("6.2.0", "O(log N + M) for M kept members", "Keep members in a range in another sorted set.")
        .planned_by(zrangestore),
];

/// A member of one set, and its score.
type MemberScore<'a> = (&'a [u8], f64);

/// How the scores of a member in several sets become one.
#[derive(Debug, Clone, Copy, Default)]
enum Aggregate {
    #[default]
    Sum,
    Min,
    Max,
}

impl Aggregate {
    fn of(self, one: f64, other: f64) -> f64 {
        match self {
            // Opposite infinities cancel each other.
            Self::Sum if (one + other).is_nan() => 0.0,
            Self::Sum => one + other,
            Self::Min => one.min(other),
            Self::Max => one.max(other),
        }
    }
}

/// The options behind the keys.
#[derive(Debug, Default)]
struct CombineOptions {
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
}

impl CombineOptions {
    fn read(
        mut rest: &[Bytes],
        keys: usize,
        operation: SetOperation,
        is_stored: bool,
    ) -> Result<Self, Value> {
        let (mut options, has_scores) = (Self::default(), operation != SetOperation::Difference);
        while let [word, after @ ..] = rest {
            rest = match word {
                word if is(word, "withscores") && !is_stored => {
                    options.with_scores = true;
                    after
                }
                word if is(word, "weights") && has_scores => {
                    let (weights, after) = after.split_at_checked(keys).ok_or_else(syntax)?;
                    options.weights = weights.iter().map(weight).collect::<Result<_, _>>()?;
                    after
                }
                word if is(word, "aggregate") && has_scores => {
                    let ([how], after) = at_least(after).map_err(|_| syntax())?;
                    options.aggregate = match how {
                        how if is(how, "sum") => Aggregate::Sum,
                        how if is(how, "min") => Aggregate::Min,
                        how if is(how, "max") => Aggregate::Max,
                        _ => return Err(syntax()),
                    };
                    after
                }
                _ => return Err(syntax()),
            };
        }
        Ok(options)
    }
}

fn weight(text: &Bytes) -> Result<f64, Value> {
    parse_double(text).ok_or_else(|| Value::err("weight value is not a float"))
}

fn looked(context: &Context, args: &[Bytes], operation: SetOperation) -> Planned {
    let name = match operation {
        SetOperation::Union => "zunion",
        SetOperation::Intersection => "zinter",
        SetOperation::Difference => "zdiff",
    };
    let (names, rest) = sources(args, name)?;
    // Redis checks the types of the keys before the options.
    let options = CombineOptions::read(rest, names.len(), operation, false);
    read_scored(context, names, move |sets| {
        let options = match options {
            Ok(options) => options,
            Err(error) => return error,
        };
        let mut members = combined(&sets, operation, &options);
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
        match options.with_scores {
            true => Value::Pairs(members.collect()),
            false => Value::Array(members.map(|(member, _)| member).collect()),
        }
    })
}

/// Returns the keys of the sets, whose number is the first argument, and what is behind them.
fn sources<'a>(args: &'a [Bytes], name: &str) -> Result<(&'a [Bytes], &'a [Bytes]), Value> {
    match integer(args.first().ok_or_else(syntax)?)? {
        ..1 => Err(Value::err(format_args!("at least 1 input key is needed for '{name}' command"))),
        _ => counted(args),
    }
}

fn zintercard(context: &Context, args: &[Bytes]) -> Planned {
    let (names, rest) = sources(args, "zintercard")?;
    let limit = limit(rest);
    read_scored(context, names, move |sets| match limit {
        Ok(limit) => {
            let common = combined(&sets, SetOperation::Intersection, &CombineOptions::default());
            Value::count(common.len().min(limit))
        }
        Err(error) => error,
    })
}

fn read_scored(
    context: &Context,
    args: &[Bytes],
    answer: impl FnOnce(Vec<Collection>) -> Value + Send + 'static,
) -> Planned {
    let shape = ReadShape::new(|_, found| {
        let members = |found| match held(found)? {
            None => Ok(Collection::Set(Dict::default())),
            Some(set @ (Collection::Set(_) | Collection::SortedSet(_))) => Ok(set),
            Some(_) => Err(wrong_type()),
        };
        found.into_iter().map(members).collect::<Result<_, _>>().map_or_else(|wrong| wrong, answer)
    });
    Ok(Plan::Read { keys: keys(context, args)?, part: ValuePart::Whole, shape })
}

fn scored_members(set: &Collection) -> Box<dyn Iterator<Item = MemberScore<'_>> + '_> {
    match set {
        Collection::Set(set) => Box::new(set.iter().map(|(member, _)| (member, 1.0))),
        Collection::SortedSet(set) => Box::new(set.iter().map(|(score, member)| (member, score))),
        _ => Box::new(std::iter::empty()),
    }
}

fn combined<'a>(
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
                Some((known, sets)) => (*known, *sets) = (options.aggregate.of(*known, score), *sets + 1),
                None if at > 0 && operation != SetOperation::Union => {}
                None => drop(all.insert(member, (score, 1))),
            }
        }
    }
    let is_wanted = |sets: usize| match operation {
        SetOperation::Union => true,
        SetOperation::Intersection => sets == count,
        SetOperation::Difference => sets == 1,
    };
    all.into_iter()
        .filter(|(_, (_, sets))| is_wanted(*sets))
        .map(|(member, (score, _))| (member, score))
        .collect()
}

fn stored(command: &'static str, operation: SetOperation, args: &[Bytes]) -> Planned {
    let ([target], rest) = at_least(args)?;
    let (names, options) = sources(rest, &format!("{command}store"))?;
    let invalid = CombineOptions::read(options, names.len(), operation, true).err();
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

/// Makes a key hold exactly these members with their scores. Answers with their number.
pub(super) fn replace(
    call: &mut StepCall<'_>,
    target: Bytes,
    members: Vec<(Bytes, Bytes)>,
) -> Result<Value, Value> {
    call("del", vec![target.clone()])?;
    if members.is_empty() {
        return Ok(Value::Int(0));
    }
    let words = members.into_iter().flat_map(|(member, score)| [score, member]);
    call("zadd", [target].into_iter().chain(words).collect())
}

fn zrangestore(_: &Context, args: &[Bytes]) -> Planned {
    let ([target], range) = at_least(args)?;
    let (target, mut range) = (target.clone(), range.to_vec());
    // WITHSCORES is not an option here. ZRANGE reports an empty argument in the same way as ZRANGESTORE reports that one.
    for option in range.iter_mut().skip(3).filter(|option| is(option, "withscores")) {
        option.clear();
    }
    Ok(StepsPlan::plan(move |call| {
        let source = range[0].clone();
        let members = strings(call("zrange", range)?);
        if members.is_empty() {
            return replace(call, target, Vec::new());
        }
        let asked = [source].into_iter().chain(members.iter().cloned()).collect();
        let Value::Array(scores) = call("zmscore", asked)? else { return Err(syntax()) };
        let scores = scores.into_iter().map(|score| match score {
            Value::Double(score) => Bytes::from(double(score)),
            _ => Bytes::from_static(b"0"),
        });
        replace(call, target, members.into_iter().zip(scores).collect())
    }))
}
