//! `WAIT` and `WAITAOF`: how many replicas have the writes of a connection.

use std::time::Duration;

use quorate_cluster::FollowerCount;
use quorate_commands::protocol::Value;
use tokio::time::Instant;

use super::{Call, number};
use crate::blocking::{Awaited, BlockedCommand};

/// The arguments of `WAIT`.
struct WaitOptions {
    /// The number of followers that must have the writes.
    required: usize,
    /// `None` waits without a limit, as a timeout of 0 requests.
    deadline: Option<Instant>,
}

impl WaitOptions {
    fn parse(call: &Call<'_>) -> Result<Self, Value> {
        let [replicas, timeout] = call.arguments else { return Err(Value::err("syntax error")) };
        let replicas =
            number(replicas).ok_or_else(|| Value::err("value is not an integer or out of range"))?;
        let timeout =
            number(timeout).ok_or_else(|| Value::err("timeout is not an integer or out of range"))?;
        let timeout_ms = u64::try_from(timeout).map_err(|_| Value::err("timeout is negative"))?;
        let deadline = Instant::now().checked_add(Duration::from_millis(timeout_ms));
        Ok(Self {
            required: usize::try_from(replicas).unwrap_or(0),
            deadline: deadline.filter(|_| timeout_ms > 0),
        })
    }
}

/// Attempts `WAIT replicas timeout`. Returns `None` if the connection is now blocked. The command is
/// attempted again when enough followers have the writes, or the wait ends for another reason.
pub(crate) async fn attempt(call: &mut Call<'_>) -> Option<Value> {
    if let Some(blocked) = call.session.blocked.take() {
        return Some(blocked.reply_to_wait());
    }
    match count_followers(call).await {
        Ok((WaitOptions { required, deadline }, count)) if count.get() < required => {
            call.session.blocked =
                Some(BlockedCommand::without_keys(Awaited::Followers(count, required), deadline));
            None
        }
        Ok((_, count)) => Some(Value::count(count.get())),
        Err(reply) => Some(reply),
    }
}

/// `WAIT` in a `MULTI` block, where nothing blocks.
pub(super) async fn in_transaction(call: &mut Call<'_>) -> Value {
    count_followers(call).await.map_or_else(|reply| reply, |(_, count)| Value::count(count.get()))
}

/// Returns the options and the current count, or else the command's reply.
async fn count_followers(call: &mut Call<'_>) -> Result<(WaitOptions, FollowerCount), Value> {
    let options = WaitOptions::parse(call)?;
    call.session.writes.uses_wait = true;
    // An asynchronously acknowledged write may have been lost since, so no replica is known to have it.
    if call.session.writes.has_async_write {
        return Err(Value::Int(0));
    }
    let written = call.session.writes;
    // Even a very short timeout waits for this first count, which would otherwise miss followers that have
    // the writes.
    let count = call.node.count_followers(|group| written.may_include(group)).await;
    Ok((options, count))
}

/// `WAITAOF numlocal numreplicas timeout`: returns how many replicas are known to have synced every write
/// of the connection. In the replication mode `sync`, a majority has: the first number stands for one
/// member of that majority, and the second for the others. In the weaker modes, both numbers are 0. Waiting
/// would not help there, because a write may have been lost since it was acknowledged.
pub(super) async fn wait_aof(call: &mut Call<'_>) -> Value {
    let [local, replicas, timeout] = call.arguments else { return Value::err("syntax error") };
    match (number(local), number(replicas), number(timeout)) {
        (None, _, _) => Value::err("value is not an integer or out of range"),
        (Some(..0 | 2..), _, _) => Value::err("value is out of range, value must between 0 and 1"),
        (_, None | Some(..0), _) => Value::err("value is out of range, must be positive"),
        (_, _, None) => Value::err("timeout is not an integer or out of range"),
        (_, _, Some(..0)) => Value::err("timeout is negative"),
        _ => {
            let written = call.session.writes;
            let namespace = written.are_in_selected_namespace().then_some(call.session.namespace);
            let is_synced = !written.has_async_write && call.node.syncs_writes(namespace);
            let counts = if is_synced {
                [1, call.node.count_followers(|group| written.may_include(group)).await.in_majority()]
            } else {
                [0, 0]
            };
            Value::Array(counts.into_iter().map(Value::count).collect())
        }
    }
}
