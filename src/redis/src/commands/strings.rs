//! `GET`, `MGET`, `STRLEN`, `GETRANGE` and `SUBSTR`: read values.

use bytes::Bytes;
use quorate_state::map::{Ends, ValuePart};

use crate::plan::{Context, Found, Plan, ReadShape};
use crate::protocol::Value;
use super::args::{Planned, exactly, integer, is_collection, key, keys, read_one, read_value};
use super::spec::{DataCommand, KeyPositions, READ, READ_FAST, Spec};

/// The commands of this file.
pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("string", "get", 2, READ_FAST, KeyPositions::ONE)
        .docs("1.0.0", "O(1)", "The value of a key.")
        .planned_by(get),
    Spec::new("string", "mget", -2, READ_FAST, KeyPositions::ALL)
        .docs("1.0.0", "O(N) for N keys", "The values of keys.")
        .planned_by(mget),
    Spec::new("string", "strlen", 2, READ_FAST, KeyPositions::ONE)
        .docs("2.2.0", "O(1)", "How long a value is, in bytes.")
        .planned_by(strlen),
    Spec::new("string", "getrange", 4, READ, KeyPositions::ONE)
        .docs("2.4.0", "O(N) for N bytes answered", "A part of a value.")
        .planned_by(getrange),
    Spec::new("string", "substr", 4, READ, KeyPositions::ONE)
        .docs("1.0.0", "O(N) for N bytes answered", "A part of a value; the old name of GETRANGE.")
        .planned_by(getrange),
];

fn get(context: &Context, args: &[Bytes]) -> Planned {
    let [name] = exactly(args)?;
    Ok(read_one(key(context, name)?, |entry| Value::bulk_or_null(entry.map(|entry| entry.value))))
}

fn mget(context: &Context, args: &[Bytes]) -> Planned {
    let shape = ReadShape::new(|_, found| {
        // A collection counts as no value.
        let plain = |found: Found| found.entry.filter(|entry| !is_collection(entry));
        let values = found.into_iter().map(|found| plain(found).map(|entry| entry.value));
        Value::Array(values.map(Value::bulk_or_null).collect())
    });
    Ok(Plan::Read { keys: keys(context, args)?, part: ValuePart::Whole, shape })
}

fn strlen(context: &Context, args: &[Bytes]) -> Planned {
    let [name] = exactly(args)?;
    let plan =
        read_one(key(context, name)?, |entry| Value::count(entry.map_or(0, |entry| entry.len as usize)));
    Ok(plan.with(ValuePart::Head))
}

/// Plans `GETRANGE`, and `SUBSTR`, which was its name until Redis 2.0.
fn getrange(context: &Context, args: &[Bytes]) -> Planned {
    let [name, start, end] = exactly(args)?;
    let ends = Ends { start: integer(start)?, end: integer(end)? };
    Ok(read_value(key(context, name)?, Value::text(""), Value::Bulk).with(ValuePart::Between(ends)))
}
