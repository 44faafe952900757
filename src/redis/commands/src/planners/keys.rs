//! `DEL`, `UNLINK`, `EXISTS`, `TOUCH`, `TYPE`, `RENAME`, `RENAMENX`, `MOVE` and `COPY`: commands for keys of
//! any type.

use bytes::Bytes;
use quorate_primitives::Few;
use quorate_primitives::key::NamespaceId;
use quorate_state::command::{Command, Condition, Content, Copy, Delete, Rejection, Rename, Reply};
use quorate_state::map::{Entry, ValuePart};

use super::args::{
    PlanResult, at_least, exactly, fallback_reply, is_keyword, key, read_keys, read_metadata, small_integer,
    storable_keys, syntax_error, write_one,
};
use super::spec::{DataCommand, GROW, KeyPositions, Property, READ_FAST, Spec, WRITE, WRITE_FAST};
use crate::plan::{Applied, Context, Plan, ReadReplyBuilder, WriteReplyBuilder};
use crate::protocol::Value;

pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("generic", "del", -2, WRITE, KeyPositions::ALL)
        .docs("1.0.0", "O(N) for N keys", "Delete keys.")
        .differs("Atomic up to 100,000 keys and 32 MiB of key names. More are deleted in parts.")
        .planned_by(del),
    Spec::new("generic", "unlink", -2, WRITE_FAST, KeyPositions::ALL)
        .docs("4.0.0", "O(N) for N keys", "Delete keys.")
        .differs("The same as DEL.")
        .planned_by(del),
    Spec::new("generic", "exists", -2, READ_FAST, KeyPositions::ALL)
        .docs("1.0.0", "O(N) for N keys", "Count how many of the keys exist.")
        .planned_by(exists),
    Spec::new("generic", "touch", -2, READ_FAST, KeyPositions::ALL)
        .docs("3.2.1", "O(N) for N keys", "Record an access to the keys, and count how many exist.")
        .planned_by(touch),
    Spec::new("generic", "type", 2, READ_FAST, KeyPositions::ONE)
        .docs("1.0.0", "O(1)", "Get the type of a key.")
        .planned_by(key_type),
    Spec::new("generic", "rename", 3, WRITE, KeyPositions::TWO)
        .docs("1.0.0", "O(1)", "Rename a key.")
        .planned_by(|context, args| rename_with(context, args, false)),
    Spec::new("generic", "renamenx", 3, WRITE_FAST, KeyPositions::TWO)
        .docs("1.0.0", "O(1)", "Rename a key if the new name does not exist.")
        .planned_by(|context, args| rename_with(context, args, true)),
    Spec::new("generic", "move", 3, WRITE_FAST, KeyPositions::ONE)
        .with(&[Property::WritesOtherDatabase])
        .docs("1.0.0", "O(1)", "Move a key to another database.")
        .planned_by(move_to),
    Spec::new("generic", "copy", -3, GROW, KeyPositions::TWO)
        .with(&[Property::WritesOtherDatabase])
        .docs("6.2.0", "O(1)", "Copy the value of a key to another key.")
        .planned_by(copy),
];

/// Plans `DEL` and `UNLINK`, which are identical here. Each key is a separate command of the state machine.
pub(super) fn del(context: &Context, args: &[Bytes]) -> PlanResult {
    let delete = |key| Command::Delete(Delete { key, condition: Condition::None });
    let commands: Few<Command> = storable_keys(context, args).into_iter().map(delete).collect();
    if commands.is_empty() {
        return Ok(Plan::Immediate(Value::Int(0)));
    }
    Ok(Plan::Write { commands, builder: WriteReplyBuilder::new(|_, applied| deleted(applied)) })
}

fn deleted(applied: Few<Applied>) -> Value {
    let mut count = 0;
    for Applied { reply, .. } in applied {
        match reply {
            Reply::Deleted { deleted, .. } => count += usize::from(deleted),
            reply => return fallback_reply(reply),
        }
    }
    Value::count(count)
}

/// Plans `TOUCH`. A read of the metadata alone does not count as an access to the key. `TOUCH` therefore
/// requests the value, but with a size limit of 0 bytes, so that none is transferred.
fn touch(context: &Context, args: &[Bytes]) -> PlanResult {
    Ok(exists(context, args)?.with_part(ValuePart::UpTo(0)))
}

fn exists(context: &Context, args: &[Bytes]) -> PlanResult {
    let builder = ReadReplyBuilder::new(|_, found| {
        Value::count(found.iter().filter(|found| found.entry.is_some()).count())
    });
    Ok(read_keys(context, args, ValuePart::Metadata, builder))
}

fn key_type(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name] = exactly(args)?;
    Ok(read_metadata(key(context, name)?, |_, entry, _| Value::Simple(type_of(entry.as_ref()))))
}

/// Returns the Redis type name of an entry.
pub fn type_of(entry: Option<&Entry>) -> &'static str {
    match entry.map(|entry| &entry.content) {
        None => "none",
        Some(Content::Collection(collection)) => collection.kind().name(),
        Some(_) => "string",
    }
}

fn rename_with(context: &Context, args: &[Bytes], if_absent: bool) -> PlanResult {
    let [from, to] = exactly(args)?;
    let from = key(context, from)?;
    let to = key(context, to)?;
    Ok(write_one(Command::Rename(Rename { from, to, if_absent }), move |reply| match reply {
        Reply::Written(_) if if_absent => Value::Int(1),
        Reply::Written(_) => Value::OK,
        Reply::Rejected(Rejection::ConditionNotMet) => Value::Int(0),
        reply => fallback_reply(reply),
    }))
}

/// Plans `MOVE`. A key has the same slot in every database, so only one group is involved.
fn move_to(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name, target] = exactly(args)?;
    let target = Context { namespace: database(context, target)?, ..*context };
    if target.namespace == context.namespace {
        return Err(Value::err("source and destination objects are the same"));
    }
    let from = key(context, name)?;
    let to = key(&target, name)?;
    Ok(write_one(Command::Rename(Rename { from, to, if_absent: true }), written_flag))
}

fn copy(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([from, to], mut options) = at_least(args)?;
    let mut replace = false;
    let mut target = *context;
    loop {
        options = match options {
            [] => break,
            [arg, rest @ ..] if is_keyword(arg, "replace") => {
                replace = true;
                rest
            }
            [arg, database, rest @ ..] if is_keyword(arg, "db") => {
                target.namespace = self::database(context, database)?;
                rest
            }
            _ => return Err(syntax_error()),
        };
    }
    if from == to && target.namespace == context.namespace {
        return Err(Value::err("source and destination objects are the same"));
    }
    let from = key(context, from)?;
    let to = key(&target, to)?;
    Ok(write_one(Command::Copy(Copy { from, to, replace }), written_flag))
}

fn written_flag(reply: Reply) -> Value {
    match reply {
        Reply::Written(_) => Value::Int(1),
        Reply::Rejected(Rejection::Missing | Rejection::ConditionNotMet) => Value::Int(0),
        reply => fallback_reply(reply),
    }
}

/// Parses a database number. Each Redis database is the namespace with that id.
fn database(context: &Context, arg: &[u8]) -> Result<NamespaceId, Value> {
    let number = NamespaceId::try_from(small_integer(arg)?).ok().filter(|number| *number < context.databases);
    number.ok_or_else(|| Value::err("DB index is out of range"))
}
