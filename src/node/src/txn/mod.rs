//! The commit driver, which makes writes to keys in several groups atomic (`docs/decisions/transactions.md`).
//!
//! Each group prepares its share, which locks its keys. The transaction has committed once all have prepared. The first
//! attempt prepares them in parallel, and waits only briefly for a lock, because that may deadlock. After a conflict, the
//! coordinator aborts and retries in ascending group order. Groups may then wait for locks without deadlock, because a
//! waiting transaction has locks only in lower-numbered groups.
//!
//! A transaction reported as `not_applied` never commits. If the coordinator fails midway, the participants
//! resolve the transaction themselves.

mod cross_group;
pub(crate) mod delegation;
pub(crate) mod expiry_lock;
pub(crate) mod heartbeat;
pub(crate) mod latch;
pub(crate) mod optimistic;
pub(crate) mod pipeline;
mod prepares;
pub mod resolver;
pub(crate) mod staged_writes;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use delegation::Delegation;
use pipeline::SegmentQueues;
use prepares::{Locking, Prepares};
use quorate_base::key::Key;
use quorate_base::{GroupId, mutant};
use quorate_common::config::read_consistency::Consistency;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::namespace::ReplicationMode;
use quorate_group::{Batch, GroupQuery, LatchId};
use quorate_state::command::{
    Command, Condition, Delegated, ProposalTag, Rejection, Replies, Reply, Txn, TxnId,
};
use quorate_util::outcome::Outcome;
use quorate_util::random;
use resolver::Resolver;
use staged_writes::has_staged_value;
use tokio::time::Instant;

use crate::WriteOk;
use crate::errors::{contention_timeout, no_key, nothing_written};
use crate::limits::{ROUTE_PAUSE, TXN_LARGE_BYTES};
use crate::reads::{Reader, Views};
use crate::routing::Router;
use crate::rpc::GroupRead;
use crate::writes::Writer;
use crate::writes::large_command::unstaged_bytes_max;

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
    /// The results that the group stores for the nodes that have delegated their proposals.
    results: Vec<(ProposalTag, Bytes)>,
}

impl GroupShare {
    fn txn(&self) -> Txn {
        let Self { is_measured, unlocks, .. } = *self;
        Txn { watched: self.watched.clone(), commands: self.commands.clone(), is_measured, unlocks }
    }

    /// Makes a commit store the results of other nodes' proposals, if there are any.
    fn with_results(&self, commit: Command) -> Command {
        if self.results.is_empty() {
            return commit;
        }
        Command::Delegated(Delegated { results: self.results.clone(), commit: Box::new(commit) })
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
    /// A group had no reachable leader. Nothing was changed.
    Leaderless(GroupId, Error),
}

/// What a user of the commit driver asks for besides atomicity.
#[derive(Debug, Default)]
pub(crate) struct CommitOptions {
    /// See [`Locking::latch`].
    pub(crate) latch: Option<LatchId>,
    /// See [`Locking::prepare_by`].
    pub(crate) prepare_by: Option<Instant>,
    /// The results to store for other nodes. Their group is a participant, even if it has none of the keys.
    pub(crate) delegation: Option<Delegation>,
}

/// Commits transactions, and latches their keys.
pub struct Coordinator {
    pub(crate) router: Arc<Router>,
    reader: Arc<Reader>,
    views: Arc<Views>,
    writer: Arc<Writer>,
    resolver: Arc<Resolver>,
    segments: SegmentQueues,
}

impl Coordinator {
    pub(crate) fn new(
        reader: Arc<Reader>,
        views: Arc<Views>,
        writer: Arc<Writer>,
        resolver: Arc<Resolver>,
    ) -> Self {
        let router = writer.router.clone();
        Self { router, reader, views, writer, resolver, segments: SegmentQueues::default() }
    }

    /// Executes a transaction, in a single log entry if all its keys are in one group.
    pub(crate) async fn commit(&self, txn: &Txn, deadline: Instant) -> Result<WriteOk> {
        self.commit_as(txn, CommitOptions::default(), deadline).await
    }

    /// Commits a transaction in one entry or with a prepare in each group, and retries it after conflicts, leader changes and
    /// slot migrations. It returns [`Rejection::Locked`] or [`Rejection::NotOwner`] if only the caller can retry.
    pub(crate) async fn commit_as(
        &self,
        txn: &Txn,
        options: CommitOptions,
        deadline: Instant,
    ) -> Result<WriteOk> {
        let CommitOptions { latch, prepare_by, delegation } = options;
        let retry_until = prepare_by.unwrap_or(deadline);
        let (mut locking, mut last_id) = (Locking { conflicts: 0, latch, prepare_by }, None);
        loop {
            let mut shares = self.shares(txn)?;
            if let Some(Delegation { group, results }) = &delegation {
                shares.entry(*group).or_default().results = results.clone();
            }
            let (&group, share) = shares.last_key_value().ok_or_else(no_key)?;
            let attempt = if shares.len() == 1 && prepare_by.is_none() {
                self.commit_in_group(group, share, latch, deadline).await
            } else {
                // The abort of an earlier attempt may still be in flight, and must not affect this one.
                let id = last_id.filter(|_| mutant!(ReuseTxnId)).unwrap_or_else(|| TxnId(random::bits128()));
                last_id = Some(id);
                let mut prepares =
                    Prepares::begin(self, id, shares.keys().copied().collect(), locking, deadline).await?;
                let results = prepares.prepare_all(&shares).await;
                match prepares.conclude(results) {
                    Ok(replies) => return Ok(merge_replies(group, replies, shares.into_values())),
                    Err(attempt) => attempt,
                }
            };
            let rejected = |rejection| Ok(WriteOk { group, time_ms: 0, reply: Reply::Rejected(rejection) });
            match attempt {
                Attempt::Finished(result) => return result,
                // What a script has read is probably outdated by now.
                Attempt::Retry if delegation.is_some() => return rejected(Rejection::Locked),
                Attempt::Moving(_) if delegation.is_some() => return rejected(Rejection::NotOwner),
                Attempt::Retry if Instant::now() >= retry_until => return Err(contention_timeout()),
                // A staged value does not migrate with its slot, and only the caller can stage it again.
                Attempt::Retry if locking.conflicts > 0 && (latch.is_some() || has_staged_value(txn)) => {
                    return rejected(Rejection::Locked);
                }
                Attempt::Retry => locking.conflicts += 1,
                Attempt::Moving(group) => self.router.await_move(group, retry_until).await?,
                Attempt::Leaderless(group, error) => self.await_leader(group, error, retry_until).await?,
            }
        }
    }

    /// Commits a transaction of one group in a single log entry.
    async fn commit_in_group(
        &self,
        group: GroupId,
        share: &GroupShare,
        latch: Option<LatchId>,
        deadline: Instant,
    ) -> Attempt {
        let command = share.with_results(Command::Txn(share.txn()));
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

    /// Returns a recent lower bound on a group's time, in ms.
    async fn time_of(&self, group: GroupId, deadline: Instant) -> Result<u64> {
        let own = self.router.storage.replicas.get(group).map(|replica| replica.now_ms());
        match own.max(self.reader.group_times.recent(group)) {
            Some(time_ms) if time_ms > 0 => Ok(time_ms),
            _ => self.read_time(group, deadline).await,
        }
    }

    async fn read_time(&self, group: GroupId, deadline: Instant) -> Result<u64> {
        let read = GroupRead::new(group, Consistency::Linearizable, GroupQuery::<Key>::Keys(Vec::new()));
        // Boxing keeps the state of a read out of the future of every transaction.
        let response = Box::pin(self.reader.read_group(read, deadline)).await.map_err(not_applied)?;
        self.reader.group_times.learn(group, response.reading.time_ms);
        Ok(response.reading.time_ms)
    }

    /// Waits until a group has a leader again, without any locks. Returns `error` if there is no time for that.
    async fn await_leader(&self, group: GroupId, error: Error, deadline: Instant) -> Result<()> {
        if Instant::now() + ROUTE_PAUSE >= deadline {
            return Err(error);
        }
        self.read_time(group, deadline).await.map(drop)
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

/// Merges the groups' replies into command order, converting their times to that of the last one, which is `group`.
fn merge_replies(
    group: GroupId,
    responses: Vec<Replies>,
    shares: impl Iterator<Item = GroupShare>,
) -> WriteOk {
    let time_ms = responses.last().map_or(0, |last| last.time_ms);
    let mut all = Vec::new();
    for (response, share) in responses.into_iter().zip(shares) {
        let by_ms = time_ms.wrapping_sub(response.time_ms) as i64;
        let replies = response.replies.into_iter().map(|reply| reply.shifted(by_ms));
        all.extend(share.indexes.into_iter().zip(replies));
    }
    all.sort_by_key(|(index, _)| *index);
    WriteOk { group, time_ms, reply: Reply::Many(all.into_iter().map(|(_, reply)| reply).collect()) }
}
