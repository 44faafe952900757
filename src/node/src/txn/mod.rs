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
pub(crate) mod delegation;
pub(crate) mod expiry_lock;
pub(crate) mod heartbeat;
mod optimistic_read;
pub(crate) mod pipeline;
pub mod resolver;
pub(crate) mod staged_writes;

use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

use bytes::Bytes;
use delegation::Delegation;
use futures_util::future::join_all;
use pipeline::{PipelineSteps, needs_no_budget};
use quorate_base::key::Key;
use quorate_base::limits::REPLY_BYTES_MAX;
use quorate_base::{GroupId, mutant};
use quorate_common::config::read_consistency::Consistency;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::namespace::ReplicationMode;
use quorate_group::{Batch, GroupQuery, LatchId};
use quorate_state::command::{
    Branch, Command, Condition, Decide, Delegated, MoveElement, Prepare, ProposalTag, Rejection, Replies,
    Reply, Txn, TxnId,
};
use quorate_state::map::{DryRun, Entry, ValuePart};
use quorate_util::outcome::Outcome;
use quorate_util::random;
use resolver::DecidedTxn;
use staged_writes::{StagedWrites, has_staged_value};
use tokio::time::{Instant, sleep_until};

use crate::errors::nothing_written;
use crate::limits::{
    CATCH_UP_CHUNKS_MAX, CATCH_UP_ROUNDS_MAX, EXTENDED_ATTEMPTS_MAX, REQUEST_TIMEOUT_DEFAULT, TXN_LARGE_BYTES,
};
use crate::routing::Requests;
use crate::routing::fetch::Fetched;
use crate::routing::large_command::unstaged_bytes_max;
use crate::routing::router::{moving, should_reroute};
use crate::rpc::GroupRead;
use crate::{Latches, Read, ReadOk, WriteOk};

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

impl Requests {
    pub(crate) async fn write_cross_group(&self, command: &Command, deadline: Instant) -> Result<WriteOk> {
        loop {
            let result = match command {
                Command::Txn(txn) if txn.commands.iter().all(|nested| self.is_in_one_group(nested)) => {
                    self.commit(txn, deadline).await
                }
                Command::MoveElement(moved) => self.move_element(moved, deadline).await,
                other => Box::pin(self.commit_optimistically(other, deadline)).await,
            };
            // A slot migration may change which execution path applies, so choose again on retry.
            if !result.as_ref().is_err_and(|error| should_reroute(error, deadline)) {
                return result;
            }
            self.await_table().await;
        }
    }

    /// Moves an element to a collection in another group. The source prepares the removal and returns the
    /// element; the destination then decides.
    async fn move_element(&self, moved: &MoveElement, deadline: Instant) -> Result<WriteOk> {
        let (mut reached, mut latches) = (None, None::<Latches>);
        loop {
            let (from, to) = (self.group_of(moved.from.slot())?, self.group_of(moved.to.slot())?);
            if from == to {
                // After a slot migration, both keys are now in the same group.
                drop(latches);
                return self.write_one(Command::MoveElement(moved.clone()), deadline).await;
            }
            let take =
                GroupShare { commands: vec![moved.pop_command()], indexes: vec![0], ..GroupShare::default() };
            let give = |responses: &GroupReplies| {
                let (group, taken) = &responses[0];
                let reply = taken.replies.first().cloned().unwrap_or(Reply::Done);
                let Some((condition, give)) = moved.push_command(&reply) else {
                    return Err(WriteOk { group: *group, time_ms: taken.time_ms, reply });
                };
                Ok(GroupShare {
                    watched: vec![condition],
                    commands: vec![give],
                    indexes: vec![1],
                    ..GroupShare::default()
                })
            };
            let shares = BTreeMap::from([(from, take)]);
            let locking = Locking {
                in_order: from < to,
                latch: latches.as_ref().map(|latches| latches.id),
                pipeline: None,
            };
            match self.attempt(shares, (to, give), Vec::new(), locking, &mut reached, deadline).await {
                Attempt::Finished(Ok(WriteOk { group, time_ms, reply: Reply::Many(mut replies) })) => {
                    return Ok(WriteOk { group, time_ms, reply: replies.swap_remove(0) });
                }
                Attempt::Finished(result) => return result,
                Attempt::Retry if Instant::now() >= deadline => return Err(contention_timeout()),
                // The groups may be out of order here, so waiting for the lock could deadlock. Latches are in order.
                Attempt::Retry => {
                    drop(latches.take());
                    latches = Some(self.latch(&[moved.from.clone(), moved.to.clone()], deadline).await?);
                }
                Attempt::Moving(group) => self.await_move(group, deadline).await?,
            }
        }
    }

    async fn write_one(&self, command: Command, deadline: Instant) -> Result<WriteOk> {
        let written = Box::pin(self.write_many(&[command], ReplicationMode::Sync, deadline)).await.pop();
        written.unwrap_or_else(|| {
            Err(Error::not_applied(
                ErrorKind::Internal,
                "internal error: the write \
                returned no result",
            ))
        })
    }

    fn is_in_one_group(&self, command: &Command) -> bool {
        matches!(self.group_of_keys(command.keys().map(Key::slot)), Ok(Some(_)))
    }

    /// Executes a transaction, in a single log entry if all its keys are in one group.
    pub(crate) async fn commit(&self, txn: &Txn, deadline: Instant) -> Result<WriteOk> {
        self.commit_as(txn, CommitOptions::default(), deadline).await
    }

    /// Commits a transaction and releases its latches. Rejects it as locked if another transaction holds one of its keys.
    pub(crate) async fn commit_latched(
        &self,
        txn: &Txn,
        latches: Latches,
        deadline: Instant,
    ) -> Result<WriteOk> {
        if txn.commands.iter().all(|nested| self.is_in_one_group(nested)) {
            let result = self
                .commit_as(txn, CommitOptions { latch: Some(latches.id), ..Default::default() }, deadline)
                .await;
            if !result.as_ref().is_err_and(|error| should_reroute(error, deadline)) {
                return result;
            }
        }
        drop(latches);
        self.write_one(Command::Txn(txn.clone()), deadline).await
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
            let is_plain_write = shares.len() == 1 && latch.is_none() && pipeline.is_none();
            let Some(decider) = delegator.or(shares.keys().next_back().copied().filter(|_| !is_plain_write))
            else {
                return self.write_one(Command::Txn(txn.clone()), deadline).await;
            };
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
                Attempt::Moving(group) => self.await_move(group, retry_until).await?,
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
            .metadata
            .with(|metadata| command.keys().map(|key| metadata.replication_of(key.namespace())).min());
        let replication = modes.flatten().unwrap_or_default().min(ReplicationMode::SemiSync);
        let batch = Batch::new(&[command]).with_latch(latch).with_replication(replication);
        match self.write_group(group, batch, deadline).await {
            Ok(Replies { time_ms, mut replies }) => match replies.pop().unwrap_or(Reply::Done) {
                Reply::Rejected(Rejection::Locked) => Attempt::Retry,
                Reply::Rejected(Rejection::NotOwner) => Attempt::Moving(group),
                reply => Attempt::Finished(Ok(WriteOk { group, time_ms, reply })),
            },
            Err(error) => Attempt::Finished(Err(error)),
        }
    }

    fn shares(&self, txn: &Txn) -> Result<BTreeMap<GroupId, GroupShare>> {
        let from =
            |namespace| self.metadata.with(|metadata| metadata.compress_min_bytes(namespace)).flatten();
        let mut shares: BTreeMap<GroupId, GroupShare> = BTreeMap::new();
        for (key, condition) in &txn.watched {
            shares.entry(self.group_of(key.slot())?).or_default().watched.push((key.clone(), *condition));
        }
        for (index, command) in txn.commands.iter().enumerate() {
            let group = self.group_of_keys(command.keys().map(Key::slot))?.ok_or_else(|| {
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
            self.resolve_later(DecidedTxn {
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
        let heartbeats = has_large_participant.then(|| self.send_txn_heartbeats(id));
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
        let _heartbeats = heartbeats.or_else(|| is_large(&last).then(|| self.send_txn_heartbeats(id)));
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
        let written = self.write_group(group, Batch::new(&[command]).with_latch(latch), deadline).await;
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

    /// Waits briefly for a group's slot migration to finish.
    pub(crate) async fn await_move(&self, group: GroupId, deadline: Instant) -> Result<()> {
        if let Some(error) = moving(group, deadline) {
            return Err(error);
        }
        self.await_table().await;
        Ok(())
    }

    /// Returns a lower bound on a group's time, no earlier than `reached`.
    async fn time_of(&self, group: GroupId, reached: ReachedTime, deadline: Instant) -> Result<u64> {
        let own = self.storage.replicas.get(group).map_or(0, |replica| replica.now_ms());
        let known = reached.filter(|(of, _)| *of == group).map_or(0, |(_, time_ms)| time_ms);
        if own.max(known) > 0 {
            return Ok(own.max(known));
        }
        let query = GroupQuery::<Key>::Keys(Vec::new());
        let read = GroupRead::new(group, Consistency::Linearizable, query);
        let response = self.read_group(read, deadline).await;
        response.map(|response| response.reading.time_ms).map_err(not_applied)
    }

    /// Executes a command optimistically: reads its keys, runs it on a scratch map, and commits the resulting
    /// writes if the keys are unchanged. After a conflict, it latches the keys and retries.
    ///
    /// A large collection is staged first. Further rounds send what has changed meanwhile, so that the keys are latched
    /// only for a short last round.
    async fn commit_optimistically(&self, command: &Command, mut deadline: Instant) -> Result<WriteOk> {
        let mut fetched = BTreeMap::new();
        let mut staged = StagedWrites::default();
        let mut should_latch = false;
        let mut rounds = 0;
        let mut extensions = 0;
        // The latches must last for a round that is as long as the previous one.
        let mut round_time = Duration::ZERO;
        loop {
            let mut latches = None;
            if should_latch {
                let keys: Vec<Key> = command.keys().cloned().collect();
                latches = Some(self.latch(&keys, deadline + 2 * round_time).await?);
            }
            let started_at = Instant::now();
            let deadline_before = deadline;
            let (mut scratch, watched) = self.load_scratch(command, &mut fetched, &mut deadline).await?;
            let ((succeeded, mut commands), scratch_reply) = match command {
                Command::Branch(branch) => (choose_branch(&mut scratch, branch), None),
                other => {
                    let reply = scratch.run(other);
                    let share_group = |one: &Key, other: &Key| {
                        matches!(self.group_of_keys([one.slot(), other.slot()].into_iter()), Ok(Some(_)))
                    };
                    ((true, scratch.commands_within(share_group)), Some(reply))
                }
            };
            let chunks = self.stage_writes(&mut staged, &mut commands, &mut deadline).await?;
            extensions += usize::from(deadline > deadline_before);
            if extensions > EXTENDED_ATTEMPTS_MAX {
                return Err(contention_timeout());
            }
            if chunks > CATCH_UP_CHUNKS_MAX {
                round_time = started_at.elapsed();
                if !should_latch {
                    rounds += 1;
                    should_latch = rounds >= CATCH_UP_ROUNDS_MAX;
                    continue;
                }
            }
            should_latch = true;
            let is_branch = scratch_reply.is_none();
            let options =
                CommitOptions { latch: latches.as_ref().map(|latches| latches.id), ..Default::default() };
            let txn = Txn { is_measured: !is_branch, ..Txn::new(watched, commands) };
            let result = self.commit_as(&txn, options, deadline).await?;
            let reply = match result.reply {
                Reply::Rejected(Rejection::VersionMismatch { .. } | Rejection::Locked)
                    if Instant::now() < deadline =>
                {
                    continue;
                }
                Reply::Rejected(Rejection::VersionMismatch { .. } | Rejection::Locked) => {
                    return Err(contention_timeout());
                }
                // A staged value is missing, for example because its key has migrated to the group of the other keys.
                Reply::Rejected(Rejection::Aborted) if Instant::now() < deadline => {
                    staged = StagedWrites::default();
                    continue;
                }
                Reply::Rejected(Rejection::Aborted) => return Err(contention_timeout()),
                Reply::Many(replies) if is_branch => Reply::Branched { succeeded, replies },
                Reply::Many(_) => {
                    let by_ms = result.time_ms.wrapping_sub(scratch.time_ms()) as i64;
                    scratch_reply.unwrap_or(Reply::Done).shifted(by_ms)
                }
                other => other,
            };
            return Ok(WriteOk { reply, ..result });
        }
    }

    /// Reads the keys that a command needs into a scratch map. Also returns the conditions that they are unchanged.
    /// `fetched` keeps the collections that came from other nodes.
    async fn load_scratch(
        &self,
        command: &Command,
        fetched: &mut BTreeMap<Key, Option<Fetched>>,
        deadline: &mut Instant,
    ) -> Result<(DryRun, Vec<(Key, Condition)>)> {
        let mut keys: Vec<Key> = match command {
            Command::Branch(branch) => branch.compared.iter().map(|(key, _)| key.clone()).collect(),
            other => other.keys().cloned().collect(),
        };
        keys.sort_unstable();
        keys.dedup();
        let read = |key: &Key| Read::new(key.clone(), Consistency::Linearizable, ValuePart::UnlessLarge);
        let reads: Vec<Read> = keys.iter().map(read).collect();
        let found = self.read_many(&reads, *deadline).await.into_iter().collect::<Result<Vec<ReadOk>>>();
        let found = found.map_err(not_applied)?;
        let ttl_policies = self.metadata().map(|metadata| metadata.ttl_policies()).unwrap_or_default();
        let mut scratch = DryRun::new(found.first().map_or(0, |found| found.time_ms), &ttl_policies);
        scratch.record_events(self.metadata().is_some_and(|metadata| metadata.has_keyspace_events()));
        let mut watched = Vec::with_capacity(keys.len());
        for (key, mut found) in keys.into_iter().zip(found) {
            let needs_elements =
                !matches!(command, Command::Branch(_)) && command.overwritten_key() != Some(&key);
            let mut unchanged = found.unchanged();
            if let Some(&Entry { version, .. }) = found.entry.as_ref().filter(|entry| entry.is_omitted())
                && needs_elements
            {
                let previous = fetched.entry(key.clone()).or_default();
                found.entry = self.fetch_collection(&key, version, previous, deadline).await?;
                // If the collection is gone, the version that was read makes the commit fail.
                unchanged = found.entry.as_ref().map_or(unchanged, |entry| Condition::Version(entry.version));
            }
            watched.push((key.clone(), unchanged));
            scratch.add(&key, found.entry, found.time_ms);
        }
        Ok((scratch, watched))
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

/// Evaluates a branch's conditions. Returns whether they are met, and the commands to execute.
fn choose_branch(scratch: &mut DryRun, branch: &Branch) -> (bool, Vec<Command>) {
    let compare = Branch { compared: branch.compared.clone(), then: Vec::new(), otherwise: Vec::new() };
    let succeeded = matches!(scratch.run(&Command::Branch(compare)), Reply::Branched { succeeded: true, .. });
    (succeeded, if succeeded { branch.then.clone() } else { branch.otherwise.clone() })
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
