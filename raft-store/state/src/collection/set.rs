//! Commands on a single set.

use bytes::Bytes;
use quorate_base::integer::parse_integer;

use super::arguments::{Sampler, exactly, positive, syntax_error};
use super::dispatch::{CollectionCommand, CommandResult, Handler};
use super::selection::{Projection, Selection};
use super::{CollectionReply, Dict, hash};
use crate::reply_budget::ReplyBudget;

pub(super) const COMMANDS: &[CollectionCommand] = &[
    CollectionCommand::new("sadd", Handler::WriteSet(sadd)).accepts(|_| true),
    CollectionCommand::new("srem", Handler::WriteSet(srem)).non_growing(),
    CollectionCommand::new("spop", Handler::WriteSet(spop)).with_seed().non_growing(),
    CollectionCommand::new("scard", Handler::ReadSet(scard)),
    CollectionCommand::new("sismember", Handler::ReadSet(sismember)),
    CollectionCommand::new("smismember", Handler::ReadSet(smismember)),
    CollectionCommand::new("smembers", Handler::ReadSet(smembers))
        .selects(|all, _| Some(Selection::all(all, Projection::Names))),
    CollectionCommand::new("srandmember", Handler::ReadSet(srandmember)).with_seed(),
    CollectionCommand::new("sscan", Handler::ReadSet(sscan)).scanning(),
];

/// The most members of a set with the `intset` encoding, as in Redis.
const INTEGERS_MAX: usize = 512;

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
