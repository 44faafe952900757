//! Gives slots of a group that this node leads to another group, while clients go on to use them.
//!
//! `raft-store/src/map/handover.rs` explains the steps. Clients wait only for the last two: from when the old owner
//! stops until the new one has what changed last.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::try_join_all;
use futures_util::stream::{self, FuturesUnordered};
use quorate_state::command::{Command, CopySlots, GiveSlots, Rejection, Reply, TakeSlots, TxnId};
use quorate_state::map::{CopiedKey, Position, SlotSet};
use quorate_base::{GroupId, blocking};
use tokio::time::{Instant, sleep};

use crate::routing::Requests;
use crate::txn::resolver::EndedTxn;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_util::outcome::Outcome;
use quorate_group::{Batch, FollowedSlots, GivenSlots, Group, Proof, ProposeError};
use quorate_common::limits::{CLOCKS_COMPARED_MAX, CLOCKS_COMPARED_WITHIN, REQUEST_TIMEOUT_DEFAULT, ROUTE_PAUSE, SLOTS_AT_ONCE_BYTES, SLOTS_CHANGED_FEW, SLOTS_IDLE_TRUSTED, SLOTS_PART_BYTES, SLOTS_PART_IDLE_BYTES, SLOTS_PARTS_AT_ONCE, SLOTS_ROUNDS_MAX, SLOTS_YIELDED_SHARE, slots_at_once_idle_bytes};
use quorate_util::random;

/// Slots that have a new owner.
#[derive(Debug)]
pub(crate) struct HandedOver {
    pub(crate) slots: SlotSet,
    /// The epochs of the old and of the new owner since then.
    pub(crate) epochs: [u64; 2],
}

/// Where the keys begin that are not read yet, if there are any.
type UnreadKeys = Option<Position>;

/// The group that gets slots, while they are copied to it.
struct Receiver<'a> {
    requests: &'a Requests,
    group: GroupId,
    id: TxnId,
    /// By how much its clock is ahead of that of the old owner, ms.
    ahead_ms: i64,
    /// A time that it has reached, ms.
    time_ms: u64,
}

/// Lets a copy take only what others leave of this node's disk. It looks at the log after each round of parts.
struct CopyPace<'a> {
    requests: &'a Requests,
    /// The number of parts that are under way side by side, and that make a round.
    parts_at_once: usize,
    /// When the round began, the entries that the log had then, and the parts that were applied since.
    began: Instant,
    entries: u64,
    parts: usize,
    /// Whether the copy has been at full speed without seeing others.
    was_undisturbed: bool,
}

impl<'a> CopyPace<'a> {
    /// Begins a round, as fast as the last one allows.
    fn begin(requests: &'a Requests) -> Self {
        let is_idle = requests.is_disk_idle();
        Self {
            requests,
            was_undisturbed: is_idle,
            parts_at_once: if is_idle { SLOTS_PARTS_AT_ONCE } else { 1 },
            began: Instant::now(),
            entries: requests.entries_written(),
            parts: 0,
        }
    }

    /// Counts a part that was applied. Returns whether it ends a round in which others wrote, too.
    fn must_pause(&mut self) -> bool {
        self.parts += 1;
        if self.parts < self.parts_at_once {
            return false;
        }
        // The log may have the copy's own entries before they are applied, or later than the majority that has answered.
        self.entries += self.parts as u64;
        let are_others = self.requests.entries_written() > self.entries + self.parts_at_once as u64;
        *self.requests.disk_seen_idle.lock() = (!are_others).then(Instant::now);
        if !are_others {
            self.begin_round(self.parts_at_once > 1);
        }
        are_others
    }

    /// Leaves the disk to others for a while. No part may be under way, or the next round would end at once and see nobody.
    ///
    /// A copy that was undisturbed only slows down at first. What it saw may have been the cluster's own few entries.
    async fn pause(&mut self) {
        if !self.was_undisturbed {
            let pause = self.began.elapsed() * SLOTS_YIELDED_SHARE;
            tracing::debug!(?pause, "others write, so the copy of slots pauses");
            sleep(pause).await;
        }
        self.begin_round(false);
    }

    fn begin_round(&mut self, was_undisturbed: bool) {
        let next = Self::begin(self.requests);
        *self = Self { was_undisturbed, entries: next.entries.max(self.entries), ..next };
    }
}

impl Requests {
    /// Gives some of these slots to another group: as many as are copied within a moment. If this fails with an unknown
    /// outcome, the groups find out by themselves who has them.
    pub(crate) async fn hand_over(
        &self,
        replica: &Arc<Group>,
        to: GroupId,
        slots: &SlotSet,
    ) -> Result<HandedOver> {
        let (from, id) = (replica.id(), TxnId(random::bits128()));
        let bytes = if self.is_disk_idle() {
            slots_at_once_idle_bytes(self.config.memory_max)
        } else {
            SLOTS_AT_ONCE_BYTES
        };
        let followed = FollowedSlots::begin(replica, slots, bytes);
        let done = self.copy_and_give(&followed, to, id).await;
        let is_unknown = done.as_ref().is_err_and(|error| error.outcome == Some(Outcome::Unknown));
        if !is_unknown {
            let commits = done.is_ok();
            let groups = if commits { vec![from] } else { vec![from, to] };
            self.end(EndedTxn { id, commits, groups, decider: commits.then_some(to) });
        }
        done
    }

    /// Returns whether a copy of slots has just seen that nobody else writes to this node's log.
    fn is_disk_idle(&self) -> bool {
        self.disk_seen_idle.lock().is_some_and(|seen| seen.elapsed() < SLOTS_IDLE_TRUSTED)
    }

    /// Returns the number of operations that this node's log has written. Most are entries of groups.
    pub(crate) fn entries_written(&self) -> u64 {
        self.storage.replicas.deps().log.stats().operations
    }

    async fn copy_and_give(&self, followed: &FollowedSlots, to: GroupId, id: TxnId) -> Result<HandedOver> {
        let mut receiver = Receiver::begin(self, followed, to, id).await?;
        receiver.time_ms = receiver.copy_all(followed).await?;
        for _ in 0..SLOTS_ROUNDS_MAX {
            let changed = followed.changed().ok_or_else(emptied)?;
            let is_little = changed.len() <= SLOTS_CHANGED_FEW;
            receiver.copy(changed).await?;
            if is_little {
                break;
            }
        }
        give(followed, to, id).await?;
        // Keys expire even now. What is told of removed keys must include those that are left out here.
        let mut changed = followed.changed().ok_or_else(emptied)?;
        let given = followed.given(id).ok_or_else(emptied)?;
        changed.retain(|copied| given.slots.contains(copied.key.slot()));
        receiver.take(followed.replica().id(), given, changed).await
    }
}

impl<'a> Receiver<'a> {
    /// Lets a group begin a copy.
    async fn begin(
        requests: &'a Requests,
        followed: &FollowedSlots,
        group: GroupId,
        id: TxnId,
    ) -> Result<Self> {
        let mut receiver = Self { requests, group, id, ahead_ms: 0, time_ms: 0 };
        // From then on the clock here is that of the group.
        let confirmed = followed.replica().confirm(Proof::Quorum).await;
        confirmed.map_err(|error| Error::not_applied(ErrorKind::NoLeader, error.to_string()))?;
        let begins = Some(followed.slots().clone());
        let begin = Command::CopySlots(CopySlots { id, begins, keys: Vec::new() });
        receiver.apply(begin).await.map_err(not_applied)?;
        receiver.compare_clocks(followed.replica()).await?;
        Ok(receiver)
    }

    /// Finds out by how much the group's clock is ahead of that of the old owner. The result is too small by the time that one
    /// answer takes. So a key that has expired there is not seen here again.
    async fn compare_clocks(&mut self, owner: &Group) -> Result<()> {
        let mut shortest = Duration::MAX;
        for _ in 0..CLOCKS_COMPARED_MAX {
            let asked = Instant::now();
            let nothing = CopySlots { id: self.id, begins: None, keys: Vec::new() };
            self.apply(Command::CopySlots(nothing)).await.map_err(not_applied)?;
            if asked.elapsed() < shortest {
                shortest = asked.elapsed();
                self.ahead_ms = self.time_ms.wrapping_sub(owner.now_ms()) as i64 - 1;
            }
            if shortest <= CLOCKS_COMPARED_WITHIN {
                break;
            }
        }
        Ok(())
    }

    async fn apply(&mut self, command: Command) -> Result<Reply> {
        let (reply, time_ms) = self.ask(Batch::new(&[command])).await?;
        self.time_ms = time_ms;
        Ok(reply)
    }

    /// Lets the group apply a batch of one command. Returns its reply and its time.
    async fn ask(&self, batch: Batch) -> Result<(Reply, u64)> {
        let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
        let mut answer = self.requests.write_group(self.group, batch, deadline).await?;
        match answer.replies.pop() {
            Some(Reply::Rejected(rejection)) => Err(refused(self.group, &rejection)),
            Some(reply) => Ok((reply, answer.time_ms)),
            None => Err(Error::unknown(ErrorKind::Internal, "a group sent no reply").group(self.group)),
        }
    }

    /// Sends keys, in parts that fit into one entry each.
    async fn copy(&mut self, keys: Vec<CopiedKey>) -> Result<()> {
        self.copy_parts(parts(keys, SLOTS_PART_BYTES, self.ahead_ms)).await
    }

    async fn copy_parts(&mut self, parts: Vec<Vec<CopiedKey>>) -> Result<()> {
        let times = try_join_all(parts.into_iter().map(|keys| self.send(encoded(self.id, keys)))).await?;
        self.time_ms = times.into_iter().fold(self.time_ms, u64::max);
        Ok(())
    }

    /// Sends one part. Returns the group's time.
    async fn send(&self, part: Batch) -> Result<u64> {
        Ok(self.ask(part).await.map_err(not_applied)?.1)
    }

    /// Sends all keys of the slots, and returns the group's time. The next parts are read and leave while others are under way, so
    /// that processors and disk work side by side.
    async fn copy_all(&self, followed: &FollowedSlots) -> Result<u64> {
        let read = |rest| self.read(followed, rest);
        let mut unsent = pin!(stream::try_unfold(Some(Position::default()), read).fuse());
        let (mut pace, mut under_way) = (CopyPace::begin(self.requests), FuturesUnordered::new());
        let mut time_ms = self.time_ms;
        loop {
            tokio::select! {
                biased;
                Some(applied_ms) = under_way.next() => {
                    time_ms = time_ms.max(applied_ms?);
                    if pace.must_pause() {
                        while let Some(applied_ms) = under_way.next().await {
                            time_ms = time_ms.max(applied_ms?);
                        }
                        pace.pause().await;
                    }
                }
                Some(parts) = unsent.next(), if under_way.len() < pace.parts_at_once => {
                    under_way.extend(parts?.into_iter().map(|part| self.send(part)));
                }
                else => return Ok(time_ms),
            }
        }
    }

    /// Returns the parts with the next keys and where the rest begins, or `None` if there is no rest. Another thread reads and encodes
    /// them: this one serves the clients, and it would bound the copy's speed.
    async fn read(
        &self,
        followed: &FollowedSlots,
        rest: UnreadKeys,
    ) -> Result<Option<(Vec<Batch>, UnreadKeys)>> {
        let Some(from) = rest else { return Ok(None) };
        let bytes = if self.requests.is_disk_idle() { SLOTS_PART_IDLE_BYTES } else { SLOTS_PART_BYTES };
        let (map, slots, id, ahead_ms) = (followed.still(), followed.slots().clone(), self.id, self.ahead_ms);
        let read = blocking::run(move || {
            let (keys, rest) = map.copy_part(&slots, from, bytes);
            Some((parts(keys, bytes, ahead_ms).into_iter().map(|keys| encoded(id, keys)).collect(), rest))
        });
        read.await
            .map_err(|error| Error::not_applied(ErrorKind::Internal, format!("slots were not read: {error}")))
    }

    /// Lets the group take over what was given, with the keys that changed last.
    async fn take(mut self, from: GroupId, given: GivenSlots, changed: Vec<CopiedKey>) -> Result<HandedOver> {
        let begun_ms = self.time_ms;
        let mut parts = parts(changed, SLOTS_PART_BYTES, self.ahead_ms);
        let keys = parts.pop().unwrap_or_default();
        self.copy_parts(parts).await?;
        let GivenSlots { slots, epoch, version, removed, invalidated } = given;
        for known in invalidated {
            self.apply(Command::KeepInvalidated(known)).await?;
        }
        let (id, taken) = (self.id, slots.clone());
        let take = TakeSlots { id, begun_ms, from, slots, version, removed, keys };
        match self.apply(Command::TakeSlots(take)).await? {
            Reply::Reassigned(taken_in) => Ok(HandedOver { slots: taken, epochs: [epoch, taken_in] }),
            _ => Err(Error::unknown(ErrorKind::Internal, "slots were answered by something else")
                .group(self.group)),
        }
    }
}

/// Divides keys into parts of about `bytes`, by a clock that is ahead by `ahead_ms`.
fn parts(keys: Vec<CopiedKey>, bytes: usize, ahead_ms: i64) -> Vec<Vec<CopiedKey>> {
    let (mut parts, mut size) = (Vec::new(), bytes);
    for copied in keys {
        // The largest value leaves no room for others in a proposal.
        if size.max(copied.bytes()) >= bytes {
            parts.push(Vec::new());
            size = 0;
        }
        size += copied.bytes();
        if let Some(part) = parts.last_mut() {
            part.push(copied.shifted(ahead_ms));
        }
    }
    parts
}

/// Returns the command that adds a part to the copy with this number.
fn encoded(id: TxnId, keys: Vec<CopiedKey>) -> Batch {
    Batch::new(&[Command::CopySlots(CopySlots { id, begins: None, keys })])
}

/// Lets the old owner stop. Waits a moment if transactions hold keys of all slots.
async fn give(followed: &FollowedSlots, to: GroupId, id: TxnId) -> Result<()> {
    let replica = followed.replica();
    let give = Command::GiveSlots(GiveSlots { id, decider: to, slots: followed.slots().clone() });
    let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
    loop {
        // The map here has to show what is given, so nobody else may propose it.
        let answer = replica.propose(Batch::new(std::slice::from_ref(&give))).await;
        let reply = answer.map_err(|error| not_given(replica.id(), &error))?.replies.pop();
        match reply {
            Some(Reply::Rejected(Rejection::Held)) if Instant::now() < deadline => sleep(ROUTE_PAUSE).await,
            Some(Reply::Rejected(rejection)) => return Err(refused(replica.id(), &rejection)),
            _ => return Ok(()),
        }
    }
}

fn not_given(group: GroupId, error: &ProposeError) -> Error {
    Error::not_applied(ErrorKind::NoLeader, format!("the slots stay where they are: {error}")).group(group)
}

fn refused(group: GroupId, rejection: &Rejection) -> Error {
    Error::not_applied(ErrorKind::Conflict, format!("group {group} does not move the slots: {rejection}"))
        .group(group)
}

/// Returns the error for a copy that lacks something.
fn emptied() -> Error {
    Error::not_applied(ErrorKind::Conflict, "the slots changed too much while they were copied; try again")
}

/// Before the new owner is asked to take slots over, nothing is decided.
fn not_applied(error: Error) -> Error {
    Error { outcome: Some(Outcome::NotApplied), ..error }
}
