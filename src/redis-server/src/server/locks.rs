//! `LOCK.ACQUIRE` and `LOCK.RELEASE`: locks with fencing tokens, like `/v1/locks` over HTTP.

use std::time::Duration;

use bytes::Bytes;
use quorate_base::key::Key;
use quorate_base::limits::TTL_MS_MAX;
use quorate_commands::commands::args::{is_keyword, syntax_error};
use quorate_commands::protocol::Value;
use quorate_net::auth::Verb;
use quorate_net::limits::REQUEST_TIMEOUT_MAX;
use quorate_node::limits::{LOCK_OWNER_BYTES_MAX, REQUEST_TIMEOUT_DEFAULT};
use quorate_node::{LockAcquisition, LockResult, lock_key};
use tokio::time::Instant;

use super::{Call, millis};
use crate::acl;

/// `LOCK.ACQUIRE name owner ms [WAIT ms]`: returns the fencing token, or null if another owner has the lock.
pub(super) async fn acquire(call: &mut Call<'_>) -> Result<Value, Value> {
    let [name, owner, ttl, options @ ..] = call.arguments else { return Err(syntax_error()) };
    let wait = match options {
        [] => Some(0),
        [arg, wait] if is_keyword(arg, "wait") => millis(wait, 0, REQUEST_TIMEOUT_MAX.as_millis() as u64),
        _ => return Err(syntax_error()),
    };
    let (Some(ttl_ms), Some(wait_ms)) = (millis(ttl, 1, TTL_MS_MAX), wait) else {
        return Err(Value::err("value is not an integer or out of range"));
    };
    let (key, owner) = lock_of(call, name, owner)?;
    let wait_until = Instant::now() + Duration::from_millis(wait_ms);
    let request = LockAcquisition { key, owner, ttl_ms, wait_until };
    Ok(match call.node.locks().acquire(&request, wait_until + REQUEST_TIMEOUT_DEFAULT).await? {
        LockResult::Acquired(lock) => Value::Int(lock.fence as i64),
        LockResult::Busy(_) => Value::Null,
    })
}

/// `LOCK.RELEASE name owner`: returns whether this owner had the lock.
pub(super) async fn release(call: &mut Call<'_>) -> Result<Value, Value> {
    let [name, owner] = call.arguments else { return Err(syntax_error()) };
    let (key, owner) = lock_of(call, name, owner)?;
    Ok(Value::flag(call.node.locks().release(&key, &owner, Instant::now() + REQUEST_TIMEOUT_DEFAULT).await?))
}

/// Returns the key of a lock and the name of its owner, if the caller may write that key.
fn lock_of(call: &mut Call<'_>, name: &[u8], owner: &Bytes) -> Result<(Key, String), Value> {
    let key = lock_key(call.context.namespace, name)?;
    let caller = acl::caller(call.node.authenticator(), call.session, &call.context);
    if !acl::is_key_allowed(&caller, Verb::Write, (&key).into()) {
        return Err(Value::Error(acl::NO_KEY.to_owned()));
    }
    let fits = !owner.is_empty() && owner.len() <= LOCK_OWNER_BYTES_MAX;
    let owner = if fits { String::from_utf8(owner.to_vec()).ok() } else { None };
    Ok((key, owner.ok_or_else(|| Value::err("the lock owner must be a UTF-8 string of 1 to 256 bytes"))?))
}
