//! The two-phase commit coordinator, which makes writes to keys in several groups atomic.
//!
//! All groups but the last prepare, locking their keys. The last group, the decider, then commits its share
//! and records the decision in one log entry. The first attempt prepares concurrently and fails instead of
//! waiting for a lock. After a conflict, the coordinator aborts and retries in ascending group order. Groups
//! may then wait for locks without deadlock, because a waiting transaction has locks only in lower-numbered
//! groups.
//!
//! A transaction reported as `not_applied` never commits. If the coordinator fails midway, the participants
//! resolve the transaction themselves.

pub(crate) mod consistent_read;
mod cross_group;
pub(crate) mod delegation;
pub(crate) mod expiry_lock;
pub(crate) mod heartbeat;
pub(crate) mod optimistic;
pub(crate) mod pipeline;
pub mod resolver;
pub(crate) mod staged_writes;

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use delegation::Delegation;
use futures_util::future::join_all;
use parking_lot::Mutex;
use pipeline::{PipelineSteps, SegmentQueues, needs_no_budget};
use quorate_base::key::Key;
use quorate_base::limits::REPLY_BYTES_MAX;
use quorate_base::{GroupId, mutant};
use quorate_common::config::read_consistency::Consistency;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::namespace::ReplicationMode;
use quorate_group::{Batch, GroupQuery, LatchId};
use quorate_state::command::{
    Command, Condition, Decide, Delegated, Prepare, ProposalTag, Rejection, Replies, Reply, Txn, TxnId,
};
use quorate_util::outcome::Outcome;
use quorate_util::random;
use resolver::{DecidedTxn, Resolver};
use staged_writes::has_staged_value;
use tokio::time::{Instant, sleep_until};

use crate::WriteOk;
use crate::errors::{no_key, nothing_written};
use crate::limits::{REQUEST_TIMEOUT_DEFAULT, TXN_LARGE_BYTES};
use crate::routing::large_command::unstaged_bytes_max;
use crate::routing::{Reader, Router, Writer};
use crate::rpc::GroupRead;

/// One group's share of a transaction: the conditions and commands on its keys.
#[derive(Debug, Clone, Default)]
struct GroupShare {
    watched: Vec<(Key, Condition)>,
    commands: Vec<Command>,
    /// See [`Txn::is_measured`].
    is_measured: bool,
    /// See [`Txn::unlocks`].
    unlocks: Option<TxnId>,
    /// The index of each command in the full transaction.
    indexes: Vec<usize>,
}

impl GroupShare {
    fn txn(&self) -> Txn {
        let Self { is_measured, unlocks, .. } = *self;
        Txn { watched: self.watched.clone(), commands: self.commands.clone(), is_measured, unlocks }
    }

    /// Returns whether transferring and applying the share may take much longer than a usual step.
    fn is_large(&self) -> bool {
        let watched = self.watched.iter().map(|watched| size_of_val(watched) + watched.0.as_bytes().len());
        watched.chain(self.commands.iter().map(Command::total_bytes)).sum::<usize>()
            >= TXN_LARGE_BYTES.min(unstaged_bytes_max())
    }
}

/// The result of one attempt to commit a transaction.
enum Attempt {
    Finished(Result<WriteOk>),
    /// A key was locked by another transaction, or this one was aborted. Nothing was changed.
    Retry,
    /// A group did not own a slot. Nothing was changed.
    Moving(GroupId),
}

/// How the steps of an attempt treat keys that other transactions hold.
#[derive(Debug, Clone, Copy)]
struct Locking<'a> {
    /// Whether the groups are prepared in ascending order, so that steps may wait.
    in_order: bool,
    /// The latches that the transaction holds. With latches, no step waits.
    latch: Option<LatchId>,
    /// Set if the transaction consists of pipelined commands.
    pipeline: Option<&'a PipelineSteps>,
}

/// What a user of the commit driver asks for besides atomicity.
#[derive(Debug, Default)]
struct CommitOptions<'a> {
    /// The latches that the transaction holds. With latches, no step waits.
    latch: Option<LatchId>,
    /// Set if the transaction consists of pipelined commands.
    pipeline: Option<&'a PipelineSteps>,
    /// The results to store for other nodes. Their group decides, so that it stores them at the commit point.
    delegation: Option<Delegation>,
}

/// Each group's replies to its share, with its group time.
type GroupReplies = Vec<(GroupId, Replies)>;

/// A group, and a group time in ms that it is known to have reached.
type ReachedTime = Option<(GroupId, u64)>;

/// Commits transactions, and latches their keys.
pub struct Coordinator {
    pub(crate) router: Arc<Router>,
    reader: Arc<Reader>,
    writer: Arc<Writer>,
    resolver: Arc<Resolver>,
    segments: SegmentQueues,
    /// New cross-group transactions wait until this time.
    txns_pause: Mutex<Option<Instant>>,
}

impl Coordinator {
    pub(crate) fn new(reader: Arc<Reader>, writer: Arc<Writer>, resolver: Arc<Resolver>) -> Self {
        let router = writer.router.clone();
        Self {
            router,
            reader,
            writer,
            resolver,
            segments: SegmentQueues::default(),
            txns_pause: Mutex::default(),
        }
    }

    /// Executes a transaction, in a single log entry if all its keys are in one group.
    pub(crate) async fn commit(&self, txn: &Txn, deadline: Instant) -> Result<WriteOk> {
        self.commit_as(txn, CommitOptions::default(), deadline).await
    }

    /// The commit driver: commits a transaction in one entry or in two phases, and retries it after conflicts and slot
    /// migrations. It returns [`Rejection::Locked`] or [`Rejection::NotOwner`] if only the caller can retry.
    async fn commit_as(&self, txn: &Txn, options: CommitOptions<'_>, deadline: Instant) -> Result<WriteOk> {
        let CommitOptions { latch, pipeline, delegation } = options;
        let retry_until = pipeline.map_or(deadline, |pipeline| pipeline.prepare_by);
        let is_delegated = delegation.is_some();
        let (delegator, mut delegated) = delegation.map(|own| (own.group, own.results)).unzip();
        let (mut in_order, mut reached) = (false, None);
        loop {
            let mut shares = self.shares(txn)?;
            let decider = delegator.or(shares.keys().next_back().copied()).ok_or_else(no_key)?;
            let mut last = shares.remove(&decider).unwrap_or_default();
            // A decision cannot be undone, so the decider of a pipeline prepares too if its commands could exceed their
            // budget. It also does if it would otherwise wait for keys beyond `prepare_by`.
            if pipeline.is_some()
                && (!last.commands.iter().all(needs_no_budget) || in_order && retry_until < deadline)
            {
                shares.insert(decider, take(&mut last));
            }
            let delegated = delegated.take().unwrap_or_default();
            let attempt = if shares.is_empty() && pipeline.is_none() {
                self.commit_in_group(decider, last.txn(), delegated, latch, deadline).await
            } else {
                let last = (decider, |_: &GroupReplies| Ok(last));
                self.attempt(
                    shares,
                    last,
                    delegated,
                    Locking { in_order, latch, pipeline },
                    &mut reached,
                    deadline,
                )
                .await
            };
            let rejected =
                |rejection| Ok(WriteOk { group: decider, time_ms: 0, reply: Reply::Rejected(rejection) });
            match attempt {
                Attempt::Finished(result) => return result,
                // The senders' group need not be the highest one, so waiting for a lock could deadlock.
                Attempt::Retry if is_delegated => return rejected(Rejection::Locked),
                Attempt::Moving(_) if is_delegated => return rejected(Rejection::NotOwner),
                Attempt::Retry if Instant::now() >= retry_until => return Err(contention_timeout()),
                // A staged value does not migrate with its slot, and only the caller can stage it again.
                Attempt::Retry if in_order && (latch.is_some() || has_staged_value(txn)) => {
                    return rejected(Rejection::Locked);
                }
                Attempt::Retry => in_order = true,
                Attempt::Moving(group) => self.router.await_move(group, retry_until).await?,
            }
        }
    }

    /// Commits a transaction of one group in a single log entry.
    async fn commit_in_group(
        &self,
        group: GroupId,
        txn: Txn,
        delegated: Vec<(ProposalTag, Bytes)>,
        latch: Option<LatchId>,
        deadline: Instant,
    ) -> Attempt {
        let command = with_results(Command::Txn(txn), delegated);
        let modes = self
            .router
            .metadata
            .with(|metadata| command.keys().map(|key| metadata.replication_of(key.namespace())).min());
        let replication = modes.flatten().unwrap_or_default().min(ReplicationMode::SemiSync);
        let batch = Batch::new(&[command]).with_latch(latch).with_replication(replication);
        match self.writer.write_group(group, batch, deadline).await {
            Ok(Replies { time_ms, mut replies }) => match replies.pop().unwrap_or(Reply::Done) {
                Reply::Rejected(Rejection::Locked) => Attempt::Retry,
                Reply::Rejected(Rejection::NotOwner) => Attempt::Moving(group),
                reply => Attempt::Finished(Ok(WriteOk { group, time_ms, reply })),
            },
            Err(error) => Attempt::Finished(Err(error)),
        }
    }

    fn shares(&self, txn: &Txn) -> Result<BTreeMap<GroupId, GroupShare>> {
        let from = |namespace| {
            self.router.metadata.with(|metadata| metadata.compress_min_bytes(namespace)).flatten()
        };
        let mut shares: BTreeMap<GroupId, GroupShare> = BTreeMap::new();
        for (key, condition) in &txn.watched {
            shares
                .entry(self.router.group_of(key.slot())?)
                .or_default()
                .watched
                .push((key.clone(), *condition));
        }
        for (index, command) in txn.commands.iter().enumerate() {
            let group = self.router.group_of_keys(command.keys().map(Key::slot))?.ok_or_else(|| {
                Error::not_applied(ErrorKind::Moving, "a key's slot has just migrated; try again")
            })?;
            let share = shares.entry(group).or_default();
            share.commands.push(command.with_compressed(&from).unwrap_or_else(|| command.clone()));
            share.indexes.push(index);
        }
        for share in shares.values_mut() {
            (share.is_measured, share.unlocks) = (txn.is_measured, txn.unlocks);
        }
        Ok(shares)
    }

    /// Runs one attempt of two-phase commit: prepares the participants, then commits at the decider (the
    /// group that stores the decision). `last` builds the decider's share from the participants' replies, or
    /// aborts with a reply of its own. The decider stores the `delegated` results with the decision.
    async fn attempt(
        &self,
        shares: BTreeMap<GroupId, GroupShare>,
        (decider, last): (GroupId, impl FnOnce(&GroupReplies) -> Result<GroupShare, WriteOk>),
        delegated: Vec<(ProposalTag, Bytes)>,
        locking: Locking<'_>,
        reached: &mut ReachedTime,
        deadline: Instant,
    ) -> Attempt {
        let pause = *self.txns_pause.lock();
        if let Some(until) = pause {
            sleep_until(until).await;
        }
        let started_ms = match self.time_of(decider, *reached, deadline).await {
            Ok(started_ms) => started_ms,
            Err(error) => return Attempt::Finished(Err(error)),
        };
        let id = TxnId(random::bits128());
        let resolve = |commits| {
            let groups = shares.keys().copied().collect();
            let round = locking.pipeline.and_then(|pipeline| pipeline.round.clone());
            self.resolver.resolve_later(DecidedTxn {
                id,
                commits,
                groups,
                decider: commits.then_some(decider),
                _round: round,
            });
        };
        // The segments of pipelines are small, and have deadlines that other clients depend on.
        let is_large = |share: &GroupShare| locking.pipeline.is_none() && share.is_large();
        let has_large_participant = shares.values().any(is_large);
        let heartbeats = has_large_participant.then(|| self.resolver.send_txn_heartbeats(id));
        let mut responses = match self.prepare(id, decider, &shares, locking, deadline).await {
            Ok(responses) => responses,
            Err(attempt) => {
                resolve(false);
                return attempt;
            }
        };
        // Check the total reply size: each group has counted only its own share.
        let replies = responses.iter().flat_map(|(_, share)| &share.replies);
        if replies.map(Reply::data_bytes).sum::<usize>() > REPLY_BYTES_MAX {
            resolve(false);
            let reply = Reply::Rejected(Rejection::OverBudget);
            return Attempt::Finished(Ok(WriteOk { group: decider, time_ms: started_ms, reply }));
        }
        let last = match last(&responses) {
            Ok(last) => last,
            Err(response) => {
                resolve(false);
                return Attempt::Finished(Ok(response));
            }
        };
        let _heartbeats =
            heartbeats.or_else(|| is_large(&last).then(|| self.resolver.send_txn_heartbeats(id)));
        let deadline = if has_large_participant { after_progress(deadline) } else { deadline };
        let Locking { in_order, latch, .. } = locking;
        let participants = shares.keys().copied().collect();
        let decide = Decide { id, start_ms: started_ms, participants, in_order, txn: last.txn() };
        let decide = with_results(Command::Decide(decide), delegated);
        // The commit point. Until this entry is applied, the participants only have write intents, so
        // aborting is safe.
        match self.apply_step(decider, decide, latch, deadline).await {
            Ok(replies) => {
                resolve(true);
                responses.push((decider, replies));
                Attempt::Finished(Ok(merge_replies(responses, shares.into_values().chain([last]))))
            }
            // The decider may have committed, so aborting is unsafe. The participants will query it and
            // resolve the transaction.
            Err((Attempt::Finished(Err(error)), _)) if error.outcome == Some(Outcome::Unknown) => {
                mutant!(DecideTwice => return Attempt::Retry);
                Attempt::Finished(Err(error))
            }
            Err((attempt, time_ms)) => {
                resolve(false);
                *reached = time_ms.map(|time_ms| (decider, time_ms)).or(*reached);
                attempt
            }
        }
    }

    /// Pauses new cross-group transactions, so that a backup can checkpoint groups consistently.
    pub fn pause_txns(&self, pause: Duration) {
        *self.txns_pause.lock() = Some(Instant::now() + pause);
    }

    /// Prepares all groups except the one that decides the commit, concurrently or in ascending order.
    async fn prepare(
        &self,
        id: TxnId,
        decider: GroupId,
        shares: &BTreeMap<GroupId, GroupShare>,
        Locking { in_order, latch, pipeline }: Locking<'_>,
        deadline: Instant,
    ) -> Result<GroupReplies, Attempt> {
        // With one participant the transaction has no locks yet, so waiting cannot deadlock.
        let in_order = in_order || shares.len() == 1;
        let mut deadline = pipeline.map_or(deadline, |pipeline| pipeline.prepare_by);
        let is_pipeline = pipeline.is_some();
        let prepare_one = |group: GroupId, share: &GroupShare, deadline: Instant| {
            let prepare = Command::Prepare(Prepare {
                id,
                coordinator: decider,
                in_order,
                is_pipeline,
                txn: share.txn(),
            });
            async move {
                let response = self.apply_step(group, prepare, latch, deadline).await;
                response.map(|replies| (group, replies)).map_err(|(attempt, _)| aborted(attempt))
            }
        };
        if !in_order {
            let mut steps = Vec::with_capacity(shares.len());
            for (&group, share) in shares {
                steps.push(prepare_one(group, share, deadline));
            }
            return join_all(steps).await.into_iter().collect();
        }
        let mut responses = Vec::with_capacity(shares.len() + 1);
        for (&group, share) in shares {
            responses.push(prepare_one(group, share, deadline).await?);
            if !is_pipeline && share.is_large() {
                deadline = after_progress(deadline);
            }
        }
        Ok(responses)
    }

    /// Applies one step of a transaction in a group. A rejection also returns the group time.
    async fn apply_step(
        &self,
        group: GroupId,
        command: Command,
        latch: Option<LatchId>,
        deadline: Instant,
    ) -> Result<Replies, (Attempt, Option<u64>)> {
        let written =
            self.writer.write_group(group, Batch::new(&[command]).with_latch(latch), deadline).await;
        let Replies { time_ms, mut replies } =
            written.map_err(|error| (Attempt::Finished(Err(error)), None))?;
        let attempt = match replies.pop() {
            Some(Reply::Many(replies)) => return Ok(Replies { time_ms, replies }),
            Some(Reply::Rejected(Rejection::Locked | Rejection::Aborted)) => Attempt::Retry,
            Some(Reply::Rejected(Rejection::NotOwner)) => Attempt::Moving(group),
            Some(reply @ Reply::Rejected(_)) => Attempt::Finished(Ok(WriteOk { group, time_ms, reply })),
            _ => {
                let detail = "internal error: unexpected reply to a cross-group transaction step";
                Attempt::Finished(Err(Error::unknown(ErrorKind::Internal, detail).group(group)))
            }
        };
        Err((attempt, Some(time_ms)))
    }

    /// Returns a lower bound on a group's time, no earlier than `reached`.
    async fn time_of(&self, group: GroupId, reached: ReachedTime, deadline: Instant) -> Result<u64> {
        let own = self.router.storage.replicas.get(group).map_or(0, |replica| replica.now_ms());
        let known = reached.filter(|(of, _)| *of == group).map_or(0, |(_, time_ms)| time_ms);
        if own.max(known) > 0 {
            return Ok(own.max(known));
        }
        let query = GroupQuery::<Key>::Keys(Vec::new());
        let read = GroupRead::new(group, Consistency::Linearizable, query);
        let response = self.reader.read_group(read, deadline).await;
        response.map(|response| response.reading.time_ms).map_err(not_applied)
    }
}

/// Makes a commit store the results of other nodes' proposals, if there are any.
fn with_results(commit: Command, results: Vec<(ProposalTag, Bytes)>) -> Command {
    if results.is_empty() {
        commit
    } else {
        Command::Delegated(Delegated { results, commit: Box::new(commit) })
    }
}

/// Returns the deadline of a large request that has just completed a step.
pub(crate) fn after_progress(deadline: Instant) -> Instant {
    deadline.max(Instant::now() + REQUEST_TIMEOUT_DEFAULT)
}

/// Marks a failed attempt as not applied: no commit was requested, so the transaction aborts.
fn aborted(attempt: Attempt) -> Attempt {
    match attempt {
        Attempt::Finished(Err(error)) => Attempt::Finished(Err(not_applied(error))),
        other => other,
    }
}

fn not_applied(mut error: Error) -> Error {
    if error.outcome == Some(Outcome::Unknown) {
        // The attempt was aborted, so the client may retry at once. The cluster need not be down.
        error.kind = ErrorKind::Timeout;
        error.detail = "nothing was changed, because one of the groups did not respond in time".to_owned();
    }
    nothing_written(error)
}

/// Merges the groups' replies into command order, converting their times to the decider's group time.
fn merge_replies(responses: GroupReplies, shares: impl Iterator<Item = GroupShare>) -> WriteOk {
    let (group, time_ms) = responses.last().map_or((0, 0), |(group, last)| (*group, last.time_ms));
    let mut all = Vec::new();
    for ((_, response), share) in responses.into_iter().zip(shares) {
        let by_ms = time_ms.wrapping_sub(response.time_ms) as i64;
        let replies = response.replies.into_iter().map(|reply| reply.shifted(by_ms));
        all.extend(share.indexes.into_iter().zip(replies));
    }
    all.sort_by_key(|(index, _)| *index);
    WriteOk { group, time_ms, reply: Reply::Many(all.into_iter().map(|(_, reply)| reply).collect()) }
}

pub(crate) fn contention_timeout() -> Error {
    let detail = "other transactions changed or locked the keys until the deadline; try again";
    Error::not_applied(ErrorKind::Timeout, detail)
}
