//! Executes simulated operations on hash fields. The real planners of the Redis commands translate each
//! operation to a read or a state machine command, so the simulator proposes what the RESP server would. A
//! planner also returns a builder, which makes the Redis reply from the result. The name `field-HASH.FIELD`
//! stands for a field of the hash `field-HASH`, and `Input::default()` is a read.

use bytes::Bytes;
use quorate_checker::hash_field::{self, FieldReply};
use quorate_checker::history::{Input, Outcome};
use quorate_commands::plan::{Applied, Context, Plan, ReadReplyBuilder, ReadResult, WriteReplyBuilder};
use quorate_commands::planners;
use quorate_commands::protocol::Value;
use quorate_node::{ReadOk, WriteOk};
use quorate_primitives::Few;
use quorate_primitives::key::DEFAULT_NAMESPACE;
use quorate_primitives::limits::VALUE_BYTES_CEILING;
use quorate_primitives::time::UnixTime;
use quorate_state::command::Command;
use quorate_state::map::ValuePart;

use crate::client::result::OperationResult;

/// The context for planning commands. Its wall clock can be 0, because all TTLs are relative.
const CONTEXT: Context = Context {
    namespace: DEFAULT_NAMESPACE,
    databases: 1,
    value_bytes_max: VALUE_BYTES_CEILING,
    wall_ms: UnixTime::ZERO,
    seed: 0,
    caller: 0,
};

fn plan(args: Vec<String>) -> Plan {
    let args: Vec<Bytes> = args.into_iter().map(Bytes::from).collect();
    let command = planners::find(&args[0]).expect("the command exists");
    command.plan(&CONTEXT, &args[1..]).expect("the arguments are valid")
}

fn plan_read_command(args: Vec<String>) -> (ValuePart, ReadReplyBuilder) {
    let Plan::Read { mut reads, builder } = plan(args) else { unreachable!("the command reads one key") };
    (reads.remove(0).1, builder)
}

/// Plans a read, or returns `None` if `name` is not a hash field.
pub(crate) fn plan_read(name: &str) -> Option<(ValuePart, ReadReplyBuilder)> {
    hash_field::command(name, &Input::default()).map(plan_read_command)
}

/// Plans `HPTTL`.
pub(crate) fn plan_ttl_read(hash: &str, field: &str) -> (ValuePart, ReadReplyBuilder) {
    plan_read_command(["HPTTL", hash, "FIELDS", "1", field].map(str::to_owned).to_vec())
}

/// Plans a write, or returns `None` if `name` is not a hash field.
pub(crate) fn plan_write(name: &str, input: &Input) -> Option<(Command, WriteReplyBuilder)> {
    let Plan::Write { mut commands, builder } = plan(hash_field::command(name, input)?) else {
        unreachable!("the command writes one key")
    };
    assert_eq!(commands.len(), 1, "a write to a field is one store command");
    Some((commands.pop()?, builder))
}

pub(crate) fn read_reply(builder: ReadReplyBuilder, found: ReadOk) -> Value {
    builder.build(&CONTEXT, &mut [ReadResult { entry: found.entry, time_ms: found.time_ms }])
}

pub(crate) fn read_result(builder: ReadReplyBuilder, found: ReadOk) -> OperationResult {
    let time_ms = found.time_ms;
    let age_ms = found.staleness_ms;
    OperationResult { age_ms, ..classify(&Input::default(), read_reply(builder, found), time_ms.as_ms()) }
}

pub(crate) fn write_result(input: &Input, builder: WriteReplyBuilder, written: WriteOk) -> OperationResult {
    let WriteOk { reply, time_ms, .. } = written;
    classify(input, builder.build(&CONTEXT, Few::from([Applied { reply, time_ms }])), time_ms.as_ms())
}

/// Converts a Redis reply about one field. Commands for several fields reply with an array, which is
/// unwrapped.
pub(crate) fn field_reply(reply: &Value) -> Option<FieldReply> {
    match reply {
        Value::Null => Some(FieldReply::Null),
        Value::Int(number) => Some(FieldReply::Integer(*number)),
        Value::Bulk(value) => Some(FieldReply::Text(String::from_utf8_lossy(value).into_owned())),
        Value::Array(replies) if replies.len() == 1 => field_reply(&replies[0]),
        _ => None,
    }
}

/// Converts a Redis reply to a result of the history. `time_ms` is a group time.
fn classify(input: &Input, reply: Value, time_ms: u64) -> OperationResult {
    if let Value::Error(error) = reply {
        return OperationResult::failed(error);
    }
    let output = field_reply(&reply).and_then(|reply| hash_field::output(input, reply));
    assert!(output.is_some(), "unexpected reply to {input:?} on a hash field: {reply:?}");
    OperationResult {
        outcome: Outcome::Ok,
        output,
        time_ms: Some(time_ms),
        ..OperationResult::failed(String::new())
    }
}
