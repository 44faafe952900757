//! The commands of hashes.

use bytes::Bytes;

use super::arguments::{Drawer, count_and_option, exactly, integer, refused, syntax, wrong_number};
use super::call::{CollectionCommand, CommandAnswer, Run};
use super::{CollectionReply, Dict, NameAndValue};
use crate::budget::ReplyBudget;
use crate::command::{Rejection, decimal_sum, parse_integer};

/// The commands of this file.
pub(super) const COMMANDS: &[CollectionCommand] = &[
    CollectionCommand::new("hset", Run::EditHash(hset)),
    CollectionCommand::new("hmset", Run::EditHash(hmset)),
    CollectionCommand::new("hsetnx", Run::EditHash(hsetnx)),
    CollectionCommand::new("hdel", Run::EditHash(hdel)),
    CollectionCommand::new("hincrby", Run::EditHash(hincrby)),
    CollectionCommand::new("hincrbyfloat", Run::EditHash(hincrbyfloat)),
    CollectionCommand::new("hget", Run::LookAtHash(hget)),
    CollectionCommand::new("hmget", Run::LookAtHash(hmget)),
    CollectionCommand::new("hgetall", Run::LookAtHash(hgetall)),
    CollectionCommand::new("hkeys", Run::LookAtHash(hkeys)),
    CollectionCommand::new("hvals", Run::LookAtHash(hvals)),
    CollectionCommand::new("hlen", Run::LookAtHash(hlen)),
    CollectionCommand::new("hstrlen", Run::LookAtHash(hstrlen)),
    CollectionCommand::new("hexists", Run::LookAtHash(hexists)),
    CollectionCommand::new("hrandfield", Run::LookAtHash(hrandfield)),
    CollectionCommand::new("hscan", Run::LookAtHash(hscan)),
];

fn hset(hash: &mut Dict, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    put_all(hash, arguments, "hset").map(CollectionReply::count)
}

fn hmset(hash: &mut Dict, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    put_all(hash, arguments, "hmset").map(|_| CollectionReply::Done)
}

/// Returns the number of new fields.
fn put_all(hash: &mut Dict, arguments: &[Bytes], command: &str) -> Result<usize, Rejection> {
    let (pairs, rest) = arguments.as_chunks::<2>();
    if !rest.is_empty() || pairs.is_empty() {
        return Err(wrong_number(command));
    }
    Ok(pairs.iter().filter(|[field, value]| hash.put(field, value)).count())
}

fn hsetnx(hash: &mut Dict, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let [field, value] = exactly(arguments)?;
    Ok(CollectionReply::flag(hash.add(field, value)))
}

fn hdel(hash: &mut Dict, fields: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    Ok(CollectionReply::count(fields.iter().filter(|field| hash.remove(field)).count()))
}

fn hincrby(hash: &mut Dict, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let [field, by] = exactly(arguments)?;
    let (by, value) = (integer(by)?, hash.get(field).map_or(Some(0), parse_integer));
    let value = value.ok_or_else(|| refused("hash value is not an integer"))?;
    let sum = value.checked_add(by).ok_or(Rejection::Overflow)?;
    hash.put(field, sum.to_string().as_bytes());
    Ok(CollectionReply::Int(sum))
}

fn hincrbyfloat(hash: &mut Dict, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let [field, by] = exactly(arguments)?;
    // A wrong argument is told apart from a wrong value.
    decimal_sum(b"0", by).map_err(|wrong| match wrong {
        Rejection::Overflow => refused("value is NaN or Infinity"),
        wrong => wrong,
    })?;
    let sum = decimal_sum(hash.get(field).unwrap_or(b"0"), by).map_err(|wrong| match wrong {
        Rejection::NotAFloat => refused("hash value is not a float"),
        wrong => infinite(wrong),
    })?;
    hash.put(field, sum.as_bytes());
    Ok(CollectionReply::Bytes(sum.into()))
}

fn infinite(wrong: Rejection) -> Rejection {
    if wrong == Rejection::Overflow { refused("increment would produce NaN or Infinity") } else { wrong }
}

fn hget(hash: &Dict, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    let [field] = exactly(arguments)?;
    value_of(hash, field, budget)
}

fn hmget(hash: &Dict, fields: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    let values = fields.iter().map(|field| value_of(hash, field, budget));
    Ok(CollectionReply::List(values.collect::<Result<_, _>>()?))
}

fn value_of(hash: &Dict, field: &[u8], budget: &mut ReplyBudget) -> CommandAnswer {
    hash.get(field).map_or(Ok(CollectionReply::Null), |value| CollectionReply::copy(value, budget))
}

fn hgetall(hash: &Dict, _: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    Ok(CollectionReply::Map(hash.iter().map(|pair| both(pair, budget)).collect::<Result<_, _>>()?))
}

fn both(
    (field, value): NameAndValue<'_>,
    budget: &mut ReplyBudget,
) -> Result<(CollectionReply, CollectionReply), Rejection> {
    Ok((CollectionReply::copy(field, budget)?, CollectionReply::copy(value, budget)?))
}

fn hkeys(hash: &Dict, _: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    CollectionReply::copy_all(hash.iter().map(|(field, _)| field), budget).map(CollectionReply::List)
}

fn hvals(hash: &Dict, _: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    CollectionReply::copy_all(hash.iter().map(|(_, value)| value), budget).map(CollectionReply::List)
}

fn hlen(hash: &Dict, _: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    Ok(CollectionReply::count(hash.len()))
}

fn hstrlen(hash: &Dict, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let [field] = exactly(arguments)?;
    Ok(CollectionReply::count(hash.get(field).map_or(0, <[u8]>::len)))
}

fn hexists(hash: &Dict, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let [field] = exactly(arguments)?;
    Ok(CollectionReply::flag(hash.has(field)))
}

fn hrandfield(hash: &Dict, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    let (mut drawer, arguments) = Drawer::take(arguments)?;
    let (count, with_values) = count_and_option(arguments, "withvalues")?;
    let Some(count) = count else {
        let field = hash.at(drawer.below(hash.len()));
        return field.map_or(Ok(CollectionReply::Null), |(field, _)| CollectionReply::copy(field, budget));
    };
    let sample = drawer.sample(hash.len(), count, budget)?.into_iter().filter_map(|at| hash.at(at));
    if with_values {
        return Ok(CollectionReply::Pairs(sample.map(|pair| both(pair, budget)).collect::<Result<_, _>>()?));
    }
    CollectionReply::copy_all(sample.map(|(field, _)| field), budget).map(CollectionReply::List)
}

/// `HSCAN` with a cursor and a count. The answer is the next cursor and a list of fields and values.
fn hscan(hash: &Dict, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    scan(hash, arguments, |(field, value)| CollectionReply::copy_all([field, value], budget))
}

/// Answers with a page of a dictionary, each name by what `show` makes of it.
pub(super) fn scan(
    dict: &Dict,
    arguments: &[Bytes],
    mut show: impl FnMut(NameAndValue<'_>) -> Result<Vec<CollectionReply>, Rejection>,
) -> CommandAnswer {
    let [cursor, count] = exactly(arguments)?;
    let cursor = std::str::from_utf8(cursor).ok().and_then(|cursor| cursor.parse().ok());
    let cursor = cursor.ok_or_else(|| refused("invalid cursor"))?;
    let count = integer(count)?;
    if count < 1 {
        return Err(syntax());
    }
    let (next, page) = dict.scan(cursor, usize::try_from(count).unwrap_or(usize::MAX));
    let next = CollectionReply::Bytes(next.to_string().into());
    let mut elements = Vec::new();
    for item in page {
        elements.extend(show(item)?);
    }
    Ok(CollectionReply::List(vec![next, CollectionReply::List(elements)]))
}
