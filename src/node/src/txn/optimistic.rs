//! Optimistic transactions (Kung and Robinson, "On Optimistic Methods for Concurrency Control", 1981). They
//! execute scripts, `MULTI` blocks that need intermediate results, and commands whose keys span groups.
//!
//! An attempt reads its keys into a scratch map, executes there as a *dry run*, and commits the changes on
//! the condition that the keys are unchanged. After a conflict, the next attempt first *latches* the keys:
//! other writes to them wait at their leaders, so that they cannot starve the transaction. Large values are
//! *staged* before the commit, which copies them to their groups in chunks without changing any key.
//!
//! The caller implements one attempt as `OptimisticWork`, and `OptimisticTxn::run` repeats it.

use quorate_api::error::{Error, Result};
use quorate_primitives::key::Key;
use quorate_primitives::time::GroupTime;
use quorate_state::command::{Command, Rejection, Reply};
use quorate_state::map::DryRun;
use tokio::time::Instant;

use super::staged_writes::StagedWrites;
use super::{CommitOptions, Coordinator, Work};
use crate::deadline::Deadline;
use crate::errors::contention_timeout;
use crate::limits::EXTENDED_ATTEMPTS_MAX;
use crate::{Latches, RequestContext, Requesters, WriteOk};

/// Work that reads keys, and commits on the condition that they are unchanged.
pub trait OptimisticWork: Send {
    /// The result of the attempt that commits.
    type Output: Send;
    /// A failure that ends the transaction.
    type Error: From<Error> + Send;

    /// Reads, executes and commits once.
    fn attempt(
        &mut self,
        txn: &mut OptimisticTxn<'_>,
    ) -> impl Future<Output = Result<Attempted<Self::Output>, Self::Error>> + Send;
}

/// How an attempt of [`OptimisticWork`] has ended.
#[derive(Debug)]
pub enum Attempted<T> {
    /// The transaction is complete.
    Done(T),
    /// Nothing was changed, and the next attempt needs the latches of these keys.
    Conflict(Vec<Key>),
    /// Large values were staged. The next attempt sends what has changed meanwhile.
    Staged,
}

/// What an optimistic transaction keeps from one attempt to the next.
pub struct OptimisticTxn<'a> {
    pub(super) coordinator: &'a Coordinator,
    /// The deadline of the request. Progress with large values extends it.
    pub deadline: Deadline,
    requesters: &'a Requesters,
    /// The latches of the current attempt, until its commit takes them.
    pub latches: Option<Latches>,
    /// The namespace epoch (the version of the namespace settings) at the start of the current attempt. The
    /// dry run uses these settings or newer ones.
    pub namespace_epoch: u64,
    /// The values that the latest attempt has staged.
    staged: StagedWrites,
}

impl<'a> OptimisticTxn<'a> {
    pub(crate) fn new(coordinator: &'a Coordinator, deadline: Deadline, requesters: &'a Requesters) -> Self {
        let staged = StagedWrites::default();
        Self { coordinator, deadline, requesters, latches: None, namespace_epoch: 0, staged }
    }

    /// Returns the context of the next step.
    pub fn context(&self) -> RequestContext<'a> {
        self.requesters.until(self.deadline.at())
    }

    /// Repeats the work until it commits.
    ///
    /// # Errors
    /// If an attempt fails, or with `timeout`, not applied, if there is no time for another one.
    pub async fn run<W: OptimisticWork>(mut self, mut work: W) -> Result<W::Output, W::Error> {
        // The number of failed attempts that have extended the deadline. It is limited, because such
        // attempts could otherwise continue forever.
        let mut extended_attempts = 0;
        loop {
            let began_at = Instant::now();
            self.namespace_epoch = self.coordinator.router.metadata.namespace_epoch();
            let deadline_before = self.deadline;
            let keys = match work.attempt(&mut self).await? {
                Attempted::Done(output) => return Ok(output),
                Attempted::Conflict(keys) => keys,
                Attempted::Staged => continue,
            };

            // If this attempt has extended the deadline, the next one probably will too, so its latches
            // must last longer.
            let mut latched_until = self.deadline.at();
            if self.deadline != deadline_before {
                extended_attempts += 1;
                latched_until = self.deadline.after_another_attempt(began_at.elapsed());
            }
            if Instant::now() >= self.deadline.at() || extended_attempts > EXTENDED_ATTEMPTS_MAX {
                return Err(contention_timeout().into());
            }
            // Holding the old latches while waiting for the new ones could deadlock.
            self.latches = None;
            self.latches = Some(self.coordinator.latch(&keys, latched_until).await?);
        }
    }

    /// Begins an attempt. Returns its empty dry run, whose clock stands at `time_ms`.
    pub fn begin_attempt(&self, time_ms: GroupTime) -> DryRun {
        let metadata = self.coordinator.router.metadata();
        let ttl_policies = metadata.as_ref().map(|metadata| metadata.ttl_policies()).unwrap_or_default();
        let mut scratch = DryRun::new(time_ms, &ttl_policies);
        scratch.record_events(metadata.is_some_and(|metadata| metadata.has_keyspace_events()));
        scratch
    }

    /// Returns the commands that commit the changes of a dry run. A rename or copy of a large value within
    /// one group is repeated there, instead of sending the value.
    pub fn changes_of(&self, scratch: &DryRun) -> Vec<Command> {
        scratch.commands_within(|one, other| self.coordinator.router.is_one_group([one, other].into_iter()))
    }

    /// Stages the large values that `commands` set, and makes the commands name them. Of a value that an
    /// earlier attempt has staged, only the changes are sent. Returns the number of chunks.
    ///
    /// # Errors
    /// As for [`Writer::stage`](crate::writes::Writer::stage): no key has changed. `commands` may have lost
    /// their values, so they must not be committed.
    pub async fn stage(&mut self, commands: &mut [Command]) -> Result<u64> {
        self.coordinator
            .writer
            .stage_writes(&mut self.staged, commands, &mut self.deadline, self.requesters)
            .await
    }

    /// Commits with the latches of this attempt. Returns `None` after a conflict.
    pub(super) async fn commit(&mut self, work: Work<'_>) -> Result<Option<WriteOk>> {
        let latch = self.latches.as_ref().map(|latches| latches.id);
        let options = CommitOptions { latch, ..CommitOptions::default() };
        let written = self.coordinator.commit(work, options, self.context()).await?;
        Ok(self.unless_conflict(written))
    }

    /// Returns the result of a commit, or `None` if it has changed nothing because of a conflict.
    pub fn unless_conflict(&mut self, written: WriteOk) -> Option<WriteOk> {
        match written.reply {
            Reply::Rejected(Rejection::VersionMismatch { .. } | Rejection::Locked) => None,
            // A staged value is missing, for example because its key has migrated to another group.
            Reply::Rejected(Rejection::Aborted) => {
                self.staged = StagedWrites::default();
                None
            }
            _ => Some(written),
        }
    }
}
