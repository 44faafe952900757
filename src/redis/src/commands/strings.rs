//! `GET`, `MGET`, `STRLEN`, `GETRANGE` and `SUBSTR`: read values.

use bytes::Bytes;
use quorate_state::map::{IndexRange, ValuePart};

use super::args::{PlanResult, exactly, integer, is_collection, key, keys, read_one, read_value};
use super::spec::{DataCommand, KeyPositions, READ, READ_FAST, Spec};
use crate::plan::{Context, Plan, ReadReplyBuilder, ReadResult};
use crate::protocol::Value;

/// The commands of this file.
pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("string", "get", 2, READ_FAST, KeyPositions::ONE)
        .docs("1.0.0", "O(1)", "Get the value of a key.")
        .planned_by(get),
    Spec::new("string", "mget", -2, READ_FAST, KeyPositions::ALL)
        .docs("1.0.0", "O(N) for N keys", "Get the values of several keys.")
        .planned_by(mget),
    Spec::new("string", "strlen", 2, READ_FAST, KeyPositions::ONE)
        .docs("2.2.0", "O(1)", "Get the length of a string, in bytes.")
        .planned_by(strlen),
    Spec::new("string", "getrange", 4, READ, KeyPositions::ONE)
        .docs("2.4.0", "O(N) for N returned bytes", "Get a substring.")
        .planned_by(getrange),
    Spec::new("string", "substr", 4, READ, KeyPositions::ONE)
        .docs("1.0.0", "O(N) for N returned bytes", "Get a substring; the old name of GETRANGE.")
        .planned_by(getrange),
];

fn get(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name] = exactly(args)?;
    Ok(read_one(key(context, name)?, |entry| Value::bulk_or_null(entry.map(|entry| entry.value))))
}

fn mget(context: &Context, args: &[Bytes]) -> PlanResult {
    let builder = ReadReplyBuilder::new(|_, found| {
        // A collection is reported as nil.
        let string_entry = |found: ReadResult| found.entry.filter(|entry| !is_collection(entry));
        let values = found.into_iter().map(|found| string_entry(found).map(|entry| entry.value));
        Value::Array(values.map(Value::bulk_or_null).collect())
    });
    Ok(Plan::Read { keys: keys(context, args)?, part: ValuePart::Full, builder })
}

fn strlen(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name] = exactly(args)?;
    let plan =
        read_one(key(context, name)?, |entry| Value::count(entry.map_or(0, |entry| entry.len as usize)));
    Ok(plan.with_part(ValuePart::Metadata))
}

/// Plans `GETRANGE`, and `SUBSTR`, which was its name until Redis 2.0.
fn getrange(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name, start, end] = exactly(args)?;
    let ends = IndexRange { start: integer(start)?, end: integer(end)? };
    Ok(read_value(key(context, name)?, Value::text(""), Value::Bulk).with_part(ValuePart::Range(ends)))
}
