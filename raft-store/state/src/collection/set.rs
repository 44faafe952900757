//! Commands on a single set.
//!
//! Each function receives the set, which is a dictionary with empty values, and the arguments after the
//! key. A missing key is passed as an empty collection, and a command that fails must change nothing. The
//! `ReplyBudget` limits the size of the reply: stored data is charged to it before it is returned.

use bytes::Bytes;
use quorate_primitives::integer::parse_integer;

use super::arguments::{Sampler, exactly, positive, syntax_error};
use super::dispatch::{CollectionCommand, CommandResult, Event, ReadFn, Work, WriteFn, read, write};
use super::selection::{Projection, Selection};
use super::{CollectionReply, Dict, hash};
use crate::growth::Growth;
use crate::reply_budget::ReplyBudget;

/// The command table. Each row has a command's name, its function and its `Work`, which is the processing
/// that it needs beyond the elements that it receives, returns or removes. A write also has its `Growth`,
/// which decides whether a node with full memory accepts it, and its keyspace event. `accepts` says when
/// the arguments need no validation in advance, and `selects` lets a large reply be built in pieces.
/// `with_seed` makes the proposing node append a random seed to the arguments, so that all replicas pick
/// the same elements.
pub(super) const COMMANDS: &[CollectionCommand] = &[
    write("sadd", WriteFn::Set(sadd), Work::Limited, Growth::Data, Event::Own).accepts(|_| true),
    write("srem", WriteFn::Set(srem), Work::Limited, Growth::None, Event::Own),
    write("spop", WriteFn::Set(spop), Work::Limited, Growth::None, Event::Own).with_seed(),
    read("scard", ReadFn::Set(scard), Work::Limited),
    read("sismember", ReadFn::Set(sismember), Work::Limited),
    read("smismember", ReadFn::Set(smismember), Work::Limited),
    read("smembers", ReadFn::Set(smembers), Work::Limited)
        .selects(|all, _| Some(Selection::all(all, Projection::Names))),
    read("srandmember", ReadFn::Set(srandmember), Work::Limited).with_seed(),
    read("sscan", ReadFn::Set(sscan), Work::Scan),
];

/// The most members of a set with the `intset` encoding, as in Redis.
const INTEGERS_MAX: usize = 512;

/// Returns whether `OBJECT ENCODING` reports `intset`. This does not affect how the set is stored.
pub(super) fn is_intset(set: &Dict) -> bool {
    set.len() <= INTEGERS_MAX && set.iter().all(|(member, _)| parse_integer(member).is_some())
}

fn sadd(set: &mut Dict, members: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    Ok(CollectionReply::count(set.insert_names(members)))
}

fn srem(set: &mut Dict, members: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    Ok(CollectionReply::count(set.remove_all(members)))
}

fn spop(set: &mut Dict, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let (mut sampler, arguments) = Sampler::from_last_argument(arguments)?;
    let count = match arguments {
        [] => 1,
        [count] => positive(count)?,
        _ => return Err(syntax_error()),
    };
    budget.reserve_elements(count.min(set.len()))?;
    let indexes = sampler.distinct(count, set.len());
    let mut members = CollectionReply::copy_all(set.select(&indexes).map(|(member, _)| member), budget)?;
    set.items.edit(&indexes, &[]);
    Ok(match arguments {
        [] => members.pop().unwrap_or(CollectionReply::Null),
        _ => CollectionReply::Set(members),
    })
}

fn scard(set: &Dict, _: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    Ok(CollectionReply::count(set.len()))
}

fn sismember(set: &Dict, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    let [member] = exactly(arguments)?;
    Ok(CollectionReply::flag(set.contains(member)))
}

fn smismember(set: &Dict, members: &[Bytes], _: &mut ReplyBudget) -> CommandResult {
    Ok(CollectionReply::list(members.iter().map(|member| CollectionReply::flag(set.contains(member)))))
}

fn smembers(set: &Dict, _: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    CollectionReply::copy_all(set.iter().map(|(member, _)| member), budget).map(CollectionReply::Set)
}

fn srandmember(set: &Dict, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let (mut sampler, arguments) = Sampler::from_last_argument(arguments)?;
    if arguments.len() > 1 {
        return Err(syntax_error());
    }
    let Some(count) = arguments.first() else {
        let member = set.at(sampler.below(set.len()));
        return member.map_or(Ok(CollectionReply::Null), |(member, _)| CollectionReply::copy(member, budget));
    };
    let sample = sampler.sample(set.len(), count, budget)?.into_iter().filter_map(|at| set.at(at));
    CollectionReply::copy_all(sample.map(|(member, _)| member), budget).map(CollectionReply::List)
}

fn sscan(set: &Dict, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    hash::scan(set, arguments, |(member, _)| CollectionReply::copy_all([member], budget))
}
