//! Distributed locks with TTLs and fencing tokens.
//!
//! A lock is an ordinary key with a TTL, so it survives failovers and migrates with its slot. Each owner gets
//! a fencing token greater than all earlier ones. An owner that pauses for longer than the TTL may not know
//! that it has lost the lock, but its writes carry the token and are checked against the lock in the same
//! transaction, so late writes are rejected. (M. Kleppmann, "How to do distributed locking", 2016.)

use std::time::Duration;

use quorate_base::key::{Key, NamespaceId};
use quorate_base::mutant;
use quorate_common::config::read_consistency::Consistency;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::trace;
use quorate_state::command::{
    Command, Condition, Content, Delete, Expiry, Rejection, Reply, Set, Touch, Txn,
};
use quorate_state::map::ValuePart;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use crate::errors::nothing_written;
use crate::limits::WATCH_PROGRESS_DEFAULT;
use crate::{Node, Read, ReadOk, WatchSpec, Watcher, WriteOk};

/// The prefix of every lock's key. Other keys may have it too; see [`is_lock_value`].
pub const LOCK_PREFIX: &[u8] = b"lock:";

/// The value of a lock's key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct LockValue {
    owner: String,
    fence: u64,
}

/// The state of an acquired lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockInfo {
    /// The current owner of the lock.
    pub owner: String,
    /// The fencing token, which increases with each new owner.
    pub fence: u64,
    /// The lock's remaining TTL in ms.
    pub expires_in_ms: u64,
    version: u64,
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

/// The lock and fencing token that guard a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fence {
    /// The key of the lock.
    pub lock: Key,
    /// The fencing token issued with the lock.
    pub number: u64,
}

/// Returns the key of a lock.
///
/// # Errors
/// If the name is empty or too long.
pub fn lock_key(namespace: NamespaceId, name: &[u8]) -> Result<Key> {
    let bad = |detail: String| Error::not_applied(ErrorKind::BadKey, detail);
    if name.is_empty() {
        return Err(bad("a lock needs a name".into()));
    }
    Key::new(namespace, &[LOCK_PREFIX, name].concat()).map_err(|error| bad(error.to_string()))
}

/// Returns whether this is the value of a lock's key.
pub fn is_lock_value(value: &[u8]) -> bool {
    serde_json::from_slice::<LockValue>(value).is_ok()
}

/// The locks of a cluster, as seen through one node.
#[derive(Clone, Copy)]
pub struct Locks<'a> {
    pub(crate) node: &'a Node,
}

impl Locks<'_> {
    /// Acquires a lock, or extends it for its current owner.
    pub async fn acquire(&self, request: &LockAcquisition, deadline: Instant) -> Result<LockResult> {
        let mut watcher = None;
        loop {
            let (found, current) = self.read_lock(&request.key, deadline).await?;
            let (command, fence) = match current {
                None => {
                    // The transaction succeeds only if the lock has stayed free since this version, so no
                    // earlier owner had this token.
                    let fence = found.version + 1;
                    (request.acquire_command(vec![(request.key.clone(), found.unchanged())], fence)?, fence)
                }
                Some(current) if current.owner == request.owner => {
                    (request.extend_command(&current), current.fence)
                }
                Some(current) if Instant::now() >= request.wait_until => {
                    return Ok(LockResult::Busy(current));
                }
                Some(current) => {
                    self.await_lock(&mut watcher, &request.key, current.free_by(request.wait_until)).await;
                    continue;
                }
            };
            let result = self.node.write(command, deadline).await?;
            if let Some(Reply::Written(written)) = single(result.reply, result.group)? {
                let expires_in_ms = written.deadline.map_or(u64::MAX, |at| at.saturating_sub(result.time_ms));
                let owner = request.owner.clone();
                return Ok(LockResult::Acquired(LockInfo {
                    owner,
                    fence,
                    expires_in_ms,
                    version: written.version,
                }));
            }
        }
    }

    /// Releases a lock. Returns whether `owner` had it.
    pub async fn release(&self, key: &Key, owner: &str, deadline: Instant) -> Result<bool> {
        loop {
            let (_, current) = self.read_lock(key, deadline).await?;
            let Some(current) = current.filter(|current| current.owner == owner) else { return Ok(false) };
            let condition = Condition::Version(current.version);
            let result =
                self.node.write(Command::Delete(Delete { key: key.clone(), condition }), deadline).await?;
            if single(result.reply, result.group)?.is_some() {
                return Ok(true);
            }
        }
    }

    /// Returns a lock's state, or `None` if it is free.
    pub async fn get(&self, key: &Key, deadline: Instant) -> Result<Option<LockInfo>> {
        Ok(self.read_lock(key, deadline).await.map_err(Error::without_outcome)?.1)
    }

    /// Executes the commands atomically if the fencing token is still current. Returns the first command's
    /// reply.
    pub async fn write_fenced(
        &self,
        commands: Vec<Command>,
        fence: &Fence,
        deadline: Instant,
    ) -> Result<WriteOk> {
        loop {
            let (found, current) = self.read_lock(&fence.lock, deadline).await?;
            let is_own = |current: &LockInfo| current.fence == fence.number || mutant!(TrustFences);
            let Some(current) = current.filter(is_own) else {
                let detail = format!(
                    "fencing token {} is stale: the lock has expired or has a new owner",
                    fence.number
                );
                return Err(Error::not_applied(ErrorKind::VersionMismatch, detail).group(found.group));
            };
            let watched = current.unchanged(&fence.lock);
            match self.write_atomically(watched, commands.clone(), deadline).await {
                // The lock was extended or lost; check again.
                Err(error) if error.kind == ErrorKind::VersionMismatch => {}
                result => return result,
            }
        }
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
                let reply = replies.into_iter().next().unwrap_or(Reply::Done);
                Ok(WriteOk { reply, ..result })
            }
            _ => Ok(result),
        }
    }

    pub(crate) async fn read_lock(&self, key: &Key, deadline: Instant) -> Result<(ReadOk, Option<LockInfo>)> {
        let read = Read::new(key.clone(), Consistency::Linearizable, ValuePart::Full);
        // This is an internal read, so it bypasses the hit and miss counters.
        let found = self.node.inner.requests.read_many(&[read], deadline).await.into_iter().next();
        let none = || {
            Err(Error::of_read(
                ErrorKind::Internal,
                "internal error: reading the lock returned no \
            result",
            ))
        };
        let found = found.unwrap_or_else(none).map_err(nothing_written)?;
        let Some(entry) = &found.entry else { return Ok((found, None)) };
        let Ok(LockValue { owner, fence }) = serde_json::from_slice(&entry.value) else {
            let detail = "the lock's key contains a value that is not a lock";
            return Err(Error::not_applied(ErrorKind::InvalidValue, detail).group(found.group));
        };
        let expires_in_ms = entry.deadline.map_or(u64::MAX, |at| at.saturating_sub(found.time_ms));
        let current = LockInfo { owner, fence, expires_in_ms, version: entry.version };
        Ok((found, Some(current)))
    }

    /// Waits until a lock may be free, but no longer than `until`.
    pub(crate) async fn await_lock(&self, watcher: &mut Option<Watcher>, key: &Key, until: Instant) {
        let Some(watcher) = watcher else {
            let (progress_every, namespace) = (WATCH_PROGRESS_DEFAULT, Some(key.namespace()));
            let (key, prefix) = (Some(key.clone()), Vec::new());
            let watch = WatchSpec { namespace, prefix, key, values: false, progress_every };
            // Return without waiting: the lock may have been released before the watch began, so the caller
            // must read it again.
            let _ = timeout_at(until, watcher.insert(self.node.watches().watch(watch, None)).begin()).await;
            return;
        };
        let blocked_at = Instant::now();
        let _ = timeout_at(until, watcher.next()).await;
        trace::record(|stats| stats.timings.blocked += blocked_at.elapsed());
    }
}

impl LockInfo {
    pub(crate) fn free_by(&self, until: Instant) -> Instant {
        let expires = Instant::now().checked_add(Duration::from_millis(self.expires_in_ms.saturating_add(1)));
        expires.map_or(until, |expires| expires.min(until))
    }

    /// Returns the condition that the lock has not changed since it was read.
    pub fn unchanged(&self, lock: &Key) -> Vec<(Key, Condition)> {
        vec![(lock.clone(), Condition::Version(self.version))]
    }
}

impl LockAcquisition {
    /// Returns the command that acquires the lock if the watched keys, which include the lock's own, are
    /// unchanged.
    pub(crate) fn acquire_command(&self, watched: Vec<(Key, Condition)>, fence: u64) -> Result<Command> {
        Ok(Command::Txn(Txn::new(watched, vec![Command::Set(self.set(fence)?)])))
    }

    pub(crate) fn set(&self, fence: u64) -> Result<Set> {
        let value = serde_json::to_vec(&LockValue { owner: self.owner.clone(), fence })
            .map_err(|error| Error::not_applied(ErrorKind::Internal, error.to_string()))?;
        // The condition marks the key as a lock, which makes the store evict it last.
        let (condition, expiry) = (Condition::Absent, Expiry::AfterMs(self.ttl_ms));
        let (key, content) = (self.key.clone(), Content::Json);
        Ok(Set { key, value: value.into(), content, expiry, condition })
    }

    fn extend_command(&self, current: &LockInfo) -> Command {
        let condition = Condition::Version(current.version);
        Command::Touch(Touch { key: self.key.clone(), ttl_ms: self.ttl_ms, condition })
    }
}

/// Returns the reply to a lock update, or `None` if the lock has changed since it was read.
fn single(reply: Reply, group: quorate_base::GroupId) -> Result<Option<Reply>> {
    let reply = match reply {
        Reply::Many(replies) => replies.into_iter().next().unwrap_or(Reply::Done),
        reply => reply,
    };
    match reply {
        Reply::Rejected(Rejection::VersionMismatch { .. } | Rejection::Missing) => Ok(None),
        Reply::Rejected(rejection) => {
            Err(Error::not_applied(ErrorKind::Internal, rejection.to_string()).group(group))
        }
        reply => Ok(Some(reply)),
    }
}
