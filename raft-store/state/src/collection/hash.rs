//! Hash commands.
//!
//! Each function receives the hash and the arguments after the key. A missing key is passed as an empty
//! collection, and a command that fails must change nothing. The `ReplyBudget` limits the size of the
//! reply: stored data is charged to it before it is returned.

use bytes::Bytes;
use quorate_primitives::integer::parse_integer;

use super::arguments::{Sampler, arity_error, count_and_option, exactly, integer, redis_error, syntax_error};
use super::dispatch::{CollectionCommand, CommandResult, Event, ReadFn, Work, WriteFn, read, write};
use super::selection::{Projection, Selection};
use super::{CollectionReply, Dict, Hash, NameAndValue};
use crate::decimal;
use crate::growth::Growth;
use crate::rejection::Rejection;
use crate::reply_budget::ReplyBudget;

/// The command table. Each row has a command's name, its function and its `Work`, which is the processing
/// that it needs beyond the elements that it receives, returns or removes. A write also has its `Growth`,
/// which decides whether a node with full memory accepts it, and its keyspace event. `accepts` says when
/// the arguments need no validation in advance, and `selects` lets a large reply be built in pieces.
/// `with_seed` makes the proposing node append a random seed to the arguments, so that all replicas pick
/// the same elements.
pub(super) const COMMANDS: &[CollectionCommand] = &[
    write("hset", WriteFn::Hash(hset), Work::Limited, Growth::Data, Event::Own).accepts(are_pairs),
    write("hmset", WriteFn::Hash(hmset), Work::Limited, Growth::Data, Event::Named("hset"))
        .accepts(are_pairs),
    write("hsetnx", WriteFn::Hash(hsetnx), Work::Limited, Growth::Data, Event::Named("hset")),
    write("hdel", WriteFn::Hash(hdel), Work::Limited, Growth::None, Event::Own),
    write("hincrby", WriteFn::Hash(hincrby), Work::Limited, Growth::Data, Event::Own),
    write("hincrbyfloat", WriteFn::Hash(hincrbyfloat), Work::Decimal, Growth::Data, Event::Own),
    read("hget", ReadFn::Hash(hget), Work::Limited),
    read("hmget", ReadFn::Hash(hmget), Work::Limited),
    read("hgetall", ReadFn::Hash(hgetall), Work::Limited)
        .selects(|all, _| Some(Selection::all(all, Projection::Pairs))),
    read("hkeys", ReadFn::Hash(hkeys), Work::Limited)
        .selects(|all, _| Some(Selection::all(all, Projection::Names))),
    read("hvals", ReadFn::Hash(hvals), Work::Limited)
        .selects(|all, _| Some(Selection::all(all, Projection::Values))),
    read("hlen", ReadFn::Hash(hlen), Work::Limited),
    read("hstrlen", ReadFn::Hash(hstrlen), Work::Limited),
    read("hexists", ReadFn::Hash(hexists), Work::Limited),
    read("hrandfield", ReadFn::Hash(hrandfield), Work::Limited).with_seed(),
    read("hscan", ReadFn::Hash(hscan), Work::Scan),
];

fn hset(hash: &mut Hash, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    put_all(hash, arguments, "hset").map(CollectionReply::count)
}

fn hmset(hash: &mut Hash, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    put_all(hash, arguments, "hmset").map(|_| CollectionReply::Done)
}

/// Sets the field-value pairs in `arguments`, and returns the number of new fields.
fn put_all(hash: &mut Hash, arguments: &[Bytes], command: &str) -> Result<usize, Rejection> {
    if !are_pairs(arguments) {
        return Err(arity_error(command));
    }
    Ok(hash.insert_all(arguments.as_chunks::<2>().0))
}

fn are_pairs(arguments: &[Bytes]) -> bool {
    !arguments.is_empty() && arguments.len().is_multiple_of(2)
}

fn hsetnx(hash: &mut Hash, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let [field, value] = exactly(arguments)?;
    Ok(CollectionReply::flag(hash.fields.insert_if_absent(field, value)))
}

fn hdel(hash: &mut Hash, fields: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    Ok(CollectionReply::count(hash.remove_all(fields)))
}

fn hincrby(hash: &mut Hash, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let [field, by] = exactly(arguments)?;
    let by = integer(by)?;
    let value = hash.get(field).map_or(Some(0), parse_integer);
    let value = value.ok_or_else(|| redis_error("hash value is not an integer"))?;
    let sum = value.checked_add(by).ok_or(Rejection::Overflow)?;

    // Unlike `Hash::insert`, writing to `fields` keeps the field's expiry time.
    hash.fields.insert(field, sum.to_string().as_bytes());
    Ok(CollectionReply::Int(sum))
}

fn hincrbyfloat(hash: &mut Hash, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let [field, by] = exactly(arguments)?;
    // Validate the increment first, to distinguish an invalid argument from an invalid stored value.
    decimal::sum(b"0", by).map_err(|error| match error {
        Rejection::Overflow => redis_error("value is NaN or Infinity"),
        error => error,
    })?;
    let sum = decimal::sum(hash.get(field).unwrap_or(b"0"), by).map_err(|error| match error {
        Rejection::NotAFloat => redis_error("hash value is not a float"),
        Rejection::Overflow => redis_error("increment would produce NaN or Infinity"),
        error => error,
    })?;

    // Unlike `Hash::insert`, writing to `fields` keeps the field's expiry time.
    hash.fields.insert(field, sum.as_bytes());
    Ok(CollectionReply::Bytes(sum.into()))
}

fn hget(hash: &Hash, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let [field] = exactly(arguments)?;
    value_of(hash, field, budget)
}

fn hmget(hash: &Hash, fields: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let values = fields.iter().map(|field| value_of(hash, field, budget));
    Ok(CollectionReply::List(values.collect::<Result<_, _>>()?))
}

pub(super) fn value_of(hash: &Hash, field: &[u8], budget: &mut ReplyBudget) -> CommandResult {
    hash.get(field).map_or(Ok(CollectionReply::Null), |value| CollectionReply::copy(value, budget))
}

fn hgetall(hash: &Hash, _: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    Ok(CollectionReply::Map(
        hash.iter().map(|(field, value)| pair_reply(field, value, budget)).collect::<Result<_, _>>()?,
    ))
}

fn pair_reply(
    field: &[u8],
    value: &[u8],
    budget: &mut ReplyBudget,
) -> Result<(CollectionReply, CollectionReply), Rejection> {
    Ok((CollectionReply::copy(field, budget)?, CollectionReply::copy(value, budget)?))
}

fn hkeys(hash: &Hash, _: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    CollectionReply::copy_all(hash.iter().map(|(field, _)| field), budget).map(CollectionReply::List)
}

fn hvals(hash: &Hash, _: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    CollectionReply::copy_all(hash.iter().map(|(_, value)| value), budget).map(CollectionReply::List)
}

fn hlen(hash: &Hash, _: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    Ok(CollectionReply::count(hash.len()))
}

fn hstrlen(hash: &Hash, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let [field] = exactly(arguments)?;
    Ok(CollectionReply::count(hash.get(field).map_or(0, <[u8]>::len)))
}

fn hexists(hash: &Hash, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let [field] = exactly(arguments)?;
    Ok(CollectionReply::flag(hash.contains(field)))
}

fn hrandfield(hash: &Hash, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let (mut sampler, arguments) = Sampler::from_last_argument(arguments)?;
    let (count, with_values) = count_and_option(arguments, "withvalues")?;
    let Some(count) = count else {
        let field = hash.at(sampler.below(hash.len()));
        return field.map_or(Ok(CollectionReply::Null), |(field, _)| CollectionReply::copy(field, budget));
    };
    let sample = sampler.sample(hash.len(), count, budget)?.into_iter().filter_map(|at| hash.at(at));
    if with_values {
        return Ok(CollectionReply::Pairs(
            sample.map(|(field, value)| pair_reply(field, value, budget)).collect::<Result<_, _>>()?,
        ));
    }
    CollectionReply::copy_all(sample.map(|(field, _)| field), budget).map(CollectionReply::List)
}

/// `HSCAN` with a cursor and a count. Replies with the next cursor and a list of fields and values.
fn hscan(hash: &Hash, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    scan(hash, arguments, |(field, value)| CollectionReply::copy_all([field, value], budget))
}

/// Replies with one scan page of a dictionary. `render` builds the reply elements for each item.
pub(super) fn scan(
    dict: &Dict,
    arguments: &[Bytes],
    mut render: impl FnMut(NameAndValue<'_>) -> Result<Vec<CollectionReply>, Rejection>,
) -> CommandResult {
    let [cursor, count] = exactly(arguments)?;
    let cursor = std::str::from_utf8(cursor).ok().and_then(|cursor| cursor.parse().ok());
    let cursor = cursor.ok_or_else(|| redis_error("invalid cursor"))?;
    let count = integer(count)?;
    if count < 1 {
        return Err(syntax_error());
    }
    let (next, page) = dict.scan(cursor, usize::try_from(count).unwrap_or(usize::MAX));
    let next = CollectionReply::Bytes(next.to_string().into());
    let mut elements = Vec::new();
    for item in page {
        elements.extend(render(item)?);
    }
    Ok(CollectionReply::List(vec![next, CollectionReply::List(elements)]))
}
