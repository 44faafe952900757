//! `MEMORY USAGE`: how much a key takes.

use bytes::Bytes;

use crate::plan::{Context, Plan};
use crate::protocol::Value;
use super::args::{Planned, at_least, integer, is, key, read_head, syntax, wrong_number};
use super::spec::{DataCommand, KeyPositions, NO_FLAGS, READ, Spec};

/// The commands of this file.
pub(super) const COMMANDS: &[DataCommand] =
    &[Spec::new("server", "memory", -2, NO_FLAGS, KeyPositions::NONE)
        .docs("4.0.0", "O(1)", "What keys take.")
        .with(&SUBCOMMANDS)
        .planned_by(memory)];

const SUBCOMMANDS: [Spec; 2] = [
    Spec::new("server", "memory|usage", -3, READ, KeyPositions::SECOND)
        .docs("4.0.0", "O(1)", "The bytes that a key takes.")
        .differs("The bytes of key and value. `GET /metrics` has the memory of the whole node."),
    Spec::new("server", "memory|help", 2, NO_FLAGS, KeyPositions::NONE).docs(
        "4.0.0",
        "O(1)",
        "The subcommands.",
    ),
];

const HELP: [&str; 3] = [
    "MEMORY <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "USAGE <key> [SAMPLES <count>]",
    "    Return the bytes of <key> and its value.",
];

fn memory(context: &Context, args: &[Bytes]) -> Planned {
    let ([subcommand], rest) = at_least(args)?;
    match (subcommand, rest) {
        (word, [name]) if is(word, "usage") => usage(context, name),
        (word, [name, option, count]) if is(word, "usage") && is(option, "samples") => {
            integer(count)?;
            usage(context, name)
        }
        (word, []) if is(word, "usage") => Err(wrong_number("memory|usage")),
        (word, _) if is(word, "usage") => Err(syntax()),
        (word, []) if is(word, "help") => {
            Ok(Plan::Now(Value::Array(HELP.into_iter().map(Value::Simple).collect())))
        }
        (word, _) if is(word, "help") => Err(wrong_number("memory|help")),
        (other, _) => {
            let other = String::from_utf8_lossy(other);
            Err(Value::err(format_args!("unknown subcommand '{other}'. Try MEMORY HELP.")))
        }
    }
}

fn usage(context: &Context, name: &Bytes) -> Planned {
    let name_len = name.len();
    Ok(read_head(key(context, name)?, move |_, entry, _| {
        entry.map_or(Value::Null, |entry| Value::count(name_len + entry.len as usize))
    }))
}
