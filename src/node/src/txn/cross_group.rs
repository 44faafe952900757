//! Executes a single command whose keys are in several groups, such as `RENAME` or `LMOVE`, with the
//! [`Coordinator`].
//!
//! A transaction in which each command has its keys in one group is committed directly. Most other commands
//! run *optimistically* (`optimistic.rs`): this node reads their keys into a scratch map, executes the
//! command there as a *dry run*, and commits the changes on the condition that the keys are unchanged.
//! After a conflict, the next attempt first *latches* the keys, which makes other writes to them wait.
//!
//! A [`Guarded`] command may have a fence, whose lock is then one of the keys that must be unchanged. It may
//! also have an idempotency key, and then commits with its record (`idempotent.rs`).

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;
use quorate_api::error::{Error, Result};
use quorate_config::read_consistency::Consistency;
use quorate_primitives::key::Key;
use quorate_primitives::mutant;
use quorate_primitives::time::GroupTime;
use quorate_runtime::clock;
use quorate_state::command::{
    Branch, Command, Condition, FailedOperation, Fence, Guarded, IdempotentRequest, LockValue, Rejection,
    Reply, ReplyShape, Requirements, StoreResult, Txn,
};
use quorate_state::map::{DryRun, Entry, ValuePart};

use super::idempotent::IdempotentTxn;
use super::optimistic::{Attempted, OptimisticTxn, OptimisticWork};
use super::{CommitOptions, Coordinator, Moves, Work, not_applied};
use crate::deadline::Deadline;
use crate::limits::{CATCH_UP_CHUNKS_MAX, CATCH_UP_PASSES_MAX};
use crate::reads::fetch::Fetched;
use crate::{Read, ReadOk, RequestContext, WriteOk};

impl Coordinator {
    /// Executes a command in a transaction of its own. After a `moving` error, which means that a key's
    /// slot is migrating to another group, the caller routes the command again. The future is boxed, so
    /// that the front ends do not compile the commit protocol again.
    pub(crate) fn write_cross_group<'a>(
        &'a self,
        command: &'a Command,
        context: RequestContext<'a>,
    ) -> BoxFuture<'a, Result<WriteOk>> {
        Box::pin(async move {
            let deadline = Deadline::new(context.deadline, self.router.request_timeout());
            let optimistic = OptimisticTxn::new(self, deadline, context.requesters);
            match command {
                Command::Txn(txn) if self.is_divisible(txn) => {
                    self.commit(Work::Txn(txn), CommitOptions::default(), context).await
                }
                _ => {
                    let work = DependentWrite { command, fetched: BTreeMap::new(), catch_ups: 0 };
                    Box::pin(optimistic.run(work)).await
                }
            }
        })
    }

    /// Executes moves in one transaction. The reply is [`Reply::Many`] with the reply of each, or a rejection
    /// of all. That is [`Rejection::OverBudget`] if the elements are too large to be moved at once.
    pub(crate) fn move_elements<'a>(
        &'a self,
        moves: Moves<'a>,
        context: RequestContext<'a>,
    ) -> BoxFuture<'a, Result<WriteOk>> {
        let deadline = Deadline::new(context.deadline, self.router.request_timeout());
        Box::pin(OptimisticTxn::new(self, deadline, context.requesters).run(moves))
    }

    /// Returns whether each command of a transaction has its keys in one group.
    pub(crate) fn is_divisible(&self, txn: &Txn) -> bool {
        txn.commands.iter().all(|nested| self.router.is_one_group(nested.keys()))
    }

    /// Returns the if-then-else branch of a command if this node needs to evaluate only its conditions,
    /// because each group can execute its own commands.
    fn divisible_branch<'a>(&self, command: &'a Command) -> Option<&'a Branch> {
        match command {
            // A plain branch needs no check: it comes from an HTTP transaction, whose operations have one
            // key each. A guarded command can wrap a command with keys in several groups.
            Command::Branch(branch) => Some(branch),
            Command::Guarded(guarded)
                if command.nested().all(|nested| self.router.is_one_group(nested.keys())) =>
            {
                Some(&guarded.branch)
            }
            _ => None,
        }
    }

    /// Reads the keys that a command needs into a scratch map. Also returns the conditions that they are
    /// unchanged. `fetched` keeps the collections that came from other nodes. With `only_compares`, it
    /// reads only the compared keys, and the lock whose fencing token the request has.
    async fn load_scratch(
        &self,
        command: &Command,
        only_compares: bool,
        fetched: &mut BTreeMap<Key, Option<Fetched>>,
        optimistic: &mut OptimisticTxn<'_>,
    ) -> Result<(DryRun, Vec<(Key, Condition)>)> {
        let mut keys: Vec<Key> = if only_compares {
            let compared = command.compared().iter().map(|(key, _)| key);
            command.own_keys().map(|(key, _)| key).chain(compared).cloned().collect()
        } else {
            command.keys().cloned().collect()
        };
        keys.sort_unstable();
        keys.dedup();

        let read = |key: &Key| Read::new(key.clone(), Consistency::Linearizable, ValuePart::UnlessLarge);
        let reads: Vec<Read> = keys.iter().map(read).collect();
        let found = self
            .reader
            .read_many(&reads, optimistic.context())
            .await
            .into_iter()
            .collect::<Result<Vec<ReadOk>>>();
        let found = found.map_err(not_applied)?;

        let mut scratch =
            optimistic.begin_attempt(found.first().map_or(GroupTime::ZERO, |found| found.time_ms));
        // Group time may be far from Unix time, which `EXAT` and the stream commands need.
        let leader_ms =
            found.first().and_then(|found| self.router.storage.differing_leader_clock(found.group));
        scratch.set_wall_clock(leader_ms.unwrap_or_else(clock::wall_ms));

        let mut watched = Vec::with_capacity(keys.len());
        for (key, mut found) in keys.into_iter().zip(found) {
            // The read has omitted the elements of a large collection. They are fetched unless the command
            // only compares or overwrites the key.
            let needs_elements = !only_compares && command.overwritten_key() != Some(&key);
            let mut unchanged = found.unchanged();
            if let Some(&Entry { version, .. }) = found.entry.as_ref().filter(|entry| entry.is_omitted())
                && needs_elements
            {
                let previous = fetched.entry(key.clone()).or_default();
                found.entry =
                    self.views.fetch_collection(&key, version, previous, &mut optimistic.deadline).await?;
                // If the collection is gone, the version that was read makes the commit fail.
                unchanged = found.entry.as_ref().map_or(unchanged, |entry| Condition::Version(entry.version));
            }

            watched.push((key.clone(), unchanged));
            scratch.add(&key, found.entry, found.time_ms);
        }
        Ok((scratch, watched))
    }
}

/// To move elements, the source group pops them in its prepare, and the destination then pushes them. Neither
/// collection is copied to this node.
impl OptimisticWork for Moves<'_> {
    type Output = WriteOk;
    type Error = Error;

    async fn attempt(&mut self, optimistic: &mut OptimisticTxn<'_>) -> Result<Attempted<WriteOk>> {
        Ok(match optimistic.commit(Work::Move(*self)).await? {
            Some(written) => Attempted::Done(written),
            None => Attempted::Conflict(vec![self.moved.from.clone(), self.moved.to.clone()]),
        })
    }
}

/// A command whose writes in one group depend on its reads in another.
///
/// A large collection is first *staged*: it is copied to its destination group in chunks, without changing
/// any key. Further attempts send only what has changed meanwhile, so that the keys need to be latched only
/// during a short last attempt.
struct DependentWrite<'a> {
    command: &'a Command,
    /// The collections that came from other nodes.
    fetched: BTreeMap<Key, Option<Fetched>>,
    /// The number of attempts that only staged changes, because too many chunks were left to commit.
    catch_ups: usize,
}

impl OptimisticWork for DependentWrite<'_> {
    type Output = WriteOk;
    type Error = Error;

    async fn attempt(&mut self, optimistic: &mut OptimisticTxn<'_>) -> Result<Attempted<WriteOk>> {
        let coordinator = optimistic.coordinator;
        let command = self.command;
        let conflict = || Attempted::Conflict(command.keys().cloned().collect());
        let guarded = if let Command::Guarded(guarded) = command { Some(guarded) } else { None };
        let keyed = guarded.and_then(|guarded| Some((guarded, guarded.request.as_deref()?)));

        if let Some((_, request)) = keyed
            && let Some(stored) =
                coordinator.reader.read_records(&[request], optimistic.context()).await.swap_remove(0)?
        {
            return Ok(Attempted::Done(stored));
        }

        let branch = coordinator.divisible_branch(command);
        let (mut scratch, watched) =
            coordinator.load_scratch(command, branch.is_some(), &mut self.fetched, optimistic).await?;
        if let Some(fence) = guarded.and_then(|guarded| guarded.fence.as_deref())
            && let Err(stale) = check_fence(fence, &scratch)
        {
            let refused = match keyed {
                Some((guarded, request)) => {
                    store_refusal(guarded, request, stale, Vec::new(), optimistic).await?
                }
                None => {
                    let group = coordinator.router.group_of(fence.lock.slot())?;
                    Some(WriteOk::new(group, scratch.time_ms(), Reply::Rejected(stale)))
                }
            };
            return Ok(refused.map_or_else(conflict, Attempted::Done));
        }

        let (reply, mut commands) = match (branch, guarded) {
            (Some(branch), _) => choose_branch(&mut scratch, branch),
            (None, Some(guarded)) => {
                (scratch.run(&Command::Branch(guarded.branch.clone())), optimistic.changes_of(&scratch))
            }
            (None, None) => (scratch.run(command), optimistic.changes_of(&scratch)),
        };
        if optimistic.stage(&mut commands).await? > CATCH_UP_CHUNKS_MAX && optimistic.latches.is_none() {
            self.catch_ups += 1;
            return Ok(if self.catch_ups < CATCH_UP_PASSES_MAX { Attempted::Staged } else { conflict() });
        }

        // The epoch (version) of the namespace settings that the dry run has used. A transaction that comes
        // from an earlier dry run keeps its own, and a branch that the groups execute needs none.
        let dry_run_epoch = match command {
            _ if branch.is_some() => None,
            Command::Txn(Txn { dry_run_epoch: Some(earlier), .. }) => Some(*earlier),
            _ => Some(optimistic.namespace_epoch),
        };
        let executed = match branch {
            Some(_) => &commands[..],
            None => guarded.map_or(&[][..], |guarded| &guarded.branch.then),
        };
        let shape = guarded.map_or(ReplyShape::Branch, |guarded| guarded.shape);
        let required = Requirements::of(
            executed,
            shape,
            keyed.map(|(_, request)| request),
            coordinator.router.storage.cluster_version(),
        );

        let txn = Txn { dry_run_epoch, required, ..Txn::new(watched, commands) };
        let written = match keyed {
            Some((guarded, request)) => {
                let dry_run_ms = branch.is_none().then(|| scratch.time_ms());
                commit_with_record(guarded, request, &txn, reply.clone(), dry_run_ms, optimistic).await?
            }
            None => optimistic.commit(Work::Txn(&txn)).await?,
        };
        let Some(written) = written else { return Ok(conflict()) };

        if let Reply::Rejected(Rejection::OperationFailed(failed)) = written.reply {
            let is_in_else = matches!(reply, Reply::Branched { succeeded: false, .. });
            let failure = Rejection::OperationFailed(FailedOperation { is_in_else, ..failed });
            let refused = confirm_failure(failure, written, txn.watched, keyed, optimistic).await?;
            return Ok(refused.map_or_else(conflict, Attempted::Done));
        }

        // `Many` means that the changes have committed. The client then gets the reply of the dry run, with
        // its times converted to the clock of the commit, or for a branch the groups' own replies.
        let reply = match (written.reply, reply) {
            (Reply::Many(replies), Reply::Branched { succeeded, .. }) if branch.is_some() => {
                Reply::Branched { succeeded, replies }
            }
            (Reply::Many(_), reply) => reply.shifted(written.time_ms.ms_ahead_of(scratch.time_ms())),
            (stored_or_rejected, _) => stored_or_rejected,
        };
        Ok(Attempted::Done(WriteOk { reply, ..written }))
    }
}

/// Checks a fencing token against the lock that was read into `scratch`.
fn check_fence(fence: &Fence, scratch: &DryRun) -> Result<(), Rejection> {
    let lock = scratch.entry(&fence.lock, &ValuePart::Full).map(|entry| LockValue::parse(&entry.value));
    fence.check(lock.transpose()?.map(|lock| lock.fence))
}

/// Commits the transaction of an idempotent request together with its record. Returns `None` after a
/// conflict.
///
/// With `dry_run_ms`, `result` comes from a dry run at that time. Otherwise it only says which branch was
/// chosen, and the groups add their replies.
async fn commit_with_record(
    guarded: &Guarded,
    request: &IdempotentRequest,
    txn: &Txn,
    result: Reply,
    dry_run_ms: Option<GroupTime>,
    optimistic: &mut OptimisticTxn<'_>,
) -> Result<Option<WriteOk>> {
    let store = StoreResult { time_ms: dry_run_ms, ..record_of(guarded, request, result) };
    let work = IdempotentTxn { txn, store: &store, needs_replies: dry_run_ms.is_none() };

    match optimistic.commit(Work::Idempotent(work)).await? {
        // A group has refused its part of the transaction because of the size of its data. Store the
        // refusal, so that a repetition of the request is refused too.
        Some(WriteOk {
            reply:
                Reply::Rejected(
                    refusal
                    @ (Rejection::TooCostly | Rejection::OverBudget | Rejection::ReadNotStored { .. }),
                ),
            ..
        }) => store_refusal(guarded, request, refusal, Vec::new(), optimistic).await,
        written => Ok(written),
    }
}

/// Makes the failure of an operation the result of its request, in place of the group's reply `refused`.
/// Returns `None` if one of the `watched` keys has changed. The operation may then have failed only because
/// its branch was no longer the right one, or because the request had lost its lock.
async fn confirm_failure(
    failure: Rejection,
    refused: WriteOk,
    watched: Vec<(Key, Condition)>,
    keyed: Option<(&Guarded, &IdempotentRequest)>,
    optimistic: &mut OptimisticTxn<'_>,
) -> Result<Option<WriteOk>> {
    mutant!(TrustFailedOperation => let watched = Vec::new());

    // The aborted attempt may still have write intents on these keys. A read waits until they are gone,
    // whereas a commit with latches would count them as a conflict, in every attempt.
    let read = |(key, _): &(Key, _)| Read::new(key.clone(), Consistency::Linearizable, ValuePart::Metadata);
    let reads: Vec<Read> = watched.iter().map(read).collect();
    for found in optimistic.coordinator.reader.read_many(&reads, optimistic.context()).await {
        found.map_err(not_applied)?;
    }

    if let Some((guarded, request)) = keyed {
        return store_refusal(guarded, request, failure, watched, optimistic).await;
    }
    if !watched.is_empty() {
        match optimistic.commit(Work::Txn(&Txn::new(watched, Vec::new()))).await.map_err(not_applied)? {
            Some(WriteOk { reply: Reply::Many(_), .. }) => {}
            unconfirmed => return Ok(unconfirmed),
        }
    }
    Ok(Some(WriteOk { reply: Reply::Rejected(failure), ..refused }))
}

/// Stores the final refusal of an idempotent request in its record. Returns `None` if another copy of the
/// request has stored its result first, or if one of the `watched` keys has changed.
async fn store_refusal(
    guarded: &Guarded,
    request: &IdempotentRequest,
    refusal: Rejection,
    watched: Vec<(Key, Condition)>,
    optimistic: &mut OptimisticTxn<'_>,
) -> Result<Option<WriteOk>> {
    let txn = Txn::new(watched, Vec::new());
    let store = record_of(guarded, request, Reply::Rejected(refusal.clone()));
    let work = IdempotentTxn { txn: &txn, store: &store, needs_replies: false };

    let mut written = optimistic.commit(Work::Idempotent(work)).await?;
    // If the memory budget for records is so small that the record has only a marker instead of the result,
    // the commit's reply lacks the refusal.
    if let Some(WriteOk { reply: reply @ Reply::Many(_), .. }) = &mut written {
        *reply = Reply::Rejected(refusal);
    }
    Ok(written)
}

/// Returns the command that stores `result` as the request's record. A request that only deletes may use
/// the reserved part of the memory for records.
fn record_of(guarded: &Guarded, request: &IdempotentRequest, result: Reply) -> StoreResult {
    StoreResult {
        request: Box::new(request.clone()),
        only_deletes: guarded.only_deletes(),
        result: Box::new(result),
        time_ms: None,
        positions: Vec::new(),
    }
}

/// Evaluates a branch's conditions. Returns its reply without those of its commands, and the commands to
/// execute.
fn choose_branch(scratch: &mut DryRun, branch: &Branch) -> (Reply, Vec<Command>) {
    let compare = Branch { compared: branch.compared.clone(), then: Vec::new(), otherwise: Vec::new() };
    let succeeded = matches!(scratch.run(&Command::Branch(compare)), Reply::Branched { succeeded: true, .. });
    let commands = if succeeded { &branch.then } else { &branch.otherwise };
    (Reply::Branched { succeeded, replies: Vec::new() }, commands.clone())
}
