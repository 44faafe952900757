//! `TTL`, `PTTL`, `EXPIRETIME`, `PEXPIRETIME` and `PERSIST`: read or remove a key's expiry.

use bytes::Bytes;
use quorate_state::command::{Command, Condition, Persist};
use quorate_state::map::{Entry, ValuePart};

use super::args::{PlanResult, exactly, key, read_part, unexpected_reply};
use super::atomic_plan::read_then;
use super::spec::{DataCommand, KeyPositions, READ_FAST, Spec, WRITE_FAST};
use crate::plan::Context;
use crate::protocol::Value;

pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("generic", "ttl", 2, READ_FAST, KeyPositions::ONE)
        .docs("1.0.0", "O(1)", "Get a key's time to live in seconds.")
        .planned_by(ttl),
    Spec::new("generic", "pttl", 2, READ_FAST, KeyPositions::ONE)
        .docs("2.6.0", "O(1)", "Get a key's time to live in milliseconds.")
        .planned_by(pttl),
    Spec::new("generic", "expiretime", 2, READ_FAST, KeyPositions::ONE)
        .docs("7.0.0", "O(1)", "Get a key's expiry as a Unix timestamp in seconds.")
        .planned_by(expiretime),
    Spec::new("generic", "pexpiretime", 2, READ_FAST, KeyPositions::ONE)
        .docs("7.0.0", "O(1)", "Get a key's expiry as a Unix timestamp in milliseconds.")
        .differs("May change if the key moves to another group, or if a wall clock is stepped.")
        .planned_by(pexpiretime),
    Spec::new("generic", "persist", 2, WRITE_FAST, KeyPositions::ONE)
        .docs("2.2.0", "O(1)", "Remove a key's expiry.")
        .differs("It counts as a change for WATCH even if the key has no expiry.")
        .planned_by(persist),
];

/// Redis's reply for a key that does not exist.
const ABSENT: i64 = -2;
/// Redis's reply for a key without an expiry time.
const NEVER: i64 = -1;

fn ttl(context: &Context, args: &[Bytes]) -> PlanResult {
    plan_expiry_time(context, args, TimeOrigin::Now, seconds)
}

fn pttl(context: &Context, args: &[Bytes]) -> PlanResult {
    plan_expiry_time(context, args, TimeOrigin::Now, |ms| ms)
}

fn expiretime(context: &Context, args: &[Bytes]) -> PlanResult {
    plan_expiry_time(context, args, TimeOrigin::UnixEpoch, seconds)
}

fn pexpiretime(context: &Context, args: &[Bytes]) -> PlanResult {
    plan_expiry_time(context, args, TimeOrigin::UnixEpoch, |ms| ms)
}

/// The moment from which a reply counts the time until a key or field expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TimeOrigin {
    Now,
    UnixEpoch,
}

/// Plans a command that returns a key's expiry time. `in_unit` converts milliseconds to the unit of
/// the reply.
fn plan_expiry_time(
    context: &Context,
    args: &[Bytes],
    origin: TimeOrigin,
    in_unit: fn(u64) -> u64,
) -> PlanResult {
    let [name] = exactly(args)?;
    let part = if origin == TimeOrigin::Now { ValuePart::Metadata } else { ValuePart::UnixTime };
    Ok(read_part(key(context, name)?, part, move |_, entry, time_ms| {
        let Some(entry) = entry else { return Value::Int(ABSENT) };
        let Some(expiry_time) = entry.expiry_time else { return Value::Int(NEVER) };

        // `expiry_time` and `time_ms`, the time of the read, are in group time. Reading `ValuePart::UnixTime`
        // also gives the offset from that clock to Unix time.
        let ms = match origin {
            TimeOrigin::Now => Some(expiry_time.ms_since(time_ms)),
            TimeOrigin::UnixEpoch => {
                entry.unix_offset_ms().map(|offset_ms| expiry_time.to_unix(offset_ms).as_ms())
            }
        };
        ms.map_or_else(unexpected_reply, |ms| Value::Int(i64::try_from(in_unit(ms)).unwrap_or(i64::MAX)))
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
    let had_expiry_time = |before: Option<Entry>| before.is_some_and(|entry| entry.expiry_time.is_some());
    let to_reply = move |before, _| Value::flag(had_expiry_time(before));
    Ok(read_then(key, ValuePart::Metadata, Condition::None, persist, to_reply))
}
