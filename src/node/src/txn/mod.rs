//! The transaction coordinator, which makes writes to keys in several groups atomic
//! (`docs/design/transactions.md`). `Coordinator::commit` is the entry point.
//!
//! Each group, or *participant*, prepares its *share*, which is the transaction's conditions and commands
//! on that group's keys. A prepare locks the keys. The transaction has committed once all groups have
//! prepared. The first attempt prepares them in parallel, and waits only briefly for a lock, because that
//! may deadlock. After a conflict, the coordinator aborts and retries in ascending group order. Groups may
//! then wait for locks without deadlock, because a waiting transaction has locks only in lower-numbered
//! groups.
//!
//! Unconditional writes of many clients share one transaction, called a *commit round* (`rounds.rs`). A
//! transaction that reads before it writes may *latch* its keys at their leaders, which makes other writes
//! to them wait (`latch.rs`).
//!
//! A transaction reported as `not_applied` never commits. If the coordinator fails midway, the participants
//! resolve the transaction themselves (`resolver.rs`).

pub mod active;
pub mod caller_queue;
mod cross_group;
pub(crate) mod delegation;
pub(crate) mod expiry_lock;
mod forward;
mod idempotent;
pub(crate) mod latch;
pub(crate) mod optimistic;
mod precheck;
mod prepares;
#[cfg(test)]
mod recording;
pub mod resolver;
mod rounds;
mod shares;
pub(crate) mod staged_writes;
mod votes;

use std::sync::Arc;

use delegation::Delegation;
use idempotent::IdempotentTxn;
pub use prepares::PrepareCounts;
use prepares::{Locking, Prepares};
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_config::read_consistency::Consistency;
use quorate_group::{Batch, GroupQuery, LatchId};
use quorate_primitives::key::Key;
use quorate_primitives::outcome::Outcome;
use quorate_primitives::time::GroupTime;
use quorate_primitives::{GroupId, mutant};
use quorate_runtime::random;
use quorate_state::command::{Command, DelegatedResult, MoveElement, Rejection, Replies, Reply, Txn, TxnId};
use resolver::Resolver;
use rounds::RoundQueue;
use shares::{Failure, GroupShare, Shares, merge_replies};
use staged_writes::has_staged_value;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::errors::{contention_timeout, just_migrated, missing_reply, no_key, nothing_written};
use crate::limits::{ROUTE_PAUSE, TXN_PROBE_TIMEOUT_DIVISOR, TXN_START_TIME_AGE_MAX};
use crate::reads::{Reader, Views};
use crate::routing::Router;
use crate::rpc::GroupRead;
use crate::writes::Writer;
use crate::{Acknowledge, RequestContext, WriteOk};

/// The kinds of work that the coordinator commits.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Work<'a> {
    /// A transaction of which each command has its keys in one group.
    Txn(&'a Txn),
    /// Like `Txn`, but without conditions, so that it can share a commit round with other requests. It is
    /// rejected if it is too large for one.
    Shared(&'a Txn),
    /// Like `Txn`, for an idempotent request, whose result is stored in the same commit.
    Idempotent(IdempotentTxn<'a>),
    /// Moves of elements to another group.
    Move(Moves<'a>),
}

/// Identical moves of an element to another group, which take effect one after the other.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Moves<'a> {
    pub(crate) moved: &'a MoveElement,
    /// The number of moves, which is at least 1.
    pub(crate) count: usize,
}

/// The options of a commit.
#[derive(Debug, Default)]
pub(crate) struct CommitOptions {
    /// See [`Locking::latch`].
    pub(crate) latch: Option<LatchId>,
    /// The results to store for other nodes. Their group is a participant, even if it has none of the keys.
    pub(crate) delegation: Option<Delegation>,
}

/// Commits transactions, and latches their keys.
pub struct Coordinator {
    pub(crate) router: Arc<Router>,
    reader: Arc<Reader>,
    views: Arc<Views>,
    /// Sends the prepares, and the transactions that have only one group.
    writer: Arc<Writer>,
    resolver: Arc<Resolver>,
    /// The requests that wait for a commit round at this node.
    queue: RoundQueue,
    /// Limits the bytes that this node's requests may occupy in the queue for commit rounds, at whichever
    /// node runs them. A request takes its size times the number of nodes, so that each node gets an equal
    /// part of `queue_bytes_max`.
    queue_budget: Semaphore,
    /// The maximum total size of the requests of all nodes that wait for a commit round or are in one.
    queue_bytes_max: usize,
    /// The prepares that this node has sent.
    pub prepares: PrepareCounts,
}

impl Coordinator {
    pub(crate) fn new(
        reader: Arc<Reader>,
        views: Arc<Views>,
        writer: Arc<Writer>,
        resolver: Arc<Resolver>,
    ) -> Self {
        let router = writer.router.clone();
        let queue_bytes_max = router.storage.own_config.memory_plan().round_bytes as usize;
        Self {
            router,
            reader,
            views,
            writer,
            resolver,
            queue: RoundQueue::default(),
            queue_budget: Semaphore::new(queue_bytes_max),
            queue_bytes_max,
            prepares: PrepareCounts::default(),
        }
    }

    /// Commits work in one entry or with a prepare in each group, and retries it after conflicts, leader
    /// changes and slot migrations. It returns [`Rejection::Locked`] or [`Rejection::NotOwner`] if only the
    /// caller can retry.
    pub(crate) async fn commit(
        &self,
        work: Work<'_>,
        options: CommitOptions,
        context: RequestContext<'_>,
    ) -> Result<WriteOk> {
        let CommitOptions { latch, delegation } = options;
        let mut forward_failures = 0;
        let mut locking = Locking { conflicts: 0, latch, round_lock_timeout: None };
        let mut id = TxnId(random::bits128());

        loop {
            let attempt = match work {
                Work::Txn(txn) => self.try_txn(id, txn, delegation.as_ref(), locking, context).await,
                Work::Shared(txn) => self.try_shared(txn, forward_failures, context).await,
                Work::Idempotent(txn) => Box::pin(self.try_idempotent(id, txn, locking, context)).await,
                Work::Move(moves) => self.try_moves(id, moves, locking, context).await,
            };
            let failure = match attempt {
                Ok(written) => return Ok(written),
                Err(failure) => failure,
            };

            let leaves_conflict_to_caller = match work {
                // A delegation belongs to a forwarded script. What that has read is probably outdated by
                // now.
                Work::Txn(_) if delegation.is_some() => true,
                // A large value that was copied (staged) to a group in advance does not migrate with its
                // slot, and only the caller can copy it again.
                Work::Txn(txn) => locking.conflicts > 0 && (latch.is_some() || has_staged_value(txn)),
                // These transactions may not lock their groups in order, so waiting for the lock could
                // deadlock. The caller can use latches instead, which are acquired in order.
                Work::Idempotent(_) | Work::Move(_) => true,
                Work::Shared(_) => false,
            };

            forward_failures += u32::from(matches!(failure, Failure::Fenced | Failure::Leaderless(..)));

            match failure {
                // The request, which was forwarded to a commit round, was not applied. Send it again.
                Failure::Fenced => {}
                Failure::OverBudget(group) => return Ok(rejected(group, Rejection::OverBudget)),
                Failure::Rejected(rejected) => return Ok(rejected),
                Failure::Error(error) => return Err(error),
                Failure::Conflict(_) if Instant::now() >= context.deadline => {
                    return Err(contention_timeout());
                }
                Failure::Conflict(group) if leaves_conflict_to_caller => {
                    return Ok(rejected(group, Rejection::Locked));
                }
                Failure::Conflict(_) => locking.conflicts += 1,
                Failure::Moving(group) if delegation.is_some() => {
                    return Ok(rejected(group, Rejection::NotOwner));
                }
                Failure::Moving(group) => self.router.await_move(group, context.deadline).await?,
                // The group was removed while the request waited for a round. The next attempt finds the new
                // owners of its slots.
                Failure::Leaderless(group, _)
                    if matches!(work, Work::Shared(_)) && self.router.is_removed(group) =>
                {
                    self.router.await_move(group, context.deadline).await?
                }
                Failure::Leaderless(group, error) => {
                    self.await_leader(group, error, context.deadline).await?
                }
            }

            mutant!(ReuseTxnId => continue);
            // The abort of this attempt may still be in flight, and must not affect the next one.
            id = TxnId(random::bits128());
        }
    }

    async fn try_txn(
        &self,
        id: TxnId,
        txn: &Txn,
        delegation: Option<&Delegation>,
        locking: Locking,
        context: RequestContext<'_>,
    ) -> Result<WriteOk, Failure> {
        let mut shares = self.shares(txn)?;
        if let Some(Delegation { group, results }) = delegation {
            let given =
                results.iter().map(|(tag, result)| (tag.clone(), DelegatedResult::Given(result.clone())));
            shares.entry(*group).or_default().results = given.collect();
        }
        let (&group, share) = shares.last_key_value().ok_or_else(no_key)?;
        if shares.len() == 1 {
            return self.commit_in_group(group, share, locking.latch, context).await;
        }
        let replies = Prepares::begin(self, id, &shares, locking, context).await?.commit(&shares).await?;
        Ok(merge_replies(replies, &shares)?)
    }

    async fn try_shared(
        &self,
        txn: &Txn,
        failures: u32,
        context: RequestContext<'_>,
    ) -> Result<WriteOk, Failure> {
        let shares = Arc::new(self.shares(txn)?);
        for &group in shares.keys().filter(|&&group| self.router.is_down(group)) {
            // If a group is down, this read fails at once, so the request does not wait for a commit round.
            // It succeeds only if the group has just recovered.
            self.read_time(group, context.deadline).await?;
        }
        Ok(merge_replies(self.submit(&shares, failures, context).await?, &shares)?)
    }

    async fn try_moves(
        &self,
        id: TxnId,
        moves: Moves<'_>,
        locking: Locking,
        context: RequestContext<'_>,
    ) -> Result<WriteOk, Failure> {
        let from = self.router.group_of(moves.moved.from.slot())?;
        let to = self.router.group_of(moves.moved.to.slot())?;
        if from == to {
            return Err(just_migrated().into());
        }
        let participants = Shares::from([from, to].map(|group| (group, GroupShare::default())));

        // The source is prepared first. If that is the ascending order, the prepares may wait for locks as
        // those of a retry do, which a conflict count of 1 selects.
        let locking = Locking { conflicts: u32::from(from < to), ..locking };
        let prepares = Prepares::begin(self, id, &participants, locking, context).await?;
        let popped = prepares.commit_moves(moves, from, to).await?.remove(&from).unwrap_or_default();
        Ok(WriteOk::new(from, popped.time_ms, Reply::Many(popped.replies)))
    }

    /// Commits a transaction of one group in a single log entry.
    async fn commit_in_group(
        &self,
        group: GroupId,
        share: &GroupShare,
        latch: Option<LatchId>,
        context: RequestContext<'_>,
    ) -> Result<WriteOk, Failure> {
        let command = share.with_results(Command::Txn(share.txn()));
        let weakest = Acknowledge::AfterCommit.weakest_mode();
        let batch = Batch::new(&[command]).with_latch(latch).with_replication(weakest);
        let Replies { time_ms, replies } = self.writer.write_group(group, batch, context).await?;
        match last_reply(replies, group)? {
            Reply::Rejected(Rejection::Locked) => Err(Failure::Conflict(group)),
            Reply::Rejected(Rejection::NotOwner) => Err(Failure::Moving(group)),
            reply => Ok(WriteOk::new(group, time_ms, reply)),
        }
    }

    /// Divides a transaction among the groups of its keys, and compresses its values as their namespaces
    /// require.
    fn shares(&self, txn: &Txn) -> Result<Shares> {
        let from = |namespace| {
            self.router.metadata.with(|metadata| metadata.compress_min_bytes(namespace)).flatten()
        };
        let mut shares = Shares::new();
        for (key, condition) in &txn.watched {
            shares
                .entry(self.router.group_of(key.slot())?)
                .or_default()
                .watched
                .push((key.clone(), *condition));
        }
        for (index, command) in txn.commands.iter().enumerate() {
            let group =
                self.router.group_of_keys(command.keys().map(Key::slot))?.ok_or_else(just_migrated)?;
            let share = shares.entry(group).or_default();
            share.commands.push(command.with_compressed(&from).unwrap_or_else(|| command.clone()));
            share.indexes.push(index);
        }
        for share in shares.values_mut() {
            share.dry_run_epoch = txn.dry_run_epoch;
            share.allows_oom = txn.allows_oom;
            share.unlocks = txn.unlocks;
            share.required = txn.required;
        }
        Ok(shares)
    }

    /// Returns a recent lower bound on a group's time. Each prepare contains this time, because a group
    /// rejects a prepare that is older than its records of aborts.
    async fn time_of(&self, group: GroupId, deadline: Instant) -> Result<GroupTime, Failure> {
        let own = self.router.storage.replicas.get(group).map(|replica| replica.now_ms());
        match own.max(self.reader.group_times.recent(group, TXN_START_TIME_AGE_MAX)) {
            // A group that is down is always probed. The failed probe then ends the attempt before it has
            // locked keys in the other groups.
            Some(time_ms) if time_ms > GroupTime::ZERO && !self.router.is_down(group) => Ok(time_ms),
            _ => self.probe(group, deadline.min(self.probe_deadline())).await,
        }
    }

    /// Checks that a group is available, and returns its time in ms.
    async fn probe(&self, group: GroupId, deadline: Instant) -> Result<GroupTime, Failure> {
        self.read_time(group, deadline).await.map_err(|error| Failure::Leaderless(group, error))
    }

    /// Returns when a group counts as unavailable if it has not responded to a request that is sent now.
    fn probe_deadline(&self) -> Instant {
        Instant::now()
            + self.router.with_round_trips(self.router.request_timeout() / TXN_PROBE_TIMEOUT_DIVISOR)
    }

    /// Reads the time of a group from its leader, in ms.
    pub(crate) async fn read_time(&self, group: GroupId, deadline: Instant) -> Result<GroupTime> {
        let read = GroupRead::new(group, Consistency::Linearizable, GroupQuery::<Key>::Keys(Vec::new()));
        // Boxing keeps the state of a read out of the future of every transaction.
        let response = Box::pin(self.reader.read_group(read, RequestContext::internal(deadline)))
            .await
            .map_err(not_applied)?;
        self.reader.group_times.learn(group, response.reading.time_ms);
        Ok(response.reading.time_ms)
    }

    /// Waits until a group has a leader again, without any locks. Returns `error` if there is no time for
    /// that.
    async fn await_leader(&self, group: GroupId, error: Error, deadline: Instant) -> Result<()> {
        if Instant::now() + ROUTE_PAUSE >= deadline {
            return Err(error);
        }
        self.read_time(group, deadline).await.map(drop)
    }
}

/// Returns a group's reply to its last command.
fn last_reply(mut replies: Vec<Reply>, group: GroupId) -> Result<Reply> {
    replies.pop().ok_or_else(|| missing_reply(group))
}

fn rejected(group: GroupId, rejection: Rejection) -> WriteOk {
    WriteOk::new(group, GroupTime::ZERO, Reply::Rejected(rejection))
}

/// Converts the error of an attempt that is known not to commit, so that it reports that nothing was
/// applied.
fn not_applied(mut error: Error) -> Error {
    if error.outcome == Some(Outcome::Unknown) {
        // The attempt was aborted, so the client may retry at once. The cluster need not be down.
        error.kind = ErrorKind::Timeout;
        error.detail = "nothing was changed, because one of the groups did not respond in time".to_owned();
    }
    nothing_written(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_reply_is_an_unknown_outcome() {
        assert_eq!(last_reply(vec![Reply::Done], 1), Ok(Reply::Done));
        assert_eq!(last_reply(Vec::new(), 1).unwrap_err().outcome, Some(Outcome::Unknown));
    }
}
