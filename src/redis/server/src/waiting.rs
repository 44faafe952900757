//! Executes the commands that may wait: `LOCK.ACQUIRE` for a lock, and `CACHE.GET` for a *fill lease*, the
//! exclusive right to fetch a missing key from the origin.
//!
//! Such a command is a series of attempts, none of which waits for another client. The command
//! [blocks](crate::blocking) between its attempts instead, so the wait ends with the connection, and
//! nothing is acquired for a client that has left.

use quorate_api::error::Result;
use quorate_cluster::ClusterNode;
use quorate_commands::plan::{FillPlan, ReadReplyBuilder, WaitPlan};
use quorate_commands::planners::cache::fill_reply;
use quorate_commands::protocol::Value;
use quorate_node::{FillAttempt, FillLease, FillOptions, LockResult, QueuedRequest, ReadOk, RequestContext};
use quorate_primitives::outcome::Outcome;
use quorate_state::command::AcquireLock;
use tokio::time::Instant;

use crate::blocking::{Awaited, BlockedCommand};
use crate::session::Session;

/// The result of one attempt: the command's reply, or what it must wait for.
enum Attempted {
    Reply(Value),
    Wait(Awaited),
}

/// Makes one attempt, and returns its reply, or `None` if the session is now blocked. `previous` is the
/// state from earlier attempts. `found` is the result of the first read of a [`FillPlan`], if a batch has
/// included it.
pub(crate) async fn attempt(
    node: &ClusterNode,
    session: &mut Session,
    mut plan: WaitPlan,
    previous: Option<BlockedCommand>,
    found: Option<ReadOk>,
) -> Option<Value> {
    let wait = *plan.wait_mut();
    let wait_until = Instant::now() + wait;
    let request = session.request(node);

    let attempted = match plan {
        // The client has left, so block without an attempt. The connection then closes, which also skips
        // the commands behind this one.
        _ if !wait.is_zero() && session.client.is_gone() => Ok(Attempted::Wait(Awaited::NextAttempt)),
        WaitPlan::Lock(acquire, _) => {
            let queued = previous.and_then(BlockedCommand::into_queued_request);
            attempt_lock(node, AcquireLock { waits: !wait.is_zero(), ..acquire }, queued, request).await
        }
        WaitPlan::Fill(fill) => attempt_fill(node, fill, found, wait_until, request).await,
    };

    let awaited = match attempted {
        Ok(Attempted::Reply(reply)) => return Some(reply),
        Ok(Attempted::Wait(awaited)) => awaited,
        // The attempt has timed out without any effect, but the client is willing to wait longer. Try
        // again, because the outage may end within that time.
        Err(error)
            if error.outcome != Some(Outcome::Unknown)
                && (request.deadline..wait_until).contains(&Instant::now()) =>
        {
            Awaited::NextAttempt
        }
        Err(error) => return Some(error.into()),
    };

    session.blocked = Some(BlockedCommand::without_keys(awaited, Some(wait_until)));
    None
}

async fn attempt_lock(
    node: &ClusterNode,
    acquire: AcquireLock,
    queued: Option<Box<QueuedRequest>>,
    context: RequestContext<'_>,
) -> Result<Attempted> {
    let locks = node.locks();

    Ok(match locks.try_acquire(acquire.clone(), context).await? {
        LockResult::Acquired(lock) => Attempted::Reply(Value::count(lock.fence)),
        _ if !acquire.waits => Attempted::Reply(Value::Null),
        _ => {
            Attempted::Wait(Awaited::Lock(queued.unwrap_or_else(|| Box::new(locks.queued_request(&acquire)))))
        }
    })
}

async fn attempt_fill(
    node: &ClusterNode,
    FillPlan { key, lease_ttl, refresh, .. }: FillPlan,
    found: Option<ReadOk>,
    wait_until: Instant,
    context: RequestContext<'_>,
) -> Result<Attempted> {
    // The lease gets an empty owner, because only a node that fetches a value itself records its id there.
    let options = FillOptions { lease_ttl, wait_until, refresh };
    let FillAttempt { found, lease, waiter } =
        node.fill_leases().try_fill("", &key, found, options, context).await?;
    if let Some(waiter) = waiter {
        return Ok(Attempted::Wait(Awaited::FillLease(key, waiter)));
    }

    Ok(Attempted::Reply(reply_with_lease(found, lease)))
}

/// Executes fills that do not wait, of distinct keys in one group. Returns the replies to at least the first.
pub(crate) async fn fill_series(node: &ClusterNode, session: &Session, fills: Vec<FillPlan>) -> Vec<Value> {
    let wait_until = Instant::now();
    let with_options =
        |FillPlan { key, lease_ttl, refresh, .. }| (key, FillOptions { lease_ttl, wait_until, refresh });
    let fills: Vec<_> = fills.into_iter().map(with_options).collect();

    let mut results = Vec::new();
    if fills.len() > 1 {
        let together = node.fill_leases().try_fill_all(&fills, session.request(node)).await;
        results = together.unwrap_or_else(|error| vec![Err(error); fills.len()]);
    }

    // Another transaction would probably be refused too.
    if results.is_empty() {
        for (key, options) in &fills {
            let attempt = node.fill_leases().try_fill("", key, None, *options, session.request(node)).await;
            results.push(attempt.map(|attempt| (attempt.found, attempt.lease)));
            if results.last().is_some_and(Result::is_err) {
                break;
            }
        }
    }

    let reply = |(found, lease)| reply_with_lease(found, lease);
    results.into_iter().map(|result| result.map_or_else(Value::from, reply)).collect()
}

fn reply_with_lease(found: ReadOk, lease: FillLease) -> Value {
    // The client fetches the value if it gets a token other than 0. No token means that another client has
    // the fill lease.
    let token = match lease {
        FillLease::NotNeeded => Some(0),
        FillLease::Granted(token) => Some(token),
        FillLease::Busy => None,
    };
    fill_reply(found.entry, token)
}

/// Returns the builder of the reply to a [`FillPlan`] whose first read finds a fresh value.
pub(crate) fn hit_reply() -> ReadReplyBuilder {
    ReadReplyBuilder::new(|_, found| {
        fill_reply(found.first_mut().and_then(|found| found.entry.take()), Some(0))
    })
}
