//! The optimistic engine (Kung and Robinson, "On Optimistic Methods for Concurrency Control", 1981). Scripts, `MULTI` blocks
//! that need intermediate results, and commands whose keys span groups are its users.
//!
//! An attempt reads its keys into a dry run, executes there, and commits the changes on the condition that the keys are
//! unchanged. After a conflict, the next attempt first latches the keys, so that other writers cannot starve it.

use std::time::Duration;

use quorate_base::key::Key;
use quorate_common::error::Result;
use quorate_state::command::{Command, Rejection, Reply};
use quorate_state::map::DryRun;
use tokio::time::Instant;

use super::contention_timeout;
use super::staged_writes::StagedWrites;
use crate::limits::EXTENDED_ATTEMPTS_MAX;
use crate::requests::Requests;
use crate::{Latches, Node, Read, ReadOk, WriteOk};

/// What an optimistic transaction keeps from one attempt to the next.
pub struct OptimisticTxn<'a> {
    requests: &'a Requests,
    /// The deadline of the request. Progress with large values extends it.
    pub deadline: Instant,
    /// The latches of the current attempt, until its commit takes them.
    pub latches: Option<Latches>,
    staged: StagedWrites,
    /// When the current attempt began, and the deadline at that time.
    began: (Instant, Instant),
    /// The number of attempts that extended the deadline and then failed.
    extensions: usize,
}

impl<'a> OptimisticTxn<'a> {
    pub(super) fn new(requests: &'a Requests, deadline: Instant) -> Self {
        let (staged, began) = (StagedWrites::default(), (deadline, deadline));
        Self { requests, deadline, latches: None, staged, began, extensions: 0 }
    }

    /// Begins an attempt. Returns its empty dry run, whose clock stands at `time_ms`.
    pub fn begin_attempt(&mut self, time_ms: u64) -> DryRun {
        self.began = (Instant::now(), self.deadline);
        let metadata = self.requests.router.metadata();
        let ttl_policies = metadata.as_ref().map(|metadata| metadata.ttl_policies()).unwrap_or_default();
        let mut scratch = DryRun::new(time_ms, &ttl_policies);
        scratch.record_events(metadata.is_some_and(|metadata| metadata.has_keyspace_events()));
        scratch
    }

    /// Returns the commands that commit the changes of a dry run.
    pub fn changes_of(&self, scratch: &DryRun) -> Vec<Command> {
        scratch.commands_within(|one, other| self.requests.router.is_one_group([one, other].into_iter()))
    }

    /// Stages the large values that `commands` set, and makes the commands name them. Of a value that an earlier attempt has
    /// staged, only the changes are sent. Returns the number of chunks.
    pub async fn stage(&mut self, commands: &mut [Command]) -> Result<u64> {
        self.requests.writer.stage_writes(&mut self.staged, commands, &mut self.deadline).await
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

    /// Latches the keys for the next attempt.
    ///
    /// # Errors
    /// With `timeout`, not applied, if there is no time for another attempt.
    pub async fn latch(&mut self, keys: &[Key]) -> Result<()> {
        let (began_at, deadline_before) = self.began;
        let is_extended = self.deadline > deadline_before;
        self.extensions += usize::from(is_extended);
        if Instant::now() >= self.deadline || self.extensions > EXTENDED_ATTEMPTS_MAX {
            return Err(contention_timeout());
        }
        // The latches must last for another attempt that is as long as this one.
        let extension = if is_extended { 2 * began_at.elapsed() } else { Duration::ZERO };
        self.latches = None;
        self.latches = Some(self.requests.coordinator.latch(keys, self.deadline + extension).await?);
        Ok(())
    }
}

impl Node {
    /// Begins an optimistic transaction, whose attempts end with [`Self::commit`].
    pub fn begin_optimistic(&self, deadline: Instant) -> OptimisticTxn<'_> {
        OptimisticTxn::new(&self.inner.requests, deadline)
    }

    /// Executes reads that may be arbitrarily stale, because a commit validates them. They send no message if this node has
    /// replicas of the keys and the values are small. A `local` read would also run a round to keep the staleness low.
    pub async fn read_optimistically(&self, reads: Vec<Read>, deadline: Instant) -> Vec<Result<ReadOk>> {
        let Some(found) = self.inner.requests.reader.read_own_replicas(&reads).await else {
            return self.read_many(reads, deadline).await;
        };
        match self.admit_reads(&reads) {
            Ok(()) => self.count_reads(&reads, found),
            Err(error) => vec![Err(error); reads.len()],
        }
    }
}
