//! Plans that combine several state machine commands into one transaction (`Txn`). Redis commands such as
//! `GETDEL` and `GETEX` need this to read a key and change it atomically.

use quorate_primitives::key::Key;
use quorate_primitives::limits::REPLY_BYTES_MAX;
use quorate_state::command::{Command, Condition, Get, Rejection, Reply, Txn};
use quorate_state::map::{Entry, ValuePart};

use super::args::{fallback_reply, is_collection, rejected, write_one};
use crate::plan::Plan;
use crate::protocol::Value;

/// Plans an atomic read of a string key followed by `command`. `to_reply` receives the previous entry and the
/// command's reply.
pub(super) fn read_string_then(
    key: Key,
    command: Command,
    to_reply: impl FnOnce(Option<Entry>, Reply) -> Value + Send + 'static,
) -> Plan {
    let to_reply = |before: Option<Entry>, reply| match before {
        Some(before) if is_collection(&before) => rejected(&Rejection::WrongType),
        before => to_reply(before, reply),
    };
    read_then(key, ValuePart::Full, Condition::StringOrAbsent, require_string(command), to_reply)
}

/// Adds the condition that the key is not a collection, unless the command already has a condition. The
/// command needs this condition of its own, because nothing else checks the type inside `MULTI`. Only
/// `Set`, `Delete` and `Persist` get it; other commands are returned unchanged.
fn require_string(mut command: Command) -> Command {
    let condition = match &mut command {
        Command::Set(set) => &mut set.condition,
        Command::Delete(delete) => &mut delete.condition,
        Command::Persist(persist) => &mut persist.condition,
        _ => return command,
    };
    if *condition == Condition::None {
        *condition = Condition::StringOrAbsent;
    }
    command
}

/// Plans an atomic read of `part` of a key followed by `command`, both guarded by `condition`.
pub(super) fn read_then(
    key: Key,
    part: ValuePart,
    condition: Condition,
    command: Command,
    to_reply: impl FnOnce(Option<Entry>, Reply) -> Value + Send + 'static,
) -> Plan {
    let watched = if condition == Condition::None { Vec::new() } else { vec![(key.clone(), condition)] };
    let txn = Txn::new(watched, vec![Command::Get(Get { key, part }), command]);
    write_one(Command::Txn(txn), |reply| match pair(reply) {
        Ok((Reply::Found(before), reply)) => to_reply(before.map(|before| *before), reply),
        // In a large transaction the reads can exceed their combined size limit. The write was still applied.
        Ok(_) => Value::Error(format!(
            "UNKNOWN The command was executed, but its reply is too large: the limit is {REPLY_BYTES_MAX} bytes \
             per command or transaction; use smaller transactions"
        )),
        Err(reply) => fallback_reply(reply),
    })
}

/// Returns the two replies of a two-command transaction. If it was not applied, returns its single reply as
/// the error.
fn pair(reply: Reply) -> Result<(Reply, Reply), Reply> {
    match reply {
        Reply::Many(replies) => match <[Reply; 2]>::try_from(replies) {
            Ok([first, second]) => Ok((first, second)),
            Err(others) => Err(Reply::Many(others)),
        },
        reply => Err(reply),
    }
}

/// Plans commands that are applied atomically if every watched key meets its condition. `to_reply` receives
/// the replies.
pub(super) fn transaction(
    watched: Vec<(Key, Condition)>,
    commands: Vec<Command>,
    to_reply: impl FnOnce(Reply) -> Value + Send + 'static,
) -> Plan {
    write_one(Command::Txn(Txn::new(watched, commands)), to_reply)
}
