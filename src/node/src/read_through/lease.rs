//! Lets one client fetch a missing key from where it comes from, while the others wait for what it brings.
//!
//! The turn to do that is a lock ([`crate::locks`]) with a deadline, under the same key in a namespace of its own. Every change of the
//! key ends the turn (`raft-store/src/map/fill.rs`). So a value that was fetched before a change, or before a delete of the absent
//! key, is never written after it. The turn is in the log: a new leader does not give a second one.
//!
//! A key that is known to be absent is one whose turn somebody holds who does not fetch anything ([`ABSENT`]).

use std::time::Duration;

use quorate_state::command::{Command, Condition, Delete, Rejection, Reply, Set};
use quorate_base::key::Key;
use quorate_state::map::Entry;
use tokio::time::Instant;

use quorate_common::config::consistency::Consistency;
use crate::{Fence, Node, Read, ReadOk, WantedLock, WriteOk};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::limits::UNCACHEABLE_MS;

/// The owner of a turn while the key is known to be absent.
const ABSENT: &str = "absent";
/// The owner of the fill lease while the origin's responses are known to be uncacheable. Readers then fetch concurrently instead of
/// waiting for each other, like Varnish's hit-for-pass.
const UNCACHEABLE: &str = "uncacheable";

/// How a reader takes part in fetching a missing key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WantedFill {
    /// How long it may take to fetch the value. Then somebody else gets the turn.
    pub within: Duration,
    /// How long to wait while somebody else fetches it.
    pub wait_until: Instant,
    /// The last part of its life in which a value is fetched anew, while everybody still reads it.
    pub refresh: Duration,
}

/// The number of a turn, for the write of what was fetched.
pub type FillToken = u64;

/// Who fetches the value that was asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FillTurn {
    /// Nobody needs to: it is there and stays for a while, or it is known to be absent.
    Nobody,
    /// The one who asked.
    Yours(FillToken),
    /// Somebody else.
    Other,
}

impl WantedFill {
    /// Returns whether a value stays for so long that nobody needs to fetch it yet.
    fn is_fresh(&self, entry: &Entry, now_ms: u64) -> bool {
        let refresh_ms = self.refresh.as_millis() as u64;
        entry.deadline.is_none_or(|deadline| refresh_ms == 0 || deadline > now_ms.saturating_add(refresh_ms))
    }
}

impl Node {
    /// Reads a key. If it is missing or will be soon, the reader gets the turn to fetch it. While somebody else has the turn and there
    /// is nothing to show, it waits.
    pub async fn read_or_fill(
        &self,
        mut read: Read,
        wanted: WantedFill,
        deadline: Instant,
    ) -> Result<(ReadOk, FillTurn)> {
        let (turn, mut watcher) = (read.key.fill_turn(), None);
        loop {
            let found = self.read(read.clone(), deadline).await?;
            if found.entry.as_ref().is_some_and(|entry| wanted.is_fresh(entry, found.time_ms)) {
                return Ok((found, FillTurn::Nobody));
            }
            // What another replica knows by now must not be missed again.
            (read.consistency, read.max_staleness) = (Consistency::Linearizable, None);
            let (free, held) = self.look_at_lock(&turn, deadline).await.map_err(Error::without_outcome)?;
            let Some(held) = held else {
                if let Some(token) = self.take_turn(&read.key, [&found, &free], wanted, deadline).await? {
                    return Ok((found, FillTurn::Yours(token)));
                }
                continue;
            };
            if held.owner == ABSENT {
                return Ok((found, FillTurn::Nobody));
            }
            if found.entry.is_some() || held.owner == UNCACHEABLE || Instant::now() >= wanted.wait_until {
                return Ok((found, FillTurn::Other));
            }
            self.await_lock(&mut watcher, &turn, held.free_by(wanted.wait_until)).await;
        }
    }

    /// Takes a turn that was free, if the key is still as it was. Returns `None` if something has changed.
    async fn take_turn(
        &self,
        key: &Key,
        [before, free]: [&ReadOk; 2],
        wanted: WantedFill,
        deadline: Instant,
    ) -> Result<Option<FillToken>> {
        let (turn, owner, ttl_ms) = (key.fill_turn(), String::new(), wanted.within.as_millis() as u64);
        let lock = WantedLock { key: turn.clone(), owner, ttl_ms, wait_until: wanted.wait_until };
        let token = free.version + 1;
        let watched = vec![(key.clone(), before.unchanged()), (turn, free.unchanged())];
        let done = self.write(lock.taken(watched, token)?, deadline).await;
        // A turn that was perhaps taken ends by itself.
        let done = done.map_err(Error::without_outcome)?;
        match done.reply {
            Reply::Many(replies) if matches!(replies[..], [Reply::Written(_)]) => Ok(Some(token)),
            Reply::Many(_) | Reply::Rejected(Rejection::VersionMismatch { .. }) => Ok(None),
            other => {
                let detail = format!("a turn was answered by {other:?}");
                Err(Error::of_read(ErrorKind::Internal, detail).group(done.group))
            }
        }
    }

    /// Writes a value that was fetched, if nothing has changed the key since the token was given, and none of the value's tags was
    /// invalidated.
    pub async fn write_filled(&self, mut set: Set, token: FillToken, deadline: Instant) -> Result<WriteOk> {
        let (key, condition) = (set.key.clone(), Condition::None);
        if set.content.tags().is_some() {
            set.condition = Condition::TagsSince(token);
        }
        // The turn is over, also if the value comes too late.
        let end = Command::Delete(Delete { key: key.fill_turn(), condition });
        self.write_in_turn(vec![Command::Set(set), end], &key, token, deadline).await
    }

    /// Deletes a key, and notes for some time that there is nothing to fetch. With a token, does so only if nothing has changed the key
    /// since the token was given.
    pub async fn write_absent(
        &self,
        key: &Key,
        ttl_ms: u64,
        token: Option<FillToken>,
        deadline: Instant,
    ) -> Result<WriteOk> {
        self.delete_and_mark(key, ABSENT, ttl_ms, token, deadline).await
    }

    /// Deletes a key, and records for a short time that its origin forbids caching it.
    pub(crate) async fn write_uncacheable(
        &self,
        key: &Key,
        token: FillToken,
        deadline: Instant,
    ) -> Result<WriteOk> {
        self.delete_and_mark(key, UNCACHEABLE, UNCACHEABLE_MS, Some(token), deadline).await
    }

    /// Returns whether the origin recently forbade caching a key.
    pub(crate) async fn is_uncacheable(&self, key: &Key, deadline: Instant) -> Result<bool> {
        let (_, lease) =
            self.look_at_lock(&key.fill_turn(), deadline).await.map_err(Error::without_outcome)?;
        Ok(lease.is_some_and(|lease| lease.owner == UNCACHEABLE))
    }

    async fn delete_and_mark(
        &self,
        key: &Key,
        owner: &str,
        ttl_ms: u64,
        token: Option<FillToken>,
        deadline: Instant,
    ) -> Result<WriteOk> {
        let (owner, wait_until) = (owner.to_owned(), deadline);
        let absent = WantedLock { key: key.fill_turn(), owner, ttl_ms, wait_until };
        // Nobody gets this number as a token.
        let note = absent.set(0)?;
        let delete = Command::Delete(Delete { key: key.clone(), condition: Condition::None });
        let both = vec![delete, Command::Set(Set { condition: Condition::None, ..note })];
        match token {
            Some(token) => self.write_in_turn(both, key, token, deadline).await,
            None => self.write_together(Vec::new(), both, deadline).await,
        }
    }

    /// Gives a turn back, because nothing was fetched.
    pub(crate) async fn end_turn(&self, key: &Key, token: FillToken, deadline: Instant) -> Result<WriteOk> {
        let end = Command::Delete(Delete { key: key.fill_turn(), condition: Condition::None });
        self.write_in_turn(vec![end], key, token, deadline).await
    }

    async fn write_in_turn(
        &self,
        commands: Vec<Command>,
        key: &Key,
        token: FillToken,
        deadline: Instant,
    ) -> Result<WriteOk> {
        let refused = |error: Error| {
            let detail = "the key was changed since it was missed, or fetching it took too long";
            Error { detail: detail.into(), ..error }
        };
        let written =
            self.write_under(commands, &Fence { lock: key.fill_turn(), number: token }, deadline).await;
        let written = match written {
            Err(error) if error.kind == ErrorKind::VersionMismatch => return Err(refused(error)),
            written => written?,
        };
        match written.reply {
            Reply::Rejected(Rejection::VersionMismatch { .. }) => {
                let error = Error::not_applied(ErrorKind::VersionMismatch, "");
                Err(refused(error).group(written.group))
            }
            _ => Ok(written),
        }
    }
}
