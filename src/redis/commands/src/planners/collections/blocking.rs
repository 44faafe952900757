//! Planners for blocking commands such as `BLPOP`. A plan makes a single attempt without blocking. If it
//! finds nothing, the connection waits and tries again. Inside `MULTI` and scripts, these commands never
//! block.

use std::time::Duration;

use bytes::Bytes;
use quorate_state::collection::parse_double;

use super::super::args::{PlanResult, syntax_error};
use super::super::spec::{DataCommand, KeyPositions, Spec};
use super::{move_element, streams};
use crate::plan::{Context, Planner};
use crate::protocol::Value;

const BLOCKING: &str = "blocking";
const FLAGS: &[&str] = &["write", BLOCKING];
const ALL_BUT_LAST: KeyPositions = KeyPositions { first: 1, last: -2, step: 1 };

pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("list", "blpop", -3, FLAGS, ALL_BUT_LAST)
        .docs(
            "2.0.0",
            "O(N) for N lists",
            "Pop the first element of the first non-empty list, blocking until one is available.",
        )
        .planned_by(|context, args| pop(context, args, "lpop")),
    Spec::new("list", "brpop", -3, FLAGS, ALL_BUT_LAST)
        .docs(
            "2.0.0",
            "O(N) for N lists",
            "Pop the last element of the first non-empty list, blocking until one is available.",
        )
        .planned_by(|context, args| pop(context, args, "rpop")),
    Spec::new("sorted-set", "bzpopmin", -3, FLAGS, ALL_BUT_LAST)
        .docs(
            "5.0.0",
            "O(log N)",
            "Pop the lowest-scored member of the first non-empty sorted set, blocking until one is \
             available.",
        )
        .planned_by(|context, args| pop(context, args, "zpopmin")),
    Spec::new("sorted-set", "bzpopmax", -3, FLAGS, ALL_BUT_LAST)
        .docs(
            "5.0.0",
            "O(log N)",
            "Pop the highest-scored member of the first non-empty sorted set, blocking until one is \
             available.",
        )
        .planned_by(|context, args| pop(context, args, "zpopmax")),
    Spec::new("list", "blmove", 6, FLAGS, KeyPositions::TWO)
        .docs("6.2.0", "O(1)", "Move an element from one list to another, blocking until one is available.")
        .planned_by(|context, args| with_timeout_last(context, args, move_element::lmove)),
    Spec::new("list", "brpoplpush", 4, FLAGS, KeyPositions::TWO)
        .docs(
            "2.2.0",
            "O(1)",
            "Move the last element of a list to the head of another, blocking until one is available.",
        )
        .planned_by(|context, args| with_timeout_last(context, args, move_element::rpoplpush)),
    Spec::new("list", "blmpop", -5, FLAGS, KeyPositions::NUMKEYS_SECOND)
        .docs(
            "7.0.0",
            "O(N + M) for N lists and M elements",
            "Pop elements from the first non-empty list, blocking until one is available.",
        )
        .planned_by(|context, args| with_timeout_first(context, args, move_element::lmpop)),
    Spec::new("sorted-set", "bzmpop", -5, FLAGS, KeyPositions::NUMKEYS_SECOND)
        .docs(
            "7.0.0",
            "O(N + M log M) for N sets and M members",
            "Pop members from the first non-empty sorted set, blocking until one is available.",
        )
        .planned_by(|context, args| with_timeout_first(context, args, move_element::zmpop)),
];

/// Returns the timeout of a blocking command, or `None` if it does not block. Zero means no timeout.
pub fn block_timeout(spec: &Spec, args: &[Bytes]) -> Option<Duration> {
    // The key positions identify the command's syntax: `XREAD` and `XREADGROUP` have a `BLOCK` option,
    // `BLMPOP` and `BZMPOP` have the timeout first, and the others have it last.
    match spec.keys {
        _ if !spec.flags.contains(&BLOCKING) => None,
        KeyPositions::STREAMS | KeyPositions::STREAMS_OF_GROUP => streams::block_timeout(args),
        KeyPositions::NUMKEYS_SECOND => parse_timeout(args.first()?).ok(),
        _ => parse_timeout(args.last()?).ok(),
    }
}

/// Returns the error for a blocking command in a script, or `None` if a script may call the command.
pub fn script_rejection(spec: &Spec, name: &[u8], args: &[Bytes]) -> Option<Value> {
    match spec.keys {
        _ if !spec.flags.contains(&BLOCKING) => None,
        KeyPositions::STREAMS | KeyPositions::STREAMS_OF_GROUP => {
            streams::has_block_option(spec, args).then(|| {
                let name = String::from_utf8_lossy(name);
                Value::err(format_args!("{name} command is not allowed with BLOCK option from scripts"))
            })
        }
        // Redis 7.0 allows BLMPOP and BZMPOP, which do not wait in a script.
        KeyPositions::NUMKEYS_SECOND => None,
        _ => Some(Value::err("This Redis command is not allowed from script")),
    }
}

fn parse_timeout(timeout: &[u8]) -> Result<Duration, Value> {
    let invalid = || Value::err("timeout is not a float or out of range");
    let seconds = parse_double(timeout).ok_or_else(invalid)?;
    if seconds < 0.0 {
        return Err(Value::err("timeout is negative"));
    }
    Duration::try_from_secs_f64(seconds).map_err(|_| invalid())
}

fn with_timeout_last(context: &Context, args: &[Bytes], planner: Planner) -> PlanResult {
    let (timeout, rest) = args.split_last().ok_or_else(syntax_error)?;
    let plan = planner(context, rest)?;
    parse_timeout(timeout).map(|_| plan)
}

fn with_timeout_first(context: &Context, args: &[Bytes], planner: Planner) -> PlanResult {
    let (timeout, rest) = args.split_first().ok_or_else(syntax_error)?;
    let plan = planner(context, rest)?;
    parse_timeout(timeout).map(|_| plan)
}

/// Plans a command that pops one element from the first non-empty key and replies with the key and the
/// element.
fn pop(context: &Context, args: &[Bytes], command: &str) -> PlanResult {
    let (timeout, keys) = args.split_last().ok_or_else(syntax_error)?;
    parse_timeout(timeout)?;
    move_element::pop_first_non_empty(context, keys, command, &[], |key, element| match element {
        element @ Value::Bulk(_) => Value::Array(vec![Value::Bulk(key), element]),
        Value::Array(mut member) if !member.is_empty() => {
            member.insert(0, Value::Bulk(key));
            Value::Array(member)
        }
        failed @ Value::Error(_) => failed,
        _ => Value::NullArray,
    })
}
