//! Distributed locks with TTLs and fencing tokens.
//!
//! A lock is an ordinary key with a TTL, so it survives failovers and migrates with its slot. Each owner gets
//! a fencing token greater than all earlier ones. An owner that pauses for longer than the TTL may not know
//! that it has lost the lock, but its writes carry the token and are checked against the lock in the same
//! transaction, so late writes are rejected. (M. Kleppmann, "How to do distributed locking", 2016.)

use std::fmt;
use std::time::Duration;

use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::idempotency::IdempotencyKey;
use quorate_config::read_consistency::Consistency;
use quorate_primitives::key::{Key, NamespaceId};
use quorate_primitives::limits::TTL_MS_MAX;
use quorate_primitives::time::GroupTime;
use quorate_state::command::{
    AcquireLock, Branch, Command, Condition, Fence, LockValue, Rejection, ReleaseLock, Reply, Txn,
};
use quorate_state::map::ValuePart;
use quorate_telemetry::trace;
use tokio::time::{Instant, timeout_at};

use crate::errors::{missing_reply, nothing_written, rejection_error};
use crate::limits::WATCH_PROGRESS_DEFAULT;
use crate::{IdempotentOk, Node, Read, ReadOk, WatchSpec, Watcher, WriteOk};

/// The state of an acquired lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockInfo {
    /// The current owner of the lock.
    pub owner: String,
    /// The fencing token, which increases with each new owner.
    pub fence: u64,
    /// The lock's remaining TTL in ms.
    pub expires_in_ms: u64,
    /// The version of the lock's key. Unlike the fencing token, it also changes when the lock is extended.
    pub(crate) version: u64,
}

/// The result of trying to acquire a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LockResult {
    /// The caller now owns the lock.
    Acquired(LockInfo),
    /// Another owner has the lock.
    Busy(LockInfo),
}

/// A request to acquire or extend a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockAcquisition {
    /// The key of the lock.
    pub key: Key,
    /// The requesting owner. If it already has the lock, the TTL is extended and the fencing token stays the
    /// same.
    pub owner: String,
    /// The lock's TTL in ms.
    pub ttl_ms: u64,
    /// The time until which to wait while another owner has the lock.
    pub wait_until: Instant,
}

/// The state of a wait for a lock or a fill lease. See [`Locks::await_release`].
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
    /// Acquires a lock, or extends it for its current owner.
    ///
    /// # Errors
    /// As for [`Self::try_acquire`]. A lock that stays busy is no error.
    pub async fn acquire(&self, request: &LockAcquisition, deadline: Instant) -> Result<LockResult> {
        let LockAcquisition { key, owner, ttl_ms, wait_until } = request.clone();
        let acquire = AcquireLock { key, owner, ttl_ms };

        loop {
            let current = match self.try_acquire(acquire.clone(), deadline).await? {
                LockResult::Busy(current) if Instant::now() < wait_until => current,
                result => return Ok(result),
            };

            let mut waiter = self.waiter(&acquire.key, current);
            block_until(wait_until, self.await_release(&mut waiter, deadline)).await?;
        }
    }

    /// Makes one attempt to acquire or extend a lock, without waiting for another owner.
    ///
    /// # Errors
    /// `invalid-value` if the TTL exceeds the namespace's maximum, or if the key contains something other
    /// than a lock. Otherwise as for [`Node::write`]: after an unknown outcome, the owner may hold the lock.
    pub async fn try_acquire(&self, acquire: AcquireLock, deadline: Instant) -> Result<LockResult> {
        LockResult::of(self.node.write(Command::AcquireLock(acquire), deadline).await?)
    }

    /// Like [`Self::acquire`], but at most once for all requests with this idempotency key. Only the result
    /// with which the wait ends is stored for repeated requests, because a stored "busy" would make each
    /// further attempt fail. [`LockResult::of`] interprets the result.
    ///
    /// # Errors
    /// As for [`Node::write_idempotent`].
    pub async fn acquire_idempotent(
        &self,
        request: &LockAcquisition,
        idempotency_key: &IdempotencyKey,
        deadline: Instant,
    ) -> Result<IdempotentOk> {
        let LockAcquisition { key, owner, ttl_ms, wait_until } = request.clone();
        let acquire = Command::AcquireLock(AcquireLock { key, owner, ttl_ms });
        let (mut once, shape) = idempotency_key.wrap(acquire, None, None)?;

        loop {
            once.waits_for_lock = Instant::now() < wait_until;
            let result = self.node.write_wrapped((once.clone(), shape), idempotency_key, deadline).await?;
            if result.is_stored || !once.waits_for_lock {
                return Ok(result);
            }
            let Ok(LockResult::Busy(current)) = LockResult::of(result.written.clone()) else {
                return Ok(result);
            };

            let mut waiter = self.waiter(&request.key, current);
            block_until(wait_until, self.await_release(&mut waiter, deadline)).await?;
        }
    }

    /// Prepares to wait for a lock, which an attempt has just found in the state `current`.
    pub fn waiter(&self, key: &Key, current: LockInfo) -> LockWaiter {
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
    pub async fn await_release(&self, waiter: &mut LockWaiter, deadline: Instant) -> Result<()> {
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
            match self.read_lock(&waiter.key, deadline).await? {
                (_, Some(lock)) if lock.fence == waiter.current.fence => waiter.next_read = lock.expires_at(),
                _ => return Ok(()),
            }
        }
    }

    /// Releases a lock. Returns whether `owner` had it.
    ///
    /// # Errors
    /// `invalid-value` if the key contains something other than a lock. Otherwise as for [`Node::write`]:
    /// after an unknown outcome, the lock may have been released.
    pub async fn release(&self, key: &Key, owner: &str, deadline: Instant) -> Result<bool> {
        let release = ReleaseLock { key: key.clone(), owner: owner.to_owned() };
        was_released(self.node.write(Command::ReleaseLock(release), deadline).await?)
    }

    /// Returns a lock's state, or `None` if it is free.
    ///
    /// # Errors
    /// `invalid-value` if the key contains something other than a lock. Otherwise as for [`Node::read`].
    pub async fn get(&self, key: &Key, deadline: Instant) -> Result<Option<LockInfo>> {
        Ok(self.read_lock(key, deadline).await.map_err(Error::without_outcome)?.1)
    }

    /// Executes the commands atomically if the fencing token is still current. Returns the first command's
    /// reply.
    ///
    /// # Errors
    /// `stale-fence`, not applied, if the lock has expired or has a new owner. A failure to read the
    /// lock is not applied either. Otherwise as for [`Node::write`].
    pub async fn write_fenced(
        &self,
        commands: Vec<Command>,
        fence: &Fence,
        deadline: Instant,
    ) -> Result<WriteOk> {
        loop {
            let watched = self.check_fence(fence, deadline).await?;
            match self.write_atomically(watched, commands.clone(), deadline).await {
                // The lock was extended or lost; check again.
                Err(error) if error.kind == ErrorKind::VersionMismatch => {}
                result => return result,
            }
        }
    }

    /// Executes an if-then-else transaction if the fencing token is still current.
    ///
    /// The fencing token cannot be just another comparison, because a stale token must prevent both
    /// branches. This node therefore evaluates the comparisons and chooses the branch. The branch commits
    /// on the condition that the lock is unchanged, and that the comparisons still have the same result.
    ///
    /// # Errors
    /// `stale-fence` if the token is stale, and the errors of any write.
    pub async fn branch_fenced(&self, branch: &Branch, fence: &Fence, deadline: Instant) -> Result<WriteOk> {
        loop {
            let mut watched = self.check_fence(fence, deadline).await?;
            let succeeded = self.compare(&branch.compared, &mut watched, deadline).await?;
            let commands = if succeeded { &branch.then } else { &branch.otherwise };
            let result = self.node.write(Command::Txn(Txn::new(watched, commands.clone())), deadline).await?;
            match result.reply {
                // The lock or a compared key has changed since it was read.
                Reply::Rejected(Rejection::VersionMismatch { .. }) => {}
                Reply::Many(replies) => {
                    return Ok(WriteOk { reply: Reply::Branched { succeeded, replies }, ..result });
                }
                _ => return Ok(result),
            }
        }
    }

    /// Checks a fencing token, and returns the condition under which it remains current.
    async fn check_fence(&self, fence: &Fence, deadline: Instant) -> Result<Vec<(Key, Condition)>> {
        let (found, current) = self.read_lock(&fence.lock, deadline).await?;
        let checked = fence.check(current.as_ref().map(|current| current.fence));
        checked.map_err(|stale| rejection_error(&stale, found.group))?;
        Ok(current.map(|current| current.unchanged(&fence.lock)).unwrap_or_default())
    }

    /// Returns whether all comparisons are true, and adds the conditions that preserve this result to
    /// `watched`.
    async fn compare(
        &self,
        compared: &[(Key, Condition)],
        watched: &mut Vec<(Key, Condition)>,
        deadline: Instant,
    ) -> Result<bool> {
        let read = |key: &Key| Read::new(key.clone(), Consistency::Linearizable, ValuePart::Metadata);
        let reads: Vec<Read> = compared.iter().map(|(key, _)| read(key)).collect();
        let results = self.node.inner.requests.reader.read_many(&reads, deadline).await;
        for ((key, condition), found) in compared.iter().zip(results) {
            let version = found.map_err(nothing_written)?.entry.map(|entry| entry.version);
            let stays_false = match (*condition, version) {
                (Condition::Present, Some(_)) | (Condition::Absent, None) => continue,
                (Condition::Version(expected), Some(version)) if version == expected => continue,
                // Versions only grow, so this comparison stays false and needs no condition. A condition
                // would fail on every attempt if the key is written often.
                (Condition::Version(expected), Some(version)) if version > expected => return Ok(false),
                (Condition::Version(_), Some(version)) => Condition::Version(version),
                (Condition::Version(_) | Condition::Present, None) => Condition::Absent,
                (Condition::Absent, Some(_)) => Condition::Present,
                (other, _) => {
                    let detail = format!("a fenced transaction compares versions or presence, not {other:?}");
                    return Err(Error::not_applied(ErrorKind::InvalidValue, detail));
                }
            };
            watched.push((key.clone(), stays_false));
            return Ok(false);
        }
        watched.extend_from_slice(compared);
        Ok(true)
    }

    /// Executes the commands atomically if all conditions are met. Returns the first command's reply.
    ///
    /// # Errors
    /// `version-mismatch` if a condition is not met.
    pub async fn write_atomically(
        &self,
        watched: Vec<(Key, Condition)>,
        commands: Vec<Command>,
        deadline: Instant,
    ) -> Result<WriteOk> {
        let result = self.node.write(Command::Txn(Txn::new(watched, commands)), deadline).await?;
        match result.reply {
            Reply::Rejected(Rejection::VersionMismatch { current }) => {
                let error = Error::not_applied(ErrorKind::VersionMismatch, "a watched key has changed");
                Err(Error { current_version: current, ..error.group(result.group) })
            }
            Reply::Many(replies) => {
                let reply = replies.into_iter().next().ok_or_else(|| missing_reply(result.group))?;
                Ok(WriteOk { reply, ..result })
            }
            _ => Ok(result),
        }
    }

    /// Reads a lock linearizably. Returns the result of the read, and the lock unless it is free.
    pub(crate) async fn read_lock(&self, key: &Key, deadline: Instant) -> Result<(ReadOk, Option<LockInfo>)> {
        let read = Read::new(key.clone(), Consistency::Linearizable, ValuePart::Full);
        // This is an internal read, so it bypasses the hit and miss counters.
        let found = self.node.inner.requests.reader.read_many(&[read], deadline).await.into_iter().next();
        let none = || {
            Err(Error::of_read(
                ErrorKind::Internal,
                "internal error: reading the lock returned no \
            result",
            ))
        };
        let found = found.unwrap_or_else(none).map_err(nothing_written)?;
        let Some(entry) = &found.entry else { return Ok((found, None)) };
        let current = LockInfo::parse(&entry.value, entry.version, entry.expiry_time, found.time_ms)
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
    pub fn of(WriteOk { group, time_ms, reply }: WriteOk) -> Result<Self> {
        match reply {
            Reply::Written(written) => {
                let value = written.value.unwrap_or_default();
                LockInfo::parse(&value, written.version, written.expiry_time, time_ms).map(Self::Acquired)
            }
            Reply::Found(Some(entry)) => {
                LockInfo::parse(&entry.value, entry.version, entry.expiry_time, time_ms).map(Self::Busy)
            }
            Reply::Rejected(rejection) => Err(rejection_error(&rejection, group)),
            other => Err(refusal(other).group(group)),
        }
    }
}

/// Interprets the result of a [`ReleaseLock`] command: returns whether its owner had the lock.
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
    fn parse(value: &[u8], version: u64, expiry_time: Option<GroupTime>, now_ms: GroupTime) -> Result<Self> {
        let LockValue { owner, fence } =
            LockValue::parse(value).map_err(|rejection| refusal(Reply::Rejected(rejection)))?;
        let expires_in_ms = expiry_time.map_or(u64::MAX, |at| at.ms_since(now_ms));
        Ok(Self { owner, fence, expires_in_ms, version })
    }

    /// Returns when the lock has expired unless it is renewed, or an earlier time if that is far away.
    fn expires_at(&self) -> Instant {
        Instant::now() + Duration::from_millis(self.expires_in_ms.min(TTL_MS_MAX) + 1)
    }

    /// Returns the condition that the lock has not changed since it was read.
    pub fn unchanged(&self, lock: &Key) -> Vec<(Key, Condition)> {
        vec![(lock.clone(), Condition::Version(self.version))]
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
