//! One attempt of the coordinator to commit a transaction in several groups.
//!
//! `Prepares` sends each group a prepare with its *share*, the conditions and commands on that group's
//! keys. It collects the replies as *votes*, and the transaction has committed once all groups have
//! prepared. If a group is unavailable, it tries to abort in the groups that have prepared, so that their
//! keys are unlocked. It finally passes the decision to the resolver, which delivers it to the groups in
//! the background.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Poll, ready};
use std::time::Duration;

use futures_util::future::{BoxFuture, try_join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use quorate_api::error::{Error, ErrorKind};
use quorate_group::{Batch, LatchId};
use quorate_primitives::outcome::Outcome;
use quorate_primitives::time::GroupTime;
use quorate_primitives::{GroupId, mutant, task};
use quorate_state::command::{Command, Prepare, Rejection, Replies, Reply, TxnId};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use super::active::ActiveTxn;
use super::shares::{AttemptResult, Failure, GroupShare, Shares};
use super::votes::Votes;
use super::{Coordinator, Moves};
use crate::deadline::{Deadline, left};
use crate::limits::{
    ROUND_UNORDERED_WAIT, TXN_OVERDUE, TXN_PROBE_INTERVAL, TXN_UNORDERED_WAIT, TXN_UNORDERED_WAIT_MAX,
    TXN_WAIT_PER_DELAY,
};
use crate::routing::unknown;
use crate::writes::DecidedTxn;
use crate::writes::large_command::is_large_command;
use crate::{RequestContext, Requesters, WriteOk};

/// How the prepares of an attempt wait for keys that other transactions have locked or latched.
#[derive(Debug, Clone, Copy)]
pub(super) struct Locking {
    /// The number of earlier attempts that were aborted because of a conflict. Unless it is 0, the groups
    /// are prepared in ascending order, which avoids deadlock.
    pub(super) conflicts: u32,
    /// The transaction's latches, which make other writes to its keys wait at the leaders. With latches, no
    /// prepare waits for a key, because that could deadlock.
    pub(super) latch: Option<LatchId>,
    /// Set for a commit round (a transaction that many clients' writes share): how long a prepare may wait
    /// when the groups are prepared in order. Other transactions wait until their deadline.
    pub(super) round_lock_timeout: Option<Duration>,
}

/// The prepares that this node has sent, by the outcome of their attempts.
#[derive(Debug, Default)]
pub struct PrepareCounts {
    /// The prepares of attempts that committed.
    pub committed: AtomicU64,
    /// The prepares of attempts that were aborted, or whose outcome is unknown.
    pub aborted: AtomicU64,
}

impl PrepareCounts {
    fn record(&self, count: u64, has_committed: bool) {
        let counter = if has_committed { &self.committed } else { &self.aborted };
        counter.fetch_add(count, Ordering::Relaxed);
    }
}

/// The response to a prepare that is in flight. It borrows nothing, so it can outlive a cancelled request.
pub(super) type PendingResponse = BoxFuture<'static, Result<Replies, Error>>;

/// The groups to which a prepare has been sent, with the responses that have not arrived yet.
pub(super) type SentPrepares = BTreeMap<GroupId, Option<PendingResponse>>;

/// An attempt in progress. If it is dropped without an outcome, it is aborted in the background where
/// possible.
pub(super) struct Prepares<'a> {
    coordinator: &'a Coordinator,
    id: TxnId,
    /// A time that each participant had reached before the first prepare. A group rejects a prepare whose
    /// time is too old, because its record of an abort may have expired since.
    start_times: BTreeMap<GroupId, GroupTime>,
    locking: Locking,
    /// Whether a prepare waits only briefly for its keys even if the attempt has no locks yet.
    always_waits_briefly: bool,
    deadline: Deadline,
    requesters: &'a Requesters,
    /// Keeps the groups' leaders from resolving the transaction as overdue. `None` once the outcome is
    /// known.
    active: Option<ActiveTxn>,
    sent: Mutex<SentPrepares>,
}

impl Drop for Prepares<'_> {
    fn drop(&mut self) {
        if let Some(active) = self.active.take()
            && Handle::try_current().is_ok()
        {
            let sent = std::mem::take(self.sent.get_mut());
            task::spawn(self.coordinator.resolver.clone().abandon(active, sent));
        }
    }
}

impl<'a> Prepares<'a> {
    pub(super) async fn begin(
        coordinator: &'a Coordinator,
        id: TxnId,
        shares: &Shares,
        locking: Locking,
        context: RequestContext<'a>,
    ) -> Result<Self, Failure> {
        let mut times = Vec::with_capacity(shares.len());
        for &group in shares.keys() {
            times.push(coordinator.time_of(group, context.deadline));
        }
        let times = try_join_all(times).await?;
        let start_times = shares.keys().copied().zip(times).collect();
        let active = Some(coordinator.resolver.active.begin(id));
        let deadline = Deadline::new(context.deadline, coordinator.router.request_timeout());
        Ok(Self {
            coordinator,
            id,
            start_times,
            locking,
            always_waits_briefly: false,
            deadline,
            requesters: context.requesters,
            active,
            sent: Mutex::default(),
        })
    }

    fn participants(&self) -> Vec<GroupId> {
        self.start_times.keys().copied().collect()
    }

    /// Prepares all shares: in parallel, or after a conflict in order and until one fails.
    pub(super) async fn commit(mut self, shares: &Shares) -> AttemptResult {
        let mut votes = Votes { unsent: shares.len(), ..Votes::default() };
        let shares: Vec<(GroupId, &GroupShare)> =
            shares.iter().map(|(&group, share)| (group, share)).collect();
        let at_once = if self.locking.conflicts == 0 { shares.len() } else { 1 };
        for next in shares.chunks(at_once) {
            self.collect_votes(next, &mut votes).await;
            if votes.unsent == 0 || votes.refusal.is_some() || votes.doubt.is_some() {
                break;
            }

            // A large share may have used up much of the time, so give the next one a full timeout.
            if next[0].1.is_large() {
                self.deadline.renew();
            }
        }
        self.conclude(votes)
    }

    /// Prepares the other shares in parallel, and then the share of the group `last`, which `last_share`
    /// builds from their replies.
    pub(super) async fn commit_with_last(
        mut self,
        shares: &Shares,
        last: GroupId,
        last_share: impl FnOnce(&BTreeMap<GroupId, Replies>) -> GroupShare,
    ) -> AttemptResult {
        // The last prepare is out of order, so it can wait only briefly, and on busy keys it usually fails.
        // A long wait for the other keys would then have been wasted. The caller waits for latches instead.
        self.always_waits_briefly = true;

        let mut votes = Votes { unsent: shares.len(), ..Votes::default() };
        let others: Vec<(GroupId, &GroupShare)> = shares
            .iter()
            .filter(|(group, _)| **group != last)
            .map(|(&group, share)| (group, share))
            .collect();
        self.collect_votes(&others, &mut votes).await;

        if votes.refusal.is_none() && votes.doubt.is_none() {
            if others.iter().any(|(_, share)| share.is_large()) {
                self.deadline.renew();
            }
            let share = last_share(&votes.prepared);
            self.collect_votes(&[(last, &share)], &mut votes).await;
        }
        self.conclude(votes)
    }

    /// Prepares the removal of elements in group `from`, whose replies determine the share of group `to`.
    pub(super) async fn commit_moves(self, moves: Moves<'_>, from: GroupId, to: GroupId) -> AttemptResult {
        let Moves { moved, count } = moves;
        let mut votes = Votes { unsent: 2, ..Votes::default() };
        let commands = vec![moved.pop_command(); count];
        let pops = GroupShare { commands, is_pipeline: count > 1, ..GroupShare::default() };
        self.collect_votes(&[(from, &pops)], &mut votes).await;

        let popped = votes.prepared.get(&from).into_iter().flat_map(|popped| &popped.replies);
        let (mut watched, commands): (Vec<_>, Vec<_>) =
            popped.filter_map(|reply| moved.push_command(reply)).unzip();

        // Without an element, the destination never prepares, so the transaction aborts.
        if !commands.is_empty() {
            watched.dedup();
            let pushes = GroupShare { watched, commands, ..GroupShare::default() };
            self.collect_votes(&[(to, &pushes)], &mut votes).await;
        }
        self.conclude(votes)
    }

    /// Prepares some shares in parallel. If a group becomes unavailable, the groups that have already
    /// prepared get a request to abort.
    async fn collect_votes(&self, shares: &[(GroupId, &GroupShare)], votes: &mut Votes) {
        let has_locks = shares.len() > 1 || !votes.prepared.is_empty();
        let deadline = self.deadline.at();

        // The groups that have not responded to their prepare yet.
        let mut silent = BTreeSet::new();
        let mut prepares = FuturesUnordered::new();
        for &(group, share) in shares {
            silent.insert(group);
            prepares.push(async move { (group, self.prepare(group, share, has_locks).await) });
        }
        votes.unsent -= shares.len();

        // Once set, the failure of a silent group that has turned out to be unavailable.
        let mut outage = None;
        let mut aborting = BTreeSet::new();
        let mut aborts = FuturesUnordered::new();
        while !prepares.is_empty() || !aborts.is_empty() {
            tokio::select! {
                biased;
                Some((group, vote)) = prepares.next() => {
                    silent.remove(&group);
                    votes.record_prepare(group, vote);
                }

                // One accepted abort decides the transaction. A group refuses the abort if a resolver has
                // found it prepared, because that resolver may commit.
                Some((group, is_aborted)) = aborts.next() => match is_aborted {
                    Some(true) => votes.refusal.clone_from(&outage),
                    Some(false) => {}
                    None => votes.record_lost_abort(unknown(group, deadline, "its abort was not confirmed".into())),
                },
                failure = self.await_outage(&silent), if outage.is_none() => outage = Some(failure),
            }

            if outage.is_none() {
                continue;
            }
            if votes.cannot_commit() {
                votes.refusal = outage;
                return;
            }

            for &group in votes.prepared.keys() {
                if aborting.insert(group) {
                    let resolver = &self.coordinator.resolver;
                    aborts.push(async move { (group, resolver.try_abort(self.id, group, deadline).await) });
                }
            }
        }
    }

    /// Returns once one of the groups is unavailable. It probes them with reads, which a group that is only
    /// slow to prepare still serves.
    async fn await_outage(&self, groups: &BTreeSet<GroupId>) -> Failure {
        loop {
            sleep(TXN_PROBE_INTERVAL).await;
            let mut probes = Vec::new();
            for &group in groups {
                probes.push(self.coordinator.probe(group, self.coordinator.probe_deadline()));
            }
            if let Err(failure) = try_join_all(probes).await {
                return failure;
            }
        }
    }

    /// Prepares one participant. `has_locks` says whether the transaction may have locked keys in others.
    async fn prepare(&self, group: GroupId, share: &GroupShare, has_locks: bool) -> Result<Replies, Failure> {
        let is_round = self.locking.round_lock_timeout.is_some();
        let prepare = Command::Prepare(Prepare {
            id: self.id,
            participants: self.participants(),
            start_ms: self.start_times.get(&group).copied().unwrap_or_default(),
            // The commands of a round come from independent pipelines, so each has its own limit on
            // replies.
            is_pipeline: is_round || share.is_pipeline,
            txn: share.txn(),
        });
        let mut batch = Batch::new(&[share.with_results(prepare)]).with_latch(self.locking.latch);
        batch.is_round = is_round;

        let mut give_up_at = Instant::now() + self.lock_timeout(has_locks);
        let mut may_extend = self.locking.conflicts == 0 && self.locking.latch.is_none();

        loop {
            let batch = batch.clone().with_lock_timeout(Some(left(give_up_at)));
            let Replies { time_ms, mut replies } = match self.send(group, batch).await {
                Ok(response) => response,
                Err(error) if is_leaderless(group, &error) => {
                    return Err(Failure::Leaderless(group, error));
                }
                Err(error) => return Err(Failure::Error(error)),
            };
            self.coordinator.reader.group_times.learn(group, time_ms);

            // A late reply shows that the cluster is busy, so the holder of a lock needs longer too. Extend
            // the wait once.
            if std::mem::take(&mut may_extend) {
                give_up_at += (TXN_WAIT_PER_DELAY * give_up_at.elapsed()).min(TXN_UNORDERED_WAIT_MAX);
            }

            return Err(match replies.pop() {
                Some(Reply::Many(replies)) => return Ok(Replies { time_ms, replies }),
                // The leader makes a prepare wait only for the locks that it has already applied. This
                // prepare met a lock that was still in the log, so send it again.
                Some(Reply::Rejected(Rejection::Locked)) if Instant::now() < give_up_at => continue,
                Some(Reply::Rejected(Rejection::Locked | Rejection::Aborted)) => Failure::Conflict(group),
                Some(Reply::Rejected(Rejection::NotOwner)) => Failure::Moving(group),
                Some(Reply::Rejected(mut rejection)) => {
                    // The group has counted only the commands of its share.
                    if let Rejection::OperationFailed(failed) = &mut rejection
                        && let Some(&index) = share.indexes.get(failed.position)
                    {
                        failed.position = index;
                    }
                    Failure::Rejected(WriteOk::new(group, time_ms, Reply::Rejected(rejection)))
                }
                _ => {
                    let detail = "internal error: unexpected reply to the prepare of a transaction";
                    Failure::Error(Error::unknown(ErrorKind::Internal, detail).group(group))
                }
            });
        }
    }

    /// Sends a prepare, and waits for its response. The pending response is stored in `self`, so that
    /// dropping the attempt can pass it to the task that aborts.
    async fn send(&self, group: GroupId, prepare: Batch) -> Result<Replies, Error> {
        let is_large = is_large_command(group, &prepare);
        let writer = self.coordinator.writer.clone();
        let deadline = self.deadline.at();
        let requesters = self.requesters.clone();
        let response =
            async move { writer.write_group(group, prepare, requesters.until(deadline)).await }.boxed();

        // The transfer of a large prepare ends with its request, whose client is charged for the memory.
        if is_large {
            self.sent.lock().insert(group, None);
            return response.await;
        }

        self.sent.lock().insert(group, Some(response));
        poll_fn(|cx| {
            let mut sent = self.sent.lock();
            let pending = sent.entry(group).or_default();
            let result = ready!(pending.as_mut().expect("a group has one prepare at a time").poll_unpin(cx));
            *pending = None;
            Poll::Ready(result)
        })
        .await
    }

    /// Returns how long a prepare may wait for its keys.
    fn lock_timeout(&self, has_locks: bool) -> Duration {
        let Locking { conflicts, latch, round_lock_timeout } = self.locking;
        let remaining = round_lock_timeout.unwrap_or_else(|| left(self.deadline.at()));
        if latch.is_some() {
            Duration::ZERO
        } else if (!has_locks && !self.always_waits_briefly) || mutant!(TxnDeadlock) {
            remaining
        } else if conflicts == 0 {
            let wait = if round_lock_timeout.is_some() { ROUND_UNORDERED_WAIT } else { TXN_UNORDERED_WAIT };
            // The parallel prepares may be in a deadlock, so the wait has a fixed limit too: pauses of a
            // peer inflate the estimate of the round trip.
            remaining.min(self.coordinator.router.with_round_trips(wait)).min(TXN_UNORDERED_WAIT_MAX)
        } else {
            // Ordered prepares cannot deadlock with each other. They can deadlock with a script that holds
            // latches and reads another key, so this wait is limited too. The limit grows with each
            // conflict.
            round_lock_timeout.unwrap_or(remaining.min(TXN_OVERDUE * conflicts))
        }
    }

    /// Queues the decision for the participants, if there is one.
    fn conclude(mut self, votes: Votes) -> AttemptResult {
        let sent = (self.start_times.len() - votes.unsent) as u64;
        let (decision, result) = votes.count();
        self.coordinator.prepares.record(sent, decision == Some(true));
        mutant!(CommitTwice => if decision.is_none() {
            self.active = None;
            return Err(Failure::Conflict(self.participants()[0]));
        });
        if let Some(commits) = decision {
            self.active = None;
            let groups = self.participants();
            self.coordinator.resolver.resolve_later(DecidedTxn { id: self.id, commits, groups });
        }
        result
    }
}

/// Returns whether an error says that `group` itself has no leader. The error names another group if a key
/// in `group` is locked by a transaction that waits for that other group.
fn is_leaderless(group: GroupId, error: &Error) -> bool {
    error.kind == ErrorKind::NoLeader && error.outcome != Some(Outcome::Unknown) && error.group == Some(group)
}
