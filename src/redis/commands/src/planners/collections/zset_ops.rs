//! Union, intersection and difference of sorted sets. Members of an ordinary set have the score 1.

use bytes::Bytes;
use quorate_state::collection::{Aggregate, CollectionKind, Combination, SetOperation, parse_double};
use quorate_state::command::StoreQuery;
use quorate_state::map::ValuePart;
use quorate_state::reply_budget::ReplyBudget;

use super::super::args::{PlanResult, at_least, integer, is_keyword, one_of, syntax_error};
use super::super::spec::{DataCommand, GROW, KeyPositions, READ, Spec};
use super::call;
use super::move_element::split_numkeys;
use super::set_ops::{count_common, parse_limit, plan_store, read_sets};
use crate::plan::Context;
use crate::protocol::Value;

const COMPLEXITY: &str = "O(N log N) for N members of all sets";
const NO_COUNT: &str = "`AGGREGATE COUNT` of Redis 8.8 is not supported.";

pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("sorted-set", "zunion", -3, READ, KeyPositions::NUMKEYS_FIRST)
        .docs("6.2.0", COMPLEXITY, "Get the union of sorted sets.")
        .differs(NO_COUNT)
        .planned_by(|context, args| plan_read(context, args, SetOperation::Union)),
    Spec::new("sorted-set", "zinter", -3, READ, KeyPositions::NUMKEYS_FIRST)
        .docs("6.2.0", COMPLEXITY, "Get the intersection of sorted sets.")
        .differs(NO_COUNT)
        .planned_by(|context, args| plan_read(context, args, SetOperation::Intersection)),
    Spec::new("sorted-set", "zdiff", -3, READ, KeyPositions::NUMKEYS_FIRST)
        .docs("6.2.0", COMPLEXITY, "Get the difference between the first sorted set and the others.")
        .planned_by(|context, args| plan_read(context, args, SetOperation::Difference)),
    Spec::new("sorted-set", "zintercard", -3, READ, KeyPositions::NUMKEYS_FIRST)
        .docs("7.0.0", COMPLEXITY, "Count the members in the intersection of sorted sets.")
        .planned_by(zintercard),
    Spec::new("sorted-set", "zunionstore", -4, GROW, KeyPositions::ONE)
        .docs("2.0.0", COMPLEXITY, "Store the union of sorted sets.")
        .differs(NO_COUNT)
        .planned_by(|context, args| store_combined(context, args, "zunionstore", SetOperation::Union)),
    Spec::new("sorted-set", "zinterstore", -4, GROW, KeyPositions::ONE)
        .docs("2.0.0", COMPLEXITY, "Store the intersection of sorted sets.")
        .differs(NO_COUNT)
        .planned_by(|context, args| store_combined(context, args, "zinterstore", SetOperation::Intersection)),
    Spec::new("sorted-set", "zdiffstore", -4, GROW, KeyPositions::ONE)
        .docs("6.2.0", COMPLEXITY, "Store the difference between the first sorted set and the others.")
        .planned_by(|context, args| store_combined(context, args, "zdiffstore", SetOperation::Difference)),
    Spec::new("sorted-set", "zrangestore", -5, GROW, KeyPositions::TWO)
        .docs("6.2.0", "O(log N + M) for M stored members", "Store a range of members in another sorted set.")
        .planned_by(zrangestore),
];

/// The options after the keys of `ZUNION`, `ZINTER`, `ZDIFF` and their variants.
#[derive(Debug)]
struct CombineOptions {
    combination: Combination,
    with_scores: bool,
}

impl CombineOptions {
    fn parse(
        mut rest: &[Bytes],
        keys: usize,
        operation: SetOperation,
        is_stored: bool,
    ) -> Result<Self, Value> {
        let mut options = Self { combination: Combination::new(operation), with_scores: false };
        let has_scores = operation != SetOperation::Difference;
        while let [arg, after @ ..] = rest {
            rest = match arg {
                arg if is_keyword(arg, "withscores") && !is_stored => {
                    options.with_scores = true;
                    after
                }
                arg if is_keyword(arg, "weights") && has_scores => {
                    let (weights, after) = after.split_at_checked(keys).ok_or_else(syntax_error)?;
                    options.combination.weight_bits =
                        weights.iter().map(weight_bits).collect::<Result<_, _>>()?;
                    after
                }
                arg if is_keyword(arg, "aggregate") && has_scores => {
                    let ([mode], after) = at_least(after).map_err(|_| syntax_error())?;
                    let modes = [("sum", Aggregate::Sum), ("min", Aggregate::Min), ("max", Aggregate::Max)];
                    options.combination.aggregate = one_of(mode, modes).ok_or_else(syntax_error)?;
                    after
                }
                _ => return Err(syntax_error()),
            };
        }
        Ok(options)
    }
}

/// Parses a weight, and returns the bits of the `f64`, which is how `Combination` stores it.
fn weight_bits(text: &Bytes) -> Result<u64, Value> {
    parse_double(text).map(f64::to_bits).ok_or_else(|| Value::err("weight value is not a float"))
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
    read_sets(context, names, CollectionKind::SortedSet, move |sets| {
        let options = match options {
            Ok(options) => options,
            Err(error) => return error,
        };

        let mut members: Vec<_> = options.combination.members(&sets).collect();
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
    read_sets(context, names, CollectionKind::SortedSet, move |sets| match limit {
        Ok(limit) => count_common(&sets, limit),
        Err(error) => error,
    })
}

fn store_combined(context: &Context, args: &[Bytes], name: &str, operation: SetOperation) -> PlanResult {
    let ([target], rest) = at_least(args)?;
    let (names, options) = sources(rest, name)?;
    match CombineOptions::parse(options, names.len(), operation, true) {
        Ok(options) => plan_store(context, target, names, StoreQuery::SortedSets(options.combination)),
        // A wrong type is reported before an invalid option.
        Err(error) => {
            let plan = read_sets(context, names, CollectionKind::SortedSet, move |_| error)?;
            Ok(plan.with_part(ValuePart::Metadata))
        }
    }
}

fn zrangestore(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([target, source], range) = at_least(args)?;
    let mut range = range.to_vec();
    // `ZRANGESTORE` does not accept `WITHSCORES`. Blanking the argument makes `ZRANGE` fail with the same
    // error as `ZRANGESTORE` would.
    for option in range.iter_mut().skip(2).filter(|option| is_keyword(option, "withscores")) {
        option.clear();
    }
    let validated = call("zrange", range)?.arguments;
    let query = StoreQuery::Range(validated.iter().map(|argument| argument.to_vec()).collect());
    plan_store(context, target, std::slice::from_ref(source), query)
}
