//! `TTL`, `PTTL`, `EXPIRETIME`, `PEXPIRETIME` and `PERSIST`: read or remove a key's expiry.

use bytes::Bytes;
use quorate_state::command::{Command, Condition, Persist};
use quorate_state::map::{Entry, ValuePart};

use super::args::{PlanResult, exactly, key, read_metadata};
use super::atomic_plan::read_then;
use super::spec::{DataCommand, KeyPositions, READ_FAST, Spec, WRITE_FAST};
use crate::plan::Context;
use crate::protocol::Value;

pub(super) const COMMANDS: &[DataCommand] = &[
Spec::new("generic", "ttl", 2, READ_FAST, KeyPositions::ONE).docs("1.0.0", "O(1)", "Get a key's time to live in seconds.").planned_by(ttl),
Spec::new("generic", "pttl", 2, READ_FAST, KeyPositions::ONE).docs("2.6.0", "O(1)", "Get a key's time to live in milliseconds.").planned_by(pttl),
Spec::new("generic", "expiretime", 2, READ_FAST, KeyPositions::ONE).docs("7.0.0", "O(1)", "Get a key's expiry as a Unix timestamp in seconds.").differs("Computed from the remaining TTL and the wall clock of the replying node.").planned_by(expiretime),
Spec::new("generic", "pexpiretime", 2, READ_FAST, KeyPositions::ONE).docs("7.0.0", "O(1)", "Get a key's expiry as a Unix timestamp in milliseconds.").differs("Computed from the remaining TTL and the wall clock of the replying node, so two calls may differ by a few milliseconds.").planned_by(pexpiretime),
Spec::new("generic", "persist", 2, WRITE_FAST, KeyPositions::ONE).docs("2.2.0", "O(1)", "Remove a key's expiry.").differs("It counts as a change for WATCH even if the key has no expiry.").planned_by(persist),
];

const ABSENT: i64 = -2;
const NEVER: i64 = -1;

fn ttl(context: &Context, args: &[Bytes]) -> PlanResult {
    plan_ttl(context, args, |_, remaining_ms| seconds(remaining_ms))
}

fn pttl(context: &Context, args: &[Bytes]) -> PlanResult {
    plan_ttl(context, args, |_, remaining_ms| remaining_ms)
}

fn expiretime(context: &Context, args: &[Bytes]) -> PlanResult {
    plan_ttl(context, args, |context, remaining_ms| seconds(context.wall_ms.saturating_add(remaining_ms)))
}

fn pexpiretime(context: &Context, args: &[Bytes]) -> PlanResult {
    plan_ttl(context, args, |context, remaining_ms| context.wall_ms.saturating_add(remaining_ms))
}

/// Plans a command whose reply is computed from a key's remaining TTL in milliseconds.
fn plan_ttl(context: &Context, args: &[Bytes], in_unit: fn(&Context, u64) -> u64) -> PlanResult {
    let [name] = exactly(args)?;
    Ok(read_metadata(key(context, name)?, move |context, entry, time_ms| {
        Value::Int(match entry.map(|entry| entry.deadline) {
            None => ABSENT,
            Some(None) => NEVER,
            Some(Some(deadline)) => {
                let time = in_unit(context, deadline.saturating_sub(time_ms));
                i64::try_from(time).unwrap_or(i64::MAX)
            }
        })
    }))
}

/// Converts milliseconds to seconds, rounded as in Redis.
fn seconds(ms: u64) -> u64 {
    ms.saturating_add(500) / 1000
}

fn persist(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name] = exactly(args)?;
    let key = key(context, name)?;
    let persist = Command::Persist(Persist { key: key.clone(), condition: Condition::None });
    let had_deadline = |before: Option<Entry>| before.is_some_and(|entry| entry.deadline.is_some());
    let to_reply = move |before, _| Value::flag(had_deadline(before));
    Ok(read_then(key, ValuePart::Metadata, Condition::None, persist, to_reply))
}
