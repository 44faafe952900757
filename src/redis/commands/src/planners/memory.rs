//! `MEMORY`: the size of a key and its value, and the memory of the node.

use bytes::Bytes;

use super::args::{
    PlanResult, arity_error, at_least, integer, is_keyword, key, read_metadata, syntax_error,
    unknown_subcommand,
};
use super::spec::{DataCommand, KeyPositions, NO_FLAGS, READ, Spec};
use crate::plan::{Context, KeyspaceOp, Plan};
use crate::protocol::Value;

pub(super) const COMMANDS: &[DataCommand] =
    &[Spec::new("server", "memory", -2, NO_FLAGS, KeyPositions::NONE)
        .docs("4.0.0", "O(1)", "Inspect memory usage.")
        .with_subcommands(&SUBCOMMANDS)
        .planned_by(memory)];

const SUBCOMMANDS: [Spec; 3] = [
    Spec::new("server", "memory|stats", 2, NO_FLAGS, KeyPositions::NONE)
        .docs("4.0.0", "O(1)", "Get the memory usage of this node.")
        .differs("Fields that do not apply are omitted. The keys are those of all databases in this node's replicas."),
    Spec::new("server", "memory|usage", -3, READ, KeyPositions::SECOND)
        .docs("4.0.0", "O(1)", "Get the memory usage of a key, in bytes.")
        .differs(
            "Counts only the bytes of the key and value. See `MEMORY STATS` for the node's total memory.",
        ),
    Spec::help("server", "memory|help", "4.0.0"),
];

const HELP: [&str; 5] = [
    "MEMORY <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "STATS",
    "    Return the memory usage of this node.",
    "USAGE <key> [SAMPLES <count>]",
    "    Return the size of <key> and its value, in bytes.",
];

fn memory(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([subcommand], rest) = at_least(args)?;
    match (subcommand, rest) {
        (arg, [name]) if is_keyword(arg, "usage") => usage(context, name),
        (arg, [name, option, count]) if is_keyword(arg, "usage") && is_keyword(option, "samples") => {
            integer(count)?;
            usage(context, name)
        }
        (arg, []) if is_keyword(arg, "usage") => Err(arity_error("memory|usage")),
        (arg, _) if is_keyword(arg, "usage") => Err(syntax_error()),
        (arg, []) if is_keyword(arg, "stats") => Ok(Plan::Keyspace(KeyspaceOp::MemoryStats)),
        (arg, _) if is_keyword(arg, "stats") => Err(arity_error("memory|stats")),
        (arg, []) if is_keyword(arg, "help") => {
            Ok(Plan::Immediate(Value::Array(HELP.into_iter().map(Value::Simple).collect())))
        }
        (arg, _) if is_keyword(arg, "help") => Err(arity_error("memory|help")),
        (other, _) => Err(unknown_subcommand("MEMORY", other)),
    }
}

fn usage(context: &Context, name: &Bytes) -> PlanResult {
    let name_len = name.len();
    Ok(read_metadata(key(context, name)?, move |_, entry, _| {
        entry.map_or(Value::Null, |entry| Value::count(name_len + entry.len as usize))
    }))
}
