//! The commands of sorted sets. Those on several sets are made of these.

use std::ops::Range;

use bytes::Bytes;

use crate::collection::arguments::{Drawer, count_and_option, double, exactly, integer, is, parse_score_bound, positive, range_of, refused, syntax};
use crate::collection::call::{CollectionCommand, CommandAnswer, Run};
use crate::collection::{CollectionReply, SortedSet};
use crate::budget::ReplyBudget;
use crate::command::Rejection;

/// The commands of this file.
pub(crate) const COMMANDS: &[CollectionCommand] = &[
    CollectionCommand::new("zadd", Run::EditSorted(zadd)),
    CollectionCommand::new("zincrby", Run::EditSorted(zincrby)),
    CollectionCommand::new("zrem", Run::EditSorted(zrem)),
    CollectionCommand::new("zremrangebyrank", Run::EditSorted(zremrangebyrank)),
    CollectionCommand::new("zremrangebyscore", Run::EditSorted(zremrangebyscore)),
    CollectionCommand::new("zremrangebylex", Run::EditSorted(zremrangebylex)),
    CollectionCommand::new("zpopmin", Run::EditSorted(zpopmin)),
    CollectionCommand::new("zpopmax", Run::EditSorted(zpopmax)),
    CollectionCommand::new("zcard", Run::LookAtSorted(zcard)),
    CollectionCommand::new("zscore", Run::LookAtSorted(zscore)),
    CollectionCommand::new("zmscore", Run::LookAtSorted(zmscore)),
    CollectionCommand::new("zcount", Run::LookAtSorted(zcount)),
    CollectionCommand::new("zlexcount", Run::LookAtSorted(zlexcount)),
    CollectionCommand::new("zrank", Run::LookAtSorted(zrank)),
    CollectionCommand::new("zrevrank", Run::LookAtSorted(zrevrank)),
    CollectionCommand::new("zrange", Run::LookAtSorted(zrange)),
    CollectionCommand::new("zrevrange", Run::LookAtSorted(zrevrange)),
    CollectionCommand::new("zrangebyscore", Run::LookAtSorted(zrangebyscore)),
    CollectionCommand::new("zrevrangebyscore", Run::LookAtSorted(zrevrangebyscore)),
    CollectionCommand::new("zrangebylex", Run::LookAtSorted(zrangebylex)),
    CollectionCommand::new("zrevrangebylex", Run::LookAtSorted(zrevrangebylex)),
    CollectionCommand::new("zrandmember", Run::LookAtSorted(zrandmember)),
    CollectionCommand::new("zscan", Run::LookAtSorted(zscan)),
];

/// The options of `ZADD`.
#[derive(Debug, Default)]
struct AddOptions {
    only_new: bool,
    only_known: bool,
    only_greater: bool,
    only_less: bool,
    count_changed: bool,
    increment: bool,
}

impl AddOptions {
    /// Returns the options, and the scores and members behind them.
    fn read(arguments: &[Bytes]) -> Result<(Self, &[[Bytes; 2]]), Rejection> {
        let (mut options, mut rest) = (Self::default(), arguments);
        while let [word, after @ ..] = rest {
            let flag = match word {
                word if is(word, "nx") => &mut options.only_new,
                word if is(word, "xx") => &mut options.only_known,
                word if is(word, "gt") => &mut options.only_greater,
                word if is(word, "lt") => &mut options.only_less,
                word if is(word, "ch") => &mut options.count_changed,
                word if is(word, "incr") => &mut options.increment,
                _ => break,
            };
            (*flag, rest) = (true, after);
        }
        let (pairs, odd) = rest.as_chunks::<2>();
        if pairs.is_empty() || !odd.is_empty() {
            return Err(syntax());
        }
        options.check(pairs.len()).map(|()| (options, pairs))
    }

    fn check(&self, pairs: usize) -> Result<(), Rejection> {
        let bounds = [self.only_greater, self.only_less, self.only_new];
        if self.only_new && self.only_known {
            return Err(refused("XX and NX options at the same time are not compatible"));
        }
        if bounds.into_iter().filter(|is| *is).count() > 1 {
            return Err(refused("GT, LT, and/or NX options at the same time are not compatible"));
        }
        if self.increment && pairs > 1 {
            return Err(refused("INCR option supports a single increment-element pair"));
        }
        Ok(())
    }

    /// Returns the new score of a member, unless the options keep it as it is.
    fn score(&self, current: Option<f64>, given: f64) -> Result<Option<f64>, Rejection> {
        let Some(current) = current else { return Ok((!self.only_known).then_some(given)) };
        let score = if self.increment { current + given } else { given };
        if score.is_nan() && !self.only_new {
            return Err(refused("resulting score is not a number (NaN)"));
        }
        let is_kept =
            self.only_new || self.only_greater && score <= current || self.only_less && score >= current;
        Ok((!is_kept).then_some(score))
    }
}

fn zadd(set: &mut SortedSet, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let (options, pairs) = AddOptions::read(arguments)?;
    let score = |(text, member)| Ok((double(text).ok_or(Rejection::NotAFloat)?, member));
    let pairs: Vec<(f64, &Bytes)> =
        pairs.iter().map(|[text, member]| score((text, member))).collect::<Result<_, Rejection>>()?;
    let (mut added, mut changed, mut last) = (0, 0, Ok(None));
    for (given, member) in pairs {
        set.update(member, |current| {
            // Only a sum can fail, and that comes alone.
            last = options.score(current, given);
            let score = last.as_ref().ok()?.filter(|score| current != Some(*score))?;
            (added, changed) = (added + usize::from(current.is_none()), changed + 1);
            Some(score)
        });
    }
    Ok(match (options.increment, last?) {
        (true, score) => score.map_or(CollectionReply::Null, CollectionReply::Double),
        (false, _) => CollectionReply::count(if options.count_changed { changed } else { added }),
    })
}

fn zincrby(set: &mut SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    let [by, member] = exactly(arguments)?;
    zadd(set, &[Bytes::from_static(b"incr"), by.clone(), member.clone()], budget)
}

fn zrem(set: &mut SortedSet, members: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    Ok(CollectionReply::count(members.iter().filter(|member| set.remove(member)).count()))
}

fn zremrangebyrank(set: &mut SortedSet, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    remove_all(set, arguments, By::Rank)
}

fn zremrangebyscore(set: &mut SortedSet, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    remove_all(set, arguments, By::Score)
}

fn zremrangebylex(set: &mut SortedSet, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    remove_all(set, arguments, By::Lex)
}

fn remove_all(set: &mut SortedSet, arguments: &[Bytes], by: By) -> CommandAnswer {
    let [min, max] = exactly(arguments)?;
    let range = by.range(set, min, max)?;
    set.remove_ranks(range.clone());
    Ok(CollectionReply::count(range.len()))
}

fn zpopmin(set: &mut SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    pop(set, arguments, false, budget)
}

fn zpopmax(set: &mut SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    pop(set, arguments, true, budget)
}

fn pop(set: &mut SortedSet, arguments: &[Bytes], from_end: bool, budget: &mut ReplyBudget) -> CommandAnswer {
    let count = match arguments {
        [] => 1,
        [count] => positive(count)?,
        _ => return Err(syntax()),
    };
    let (count, len) = (count.min(set.len()), set.len());
    let range = if from_end { len - count..len } else { 0..count };
    let taken = listed(set, range.clone(), from_end, budget)?;
    set.remove_ranks(range);
    // Without a count the answer is a member and its score, and no list of pairs.
    Ok(match arguments {
        [] => CollectionReply::List(taken.into_iter().flat_map(|(member, score)| [member, score]).collect()),
        _ => CollectionReply::Pairs(taken),
    })
}

/// Returns the members in a range of indexes with their scores, the last one first if asked.
fn listed(
    set: &SortedSet,
    range: Range<usize>,
    is_reversed: bool,
    budget: &mut ReplyBudget,
) -> Result<Vec<(CollectionReply, CollectionReply)>, Rejection> {
    let mut all = Vec::new();
    for (score, member) in set.from(range.start).take(range.len()) {
        all.push((CollectionReply::copy(member, budget)?, CollectionReply::Double(score)));
    }
    if is_reversed {
        all.reverse();
    }
    Ok(all)
}

fn zcard(set: &SortedSet, _: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    Ok(CollectionReply::count(set.len()))
}

fn zscore(set: &SortedSet, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let [member] = exactly(arguments)?;
    Ok(score_of(set, member))
}

fn zmscore(set: &SortedSet, members: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    Ok(CollectionReply::List(members.iter().map(|member| score_of(set, member)).collect()))
}

fn score_of(set: &SortedSet, member: &[u8]) -> CollectionReply {
    set.score(member).map_or(CollectionReply::Null, CollectionReply::Double)
}

fn zcount(set: &SortedSet, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let [min, max] = exactly(arguments)?;
    By::Score.range(set, min, max).map(|range| CollectionReply::count(range.len()))
}

fn zlexcount(set: &SortedSet, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let [min, max] = exactly(arguments)?;
    By::Lex.range(set, min, max).map(|range| CollectionReply::count(range.len()))
}

fn zrank(set: &SortedSet, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let [member] = exactly(arguments)?;
    Ok(set.rank(member).map_or(CollectionReply::Null, CollectionReply::count))
}

fn zrevrank(set: &SortedSet, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let [member] = exactly(arguments)?;
    Ok(set.rank(member).map_or(CollectionReply::Null, |rank| CollectionReply::count(set.len() - 1 - rank)))
}

/// What the ends of a range are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Lex,
}

impl By {
    /// Returns the indexes of the members between two ends.
    fn range(self, set: &SortedSet, min: &[u8], max: &[u8]) -> Result<Range<usize>, Rejection> {
        let (start, end) = match self {
            Self::Rank => return range_of(min, max, set.len()),
            Self::Score => {
                let (min, max) = (ScoreEnd::read(min)?, ScoreEnd::read(max)?);
                (
                    set.count_before(|(score, _)| min.is_above(score)),
                    set.count_before(|(score, _)| !max.is_below(score)),
                )
            }
            Self::Lex => {
                let (min, max) = (LexEnd::read(min)?, LexEnd::read(max)?);
                (
                    set.count_before_member(|member| min.is_above(member)),
                    set.count_before_member(|member| !max.is_below(member)),
                )
            }
        };
        Ok(start..end.max(start))
    }
}

/// One end of a range of scores.
struct ScoreEnd {
    score: f64,
    is_left_out: bool,
}

impl ScoreEnd {
    fn read(text: &[u8]) -> Result<Self, Rejection> {
        let (is_left_out, text) = text.strip_prefix(b"(").map_or((false, text), |text| (true, text));
        let score = parse_score_bound(text).ok_or_else(|| refused("min or max is not a float"))?;
        Ok(Self { score, is_left_out })
    }

    fn is_above(&self, score: f64) -> bool {
        score < self.score || self.is_left_out && score == self.score
    }

    fn is_below(&self, score: f64) -> bool {
        score > self.score || self.is_left_out && score == self.score
    }
}

/// One end of a range of members with equal scores.
enum LexEnd<'a> {
    First,
    Last,
    Member { member: &'a [u8], is_left_out: bool },
}

impl<'a> LexEnd<'a> {
    fn read(text: &'a [u8]) -> Result<Self, Rejection> {
        match text {
            b"-" => Ok(Self::First),
            b"+" => Ok(Self::Last),
            [b'[', member @ ..] => Ok(Self::Member { member, is_left_out: false }),
            [b'(', member @ ..] => Ok(Self::Member { member, is_left_out: true }),
            _ => Err(refused("min or max not valid string range item")),
        }
    }

    fn is_above(&self, other: &[u8]) -> bool {
        match self {
            Self::First => false,
            Self::Last => true,
            Self::Member { member, is_left_out } => other < *member || *is_left_out && other == *member,
        }
    }

    fn is_below(&self, other: &[u8]) -> bool {
        match self {
            Self::First => true,
            Self::Last => false,
            Self::Member { member, is_left_out } => other > *member || *is_left_out && other == *member,
        }
    }
}

/// What one of the commands for ranges asks for.
struct RangeQuery {
    by: By,
    /// Whether the last member comes first. The ends are swapped then, except for ranks.
    is_reversed: bool,
    with_scores: bool,
    /// How many members to leave out at first, and how many to answer with: all if that is negative.
    limit: Option<(i64, i64)>,
}

impl RangeQuery {
    /// Reads the options behind the ends. `ZRANGE` has some that the older commands do not have.
    fn read(mut options: &[Bytes], by: By, is_reversed: bool, is_zrange: bool) -> Result<Self, Rejection> {
        let mut query = Self { by, is_reversed, with_scores: false, limit: None };
        loop {
            options = match options {
                [] => break,
                [word, rest @ ..] if is(word, "withscores") => {
                    query.with_scores = true;
                    rest
                }
                [word, offset, count, rest @ ..] if is(word, "limit") => {
                    query.limit = Some((integer(offset)?, integer(count)?));
                    rest
                }
                [word, rest @ ..] if is_zrange && query.by == By::Rank && is(word, "byscore") => {
                    query.by = By::Score;
                    rest
                }
                [word, rest @ ..] if is_zrange && query.by == By::Rank && is(word, "bylex") => {
                    query.by = By::Lex;
                    rest
                }
                [word, rest @ ..] if is_zrange && !query.is_reversed && is(word, "rev") => {
                    query.is_reversed = true;
                    rest
                }
                _ => return Err(syntax()),
            };
        }
        // With ranks, Redis ignores a LIMIT whose count is -1.
        if query.by == By::Rank && query.limit.take().is_some_and(|(_, count)| count != -1) {
            return Err(refused(
                "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if query.with_scores && query.by == By::Lex {
            return Err(refused("syntax error, WITHSCORES not supported in combination with BYLEX"));
        }
        Ok(query)
    }

    fn answer(&self, set: &SortedSet, first: &[u8], last: &[u8], budget: &mut ReplyBudget) -> CommandAnswer {
        let (min, max) = if self.is_reversed && self.by != By::Rank { (last, first) } else { (first, last) };
        let mut range = self.by.range(set, min, max)?;
        if self.by == By::Rank && self.is_reversed {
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
        let found = listed(set, range, self.is_reversed, budget)?;
        Ok(match self.with_scores {
            true => CollectionReply::Pairs(found),
            false => CollectionReply::List(found.into_iter().map(|(member, _)| member).collect()),
        })
    }
}

fn range(
    set: &SortedSet,
    arguments: &[Bytes],
    by: By,
    is_reversed: bool,
    is_zrange: bool,
    budget: &mut ReplyBudget,
) -> CommandAnswer {
    let ([first, last], options) = arguments.split_first_chunk().ok_or_else(syntax)?;
    RangeQuery::read(options, by, is_reversed, is_zrange)?.answer(set, first, last, budget)
}

fn zrange(set: &SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    range(set, arguments, By::Rank, false, true, budget)
}

fn zrevrange(set: &SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    range(set, arguments, By::Rank, true, false, budget)
}

fn zrangebyscore(set: &SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    range(set, arguments, By::Score, false, false, budget)
}

fn zrevrangebyscore(set: &SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    range(set, arguments, By::Score, true, false, budget)
}

fn zrangebylex(set: &SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    range(set, arguments, By::Lex, false, false, budget)
}

fn zrevrangebylex(set: &SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    range(set, arguments, By::Lex, true, false, budget)
}

fn zrandmember(set: &SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    let (mut drawer, arguments) = Drawer::take(arguments)?;
    let (count, with_scores) = count_and_option(arguments, "withscores")?;
    let Some(count) = count else {
        let member = set.from(drawer.below(set.len())).next();
        return member.map_or(Ok(CollectionReply::Null), |(_, member)| CollectionReply::copy(member, budget));
    };
    let mut pairs = Vec::new();
    for at in drawer.sample(set.len(), count, budget)? {
        pairs.extend(listed(set, at..at + 1, false, budget)?);
    }
    if with_scores {
        return Ok(CollectionReply::Pairs(pairs));
    }
    Ok(CollectionReply::List(pairs.into_iter().map(|(member, _)| member).collect()))
}

/// `ZSCAN` with a cursor and a count. A small set comes at once; a large one in the order of its dictionary.
fn zscan(set: &SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    let mut show = |member: &[u8]| Ok(vec![CollectionReply::copy(member, budget)?, score_of(set, member)]);
    match &set.scores {
        Some(scores) => crate::collection::hash::scan(scores, arguments, |(member, _)| show(member)),
        None => {
            let mut members = Vec::new();
            for (_, member) in set.iter() {
                members.extend(show(member)?);
            }
            // The arguments are checked in any case.
            crate::collection::hash::scan(&crate::collection::Dict::default(), arguments, |_| Ok(Vec::new()))?;
            Ok(CollectionReply::List(vec![
                CollectionReply::Bytes("0".into()),
                CollectionReply::List(members),
            ]))
        }
    }
}
