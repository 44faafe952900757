//! Commands that wait until there is something to take. What they do then is planned here; the connection waits
//! (`resp/blocked.rs`). Within `MULTI` and scripts nobody waits.

use std::time::Duration;

use bytes::Bytes;
use quorate_state::collection::parse_double;

use crate::plan::{Context, Planner};
use crate::protocol::Value;
use super::super::args::{Planned, syntax};
use super::super::spec::{DataCommand, KeyPositions, Spec};
use super::{move_element, streams};

/// The flag of commands that wait.
const BLOCKING: &str = "blocking";
const FLAGS: &[&str] = &["write", BLOCKING];
const ALL_BUT_LAST: KeyPositions = KeyPositions { first: 1, last: -2, step: 1 };

/// The commands of this file.
pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("list", "blpop", -3, FLAGS, ALL_BUT_LAST)
        .docs("2.0.0", "O(N) for N lists", "Take the first element of the first list that has any, or wait.")
        .planned_by(|context, args| pop(context, args, "lpop")),
    Spec::new("list", "brpop", -3, FLAGS, ALL_BUT_LAST)
        .docs("2.0.0", "O(N) for N lists", "Take the last element of the first list that has any, or wait.")
        .planned_by(|context, args| pop(context, args, "rpop")),
    Spec::new("sorted-set", "bzpopmin", -3, FLAGS, ALL_BUT_LAST)
        .docs(
            "5.0.0",
            "O(log N)",
            "Take the member with the lowest score of the first sorted set that has any, or wait.",
        )
        .planned_by(|context, args| pop(context, args, "zpopmin")),
    Spec::new("sorted-set", "bzpopmax", -3, FLAGS, ALL_BUT_LAST)
        .docs(
            "5.0.0",
            "O(log N)",
            "Take the member with the highest score of the first sorted set that has any, or wait.",
        )
        .planned_by(|context, args| pop(context, args, "zpopmax")),
    Spec::new("list", "blmove", 6, FLAGS, KeyPositions::TWO)
        .docs("6.2.0", "O(1)", "Move an element from one list to another, or wait for one.")
        .planned_by(|context, args| last_is_time(context, args, move_element::lmove)),
    Spec::new("list", "brpoplpush", 4, FLAGS, KeyPositions::TWO)
        .docs("2.2.0", "O(1)", "Move the last element of one list to the front of another, or wait for one.")
        .planned_by(|context, args| last_is_time(context, args, move_element::rpoplpush)),
    Spec::new("list", "blmpop", -5, FLAGS, KeyPositions::COUNTED)
        .docs(
            "7.0.0",
            "O(N + M) for N lists and M elements",
            "Take elements from the first list that has any, or wait.",
        )
        .planned_by(|context, args| first_is_time(context, args, move_element::lmpop)),
    Spec::new("sorted-set", "bzmpop", -5, FLAGS, KeyPositions::COUNTED)
        .docs(
            "7.0.0",
            "O(N + M log M) for N sets and M members",
            "Take members from the first sorted set that has any, or wait.",
        )
        .planned_by(|context, args| first_is_time(context, args, move_element::zmpop)),
];

/// Returns how long a command waits, if it does. Zero stands for ever.
pub fn time_to_wait(spec: &Spec, args: &[Bytes]) -> Option<Duration> {
    match spec.keys {
        _ if !spec.flags.contains(&BLOCKING) => None,
        KeyPositions::STREAMS | KeyPositions::STREAMS_OF_GROUP => streams::time_to_wait(args),
        KeyPositions::COUNTED => duration(args.first()?).ok(),
        _ => duration(args.last()?).ok(),
    }
}

/// Returns the error for a blocking command in a script, or `None` if a script may call the command.
pub fn refusal_in_script(spec: &Spec, name: &[u8], args: &[Bytes]) -> Option<Value> {
    match spec.keys {
        _ if !spec.flags.contains(&BLOCKING) => None,
        KeyPositions::STREAMS | KeyPositions::STREAMS_OF_GROUP => {
            streams::has_block_option(spec, args).then(|| {
                let name = String::from_utf8_lossy(name);
                Value::err(format_args!("{name} command is not allowed with BLOCK option from scripts"))
            })
        }
        // Redis 7.0 allows BLMPOP and BZMPOP, which do not wait in a script.
        KeyPositions::COUNTED => None,
        _ => Some(Value::err("This Redis command is not allowed from script")),
    }
}

fn duration(time: &[u8]) -> Result<Duration, Value> {
    let wrong = || Value::err("timeout is not a float or out of range");
    let seconds = parse_double(time).ok_or_else(wrong)?;
    if seconds < 0.0 {
        return Err(Value::err("timeout is negative"));
    }
    Duration::try_from_secs_f64(seconds).map_err(|_| wrong())
}

fn last_is_time(context: &Context, args: &[Bytes], planner: Planner) -> Planned {
    let (time, rest) = args.split_last().ok_or_else(syntax)?;
    let plan = planner(context, rest)?;
    duration(time).map(|_| plan)
}

fn first_is_time(context: &Context, args: &[Bytes], planner: Planner) -> Planned {
    let (time, rest) = args.split_first().ok_or_else(syntax)?;
    let plan = planner(context, rest)?;
    duration(time).map(|_| plan)
}

/// Plans a command that takes one part from the first key that has any, and answers with the key and the part.
fn pop(context: &Context, args: &[Bytes], command: &str) -> Planned {
    let (time, keys) = args.split_last().ok_or_else(syntax)?;
    duration(time)?;
    move_element::take_first(context, keys, (command, &[]), |key, part| match part {
        part @ Value::Bulk(_) => Value::Array(vec![Value::Bulk(key), part]),
        Value::Array(mut member) if !member.is_empty() => {
            member.insert(0, Value::Bulk(key));
            Value::Array(member)
        }
        failed @ Value::Error(_) => failed,
        _ => Value::NullArray,
    })
}
