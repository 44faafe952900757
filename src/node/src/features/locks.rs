//! Distributed locks with TTLs and fencing tokens.
//!
//! A lock is an ordinary key with a TTL, so it survives failovers and migrates with its slot. Each owner gets
//! a fencing token greater than all earlier ones. An owner that pauses for longer than the TTL may not know
//! that it has lost the lock, but its writes carry the token and are checked against the lock atomically
//! ([`Write::fence`]), so late writes are rejected. (M. Kleppmann, "How to do distributed locking", 2016.)
//!
//! Waiters get a lock in the order of their arrival; see [`lock_queues`](super::lock_queues).

use std::fmt;
use std::time::Duration;

use quorate_api::error::{Error, ErrorKind, Result};
use quorate_config::read_consistency::Consistency;
use quorate_group::NoPlace;
use quorate_primitives::key::{Key, NamespaceId};
use quorate_primitives::limits::TTL_MS_MAX;
use quorate_primitives::time::GroupTime;
use quorate_state::command::{AcquireLock, Command, LockValue, Reply};
use quorate_state::map::ValuePart;
use quorate_telemetry::trace;
use tokio::time::{Instant, sleep, timeout_at};

use super::lock_queues;
use crate::errors::{no_key, nothing_written, rejection_error};
use crate::limits::{
    LOCK_CANCELLATION_TIMEOUT, REMOTE_BLOCK_MAX, RESERVED_LOCK_PAUSE, ROUTE_PAUSE, WATCH_PROGRESS_DEFAULT,
};
use crate::routing::wait_deadline;
use crate::{Node, QueuedRequest, Read, ReadOk, RequestContext, WatchSpec, Watcher, Write, WriteOk};

/// The state of an acquired lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockInfo {
    /// The current owner of the lock.
    pub owner: String,
    /// The fencing token, which increases with each new owner.
    pub fence: u64,
    /// The lock's remaining TTL in ms.
    pub expires_in_ms: u64,
}

/// The result of trying to acquire a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LockResult {
    /// The caller now owns the lock.
    Acquired(LockInfo),
    /// Another owner has the lock.
    Busy(LockInfo),
    /// The lock is reserved for an earlier waiter, or the caller has [cancelled](Locks::cancel_wait) its
    /// wait. An attempt that [waits](AcquireLock::waits) may also get this instead of [`Self::Busy`].
    Reserved,
}

/// How a request waits for a lock that it cannot get at once.
#[derive(Debug, Clone, Copy)]
pub struct LockWait {
    /// When the request makes its last attempt.
    pub until: Instant,
    /// Whether the owner's place in the lock's queue is kept for its next request, if that attempt fails too.
    pub keeps_place: bool,
}

impl LockWait {
    /// Returns a wait whose place ends with it.
    pub fn until(until: Instant) -> Self {
        Self { until, keeps_place: false }
    }
}

/// The state of a wait without an order, for a fill lease or for a lock whose queue is full. See
/// [`Locks::await_release`].
pub struct LockWaiter {
    key: Key,
    /// The lock as the last attempt to acquire it has found it.
    pub(crate) current: LockInfo,
    watcher: Watcher,
    /// Whether `watcher` has been registered, so that it misses no later change.
    is_watching: bool,
    /// When the lock is read again even without an event.
    next_read: Instant,
}

impl fmt::Debug for LockWaiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockWaiter")
            .field("key", &self.key)
            .field("current", &self.current)
            .finish_non_exhaustive()
    }
}

/// Returns the key of a lock.
///
/// # Errors
/// If the name is empty or too long.
pub fn lock_key(namespace: NamespaceId, name: &[u8]) -> Result<Key> {
    Key::lock(namespace, name).map_err(|error| Error::not_applied(ErrorKind::BadKey, error.to_string()))
}

/// The locks of a cluster, as seen through one node.
#[derive(Clone, Copy)]
pub struct Locks<'a> {
    pub(crate) node: &'a Node,
}

impl Locks<'_> {
    /// Acquires a lock, or extends it for its current owner, and returns the result of the last attempt.
    /// [`LockResult::of`] interprets it. `write` must have an [`AcquireLock`] command. While the lock has
    /// another owner or is reserved, the request waits in the lock's queue.
    ///
    /// With an idempotency key, only the result with which the wait ends is stored, because a stored "busy"
    /// would make each further attempt fail.
    ///
    /// # Errors
    /// As for [`Node::write`]: after an unknown outcome, the owner may hold the lock.
    pub async fn acquire(
        &self,
        mut write: Write,
        mut wait: LockWait,
        context: RequestContext<'_>,
    ) -> Result<WriteOk> {
        let router = &self.node.inner.requests.router;
        let record_key = write.idempotency.as_ref().map(|request| request.record_key.clone());
        let mut queued: Option<QueuedRequest> = None;

        loop {
            // A request can keep a place only if it has taken one, however short its wait is.
            let waits = Instant::now() < wait.until || wait.keeps_place && queued.is_none();
            let Command::AcquireLock(acquire) = &mut write.command else { return Err(no_key()) };
            acquire.waits = waits;

            // A hedge may get the result of the last attempt first, and the client then cancels this copy.
            if let Some(queued) = &mut queued {
                queued.keeps_place = wait.keeps_place && !waits;
            }

            let written = self.node.write(write.clone(), context).await;
            let is_stored = written.as_ref().is_ok_and(|written| written.is_stored);
            let Command::AcquireLock(acquire) = &write.command else { return Err(no_key()) };
            let new_request = || QueuedRequest::new(router, acquire, record_key.as_ref());

            let keeps_place = match written.clone().map(LockResult::of) {
                Ok(Ok(LockResult::Acquired(_))) => Some(false),
                Ok(Ok(_)) if waits && !is_stored => None,
                // After an error, a retry or a hedge of this call may still need the place.
                Ok(Ok(_)) | Err(_) => Some(wait.keeps_place),
                // An earlier call may have kept a place. It must not delay the other waiters, because this
                // owner cannot use it.
                Ok(Err(_)) => {
                    queued = queued.or_else(|| waits.then(new_request));
                    Some(false)
                }
            };
            if let Some(keeps_place) = keeps_place {
                if let Some(queued) = &mut queued {
                    queued.keeps_place = keeps_place;
                }
                return written;
            }

            let queued = queued.get_or_insert_with(new_request);
            if Instant::now() < wait.until {
                match block_until(wait.until, Box::pin(self.await_chance(queued, context))).await {
                    // The wait was cancelled. One more attempt stores the refusal.
                    Err(error) if error.kind == ErrorKind::Locked => wait = LockWait::until(Instant::now()),
                    result => result?,
                }
            } else if wait.keeps_place {
                // A wait that is cancelled at once would not even be sent to the leader.
                let _ = Box::pin(queued.wait(router, Duration::ZERO)).await;
            }
        }
    }

    /// Makes the leader refuse this owner's attempts for a while. A release that follows is then final, even
    /// if it overtakes an attempt. A failover loses the cancellation.
    pub async fn cancel_wait(&self, key: &Key, owner: &str, deadline: Instant) {
        let deadline = wait_deadline(deadline).min(Instant::now() + LOCK_CANCELLATION_TIMEOUT);
        lock_queues::cancel(&self.node.inner.requests.router, key, owner, deadline).await;
    }

    /// Prepares a request without an idempotency key to wait in its lock's queue, after a failed attempt.
    pub fn queued_request(&self, acquire: &AcquireLock) -> QueuedRequest {
        QueuedRequest::new(&self.node.inner.requests.router, acquire, None)
    }

    /// Waits until another attempt is worthwhile. The wait acquires nothing, and the caller can cancel and
    /// resume it at any time.
    ///
    /// # Errors
    /// `locked` if the owner has [cancelled](Self::cancel_wait) its wait. Otherwise as for
    /// [`Self::await_release`].
    pub async fn await_chance(&self, queued: &QueuedRequest, context: RequestContext<'_>) -> Result<()> {
        // The wait is limited, because a deposed leader may not notice that, while the next attempt does.
        match queued.wait(&self.node.inner.requests.router, REMOTE_BLOCK_MAX).await {
            Ok(()) => {}
            // The next attempt finds the leader.
            Err(NoPlace::NotLeader) => sleep(ROUTE_PAUSE).await,
            Err(NoPlace::Cancelled) => {
                return Err(Error::not_applied(ErrorKind::Locked, "this owner has cancelled its wait"));
            }
            Err(NoPlace::Full) => {
                let key = &queued.request.key;
                match self.read_lock(key, context).await? {
                    (_, Some(current)) if current.owner != queued.request.owner => {
                        self.await_release(&mut self.waiter(key, current), context).await?;
                    }
                    _ => sleep(RESERVED_LOCK_PAUSE).await,
                }
            }
        }
        Ok(())
    }

    /// Makes one attempt to acquire or extend a lock, without waiting for another owner.
    ///
    /// # Errors
    /// `invalid-value` if the TTL exceeds the namespace's maximum, or if the key contains something other
    /// than a lock. Otherwise as for [`Node::write`]: after an unknown outcome, the owner may hold the lock.
    pub async fn try_acquire(&self, acquire: AcquireLock, context: RequestContext<'_>) -> Result<LockResult> {
        LockResult::of(self.node.write(Command::AcquireLock(acquire), context).await?)
    }

    /// Prepares to watch a lock, which an attempt has just found in the state `current`.
    pub(crate) fn waiter(&self, key: &Key, current: LockInfo) -> LockWaiter {
        let watch = WatchSpec {
            namespace: Some(key.namespace()),
            prefix: Vec::new(),
            key: Some(key.clone()),
            values: false,
            progress_every: WATCH_PROGRESS_DEFAULT,
        };
        let watcher = self.node.watches().watch(watch, None);
        LockWaiter { key: key.clone(), next_read: current.expires_at(), current, watcher, is_watching: false }
    }

    /// Waits until the owner that `waiter` has seen no longer has the lock. The wait only reads, so a renewal
    /// costs no write for each waiter, and the caller can cancel and resume it at any time.
    ///
    /// # Errors
    /// As for [`Self::get`], with the outcome "not applied". `deadline` limits the reads, but not the wait.
    pub async fn await_release(&self, waiter: &mut LockWaiter, context: RequestContext<'_>) -> Result<()> {
        loop {
            // The lock may be released before the watch begins, so it is also read once the watch has
            // begun.
            if waiter.is_watching {
                let _ = timeout_at(waiter.next_read, waiter.watcher.next()).await;
            } else {
                waiter.is_watching = timeout_at(waiter.next_read, waiter.watcher.begin()).await.is_ok();
            }

            // If the caller cancels this read, the resumed wait must repeat it without another event.
            waiter.next_read = Instant::now();
            match self.read_lock(&waiter.key, context).await? {
                (_, Some(lock)) if lock.fence == waiter.current.fence => waiter.next_read = lock.expires_at(),
                _ => return Ok(()),
            }
        }
    }

    /// Returns a lock's state, or `None` if it is free.
    ///
    /// # Errors
    /// `invalid-value` if the key contains something other than a lock. Otherwise as for [`Node::read`].
    pub async fn get(&self, key: &Key, context: RequestContext<'_>) -> Result<Option<LockInfo>> {
        Ok(self.read_lock(key, context).await.map_err(Error::without_outcome)?.1)
    }

    /// Reads a lock linearizably. Returns the result of the read, and the lock unless it is free.
    pub(crate) async fn read_lock(
        &self,
        key: &Key,
        context: RequestContext<'_>,
    ) -> Result<(ReadOk, Option<LockInfo>)> {
        let read = Read::new(key.clone(), Consistency::Linearizable, ValuePart::Full);
        // This is an internal read, so it bypasses the hit and miss counters.
        let found = self.node.inner.requests.reader.read_many(&[read], context).await.into_iter().next();
        let none = || {
            Err(Error::of_read(
                ErrorKind::Internal,
                "internal error: reading the lock returned no \
            result",
            ))
        };
        let found = found.unwrap_or_else(none).map_err(nothing_written)?;
        let Some(entry) = &found.entry else { return Ok((found, None)) };
        let current = LockInfo::parse(&entry.value, entry.expiry_time, found.time_ms)
            .map_err(|error| error.group(found.group))?;
        Ok((found, Some(current)))
    }
}

/// Runs a wait for a lock, but no longer than `until`. The slow log does not count that time.
pub(crate) async fn block_until(until: Instant, wait: impl Future<Output = Result<()>>) -> Result<()> {
    let blocked_at = Instant::now();
    let result = timeout_at(until, wait).await.unwrap_or(Ok(()));
    trace::record(|stats| stats.timings.blocked += blocked_at.elapsed());
    result
}

impl LockResult {
    /// Interprets the result of an [`AcquireLock`] command.
    ///
    /// # Errors
    /// If the command was rejected, or the key contains something other than a lock.
    pub fn of(WriteOk { group, time_ms, reply, .. }: WriteOk) -> Result<Self> {
        match reply {
            Reply::Written(written) => {
                let value = written.value.unwrap_or_default();
                LockInfo::parse(&value, written.expiry_time, time_ms).map(Self::Acquired)
            }
            Reply::Found(Some(entry)) => {
                LockInfo::parse(&entry.value, entry.expiry_time, time_ms).map(Self::Busy)
            }
            Reply::Found(None) => Ok(Self::Reserved),
            Reply::Rejected(rejection) => Err(rejection_error(&rejection, group)),
            other => Err(refusal(other).group(group)),
        }
    }
}

/// Interprets the result of a [`ReleaseLock`](quorate_state::command::ReleaseLock) command: returns whether
/// its owner had the lock.
///
/// # Errors
/// If the command was rejected, for example because the key contains something other than a lock.
pub fn was_released(WriteOk { group, reply, .. }: WriteOk) -> Result<bool> {
    match reply {
        Reply::Deleted { deleted, .. } => Ok(deleted),
        Reply::Rejected(rejection) => Err(rejection_error(&rejection, group)),
        other => Err(refusal(other).group(group)),
    }
}

impl LockInfo {
    fn parse(value: &[u8], expiry_time: Option<GroupTime>, now_ms: GroupTime) -> Result<Self> {
        let LockValue { owner, fence } =
            LockValue::parse(value).map_err(|rejection| refusal(Reply::Rejected(rejection)))?;
        let expires_in_ms = expiry_time.map_or(u64::MAX, |at| at.ms_since(now_ms));
        Ok(Self { owner, fence, expires_in_ms })
    }

    /// Returns when the lock has expired unless it is renewed, or an earlier time if that is far away.
    fn expires_at(&self) -> Instant {
        Instant::now() + Duration::from_millis(self.expires_in_ms.min(TTL_MS_MAX) + 1)
    }
}

/// Returns the error for a rejected command on a lock, whose TTL is too long or whose key is no lock.
pub(crate) fn refusal(reply: Reply) -> Error {
    match reply {
        Reply::Rejected(rejection) => Error::not_applied(ErrorKind::InvalidValue, rejection.to_string()),
        other => Error::unknown(
            ErrorKind::Internal,
            format!("internal error: unexpected reply for a lock: {other:?}"),
        ),
    }
}
