//! The commands of lists.

use std::ops::Range;

use bytes::Bytes;

use super::arguments::{
    exactly, index_of, integer, is, negatable, positive, range_of, refused, syntax, wrong_number,
};
use super::call::{CollectionCommand, CommandAnswer, Run};
use super::{CollectionReply, Items};
use crate::budget::ReplyBudget;
use crate::command::Rejection;

/// The commands of this file.
pub(super) const COMMANDS: &[CollectionCommand] = &[
    CollectionCommand::new("lpush", Run::EditList(lpush)),
    CollectionCommand::new("rpush", Run::EditList(rpush)),
    CollectionCommand::new("lpushx", Run::EditList(lpushx)),
    CollectionCommand::new("rpushx", Run::EditList(rpushx)),
    CollectionCommand::new("lpop", Run::EditList(lpop)),
    CollectionCommand::new("rpop", Run::EditList(rpop)),
    CollectionCommand::new("lset", Run::EditList(lset)),
    CollectionCommand::new("lrem", Run::EditList(lrem)),
    CollectionCommand::new("ltrim", Run::EditList(ltrim)),
    CollectionCommand::new("linsert", Run::EditList(linsert)),
    CollectionCommand::new("llen", Run::LookAtList(llen)),
    CollectionCommand::new("lindex", Run::LookAtList(lindex)),
    CollectionCommand::new("lrange", Run::LookAtList(lrange)),
    CollectionCommand::new("lpos", Run::LookAtList(lpos)),
];

fn lpush(list: &mut Items, elements: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let elements: Vec<&[u8]> = elements.iter().rev().map(|element| &element[..]).collect();
    list.splice(0..0, &elements);
    Ok(CollectionReply::count(list.len()))
}

fn rpush(list: &mut Items, elements: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let elements: Vec<&[u8]> = elements.iter().map(|element| &element[..]).collect();
    list.splice(list.len()..list.len(), &elements);
    Ok(CollectionReply::count(list.len()))
}

fn lpushx(list: &mut Items, elements: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    if list.is_empty() { Ok(CollectionReply::Int(0)) } else { lpush(list, elements, budget) }
}

fn rpushx(list: &mut Items, elements: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    if list.is_empty() { Ok(CollectionReply::Int(0)) } else { rpush(list, elements, budget) }
}

fn lpop(list: &mut Items, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    pop(list, arguments, "lpop", budget, |count, _| 0..count)
}

fn rpop(list: &mut Items, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    let answer = pop(list, arguments, "rpop", budget, |count, len| len - count..len)?;
    Ok(match answer {
        CollectionReply::List(mut elements) => {
            elements.reverse();
            CollectionReply::List(elements)
        }
        one => one,
    })
}

/// Takes the elements in the range that `range` returns for a number of elements and the length of the list.
fn pop(
    list: &mut Items,
    arguments: &[Bytes],
    command: &str,
    budget: &mut ReplyBudget,
    range: impl Fn(usize, usize) -> Range<usize>,
) -> CommandAnswer {
    let count = match arguments {
        [] => None,
        [count] => Some(positive(count)?),
        _ => return Err(wrong_number(command)),
    };
    let range = range(count.unwrap_or(1).min(list.len()), list.len());
    let mut taken = CollectionReply::copy_all(list.from(range.start).take(range.len()), budget)?;
    let is_empty = list.is_empty();
    list.remove(range);
    Ok(match count {
        None => taken.pop().unwrap_or(CollectionReply::Null),
        Some(_) if is_empty => CollectionReply::NoList,
        Some(_) => CollectionReply::List(taken),
    })
}

fn lset(list: &mut Items, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let [index, element] = exactly(arguments)?;
    if list.is_empty() {
        return Err(Rejection::Missing);
    }
    let index = index_of(index, list.len())?;
    list.replace(index.ok_or_else(|| refused("index out of range"))?, element);
    Ok(CollectionReply::Done)
}

fn lrem(list: &mut Items, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let [count, element] = exactly(arguments)?;
    let count = integer(count)?;
    let mut found: Vec<usize> =
        list.iter().enumerate().filter(|(_, other)| *other == element).map(|(at, _)| at).collect();
    let most =
        if count == 0 { usize::MAX } else { usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX) };
    if count < 0 {
        found.drain(..found.len().saturating_sub(most));
    }
    found.truncate(most);
    found.iter().rev().for_each(|&at| list.remove(at..at + 1));
    Ok(CollectionReply::count(found.len()))
}

fn ltrim(list: &mut Items, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let kept = range(list, arguments)?;
    list.remove(kept.end..list.len());
    list.remove(0..kept.start);
    Ok(CollectionReply::Done)
}

fn range(list: &Items, arguments: &[Bytes]) -> Result<Range<usize>, Rejection> {
    let [first, last] = exactly(arguments)?;
    range_of(first, last, list.len())
}

fn linsert(list: &mut Items, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let [place, pivot, element] = exactly(arguments)?;
    let after = match place {
        place if is(place, "before") => 0,
        place if is(place, "after") => 1,
        _ => return Err(syntax()),
    };
    if list.is_empty() {
        return Ok(CollectionReply::Int(0));
    }
    let Some(at) = list.iter().position(|other| other == pivot) else { return Ok(CollectionReply::Int(-1)) };
    list.insert(at + after, element);
    Ok(CollectionReply::count(list.len()))
}

fn llen(list: &Items, _: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    Ok(CollectionReply::count(list.len()))
}

fn lindex(list: &Items, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    let [index] = exactly(arguments)?;
    if list.is_empty() {
        return Ok(CollectionReply::Null);
    }
    let element = index_of(index, list.len())?.and_then(|index| list.get(index));
    element.map_or(Ok(CollectionReply::Null), |element| CollectionReply::copy(element, budget))
}

fn lrange(list: &Items, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    let range = range(list, arguments)?;
    CollectionReply::copy_all(list.from(range.start).take(range.len()), budget).map(CollectionReply::List)
}

/// `LPOS element [RANK rank] [COUNT count] [MAXLEN len]`.
fn lpos(list: &Items, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    let (element, options) = arguments.split_first().ok_or_else(syntax)?;
    let (pairs, rest) = options.as_chunks::<2>();
    let (mut rank, mut count, mut len_max) = (1, None, usize::MAX);
    for [word, number] in pairs {
        let size = |wrong| positive(number).map_err(|_| refused(wrong));
        match word {
            word if is(word, "rank") => rank = negatable(number)?,
            word if is(word, "count") => count = Some(size("COUNT can't be negative")?),
            word if is(word, "maxlen") => len_max = size("MAXLEN can't be negative")?,
            _ => return Err(syntax()),
        }
        if rank == 0 {
            return Err(refused(
                "RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to \
                 start from the end of the list",
            ));
        }
    }
    if !rest.is_empty() {
        return Err(syntax());
    }
    let len_max = if len_max == 0 { usize::MAX } else { len_max };
    let skipped = usize::try_from(rank.unsigned_abs() - 1).unwrap_or(usize::MAX);
    let most = count.map_or(1, |count| if count == 0 { usize::MAX } else { count });
    let found = |(at, other): (usize, &[u8])| (other == element).then_some(at);
    let found: Vec<usize> = if rank > 0 {
        list.iter().enumerate().take(len_max).filter_map(found).skip(skipped).take(most).collect()
    } else {
        let first = list.len().saturating_sub(len_max);
        let found: Vec<_> =
            list.from(first).zip(first..).map(|(other, at)| (at, other)).filter_map(found).collect();
        found.into_iter().rev().skip(skipped).take(most).collect()
    };
    for _ in &found {
        budget.charge(0)?;
    }
    let mut found = found.into_iter().map(CollectionReply::count);
    Ok(match count {
        Some(_) => CollectionReply::List(found.collect()),
        None => found.next().unwrap_or(CollectionReply::Null),
    })
}
