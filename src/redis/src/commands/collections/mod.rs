//! The commands of hashes, lists, sets, sorted sets and streams.
//!
//! What a command on one collection does stands in the store (`quorate_state::collection`): it has to be done where the group
//! applies its log. So most of them are only described here. Commands on several collections are made of those.

mod blocking;
mod hashes;
mod lists;
mod move_element;
mod geo;
mod scan;
mod sets;
mod sort;
mod sorted_sets;
mod zset_ops;
mod streams;
mod set_ops;

use bytes::Bytes;
use quorate_state::budget::ReplyBudget;
use quorate_state::collection::{Collection, CollectionCall, CollectionCommand, CollectionReply};
use quorate_state::command::{Command, Content, OnCollection, Rejection, Reply};
use quorate_base::key::Key;
use quorate_state::map::{Entry, ValuePart};

pub use blocking::{refusal_in_script, time_to_wait};
pub use streams::from_now_on;

use crate::plan::{Context, Found, Plan, ReadShape};
use quorate_common::Few;
use crate::protocol::Value;
use super::args::{Planned, at_least, key, otherwise, rejected, unanswered, value, write_one};
use super::spec::{DataCommand, KeyPositions, Spec};

/// The commands of each file.
pub(super) const FAMILIES: &[&[DataCommand]] = &[
    blocking::COMMANDS,
    hashes::COMMANDS,
    lists::COMMANDS,
    move_element::COMMANDS,
    geo::COMMANDS,
    scan::COMMANDS,
    sets::COMMANDS,
    sort::COMMANDS,
    sorted_sets::COMMANDS,
    zset_ops::COMMANDS,
    streams::COMMANDS,
    set_ops::COMMANDS,
];

/// The commands that draw some parts at random.
const DRAWING: [&str; 4] = ["spop", "srandmember", "hrandfield", "zrandmember"];

/// The commands that need to know the time.
const TIMED: [&str; 7] = ["xadd", "xgroup", "xreadgroup", "xclaim", "xautoclaim", "xpending", "xinfo"];

/// Describes a command on the collection of its first argument.
const fn on_one(
    group: &'static str,
    name: &'static str,
    arity: i32,
    flags: &'static [&'static str],
    docs: [&'static str; 3],
) -> DataCommand {
    let [since, complexity, summary] = docs;
    Spec::new(group, name, arity, flags, KeyPositions::ONE).docs(since, complexity, summary).on_collection()
}

/// Returns the part of a command that clients cannot call by itself.
pub(super) fn find_step(name: &str) -> Option<&'static DataCommand> {
    streams::STEPS.iter().chain(geo::STEPS).find(|step| step.spec.name == name)
}

/// Returns the command of the store that answers the largest id of a stream so far.
pub fn last_id(context: &Context, key: &Bytes) -> Planned {
    plan("xlast", context, std::slice::from_ref(key))
}

/// Plans the command of the store with this name.
pub(super) fn plan(name: &str, context: &Context, args: &[Bytes]) -> Planned {
    let ([name_of_key], arguments) = at_least(args)?;
    let mut arguments: Vec<Bytes> =
        arguments.iter().map(|arg| value(context, arg)).collect::<Result<_, _>>()?;
    if DRAWING.contains(&name) {
        arguments.push(Bytes::copy_from_slice(&context.chance.to_le_bytes()));
    }
    if TIMED.contains(&name) {
        arguments.push(Bytes::copy_from_slice(&context.wall_ms.to_le_bytes()));
    }
    let key = key(context, name_of_key)?;
    let call = call(name, arguments)?;
    Ok(if call.command.edits() {
        write_one(Command::OnCollection(OnCollection { key, call }), answered)
    } else {
        ask(key, call, to_value)
    })
}

/// Returns the answer to a change.
fn answered(reply: Reply) -> Value {
    match reply {
        Reply::Answered(answer) => CollectionReply::decode(answer).map_or_else(|_| unanswered(), to_value),
        reply => otherwise(reply),
    }
}

fn call(name: &str, arguments: Vec<Bytes>) -> Result<CollectionCall, Value> {
    let command = CollectionCommand::find(name.as_bytes()).ok_or_else(unanswered)?;
    CollectionCall::new(command, arguments).map_err(|rejection| rejected(&rejection))
}

/// Plans a command that only looks. `to_value` gets its answer.
fn ask(
    key: Key,
    call: CollectionCall,
    to_value: impl FnOnce(CollectionReply) -> Value + Send + 'static,
) -> Plan {
    let part = ValuePart::Answer(call.clone());
    let shape = ReadShape::new(move |_, mut found| match found.pop().and_then(|found| found.entry) {
        Some(entry) => CollectionReply::decode(entry.value).map_or_else(|_| unanswered(), to_value),
        None => call
            .look(None, &mut ReplyBudget::default())
            .map_or_else(|rejection| rejected(&rejection), to_value),
    });
    Plan::Read { keys: Few::from([key]), part, shape }
}

/// Returns the answer of a collection as clients get it.
fn to_value(reply: CollectionReply) -> Value {
    let all = |replies: Vec<CollectionReply>| replies.into_iter().map(to_value).collect();
    let pairs =
        |pairs: Vec<(_, _)>| pairs.into_iter().map(|(one, other)| (to_value(one), to_value(other))).collect();
    match reply {
        CollectionReply::Done => Value::OK,
        CollectionReply::Null => Value::Null,
        CollectionReply::NoList => Value::NullArray,
        CollectionReply::Int(number) => Value::Int(number),
        CollectionReply::Bytes(bytes) => Value::Bulk(bytes),
        CollectionReply::Double(number) => Value::Double(number),
        CollectionReply::List(replies) => Value::Array(all(replies)),
        CollectionReply::Set(replies) => Value::Set(all(replies)),
        CollectionReply::Map(replies) => Value::Map(pairs(replies)),
        CollectionReply::Pairs(replies) => Value::Pairs(pairs(replies)),
        CollectionReply::Rejected(rejection) => rejected(&rejection),
    }
}

/// Returns the collection of an entry, or `None` if there is no entry.
///
/// # Errors
/// The answer to a command for collections if the key holds something else.
fn held(found: Found) -> Result<Option<Collection>, Value> {
    match found.entry {
        None => Ok(None),
        Some(Entry { content: Content::Collection(collection), .. }) => Ok(Some(collection)),
        Some(_) => Err(wrong_type()),
    }
}

fn wrong_type() -> Value {
    rejected(&Rejection::WrongType)
}

/// Returns the strings that an answer holds, one after the other.
fn strings(value: Value) -> Vec<Bytes> {
    match value {
        Value::Bulk(bytes) => vec![bytes],
        Value::Double(number) => vec![crate::protocol::encode::double(number).into()],
        Value::Array(values) | Value::Set(values) => values.into_iter().flat_map(strings).collect(),
        Value::Map(pairs) | Value::Pairs(pairs) => {
            pairs.into_iter().flat_map(|(one, other)| [strings(one), strings(other)].concat()).collect()
        }
        _ => Vec::new(),
    }
}
