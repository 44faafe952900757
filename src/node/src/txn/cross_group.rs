//! Executes a command whose keys are in several groups, as a user of the [`Coordinator`].

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;
use quorate_api::error::{Error, Result};
use quorate_config::read_consistency::Consistency;
use quorate_group::Batch;
use quorate_primitives::key::Key;
use quorate_state::command::{
    Branch, Command, Condition, Idempotent, MoveElement, Rejection, Replies, Reply, Txn,
};
use quorate_state::map::{DryRun, Entry, ValuePart};
use tokio::time::Instant;

use super::optimistic::{Attempted, OptimisticTxn, OptimisticWork};
use super::{CommitOptions, Coordinator, Work, not_applied};
use crate::deadline::Deadline;
use crate::limits::{CATCH_UP_CHUNKS_MAX, CATCH_UP_ROUNDS_MAX};
use crate::reads::fetch::Fetched;
use crate::{Read, ReadOk, WriteOk};

impl Coordinator {
    /// Executes a command in a transaction of its own. After a `moving` error, the caller routes it again.
    /// The future is boxed, so that the front ends do not compile the commit protocol again.
    pub(crate) fn write_cross_group<'a>(
        &'a self,
        command: &'a Command,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<WriteOk>> {
        Box::pin(async move {
            let optimistic = OptimisticTxn::new(self, Deadline::new(deadline, self.router.request_timeout()));
            match command {
                Command::Txn(txn) if self.is_divisible(txn) => {
                    self.commit(Work::Txn(txn), CommitOptions::default(), deadline).await
                }
                Command::MoveElement(moved) => optimistic.run(moved).await,
                _ => {
                    let work = DependentWrite { command, fetched: BTreeMap::new(), catch_ups: 0 };
                    Box::pin(optimistic.run(work)).await
                }
            }
        })
    }

    /// Returns whether each command of a transaction has its keys in one group.
    pub(crate) fn is_divisible(&self, txn: &Txn) -> bool {
        txn.commands.iter().all(|nested| self.router.is_one_group(nested.keys()))
    }

    /// Returns the stored reply of an idempotent request or its refusal, or `None` if the request may be
    /// executed.
    async fn stored_reply(&self, once: &Idempotent, deadline: Instant) -> Result<Option<WriteOk>> {
        let branch = Branch { compared: Vec::new(), then: Vec::new(), otherwise: Vec::new() };
        let query =
            Idempotent { reply_key: once.reply_key.clone(), request_digest: once.request_digest, branch };
        let group = self.router.group_of(once.reply_key.slot())?;
        let response =
            self.writer.write_group(group, Batch::new(&[Command::Idempotent(query)]), deadline).await;
        let Replies { time_ms, mut replies } = response.map_err(not_applied)?;
        Ok(match replies.pop() {
            // The commit waits for the key of the reply, and checks that there is none.
            None | Some(Reply::Rejected(Rejection::Locked | Rejection::NotOwner)) => None,
            Some(Reply::Branched { replies, .. }) if replies.is_empty() => None,
            Some(reply) => Some(WriteOk { group, time_ms, reply }),
        })
    }

    /// Reads the keys that a command needs into a scratch map. Also returns the conditions that they are
    /// unchanged. `fetched` keeps the collections that came from other nodes.
    async fn load_scratch(
        &self,
        command: &Command,
        fetched: &mut BTreeMap<Key, Option<Fetched>>,
        optimistic: &mut OptimisticTxn<'_>,
    ) -> Result<(DryRun, Vec<(Key, Condition)>)> {
        let mut keys: Vec<Key> = match command {
            Command::Branch(branch) => branch.compared.iter().map(|(key, _)| key.clone()).collect(),
            other => other.keys().cloned().collect(),
        };
        keys.sort_unstable();
        keys.dedup();
        let read = |key: &Key| Read::new(key.clone(), Consistency::Linearizable, ValuePart::UnlessLarge);
        let reads: Vec<Read> = keys.iter().map(read).collect();
        let found = self
            .reader
            .read_many(&reads, optimistic.deadline.at())
            .await
            .into_iter()
            .collect::<Result<Vec<ReadOk>>>();
        let found = found.map_err(not_applied)?;
        let mut scratch = optimistic.begin_attempt(found.first().map_or(0, |found| found.time_ms));
        let mut watched = Vec::with_capacity(keys.len());
        for (key, mut found) in keys.into_iter().zip(found) {
            let needs_elements =
                !matches!(command, Command::Branch(_)) && command.overwritten_key() != Some(&key);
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

/// A move reads under the lock of its first prepare, so it copies neither collection.
impl OptimisticWork for &MoveElement {
    type Output = WriteOk;
    type Error = Error;

    async fn attempt(&mut self, optimistic: &mut OptimisticTxn<'_>) -> Result<Attempted<WriteOk>> {
        Ok(match optimistic.commit(Work::Move(self)).await? {
            Some(written) => Attempted::Done(written),
            None => Attempted::Conflict(vec![self.from.clone(), self.to.clone()]),
        })
    }
}

/// A command whose writes in one group depend on its reads in another.
///
/// A large collection is staged first. Further attempts send what has changed meanwhile, so that the keys are
/// latched only for a short last one.
struct DependentWrite<'a> {
    command: &'a Command,
    /// The collections that came from other nodes.
    fetched: BTreeMap<Key, Option<Fetched>>,
    catch_ups: usize,
}

impl OptimisticWork for DependentWrite<'_> {
    type Output = WriteOk;
    type Error = Error;

    async fn attempt(&mut self, optimistic: &mut OptimisticTxn<'_>) -> Result<Attempted<WriteOk>> {
        let coordinator = optimistic.coordinator;
        let command = self.command;
        let conflict = || Attempted::Conflict(command.keys().cloned().collect());
        if let Command::Idempotent(once) = command
            && let Some(stored) = coordinator.stored_reply(once, optimistic.deadline.at()).await?
        {
            return Ok(Attempted::Done(stored));
        }
        let (mut scratch, mut watched) =
            coordinator.load_scratch(command, &mut self.fetched, optimistic).await?;
        let (reply, mut commands) = match command {
            Command::Branch(branch) => choose_branch(&mut scratch, branch),
            Command::Idempotent(once) => {
                let reply = scratch.run(&Command::Branch(once.branch.clone()));
                let mut commands = optimistic.changes_of(&scratch);
                commands.extend(once.record_of(&reply, scratch.time_ms()).map(Command::Set));
                watched.push((once.reply_key.clone(), Condition::Absent));
                (reply, commands)
            }
            other => (scratch.run(other), optimistic.changes_of(&scratch)),
        };
        if optimistic.stage(&mut commands).await? > CATCH_UP_CHUNKS_MAX && optimistic.latches.is_none() {
            self.catch_ups += 1;
            return Ok(if self.catch_ups < CATCH_UP_ROUNDS_MAX { Attempted::Staged } else { conflict() });
        }
        let is_branch = matches!(command, Command::Branch(_));
        let dry_run_epoch = match command {
            Command::Branch(_) => None,
            Command::Txn(Txn { dry_run_epoch: Some(earlier), .. }) => Some(*earlier),
            _ => Some(optimistic.namespace_epoch),
        };
        let txn = Txn { dry_run_epoch, ..Txn::new(watched, commands) };
        let Some(written) = optimistic.commit(Work::Txn(&txn)).await? else { return Ok(conflict()) };
        let reply = match (written.reply, reply) {
            (Reply::Many(replies), Reply::Branched { succeeded, .. }) if is_branch => {
                Reply::Branched { succeeded, replies }
            }
            (Reply::Many(_), reply) => reply.shifted(written.time_ms.wrapping_sub(scratch.time_ms()) as i64),
            (rejected, _) => rejected,
        };
        Ok(Attempted::Done(WriteOk { reply, ..written }))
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
