//! The commands of sets. Those on several sets are made of these.

use bytes::Bytes;

use super::arguments::{Drawer, exactly, positive, syntax};
use super::call::{CollectionCommand, CommandAnswer, Run};
use super::{CollectionReply, Dict, hash};
use crate::budget::ReplyBudget;
use crate::command::parse_integer;

/// The commands of this file.
pub(super) const COMMANDS: &[CollectionCommand] = &[
    CollectionCommand::new("sadd", Run::EditSet(sadd)),
    CollectionCommand::new("srem", Run::EditSet(srem)),
    CollectionCommand::new("spop", Run::EditSet(spop)),
    CollectionCommand::new("scard", Run::LookAtSet(scard)),
    CollectionCommand::new("sismember", Run::LookAtSet(sismember)),
    CollectionCommand::new("smismember", Run::LookAtSet(smismember)),
    CollectionCommand::new("smembers", Run::LookAtSet(smembers)),
    CollectionCommand::new("srandmember", Run::LookAtSet(srandmember)),
    CollectionCommand::new("sscan", Run::LookAtSet(sscan)),
];

/// Up to so many integers count as a set of integers, as in Redis.
const INTEGERS_MAX: usize = 512;

/// Returns whether Redis would store the set as integers.
pub(super) fn is_of_integers(set: &Dict) -> bool {
    set.len() <= INTEGERS_MAX && set.iter().all(|(member, _)| parse_integer(member).is_some())
}

fn sadd(set: &mut Dict, members: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    Ok(CollectionReply::count(members.iter().filter(|member| set.add(member, b"")).count()))
}

fn srem(set: &mut Dict, members: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    Ok(CollectionReply::count(members.iter().filter(|member| set.remove(member)).count()))
}

fn spop(set: &mut Dict, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    let (mut drawer, arguments) = Drawer::take(arguments)?;
    let count = match arguments {
        [] => 1,
        [count] => positive(count)?,
        _ => return Err(syntax()),
    };
    budget.check_elements(count.min(set.len()))?;
    let mut members = Vec::new();
    for (member, _) in drawer.different(count, set.len()).into_iter().filter_map(|at| set.at(at)) {
        budget.charge(member.len())?;
        members.push(Bytes::copy_from_slice(member));
    }
    for member in &members {
        set.remove(member);
    }
    let mut members = members.into_iter().map(CollectionReply::Bytes);
    Ok(match arguments {
        [] => members.next().unwrap_or(CollectionReply::Null),
        _ => CollectionReply::Set(members.collect()),
    })
}

fn scard(set: &Dict, _: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    Ok(CollectionReply::count(set.len()))
}

fn sismember(set: &Dict, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let [member] = exactly(arguments)?;
    Ok(CollectionReply::flag(set.has(member)))
}

fn smismember(set: &Dict, members: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    Ok(CollectionReply::List(members.iter().map(|member| CollectionReply::flag(set.has(member))).collect()))
}

fn smembers(set: &Dict, _: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    CollectionReply::copy_all(set.iter().map(|(member, _)| member), budget).map(CollectionReply::Set)
}

fn srandmember(set: &Dict, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    let (mut drawer, arguments) = Drawer::take(arguments)?;
    if arguments.len() > 1 {
        return Err(syntax());
    }
    let Some(count) = arguments.first() else {
        let member = set.at(drawer.below(set.len()));
        return member.map_or(Ok(CollectionReply::Null), |(member, _)| CollectionReply::copy(member, budget));
    };
    let sample = drawer.sample(set.len(), count, budget)?.into_iter().filter_map(|at| set.at(at));
    CollectionReply::copy_all(sample.map(|(member, _)| member), budget).map(CollectionReply::List)
}

fn sscan(set: &Dict, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    hash::scan(set, arguments, |(member, _)| CollectionReply::copy_all([member], budget))
}
