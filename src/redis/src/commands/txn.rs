//! Plans of several commands that act as one: they are applied together, with nothing between them.

use quorate_state::command::{Command, Condition, Get, Rejection, Reply, Txn};
use quorate_base::key::Key;
use quorate_state::map::{Entry, ValuePart};

use crate::plan::Plan;
use crate::protocol::Value;
use super::args::{is_collection, otherwise, rejected, write_one};

/// Plans a read of a key that holds no collection, and a command right after it. `answer` gets the entry from before the
/// command, and the command's reply.
pub(super) fn looking_first(
    key: Key,
    command: Command,
    answer: impl FnOnce(Option<Entry>, Reply) -> Value + Send + 'static,
) -> Plan {
    let answer = |before: Option<Entry>, reply| match before {
        Some(before) if is_collection(&before) => rejected(&Rejection::WrongType),
        before => answer(before, reply),
    };
    looking_at(key, ValuePart::Whole, Condition::Plain, on_plain(command), answer)
}

/// Returns the command with the condition that the key holds no collection, if it has no other one. Within `MULTI` nobody else
/// checks that.
fn on_plain(mut command: Command) -> Command {
    let condition = match &mut command {
        Command::Set(set) => &mut set.condition,
        Command::Delete(delete) => &mut delete.condition,
        Command::Persist(persist) => &mut persist.condition,
        _ => return command,
    };
    if *condition == Condition::None {
        *condition = Condition::Plain;
    }
    command
}

/// Plans a read of a part of a key, and a command right after it, if the condition holds.
pub(super) fn looking_at(
    key: Key,
    part: ValuePart,
    condition: Condition,
    command: Command,
    answer: impl FnOnce(Option<Entry>, Reply) -> Value + Send + 'static,
) -> Plan {
    let watched = if condition == Condition::None { Vec::new() } else { vec![(key.clone(), condition)] };
    let txn = Txn { watched, commands: vec![Command::Get(Get { key, part }), command] };
    write_one(Command::Txn(txn), |reply| match pair(reply) {
        Ok((Reply::Found(before), reply)) => answer(before.map(|before| *before), reply),
        // This happens within a transaction of many commands. What they read together has a limit, but the
        // write was done.
        Ok(_) => Value::Error("UNKNOWN The command was carried out, but its answer is too large".to_owned()),
        Err(reply) => otherwise(reply),
    })
}

/// Returns the two replies of a transaction of two commands. If it was not carried out, returns its single
/// reply as the error.
fn pair(reply: Reply) -> Result<(Reply, Reply), Reply> {
    match reply {
        Reply::Many(replies) => match <[Reply; 2]>::try_from(replies) {
            Ok([first, second]) => Ok((first, second)),
            Err(others) => Err(Reply::Many(others)),
        },
        reply => Err(reply),
    }
}

/// Plans commands that are applied together if the condition of every watched key holds. `answer` gets the
/// replies.
pub(super) fn together(
    watched: Vec<(Key, Condition)>,
    commands: Vec<Command>,
    answer: impl FnOnce(Reply) -> Value + Send + 'static,
) -> Plan {
    write_one(Command::Txn(Txn { watched, commands }), answer)
}
