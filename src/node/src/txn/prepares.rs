//! One attempt to commit a transaction in several groups: its prepares, and the outcome that follows from their replies.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::{GroupId, mutant};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::{Batch, LatchId};
use quorate_state::command::{Command, Prepare, Rejection, Replies, Reply, TxnId};
use quorate_util::outcome::Outcome;
use tokio::time::Instant;

use super::heartbeat::HeartbeatSender;
use super::{Attempt, Coordinator, GroupShare, not_applied};
use crate::WriteOk;
use crate::deadline::{Deadline, left};
use crate::limits::{TXN_OVERDUE, TXN_UNORDERED_WAIT, TXN_UNORDERED_WAIT_MAX, TXN_WAIT_PER_DELAY};
use crate::writes::DecidedTxn;

/// How the prepares of an attempt treat keys that others hold.
#[derive(Debug, Clone, Copy)]
pub(super) struct Locking {
    /// The number of earlier attempts that have given way. Unless it is 0, the groups are prepared in ascending order.
    pub(super) conflicts: u32,
    /// The latches that the transaction holds. With latches, no prepare waits.
    pub(super) latch: Option<LatchId>,
    /// Set if the transaction consists of pipelined commands: when to abort if the keys are not locked yet.
    pub(super) prepare_by: Option<Instant>,
}

/// A group's replies to its share, or why it has not prepared or may not have.
pub(super) type Prepared = Result<Replies, Attempt>;

/// An attempt in progress. If it is dropped without [`Self::conclude`], the participants resolve it.
pub(super) struct Prepares<'a> {
    coordinator: &'a Coordinator,
    id: TxnId,
    /// A time that each participant had reached before the first prepare, in ms.
    start_times: BTreeMap<GroupId, u64>,
    locking: Locking,
    deadline: Deadline,
    _heartbeats: HeartbeatSender,
}

impl<'a> Prepares<'a> {
    pub(super) async fn begin(
        coordinator: &'a Coordinator,
        id: TxnId,
        participants: Vec<GroupId>,
        locking: Locking,
        deadline: Instant,
    ) -> Result<Self> {
        let mut start_times = BTreeMap::new();
        for group in participants {
            start_times.insert(group, coordinator.time_of(group, deadline).await?);
        }
        let _heartbeats = coordinator.resolver.send_txn_heartbeats(id);
        Ok(Self { coordinator, id, start_times, locking, deadline: Deadline::new(deadline), _heartbeats })
    }

    /// Prepares the shares of all participants: in parallel, or after a conflict in order and until one fails.
    pub(super) async fn prepare_all(&mut self, shares: &BTreeMap<GroupId, GroupShare>) -> Vec<Prepared> {
        if self.locking.conflicts == 0 {
            let mut prepares = Vec::with_capacity(shares.len());
            for (&group, share) in shares {
                prepares.push(self.prepare(group, share, true));
            }
            return join_all(prepares).await;
        }
        let mut results: Vec<Prepared> = Vec::with_capacity(shares.len());
        for (&group, share) in shares {
            results.push(self.prepare(group, share, !results.is_empty()).await);
            if results.last().is_some_and(Result::is_err) {
                break;
            }
            // The segments of pipelines are small, and have deadlines that other clients depend on.
            if self.locking.prepare_by.is_none() && share.is_large() {
                self.deadline.renew();
            }
        }
        results
    }

    /// Prepares one participant. `has_locks` says whether the transaction may have locked keys in others.
    pub(super) async fn prepare(&self, group: GroupId, share: &GroupShare, has_locks: bool) -> Prepared {
        let prepare = Command::Prepare(Prepare {
            id: self.id,
            participants: self.start_times.keys().copied().collect(),
            start_ms: self.start_times.get(&group).copied().unwrap_or(0),
            is_pipeline: self.locking.prepare_by.is_some(),
            txn: share.txn(),
        });
        let batch = Batch::new(&[share.with_results(prepare)]).with_latch(self.locking.latch);
        let mut give_up_at = Instant::now() + self.patience(has_locks);
        let mut may_extend = self.locking.conflicts == 0 && self.locking.latch.is_none();
        loop {
            let batch = batch.clone().with_patience(Some(left(give_up_at)));
            let Replies { time_ms, mut replies } =
                match self.coordinator.writer.write_group(group, batch, self.deadline.at()).await {
                    Ok(response) => response,
                    Err(error) if error.kind == ErrorKind::NoLeader && !is_unknown(&error) => {
                        return Err(Attempt::Leaderless(group, error));
                    }
                    Err(error) => return Err(Attempt::Finished(Err(error))),
                };
            self.coordinator.reader.group_times.learn(group, time_ms);
            // A late reply shows that the cluster is busy, so the holder of a lock needs longer too.
            if std::mem::take(&mut may_extend) {
                give_up_at += (TXN_WAIT_PER_DELAY * give_up_at.elapsed()).min(TXN_UNORDERED_WAIT_MAX);
            }
            return Err(match replies.pop() {
                Some(Reply::Many(replies)) => return Ok(Replies { time_ms, replies }),
                // The leader makes a prepare wait only for the locks that it has applied.
                Some(Reply::Rejected(Rejection::Locked)) if Instant::now() < give_up_at => continue,
                Some(Reply::Rejected(Rejection::Locked | Rejection::Aborted)) => Attempt::Retry,
                Some(Reply::Rejected(Rejection::NotOwner)) => Attempt::Moving(group),
                Some(reply @ Reply::Rejected(_)) => Attempt::Finished(Ok(WriteOk { group, time_ms, reply })),
                _ => {
                    let detail = "internal error: unexpected reply to the prepare of a transaction";
                    Attempt::Finished(Err(Error::unknown(ErrorKind::Internal, detail).group(group)))
                }
            });
        }
    }

    /// Returns how long a prepare may wait for its keys.
    fn patience(&self, has_locks: bool) -> Duration {
        let Locking { conflicts, latch, prepare_by } = self.locking;
        let remaining = left(prepare_by.unwrap_or(self.deadline.at()));
        if latch.is_some() {
            Duration::ZERO
        } else if !has_locks || mutant!(TxnDeadlock) {
            remaining
        } else if conflicts == 0 {
            remaining.min(self.coordinator.router.with_round_trips(TXN_UNORDERED_WAIT))
        } else {
            // Ordered prepares cannot deadlock with each other, but with a script that holds latches and reads another key.
            remaining.min(TXN_OVERDUE * conflicts)
        }
    }

    /// Ends the attempt, given the results of all prepares that were sent. Returns their replies if it has committed.
    pub(super) fn conclude(self, results: Vec<Prepared>) -> Result<Vec<Replies>, Attempt> {
        let are_all_sent = results.len() == self.start_times.len();
        let (mut prepared, mut refusal, mut unknown) = (Vec::with_capacity(results.len()), None, None);
        for result in results {
            match result {
                Ok(replies) => prepared.push(replies),
                Err(Attempt::Finished(Err(error))) if is_unknown(&error) => unknown = Some(error),
                Err(attempt) => refusal = refusal.or(Some(attempt)),
            }
        }
        let result = match (refusal, unknown) {
            (Some(refusal), _) => Err(refusal),
            (None, None) => Ok(prepared),
            // If all have prepared, a resolver commits the transaction, so it is too late to abort.
            (None, Some(error)) if are_all_sent && !mutant!(AbortAlone) => {
                mutant!(CommitTwice => return Err(Attempt::Retry));
                return Err(Attempt::Finished(Err(error)));
            }
            (None, Some(error)) => Err(Attempt::Finished(Err(not_applied(error)))),
        };
        let (id, commits) = (self.id, are_all_sent && result.is_ok());
        let groups = self.start_times.into_keys().collect();
        self.coordinator.resolver.resolve_later(DecidedTxn { id, commits, groups });
        result
    }
}

fn is_unknown(error: &Error) -> bool {
    error.outcome == Some(Outcome::Unknown)
}
