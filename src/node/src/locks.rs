//! Locks that one owner holds for a time, and writes that count only while it does.
//!
//! A lock is an ordinary key with a deadline, so it survives failovers and moves with its slot. Each owner gets a fence, a number
//! above those of all owners before. Who is paused for longer than it holds the lock does not know that it has lost it. But its
//! writes name the fence, and the lock is compared in one transaction with the write, so a late one changes nothing. (M. Kleppmann,
//! "How to do distributed locking", 2016.)

use std::time::Duration;

use quorate_state::command::{Command, Condition, Content, Delete, Expiry, Rejection, Reply, Set, Touch, Txn};
use quorate_base::key::{Key, NamespaceId};
use quorate_state::map::ValuePart;
use quorate_base::mutant;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use quorate_common::config::consistency::Consistency;
use crate::{Node, Read, ReadOk, WatchSpec, Watcher, WriteOk};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_util::outcome::Outcome;
use quorate_common::limits::WATCH_PROGRESS_DEFAULT;

/// What the keys of locks begin with.
const LOCKS: &[u8] = b"lock:";

/// The value of a lock's key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct LockValue {
    owner: String,
    fence: u64,
}

/// A lock that somebody holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldLock {
    /// Who holds it.
    pub owner: String,
    /// Grows with each owner.
    pub fence: u64,
    /// How long it is still held, ms.
    pub expires_in_ms: u64,
    /// The version of its key.
    version: u64,
}

/// Who has a lock after somebody wanted it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LockAnswer {
    /// The one who wanted it.
    Yours(HeldLock),
    /// Somebody else.
    Others(HeldLock),
}

/// What somebody wants of a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WantedLock {
    /// The key of the lock.
    pub key: Key,
    /// Who wants it. Its present owner prolongs it and keeps the fence.
    pub owner: String,
    /// For how long, ms.
    pub ttl_ms: u64,
    /// How long to wait while somebody else has it.
    pub wait_until: Instant,
}

/// The lock under which a write is made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fence {
    /// The key of the lock.
    pub lock: Key,
    /// The number that the owner got with it.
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
    Key::new(namespace, &[LOCKS, name].concat()).map_err(|error| bad(error.to_string()))
}

impl Node {
    /// Takes a lock, or prolongs it for its owner.
    pub async fn take_lock(&self, wanted: &WantedLock, deadline: Instant) -> Result<LockAnswer> {
        let mut watcher = None;
        loop {
            let (found, held) = self.look_at_lock(&wanted.key, deadline).await?;
            let (command, fence) = match held {
                None => {
                    // Nobody had the lock since then, as the transaction makes sure. So no owner had this number.
                    let fence = found.version + 1;
                    (wanted.taken(vec![(wanted.key.clone(), found.unchanged())], fence)?, fence)
                }
                Some(held) if held.owner == wanted.owner => (wanted.prolonged(&held), held.fence),
                Some(held) if Instant::now() >= wanted.wait_until => return Ok(LockAnswer::Others(held)),
                Some(held) => {
                    self.await_lock(&mut watcher, &wanted.key, held.free_by(wanted.wait_until)).await;
                    continue;
                }
            };
            let done = self.write(command, deadline).await?;
            if let Some(Reply::Written(written)) = single(done.reply, done.group)? {
                let expires_in_ms = written.deadline.map_or(u64::MAX, |at| at.saturating_sub(done.time_ms));
                let owner = wanted.owner.clone();
                return Ok(LockAnswer::Yours(HeldLock {
                    owner,
                    fence,
                    expires_in_ms,
                    version: written.version,
                }));
            }
        }
    }

    /// Gives a lock back. Returns whether this owner had it.
    pub async fn release_lock(&self, key: &Key, owner: &str, deadline: Instant) -> Result<bool> {
        loop {
            let (_, held) = self.look_at_lock(key, deadline).await?;
            let Some(held) = held.filter(|held| held.owner == owner) else { return Ok(false) };
            let condition = Condition::Version(held.version);
            let done = self.write(Command::Delete(Delete { key: key.clone(), condition }), deadline).await?;
            if single(done.reply, done.group)?.is_some() {
                return Ok(true);
            }
        }
    }

    /// Returns who holds a lock.
    pub async fn lock(&self, key: &Key, deadline: Instant) -> Result<Option<HeldLock>> {
        Ok(self.look_at_lock(key, deadline).await.map_err(Error::without_outcome)?.1)
    }

    /// Carries out writes of keys together, if the lock is still held with this fence. Returns the reply to the first one.
    pub async fn write_under(
        &self,
        commands: Vec<Command>,
        fence: &Fence,
        deadline: Instant,
    ) -> Result<WriteOk> {
        loop {
            let (found, held) = self.look_at_lock(&fence.lock, deadline).await?;
            let is_own = |held: &HeldLock| held.fence == fence.number || mutant!(TrustFences);
            let Some(held) = held.filter(is_own) else {
                let detail = format!("the lock is not held with the fence {} any more", fence.number);
                return Err(Error::not_applied(ErrorKind::VersionMismatch, detail).group(found.group));
            };
            let watched = held.unchanged(&fence.lock);
            match self.write_together(watched, commands.clone(), deadline).await {
                // The lock was prolonged, or is lost.
                Err(error) if error.kind == ErrorKind::VersionMismatch => {}
                done => return done,
            }
        }
    }

    /// Carries out writes together, if these conditions hold. Returns the reply to the first one.
    ///
    /// # Errors
    /// With `version-mismatch` if a condition does not hold.
    pub(crate) async fn write_together(
        &self,
        watched: Vec<(Key, Condition)>,
        commands: Vec<Command>,
        deadline: Instant,
    ) -> Result<WriteOk> {
        let done = self.write(Command::Txn(Txn { watched, commands }), deadline).await?;
        match done.reply {
            Reply::Rejected(Rejection::VersionMismatch { current }) => {
                let error = Error::not_applied(ErrorKind::VersionMismatch, "something has changed");
                Err(Error { current_version: current, ..error.group(done.group) })
            }
            Reply::Many(replies) => {
                let reply = replies.into_iter().next().unwrap_or(Reply::Done);
                Ok(WriteOk { reply, ..done })
            }
            _ => Ok(done),
        }
    }

    /// Returns who holds a lock, and the read that shows it.
    pub(crate) async fn look_at_lock(
        &self,
        key: &Key,
        deadline: Instant,
    ) -> Result<(ReadOk, Option<HeldLock>)> {
        let (consistency, part) = (Consistency::Linearizable, ValuePart::Whole);
        let read = Read { key: key.clone(), consistency, max_staleness: None, part };
        let unwritten = |error| Error { outcome: Some(Outcome::NotApplied), ..error };
        // No client has asked for this key, so it counts neither as a hit nor as a miss.
        let found = self.parts.requests.read_many(&[read], deadline).await.into_iter().next();
        let none = || Err(Error::of_read(ErrorKind::Internal, "no answer"));
        let found = found.unwrap_or_else(none).map_err(unwritten)?;
        let Some(entry) = &found.entry else { return Ok((found, None)) };
        let Ok(LockValue { owner, fence }) = serde_json::from_slice(&entry.value) else {
            let detail = "the key of this lock holds something else";
            return Err(Error::not_applied(ErrorKind::InvalidValue, detail).group(found.group));
        };
        let expires_in_ms = entry.deadline.map_or(u64::MAX, |at| at.saturating_sub(found.time_ms));
        let held = HeldLock { owner, fence, expires_in_ms, version: entry.version };
        Ok((found, Some(held)))
    }

    /// Waits until a lock may be free, but no longer than `until`.
    pub(crate) async fn await_lock(&self, watcher: &mut Option<Watcher>, key: &Key, until: Instant) {
        let Some(watcher) = watcher else {
            let (progress_every, namespace) = (WATCH_PROGRESS_DEFAULT, Some(key.namespace()));
            let (key, prefix) = (Some(key.clone()), Vec::new());
            let watch = WatchSpec { namespace, prefix, key, values: false, progress_every };
            // The caller looks again, because the lock may have been given back before.
            let _ = timeout_at(until, watcher.insert(self.watch(watch, None)).begin()).await;
            return;
        };
        let _ = timeout_at(until, watcher.next()).await;
    }
}

impl HeldLock {
    /// Returns when the lock is free at the latest, but no later than `until`.
    pub(crate) fn free_by(&self, until: Instant) -> Instant {
        let expires = Instant::now().checked_add(Duration::from_millis(self.expires_in_ms.saturating_add(1)));
        expires.map_or(until, |expires| expires.min(until))
    }

    /// Returns the condition that holds while the lock is as it was seen.
    pub(crate) fn unchanged(&self, lock: &Key) -> Vec<(Key, Condition)> {
        vec![(lock.clone(), Condition::Version(self.version))]
    }
}

impl WantedLock {
    /// Returns the command that takes the lock if these keys are as they were seen. The lock, which was free, is one of them.
    pub(crate) fn taken(&self, watched: Vec<(Key, Condition)>, fence: u64) -> Result<Command> {
        Ok(Command::Txn(Txn { watched, commands: vec![Command::Set(self.set(fence)?)] }))
    }

    /// Returns the command that sets the key of the lock if it is absent.
    pub(crate) fn set(&self, fence: u64) -> Result<Set> {
        let value = serde_json::to_vec(&LockValue { owner: self.owner.clone(), fence })
            .map_err(|error| Error::not_applied(ErrorKind::Internal, error.to_string()))?;
        // The condition tells the store that this is a lock. So it is evicted last.
        let (condition, expiry) = (Condition::Absent, Expiry::AfterMs(self.ttl_ms));
        let (key, content) = (self.key.clone(), Content::Json);
        Ok(Set { key, value: value.into(), content, expiry, condition })
    }

    fn prolonged(&self, held: &HeldLock) -> Command {
        let condition = Condition::Version(held.version);
        Command::Touch(Touch { key: self.key.clone(), ttl_ms: self.ttl_ms, condition })
    }
}

/// Returns the reply to a change of a lock, or `None` if the lock is not as it was seen.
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
