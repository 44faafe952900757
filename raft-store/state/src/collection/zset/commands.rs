//! Commands on a single sorted set.
//!
//! Each function receives the sorted set and the arguments after the key. A missing key is passed as an
//! empty collection, and a command that fails must change nothing. The `ReplyBudget` limits the size of the
//! reply: stored data is charged to it before it is returned.

use std::ops::Range;

use bytes::Bytes;

use crate::collection::arguments::{
    Sampler, arity_error, count_and_option, double, exactly, integer, is_keyword, parse_index_range,
    parse_score_bound, positive, redis_error, syntax_error,
};
use crate::collection::dict::Update;
use crate::collection::dispatch::{
    CollectionCommand, CommandResult, Event, ReadFn, Work, WriteFn, read, write,
};
use crate::collection::selection::{Projection, Selection};
use crate::collection::{Collection, CollectionReply, Dict, SortedSet, hash};
use crate::growth::Growth;
use crate::rejection::Rejection;
use crate::reply_budget::ReplyBudget;

/// The command table. Each row has a command's name, its function and its `Work`, which is the processing
/// that it needs beyond the elements that it receives, returns or removes. A write also has its `Growth`,
/// which decides whether a node with full memory accepts it, and its keyspace event. `accepts` says when
/// the arguments need no validation in advance, and `selects` lets a large reply be built in pieces.
/// `with_seed` makes the proposing node append a random seed to the arguments, so that all replicas pick
/// the same elements.
pub(crate) const COMMANDS: &[CollectionCommand] = &[
    write("zadd", WriteFn::Zset(zadd), Work::Limited, Growth::Data, Event::Own).accepts(are_scores_valid),
    write("zincrby", WriteFn::Zset(zincrby), Work::Limited, Growth::Data, Event::Named("zincr")),
    write("zrem", WriteFn::Zset(zrem), Work::Limited, Growth::None, Event::Own),
    write("zremrangebyrank", WriteFn::Zset(zremrangebyrank), Work::Limited, Growth::None, Event::Own),
    write("zremrangebyscore", WriteFn::Zset(zremrangebyscore), Work::Limited, Growth::None, Event::Own),
    write("zremrangebylex", WriteFn::Zset(zremrangebylex), Work::Limited, Growth::None, Event::Own),
    write("zpopmin", WriteFn::Zset(zpopmin), Work::Limited, Growth::None, Event::Own),
    write("zpopmax", WriteFn::Zset(zpopmax), Work::Limited, Growth::None, Event::Own),
    read("zcard", ReadFn::Zset(zcard), Work::Limited),
    read("zscore", ReadFn::Zset(zscore), Work::Limited),
    read("zmscore", ReadFn::Zset(zmscore), Work::Limited),
    read("zcount", ReadFn::Zset(zcount), Work::Limited),
    read("zlexcount", ReadFn::Zset(zlexcount), Work::Limited),
    read("zrank", ReadFn::Zset(zrank), Work::Limited),
    read("zrevrank", ReadFn::Zset(zrevrank), Work::Limited),
    read("zrange", ReadFn::Zset(zrange), Work::Limited)
        .selects(|set, arguments| select_range(set, arguments, RangeBy::Rank, false, true)),
    read("zrevrange", ReadFn::Zset(zrevrange), Work::Limited)
        .selects(|set, arguments| select_range(set, arguments, RangeBy::Rank, true, false)),
    read("zrangebyscore", ReadFn::Zset(zrangebyscore), Work::Limited)
        .selects(|set, arguments| select_range(set, arguments, RangeBy::Score, false, false)),
    read("zrevrangebyscore", ReadFn::Zset(zrevrangebyscore), Work::Limited)
        .selects(|set, arguments| select_range(set, arguments, RangeBy::Score, true, false)),
    read("zrangebylex", ReadFn::Zset(zrangebylex), Work::Limited)
        .selects(|set, arguments| select_range(set, arguments, RangeBy::Lex, false, false)),
    read("zrevrangebylex", ReadFn::Zset(zrevrangebylex), Work::Limited)
        .selects(|set, arguments| select_range(set, arguments, RangeBy::Lex, true, false)),
    read("zrandmember", ReadFn::Zset(zrandmember), Work::Limited).with_seed(),
    read("zscan", ReadFn::Zset(zscan), Work::Scan),
];

/// The options of `ZADD`.
#[derive(Debug, Default)]
struct AddOptions {
    only_new: bool,
    only_existing: bool,
    only_greater: bool,
    only_less: bool,
    count_changed: bool,
    increment: bool,
}

impl AddOptions {
    fn parse(arguments: &[Bytes]) -> Result<(Self, &[[Bytes; 2]]), Rejection> {
        let mut options = Self::default();
        let mut rest = arguments;
        while let [option, after @ ..] = rest {
            let flag = match option {
                option if is_keyword(option, "nx") => &mut options.only_new,
                option if is_keyword(option, "xx") => &mut options.only_existing,
                option if is_keyword(option, "gt") => &mut options.only_greater,
                option if is_keyword(option, "lt") => &mut options.only_less,
                option if is_keyword(option, "ch") => &mut options.count_changed,
                option if is_keyword(option, "incr") => &mut options.increment,
                _ => break,
            };
            *flag = true;
            rest = after;
        }
        let (pairs, odd) = rest.as_chunks::<2>();
        if pairs.is_empty() || !odd.is_empty() {
            return Err(syntax_error());
        }
        options.check(pairs.len()).map(|()| (options, pairs))
    }

    fn check(&self, pairs: usize) -> Result<(), Rejection> {
        let conditions = [self.only_greater, self.only_less, self.only_new];
        if self.only_new && self.only_existing {
            return Err(redis_error("XX and NX options at the same time are not compatible"));
        }
        if conditions.into_iter().filter(|is| *is).count() > 1 {
            return Err(redis_error("GT, LT, and/or NX options at the same time are not compatible"));
        }
        if self.increment && pairs > 1 {
            return Err(redis_error("INCR option supports a single increment-element pair"));
        }
        Ok(())
    }

    /// Returns the new score of a member, or `None` if the options prevent the update.
    fn score(&self, current: Option<f64>, given: f64) -> Result<Option<f64>, Rejection> {
        let Some(current) = current else { return Ok((!self.only_existing).then_some(given)) };
        let score = if self.increment { current + given } else { given };
        if score.is_nan() && !self.only_new {
            return Err(redis_error("resulting score is not a number (NaN)"));
        }
        let is_skipped =
            self.only_new || self.only_greater && score <= current || self.only_less && score >= current;
        Ok((!is_skipped).then_some(score))
    }
}

fn zadd(set: &mut SortedSet, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let (options, pairs) = AddOptions::parse(arguments)?;
    let score = |(text, member)| Ok((double(text).ok_or(Rejection::NotAFloat)?, member));
    let pairs: Vec<(f64, &Bytes)> =
        pairs.iter().map(|[text, member]| score((text, member))).collect::<Result<_, Rejection>>()?;

    let mut added = 0;
    let mut changed = 0;
    let mut last = Ok(None);
    set.update_all(
        &pairs,
        |(_, member)| &member[..],
        |(given, _), current| {
            // Only `INCR` can fail, and it allows a single pair, so nothing has been modified yet.
            last = options.score(current, *given);
            match last {
                Ok(Some(score)) if current != Some(score) => {
                    added += usize::from(current.is_none());
                    changed += 1;
                    Update::Set(score)
                }
                _ => Update::Keep,
            }
        },
    );

    Ok(match (options.increment, last?) {
        (true, score) => score.map_or(CollectionReply::Null, CollectionReply::Double),
        (false, _) => CollectionReply::count(if options.count_changed { changed } else { added }),
    })
}

fn are_scores_valid(arguments: &[Bytes]) -> bool {
    AddOptions::parse(arguments)
        .is_ok_and(|(_, pairs)| pairs.iter().all(|[score, _]| double(score).is_some()))
}

fn zincrby(set: &mut SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let [by, member] = exactly(arguments)?;
    zadd(set, &[Bytes::from_static(b"incr"), by.clone(), member.clone()], budget)
}

fn zrem(set: &mut SortedSet, members: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    Ok(CollectionReply::count(set.remove_all(members)))
}

fn zremrangebyrank(set: &mut SortedSet, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    remove_all(set, arguments, RangeBy::Rank)
}

fn zremrangebyscore(set: &mut SortedSet, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    remove_all(set, arguments, RangeBy::Score)
}

fn zremrangebylex(set: &mut SortedSet, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    remove_all(set, arguments, RangeBy::Lex)
}

fn remove_all(set: &mut SortedSet, arguments: &[Bytes], by: RangeBy) -> CommandResult {
    let [min, max] = exactly(arguments)?;
    let range = by.range(set, min, max)?;
    set.remove_ranks(range.clone());
    Ok(CollectionReply::count(range.len()))
}

fn zpopmin(set: &mut SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    pop(set, arguments, false, budget)
}

fn zpopmax(set: &mut SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    pop(set, arguments, true, budget)
}

fn pop(set: &mut SortedSet, arguments: &[Bytes], from_end: bool, budget: &mut ReplyBudget) -> CommandResult {
    let count = match arguments {
        [] => 1,
        [count] => positive(count)?,
        _ => return Err(syntax_error()),
    };
    let count = count.min(set.len());
    let len = set.len();
    let range = if from_end { len - count..len } else { 0..count };
    let popped = members_with_scores(set, range.clone(), from_end, budget)?;
    set.remove_ranks(range);
    // Without a count, the reply is a flat member and score instead of a list of pairs.
    Ok(match arguments {
        [] => CollectionReply::List(popped.into_iter().flat_map(|(member, score)| [member, score]).collect()),
        _ => CollectionReply::Pairs(popped),
    })
}

fn members_with_scores(
    set: &SortedSet,
    range: Range<usize>,
    is_reversed: bool,
    budget: &mut ReplyBudget,
) -> Result<Vec<(CollectionReply, CollectionReply)>, Rejection> {
    let mut all = Vec::new();
    for (score, member) in set.iter_from(range.start).take(range.len()) {
        all.push((CollectionReply::copy(member, budget)?, CollectionReply::Double(score)));
    }
    if is_reversed {
        all.reverse();
    }
    Ok(all)
}

fn zcard(set: &SortedSet, _: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    Ok(CollectionReply::count(set.len()))
}

fn zscore(set: &SortedSet, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let [member] = exactly(arguments)?;
    Ok(score_of(set, member))
}

fn zmscore(set: &SortedSet, members: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    Ok(CollectionReply::List(members.iter().map(|member| score_of(set, member)).collect()))
}

fn score_of(set: &SortedSet, member: &[u8]) -> CollectionReply {
    set.score(member).map_or(CollectionReply::Null, CollectionReply::Double)
}

fn zcount(set: &SortedSet, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let [min, max] = exactly(arguments)?;
    RangeBy::Score.range(set, min, max).map(|range| CollectionReply::count(range.len()))
}

fn zlexcount(set: &SortedSet, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let [min, max] = exactly(arguments)?;
    RangeBy::Lex.range(set, min, max).map(|range| CollectionReply::count(range.len()))
}

fn zrank(set: &SortedSet, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    rank_reply(set, arguments, "zrank", |rank| rank)
}

fn zrevrank(set: &SortedSet, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    rank_reply(set, arguments, "zrevrank", |rank| set.len() - 1 - rank)
}

/// `member [WITHSCORE]`. `in_order` converts the ascending rank to the order of the command.
fn rank_reply(
    set: &SortedSet,
    arguments: &[Bytes],
    command: &str,
    in_order: impl Fn(usize) -> usize,
) -> CommandResult {
    let rank = |member: &[u8]| set.rank(member).map(|rank| CollectionReply::count(in_order(rank)));
    match arguments {
        [member] => Ok(rank(member).unwrap_or(CollectionReply::Null)),
        [member, option] if is_keyword(option, "withscore") => {
            Ok(match rank(member).zip(set.score(member)) {
                Some((rank, score)) => CollectionReply::List(vec![rank, CollectionReply::Double(score)]),
                None => CollectionReply::NullArray,
            })
        }
        [_, _] => Err(syntax_error()),
        _ => Err(arity_error(command)),
    }
}

/// Whether a sorted set range is given by rank, by score or lexicographically.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RangeBy {
    Rank,
    Score,
    Lex,
}

impl RangeBy {
    fn range(self, set: &SortedSet, min: &[u8], max: &[u8]) -> Result<Range<usize>, Rejection> {
        let (start, end) = match self {
            Self::Rank => return parse_index_range(min, max, set.len()),
            Self::Score => {
                let min = ScoreBound::parse(min)?;
                let max = ScoreBound::parse(max)?;
                (
                    set.count_before(|(score, _)| min.is_above(score)),
                    set.count_before(|(score, _)| !max.is_below(score)),
                )
            }
            Self::Lex => {
                let min = LexBound::parse(min)?;
                let max = LexBound::parse(max)?;
                (
                    set.count_before_member(|member| min.is_above(member)),
                    set.count_before_member(|member| !max.is_below(member)),
                )
            }
        };
        Ok(start..end.max(start))
    }
}

/// The minimum or maximum of a score range.
struct ScoreBound {
    score: f64,
    is_exclusive: bool,
}

impl ScoreBound {
    fn parse(text: &[u8]) -> Result<Self, Rejection> {
        let (is_exclusive, text) = text.strip_prefix(b"(").map_or((false, text), |text| (true, text));
        let score = parse_score_bound(text).ok_or_else(|| redis_error("min or max is not a float"))?;
        Ok(Self { score, is_exclusive })
    }

    /// Returns whether `score` is too low for a range with this minimum.
    fn is_above(&self, score: f64) -> bool {
        score < self.score || self.is_exclusive && score == self.score
    }

    /// Returns whether `score` is too high for a range with this maximum.
    fn is_below(&self, score: f64) -> bool {
        score > self.score || self.is_exclusive && score == self.score
    }
}

/// The minimum or maximum of a lexicographical range.
enum LexBound<'a> {
    First,
    Last,
    Member { member: &'a [u8], is_exclusive: bool },
}

impl<'a> LexBound<'a> {
    fn parse(text: &'a [u8]) -> Result<Self, Rejection> {
        match text {
            b"-" => Ok(Self::First),
            b"+" => Ok(Self::Last),
            [b'[', member @ ..] => Ok(Self::Member { member, is_exclusive: false }),
            [b'(', member @ ..] => Ok(Self::Member { member, is_exclusive: true }),
            _ => Err(redis_error("min or max not valid string range item")),
        }
    }

    /// Returns whether `other` is too low for a range with this minimum.
    fn is_above(&self, other: &[u8]) -> bool {
        match self {
            Self::First => false,
            Self::Last => true,
            Self::Member { member, is_exclusive } => other < *member || *is_exclusive && other == *member,
        }
    }

    /// Returns whether `other` is too high for a range with this maximum.
    fn is_below(&self, other: &[u8]) -> bool {
        match self {
            Self::First => true,
            Self::Last => false,
            Self::Member { member, is_exclusive } => other > *member || *is_exclusive && other == *member,
        }
    }
}

/// The parsed options of `ZRANGE` and its variants.
struct RangeQuery {
    by: RangeBy,
    /// Whether the order is reversed. The minimum and maximum are then swapped, except for ranks.
    is_reversed: bool,
    with_scores: bool,
    /// `LIMIT offset count`. A negative count means no limit.
    limit: Option<(i64, i64)>,
}

impl RangeQuery {
    /// Parses the options after the range. Only `ZRANGE` accepts `BYSCORE`, `BYLEX` and `REV`.
    fn parse(
        mut options: &[Bytes],
        by: RangeBy,
        is_reversed: bool,
        is_zrange: bool,
    ) -> Result<Self, Rejection> {
        let mut query = Self { by, is_reversed, with_scores: false, limit: None };
        loop {
            options = match options {
                [] => break,
                [option, rest @ ..] if is_keyword(option, "withscores") => {
                    query.with_scores = true;
                    rest
                }
                [option, offset, count, rest @ ..] if is_keyword(option, "limit") => {
                    query.limit = Some((integer(offset)?, integer(count)?));
                    rest
                }
                [option, rest @ ..]
                    if is_zrange && query.by == RangeBy::Rank && is_keyword(option, "byscore") =>
                {
                    query.by = RangeBy::Score;
                    rest
                }
                [option, rest @ ..]
                    if is_zrange && query.by == RangeBy::Rank && is_keyword(option, "bylex") =>
                {
                    query.by = RangeBy::Lex;
                    rest
                }
                [option, rest @ ..] if is_zrange && !query.is_reversed && is_keyword(option, "rev") => {
                    query.is_reversed = true;
                    rest
                }
                _ => return Err(syntax_error()),
            };
        }

        // With ranks, Redis ignores a LIMIT whose count is -1.
        if query.by == RangeBy::Rank && query.limit.take().is_some_and(|(_, count)| count != -1) {
            return Err(redis_error(
                "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if query.with_scores && query.by == RangeBy::Lex {
            return Err(redis_error("syntax error, WITHSCORES not supported in combination with BYLEX"));
        }

        Ok(query)
    }

    fn ranks(&self, set: &SortedSet, first: &[u8], last: &[u8]) -> Result<Range<usize>, Rejection> {
        let (min, max) =
            if self.is_reversed && self.by != RangeBy::Rank { (last, first) } else { (first, last) };
        let mut range = self.by.range(set, min, max)?;
        if self.by == RangeBy::Rank && self.is_reversed {
            range = set.len() - range.end..set.len() - range.start;
        }
        if let Some((offset, count)) = self.limit {
            let offset = usize::try_from(offset).unwrap_or(usize::MAX).min(range.len());
            let count = usize::try_from(count).unwrap_or(usize::MAX).min(range.len() - offset);
            range = match self.is_reversed {
                true => range.end - offset - count..range.end - offset,
                false => range.start + offset..range.start + offset + count,
            };
        }
        Ok(range)
    }

    fn execute(&self, set: &SortedSet, first: &[u8], last: &[u8], budget: &mut ReplyBudget) -> CommandResult {
        let found = members_with_scores(set, self.ranks(set, first, last)?, self.is_reversed, budget)?;
        Ok(match self.with_scores {
            true => CollectionReply::Pairs(found),
            false => CollectionReply::List(found.into_iter().map(|(member, _)| member).collect()),
        })
    }
}

fn range(
    set: &SortedSet,
    arguments: &[Bytes],
    by: RangeBy,
    is_reversed: bool,
    is_zrange: bool,
    budget: &mut ReplyBudget,
) -> CommandResult {
    let ([first, last], options) = arguments.split_first_chunk().ok_or_else(syntax_error)?;
    RangeQuery::parse(options, by, is_reversed, is_zrange)?.execute(set, first, last, budget)
}

/// Finds the members that `range` would return, without copying them. Returns `None` if the arguments are
/// invalid.
fn select_range(
    collection: &Collection,
    arguments: &[Bytes],
    by: RangeBy,
    is_reversed: bool,
    is_zrange: bool,
) -> Option<Selection> {
    let Collection::SortedSet(set) = collection else { return None };
    let ([first, last], options) = arguments.split_first_chunk()?;
    let query = RangeQuery::parse(options, by, is_reversed, is_zrange).ok()?;
    let projection = if query.with_scores { Projection::Pairs } else { Projection::Names };
    Some(Selection {
        indexes: query.ranks(set, first, last).ok()?,
        is_reversed: query.is_reversed,
        projection,
    })
}

/// Returns the ranks of the members that `ZRANGE` selects with these arguments.
pub(crate) fn zrange_ranks(set: &SortedSet, arguments: &[Bytes]) -> Result<Range<usize>, Rejection> {
    let ([first, last], options) = arguments.split_first_chunk().ok_or_else(syntax_error)?;
    RangeQuery::parse(options, RangeBy::Rank, false, true)?.ranks(set, first, last)
}

fn zrange(set: &SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    range(set, arguments, RangeBy::Rank, false, true, budget)
}

fn zrevrange(set: &SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    range(set, arguments, RangeBy::Rank, true, false, budget)
}

fn zrangebyscore(set: &SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    range(set, arguments, RangeBy::Score, false, false, budget)
}

fn zrevrangebyscore(set: &SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    range(set, arguments, RangeBy::Score, true, false, budget)
}

fn zrangebylex(set: &SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    range(set, arguments, RangeBy::Lex, false, false, budget)
}

fn zrevrangebylex(set: &SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    range(set, arguments, RangeBy::Lex, true, false, budget)
}

fn zrandmember(set: &SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let (mut sampler, arguments) = Sampler::from_last_argument(arguments)?;
    let (count, with_scores) = count_and_option(arguments, "withscores")?;
    let Some(count) = count else {
        let member = set.iter_from(sampler.below(set.len())).next();
        return member.map_or(Ok(CollectionReply::Null), |(_, member)| CollectionReply::copy(member, budget));
    };
    let mut pairs = Vec::new();
    for at in sampler.sample(set.len(), count, budget)? {
        pairs.extend(members_with_scores(set, at..at + 1, false, budget)?);
    }
    if with_scores {
        return Ok(CollectionReply::Pairs(pairs));
    }
    Ok(CollectionReply::List(pairs.into_iter().map(|(member, _)| member).collect()))
}

/// `ZSCAN` with a cursor and a count. A small set is returned in one page, a large one in the order of its
/// score dictionary.
fn zscan(set: &SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let mut render = |member: &[u8]| Ok(vec![CollectionReply::copy(member, budget)?, score_of(set, member)]);
    match &set.scores {
        Some(scores) => hash::scan(scores, arguments, |(member, _)| render(member)),
        None => {
            let mut members = Vec::new();
            for (_, member) in set.iter() {
                members.extend(render(member)?);
            }
            // Validate the cursor and count, although a small set is returned in one page.
            hash::scan(&Dict::default(), arguments, |_| Ok(Vec::new()))?;
            Ok(CollectionReply::list([CollectionReply::Bytes("0".into()), CollectionReply::List(members)]))
        }
    }
}
