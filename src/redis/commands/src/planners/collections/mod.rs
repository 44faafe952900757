//! Planners for hashes, lists, sets, sorted sets and streams.
//!
//! Commands on a single collection are implemented in the store (the replicated state machine), because
//! they run when a group applies its log. For most of them, this module only has a row in the command table
//! and passes the arguments on. Commands on several collections are composed of such single-collection
//! commands.

mod blocking;
mod command_table;
mod geo;
mod hash_expiry;
mod move_element;
mod row;
mod scan;
mod set_ops;
mod sort;
mod streams;
mod zset_ops;

pub use blocking::{block_timeout, script_rejection};
use bytes::Bytes;
use quorate_primitives::Few;
use quorate_primitives::key::Key;
use quorate_state::collection::{
    Collection, CollectionCall, CollectionCommand, CollectionReply, ImplicitArgument,
};
use quorate_state::command::{Command, Content, OnCollection, Rejection, Reply};
use quorate_state::map::{Entry, ValuePart};
use quorate_state::reply_budget::ReplyBudget;
pub use streams::{dollar_id_positions, idle_reads, is_idle};

use super::args::{PlanResult, at_least, fallback_reply, key, rejected, unexpected_reply, value, write_one};
use super::spec::DataCommand;
use crate::plan::{Context, Plan, ReadReplyBuilder, ReadResult};
use crate::protocol::Value;

pub(super) const FAMILIES: &[&[DataCommand]] = &[
    blocking::COMMANDS,
    command_table::HASH,
    hash_expiry::COMMANDS,
    command_table::LIST,
    move_element::COMMANDS,
    geo::COMMANDS,
    scan::COMMANDS,
    command_table::SET,
    sort::COMMANDS,
    command_table::SORTED_SET,
    zset_ops::COMMANDS,
    streams::COMMANDS,
    set_ops::COMMANDS,
];

/// Looks up an internal command that only multi-step commands may call, not clients.
pub(super) fn find_step(name: &str) -> Option<&'static DataCommand> {
    geo::STEPS.iter().find(|step| step.spec.name == name)
}

/// Plans a read of a stream's last generated id.
///
/// # Errors
/// The error reply for a key that is too long.
pub fn last_id(context: &Context, key: &Bytes) -> PlanResult {
    plan("xlast", context, std::slice::from_ref(key))
}

/// Plans the store's collection command `name`. `args` is the key, followed by the command's arguments.
fn plan(name: &str, context: &Context, args: &[Bytes]) -> PlanResult {
    plan_stored(CollectionCommand::find(name.as_bytes()).ok_or_else(unexpected_reply)?, context, args)
}

pub(super) fn plan_stored(
    command: &'static CollectionCommand,
    context: &Context,
    args: &[Bytes],
) -> PlanResult {
    let ([name_of_key], arguments) = at_least(args)?;
    let mut arguments: Vec<Bytes> =
        arguments.iter().map(|arg| value(context, arg)).collect::<Result<_, _>>()?;
    let key = key(context, name_of_key)?;

    // The store must be deterministic, so a random seed or the time is passed as a last argument. The time
    // is left empty, for the key's group to fill in from its leader's clock.
    if let Some(implicit) = command.implicit_argument {
        arguments.push(match implicit {
            ImplicitArgument::Seed => Bytes::copy_from_slice(&context.seed.to_le_bytes()),
            ImplicitArgument::WallClock => Bytes::new(),
        });
    }
    let call = CollectionCall::new(command, arguments).map_err(|rejection| rejected(&rejection))?;
    Ok(if call.command.is_write() {
        write_one(Command::OnCollection(OnCollection { key, call }), write_reply)
    } else {
        plan_read(key, call, to_value)
    })
}

pub(super) fn write_reply(reply: Reply) -> Value {
    match reply {
        Reply::Collection(encoded) => {
            CollectionReply::decode(encoded).map_or_else(|_| unexpected_reply(), to_value)
        }
        reply => fallback_reply(reply),
    }
}

pub(super) fn call(name: &str, arguments: Vec<Bytes>) -> Result<CollectionCall, Value> {
    let command = CollectionCommand::find(name.as_bytes()).ok_or_else(unexpected_reply)?;
    CollectionCall::new(command, arguments).map_err(|rejection| rejected(&rejection))
}

/// Plans a read that the key's group answers by executing `call`. For a missing key, the call is executed
/// here instead, on no collection.
fn plan_read(
    key: Key,
    call: CollectionCall,
    to_value: impl FnOnce(CollectionReply) -> Value + Send + 'static,
) -> Plan {
    let part = ValuePart::Call(call.clone());
    let builder =
        ReadReplyBuilder::new(move |_, found| match found.first_mut().and_then(|found| found.entry.take()) {
            Some(entry) => entry.call_reply(&call).map_or_else(|_| unexpected_reply(), to_value),
            None => call
                .execute_read(None, &mut ReplyBudget::default())
                .map_or_else(|rejection| rejected(&rejection), to_value),
        });
    Plan::Read { reads: Few::from([(key, part)]), builder }
}

/// Converts the reply of a collection command.
pub fn to_value(reply: CollectionReply) -> Value {
    let all = |replies: Vec<CollectionReply>| replies.into_iter().map(to_value).collect();
    let pairs =
        |pairs: Vec<(_, _)>| pairs.into_iter().map(|(one, other)| (to_value(one), to_value(other))).collect();
    match reply {
        CollectionReply::Done => Value::OK,
        CollectionReply::Null => Value::Null,
        CollectionReply::NullArray => Value::NullArray,
        CollectionReply::Int(number) => Value::Int(number),
        CollectionReply::Bytes(bytes) => Value::Bulk(bytes),
        CollectionReply::Double(number) => Value::Double(number),
        CollectionReply::List(replies) => Value::Array(all(replies)),
        CollectionReply::Set(replies) => Value::Set(all(replies)),
        CollectionReply::Map(replies) => Value::Map(pairs(replies)),
        CollectionReply::Pairs(replies) => Value::Pairs(pairs(replies)),
        CollectionReply::ExpiryTimes(expiry_times) => {
            Value::Array(expiry_times.into_iter().map(Value::Int).collect())
        }
        CollectionReply::Rejected(rejection) => rejected(&rejection),
    }
}

/// Returns the collection stored at a key, or `None` if the key does not exist.
///
/// # Errors
/// `WRONGTYPE` if the key is not a collection.
fn collection_of(found: ReadResult) -> Result<Option<Collection>, Value> {
    match found.entry {
        None => Ok(None),
        Some(Entry { content: Content::Collection(collection), .. }) => Ok(Some(collection)),
        Some(_) => Err(wrong_type()),
    }
}

fn wrong_type() -> Value {
    rejected(&Rejection::WrongType)
}

/// Flattens a reply into the strings that it contains.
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
