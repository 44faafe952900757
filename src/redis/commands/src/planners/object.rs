//! `OBJECT`: inspects how a value is stored. Quorate has one internal encoding per type, so `OBJECT ENCODING`
//! reports the one that Redis would choose if the value were written in a single command.

use bytes::Bytes;
use quorate_primitives::integer::parse_integer;
use quorate_primitives::key::Key;
use quorate_state::command::Content;
use quorate_state::map::{Entry, ValuePart};

use super::args::{PlanResult, arity_error, at_least, is_keyword, key, read_part, unknown_subcommand};
use super::spec::{DataCommand, KeyPositions, NO_FLAGS, READ, Spec};
use crate::plan::{AccessStatistic, Context, KeyspaceOp, Plan};
use crate::protocol::Value;

pub(super) const COMMANDS: &[DataCommand] =
    &[Spec::new("generic", "object", -2, NO_FLAGS, KeyPositions::NONE)
        .docs("2.2.3", "O(1)", "Inspect how a value is stored.")
        .with_subcommands(&SUBCOMMANDS)
        .planned_by(object)];

const SUBCOMMANDS: [Spec; 5] = [
    Spec::new("generic", "object|encoding", 3, READ, KeyPositions::SECOND)
        .docs("2.2.3", "O(1)", "Get the encoding of a value.")
        .differs(
            "Reports the encoding that Redis would choose if the value were written in a single command. \
             Field TTLs are ignored, so it is never `listpackex`.",
        ),
    Spec::new("generic", "object|refcount", 3, READ, KeyPositions::SECOND)
        .docs("2.2.3", "O(1)", "Get the reference count of a value.")
        .differs("Always 1."),
    Spec::new("generic", "object|idletime", 3, READ, KeyPositions::SECOND)
        .docs("2.2.3", "O(1)", "Get the time since a key was last accessed.")
        .differs("Works under every eviction policy. Each node remembers the reads of 65,536 keys; other keys count as idle since their last write."),
    Spec::new("generic", "object|freq", 3, READ, KeyPositions::SECOND)
        .docs("4.0.0", "O(1)", "Get the access frequency of a key.")
        .differs("Works under every eviction policy. Returns the number of reads and writes, halved every minute, instead of a logarithmic counter."),
    Spec::help("generic", "object|help", "6.2.0"),
];

/// The longest string for which Redis uses the `embstr` encoding, in bytes.
const EMBEDDED_BYTES_MAX: usize = 44;

const HELP: [&str; 9] = [
    "OBJECT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "ENCODING <key>",
    "    Return the encoding Redis would choose for the value of <key>.",
    "FREQ <key>",
    "    Return the number of reads and writes of <key>, halved every minute.",
    "IDLETIME <key>",
    "    Return the seconds since <key> was last read or written.",
    "REFCOUNT <key>",
    "    Return 1.",
];

fn object(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([subcommand], rest) = at_least(args)?;
    let one_key = |name| match rest {
        [of] => key(context, of),
        _ => Err(arity_error(name)),
    };
    match subcommand {
        arg if is_keyword(arg, "encoding") => {
            Ok(of_value(one_key("object|encoding")?, |value| Value::text(encoding(value))))
        }
        arg if is_keyword(arg, "refcount") => Ok(of_value(one_key("object|refcount")?, |_| Value::Int(1))),
        arg if is_keyword(arg, "idletime") => {
            Ok(Plan::Keyspace(KeyspaceOp::Accesses(one_key("object|idletime")?, AccessStatistic::IdleTime)))
        }
        arg if is_keyword(arg, "freq") => {
            Ok(Plan::Keyspace(KeyspaceOp::Accesses(one_key("object|freq")?, AccessStatistic::Frequency)))
        }
        arg if is_keyword(arg, "help") && rest.is_empty() => Ok(Plan::Immediate(help())),
        arg if is_keyword(arg, "help") => Err(arity_error("object|help")),
        other => Err(unknown_subcommand("OBJECT", other)),
    }
}

fn of_value(key: Key, to_value: fn(&Entry) -> Value) -> Plan {
    read_part(key, ValuePart::Full, move |_, entry, _| entry.map_or(Value::Null, |entry| to_value(&entry)))
}

fn encoding(entry: &Entry) -> &'static str {
    if let Content::Collection(collection) = &entry.content {
        return collection.encoding();
    }
    match &entry.value[..] {
        number if parse_integer(number).is_some() => "int",
        short if short.len() <= EMBEDDED_BYTES_MAX => "embstr",
        _ => "raw",
    }
}

fn help() -> Value {
    Value::Array(HELP.into_iter().map(Value::Simple).collect())
}
