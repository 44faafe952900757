//! `LOCK.ACQUIRE` and `LOCK.RELEASE`: locks with fencing tokens, like `/v1/locks` over HTTP. A fencing
//! token is a number that grows with each new holder, so that a resource can refuse an earlier one.
//!
//! The command specs declare the lock's name as the key, so that cluster clients can route the commands.
//! The lock is really stored under its name with a prefix, and permissions are checked for that prefixed
//! key.

use std::time::Duration;

use bytes::Bytes;
use quorate_primitives::key::Key;
use quorate_primitives::limits::{LOCK_OWNER_BYTES_MAX, TTL_MS_MAX};
use quorate_state::command::{AcquireLock, Command, LockValue, ReleaseLock, Reply, Written};

use super::args::{
    PlanResult, at_least, exactly, fallback_reply, integer_in, is_keyword, syntax_error, write_one,
};
use super::spec::{DataCommand, GROW_FAST, KeyPositions, Property, Spec, WRITE_FAST};
use crate::limits::WAIT_MS_MAX;
use crate::plan::{Context, Plan, WaitPlan};
use crate::protocol::Value;

pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("locks", "lock.acquire", -4, GROW_FAST, KeyPositions::ONE)
        .with(&[Property::WritesAnyKey])
        .docs(
            "",
            "O(1)",
            "Acquire or renew a lock: `name owner ms [WAIT ms]`. Returns its fencing token, or null.",
        )
        .differs("Not in Redis. See `docs/guides/locks.md`.")
        .planned_by(acquire),
    Spec::new("locks", "lock.release", 3, WRITE_FAST, KeyPositions::ONE)
        .with(&[Property::WritesAnyKey])
        .docs("", "O(1)", "Release a lock: `name owner`.")
        .differs("Not in Redis.")
        .planned_by(release),
];

fn acquire(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([name, owner, ttl], options) = at_least(args)?;
    let wait_ms = match options {
        [] => 0,
        [option, wait] if is_keyword(option, "wait") => integer_in(wait, 0..=WAIT_MS_MAX)?,
        _ => return Err(syntax_error()),
    };
    let ttl_ms = integer_in(ttl, 1..=TTL_MS_MAX)?;
    let lock = AcquireLock::new(lock_key(context, name)?, parse_owner(owner)?, ttl_ms);
    if wait_ms > 0 {
        return Ok(Plan::Wait(WaitPlan::Lock(lock, Duration::from_millis(wait_ms))));
    }
    Ok(write_one(Command::AcquireLock(lock), |reply| match reply {
        Reply::Written(Written { value: Some(value), .. }) => {
            LockValue::parse(&value).map_or_else(Value::err, |lock| Value::count(lock.fence))
        }

        // Another owner has the lock, or it is reserved for a waiter.
        Reply::Found(_) => Value::Null,
        other => fallback_reply(other),
    }))
}

fn release(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name, owner] = exactly(args)?;
    let release = ReleaseLock { key: lock_key(context, name)?, owner: parse_owner(owner)? };
    Ok(write_one(Command::ReleaseLock(release), |reply| match reply {
        Reply::Deleted { deleted, .. } => Value::flag(deleted),
        other => fallback_reply(other),
    }))
}

fn lock_key(context: &Context, name: &[u8]) -> Result<Key, Value> {
    Key::lock(context.namespace, name).map_err(Value::err)
}

fn parse_owner(owner: &[u8]) -> Result<String, Value> {
    match std::str::from_utf8(owner) {
        Ok(owner) if (1..=LOCK_OWNER_BYTES_MAX).contains(&owner.len()) => Ok(owner.to_owned()),
        _ => Err(Value::err(format_args!(
            "the lock owner must be a UTF-8 string of 1 to {LOCK_OWNER_BYTES_MAX} bytes"
        ))),
    }
}
