//! List commands.
//!
//! Each function receives the list and the arguments after the key. A missing key is passed as an empty
//! collection, and a command that fails must change nothing. The `ReplyBudget` limits the size of the
//! reply: stored data is charged to it before it is returned.

use std::ops::Range;

use bytes::Bytes;
use quorate_primitives::limits::ELEMENT_WORK_BYTES;

use super::arguments::{
    arity_error, exactly, integer, is_keyword, negatable, parse_index, parse_index_range, positive,
    redis_error, syntax_error,
};
use super::dispatch::{CollectionCommand, CommandResult, Event, ReadFn, Work, WriteFn, read, write};
use super::selection::{Projection, Selection};
use super::{Collection, CollectionReply, PagedList};
use crate::growth::Growth;
use crate::rejection::Rejection;
use crate::reply_budget::ReplyBudget;

/// The command table. Each row has a command's name, its function and its `Work`, which is the processing
/// that it needs beyond the elements that it receives, returns or removes. A write also has its `Growth`,
/// which decides whether a node with full memory accepts it, and its keyspace event. `accepts` says when
/// the arguments need no validation in advance, and `selects` lets a large reply be built in pieces.
pub(super) const COMMANDS: &[CollectionCommand] = &[
    write("lpush", WriteFn::List(lpush), Work::Limited, Growth::Data, Event::Own).accepts(|_| true),
    write("rpush", WriteFn::List(rpush), Work::Limited, Growth::Data, Event::Own).accepts(|_| true),
    write("lpushx", WriteFn::List(lpushx), Work::Limited, Growth::Data, Event::Named("lpush")),
    write("rpushx", WriteFn::List(rpushx), Work::Limited, Growth::Data, Event::Named("rpush")),
    write("lpop", WriteFn::List(lpop), Work::Limited, Growth::None, Event::Own),
    write("rpop", WriteFn::List(rpop), Work::Limited, Growth::None, Event::Own),
    write("lset", WriteFn::List(lset), Work::Limited, Growth::Data, Event::Own),
    write("lrem", WriteFn::List(lrem), Work::Scan, Growth::None, Event::Own),
    write("ltrim", WriteFn::List(ltrim), Work::Limited, Growth::None, Event::Own),
    write("linsert", WriteFn::List(linsert), Work::Scan, Growth::Data, Event::Own),
    read("llen", ReadFn::List(llen), Work::Limited),
    read("lindex", ReadFn::List(lindex), Work::Limited),
    read("lrange", ReadFn::List(lrange), Work::Limited).selects(select_range),
    read("lpos", ReadFn::List(lpos), Work::Scan),
];

fn lpush(list: &mut PagedList, elements: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let elements: Vec<&[u8]> = elements.iter().rev().map(|element| &element[..]).collect();
    list.splice(0..0, &elements);
    Ok(CollectionReply::count(list.len()))
}

fn rpush(list: &mut PagedList, elements: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let elements: Vec<&[u8]> = elements.iter().map(|element| &element[..]).collect();
    list.splice(list.len()..list.len(), &elements);
    Ok(CollectionReply::count(list.len()))
}

fn lpushx(list: &mut PagedList, elements: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    if list.is_empty() { Ok(CollectionReply::Int(0)) } else { lpush(list, elements, budget) }
}

fn rpushx(list: &mut PagedList, elements: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    if list.is_empty() { Ok(CollectionReply::Int(0)) } else { rpush(list, elements, budget) }
}

fn lpop(list: &mut PagedList, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    pop(list, arguments, "lpop", budget, |count, _| 0..count)
}

fn rpop(list: &mut PagedList, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let reply = pop(list, arguments, "rpop", budget, |count, len| len - count..len)?;
    Ok(match reply {
        CollectionReply::List(mut elements) => {
            elements.reverse();
            CollectionReply::List(elements)
        }
        one => one,
    })
}

/// Pops elements. `range` computes their indexes from the count and the list length.
fn pop(
    list: &mut PagedList,
    arguments: &[Bytes],
    command: &str,
    budget: &mut ReplyBudget,
    range: impl Fn(usize, usize) -> Range<usize>,
) -> CommandResult {
    let count = match arguments {
        [] => None,
        [count] => Some(positive(count)?),
        _ => return Err(arity_error(command)),
    };
    let range = range(count.unwrap_or(1).min(list.len()), list.len());
    let mut popped = CollectionReply::copy_all(list.iter_from(range.start).take(range.len()), budget)?;
    let is_empty = list.is_empty();
    list.remove(range);
    Ok(match count {
        None => popped.pop().unwrap_or(CollectionReply::Null),
        Some(_) if is_empty => CollectionReply::NullArray,
        Some(_) => CollectionReply::List(popped),
    })
}

fn lset(list: &mut PagedList, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let [index, element] = exactly(arguments)?;
    if list.is_empty() {
        return Err(Rejection::Missing);
    }
    let index = parse_index(index, list.len())?;
    list.replace(index.ok_or_else(|| redis_error("index out of range"))?, element);
    Ok(CollectionReply::Done)
}

fn lrem(list: &mut PagedList, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let [count, element] = exactly(arguments)?;
    let count = integer(count)?;
    let limit =
        if count == 0 { usize::MAX } else { usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX) };
    let mut found = positions(list, element, count < 0, usize::MAX, 0..limit, budget);
    if count < 0 {
        found.reverse();
    }
    list.edit(&found, &[]);
    Ok(CollectionReply::count(found.len()))
}

/// Searches the first or the last `len_max` elements for `element`. The matches are numbered from 0 in the
/// order in which they are found, and the indexes of those whose number is in `ranks` are returned.
///
/// Records the actual work in the budget. The estimate assumes a pass over the whole list, which is far too
/// much if the matches are found early.
fn positions(
    list: &PagedList,
    element: &[u8],
    from_end: bool,
    len_max: usize,
    ranks: Range<usize>,
    budget: &mut ReplyBudget,
) -> Vec<usize> {
    let mut found = Vec::new();
    let mut matches = 0;
    let mut work_bytes = 0;
    let visit = |(other, at): (&[u8], usize)| {
        work_bytes += ELEMENT_WORK_BYTES + other.len().min(element.len());
        if other == element {
            found.extend(ranks.contains(&matches).then_some(at));
            matches += 1;
        }
        matches < ranks.end
    };
    if from_end {
        list.iter_rev().zip((0..list.len()).rev()).take(len_max).all(visit);
    } else {
        list.iter().zip(0..).take(len_max).all(visit);
    }
    budget.record_work(work_bytes);
    found
}

fn ltrim(list: &mut PagedList, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let retained = range(list, arguments)?;
    list.remove(retained.end..list.len());
    list.remove(0..retained.start);
    Ok(CollectionReply::Done)
}

fn range(list: &PagedList, arguments: &[Bytes]) -> Result<Range<usize>, Rejection> {
    let [first, last] = exactly(arguments)?;
    parse_index_range(first, last, list.len())
}

fn linsert(list: &mut PagedList, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let [position, pivot, element] = exactly(arguments)?;
    let after = match position {
        position if is_keyword(position, "before") => 0,
        position if is_keyword(position, "after") => 1,
        _ => return Err(syntax_error()),
    };
    if list.is_empty() {
        return Ok(CollectionReply::Int(0));
    }
    let Some(at) = positions(list, pivot, false, usize::MAX, 0..1, budget).pop() else {
        return Ok(CollectionReply::Int(-1));
    };
    list.insert(at + after, element);
    Ok(CollectionReply::count(list.len()))
}

fn llen(list: &PagedList, _: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    Ok(CollectionReply::count(list.len()))
}

fn lindex(list: &PagedList, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let [index] = exactly(arguments)?;
    if list.is_empty() {
        return Ok(CollectionReply::Null);
    }
    let element = parse_index(index, list.len())?.and_then(|index| list.get(index));
    element.map_or(Ok(CollectionReply::Null), |element| CollectionReply::copy(element, budget))
}

fn lrange(list: &PagedList, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let range = range(list, arguments)?;
    CollectionReply::copy_all(list.iter_from(range.start).take(range.len()), budget)
        .map(CollectionReply::List)
}

fn select_range(collection: &Collection, arguments: &[Bytes]) -> Option<Selection> {
    let Collection::List(list) = collection else { return None };
    Some(Selection {
        indexes: range(list, arguments).ok()?,
        is_reversed: false,
        projection: Projection::Names,
    })
}

fn lpos(list: &PagedList, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let (element, options) = arguments.split_first().ok_or_else(syntax_error)?;
    let (pairs, rest) = options.as_chunks::<2>();

    let mut rank = 1;
    let mut count = None;
    let mut len_max = usize::MAX;
    for [option, number] in pairs {
        let size = |message| positive(number).map_err(|_| redis_error(message));
        match option {
            option if is_keyword(option, "rank") => rank = negatable(number)?,
            option if is_keyword(option, "count") => count = Some(size("COUNT can't be negative")?),
            option if is_keyword(option, "maxlen") => len_max = size("MAXLEN can't be negative")?,
            _ => return Err(syntax_error()),
        }
        if rank == 0 {
            return Err(redis_error(
                "RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to \
                 start from the end of the list",
            ));
        }
    }
    if !rest.is_empty() {
        return Err(syntax_error());
    }

    let len_max = if len_max == 0 { usize::MAX } else { len_max };
    let skipped = usize::try_from(rank.unsigned_abs() - 1).unwrap_or(usize::MAX);
    let limit = count.map_or(1, |count| if count == 0 { usize::MAX } else { count });
    let found = positions(list, element, rank < 0, len_max, skipped..skipped.saturating_add(limit), budget);
    for _ in &found {
        // An index copies no stored data, so only the fixed overhead of a reply element is charged.
        budget.charge(0)?;
    }

    let mut found = found.into_iter().map(CollectionReply::count);
    Ok(match count {
        Some(_) => CollectionReply::List(found.collect()),
        None => found.next().unwrap_or(CollectionReply::Null),
    })
}
