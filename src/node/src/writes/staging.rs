//! *Stages* a large value: sends it to a group in chunks, one log entry each, so that one small command can
//! then write it (`docs/design/data-structures.md#large-values`). A staged value is replicated, but belongs
//! to no key yet.
//!
//! Staging changes no key, so every error is `not_applied`.

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_group::Batch;
use quorate_primitives::key::NamespaceId;
use quorate_primitives::limits::{STAGED_IMPORTS_MAX, STAGED_VALUES_MAX};
use quorate_primitives::{GroupId, blocking};
use quorate_runtime::random;
use quorate_state::chunk::{ValueWriter, is_last};
use quorate_state::command::{Command, Rejection, Reply, Stage, StageStart, TxnId};
use tokio::sync::mpsc;

use super::Writer;
use crate::deadline::Deadline;
use crate::errors::nothing_written;
use crate::limits::STAGED_CHUNKS_IN_FLIGHT;
use crate::writes::DecidedTxn;
use crate::{RequestContext, Requesters};

/// A value that is being staged in a group. Keep it until the command that names it has finished: dropping it
/// removes the value from the group, unless it was written.
#[derive(Debug)]
pub struct Staged {
    /// The ID for `Content::Staged` and `StageStart::ChangesToStaged`.
    pub id: TxnId,
    group: GroupId,
    /// The header of the first chunk, which says what kind of transfer it is.
    start: StageStart,
    /// The number of chunks that the group has.
    chunks: u64,
    /// The queue of the transaction resolver, which removes a staged value by an abort of its ID. `None` if
    /// the value is kept for a later request.
    resolver: Option<mpsc::Sender<DecidedTxn>>,
}

impl Staged {
    pub(crate) fn group(&self) -> GroupId {
        self.group
    }

    pub fn chunks(&self) -> u64 {
        self.chunks
    }

    /// Leaves the value in the group, for [`Writer::resume_staging`]. The leader drops it if it stalls.
    pub(crate) fn keep(mut self) {
        self.resolver = None;
    }

    fn batch(&self, sequence: u64, chunk: &Bytes) -> Batch {
        let start = (sequence == 0).then(|| self.start.clone());
        Batch::new(&[Command::Stage(Stage { id: self.id, sequence, start, chunk: chunk.clone() })])
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        let Some(resolver) = &self.resolver else { return };
        let abort = DecidedTxn { id: self.id, commits: false, groups: vec![self.group] };
        // If the queue is full, the leader drops the value once it has stalled.
        let _ = resolver.try_send(abort);
    }
}

impl Writer {
    /// Stages all chunks of `writer`, which are encoded off the event loop. Progress extends `deadline`.
    ///
    /// # Errors
    /// The kinds of [`Self::write_group`]; `queue-full` if the group has too many transfers; `timeout` if it
    /// has aborted this one as stalled; `invalid-value` if it rejects a chunk. Staging changes no key, so the
    /// outcome is always *not applied*.
    pub async fn stage(
        &self,
        group: GroupId,
        start: StageStart,
        mut writer: ValueWriter,
        deadline: &mut Deadline,
        requesters: &Requesters,
    ) -> Result<Staged> {
        let mut staged = self.begin_staging(group, start);
        loop {
            let encode = move || {
                let chunks: Vec<Bytes> = writer.by_ref().take(STAGED_CHUNKS_IN_FLIGHT).collect();
                // The writer may own the last reference to the value, so it is also dropped on this thread.
                let has_more = chunks.last().is_some_and(|chunk| !is_last(chunk));
                (chunks, has_more.then_some(writer))
            };
            let (chunks, rest) = blocking::run(encode)
                .await
                .map_err(|error| Error::not_applied(ErrorKind::Internal, error.to_string()))?;
            self.stage_chunks(&mut staged, &chunks, deadline, requesters).await?;
            let Some(rest) = rest else { return Ok(staged) };
            writer = rest;
        }
    }

    /// Returns the header for the first chunk of a value of `bytes` bytes that a client sends in chunks. It
    /// includes the namespace's quota.
    pub(crate) fn imported_start(&self, namespace: NamespaceId, bytes: u64) -> StageStart {
        let quota =
            self.router.metadata().and_then(|metadata| metadata.settings.get(&namespace)?.memory_max_bytes);
        StageStart::Imported { bytes, namespace, quota_bytes: quota.unwrap_or(u64::MAX) }
    }

    /// Begins a transfer whose chunks the caller passes to [`Self::stage_chunks`]. Nothing is sent yet.
    pub(crate) fn begin_staging(&self, group: GroupId, start: StageStart) -> Staged {
        self.resume_staging(group, start, TxnId(random::bits128()), 0)
    }

    /// Like [`Self::begin_staging`], for a transfer of which an earlier request has sent this many chunks.
    pub(crate) fn resume_staging(&self, group: GroupId, start: StageStart, id: TxnId, chunks: u64) -> Staged {
        Staged { id, group, start, chunks, resolver: Some(self.resolver.clone()) }
    }

    /// Sends the next chunks of a value, a few at a time, and waits until they are committed.
    /// Each step renews `deadline`.
    pub(crate) async fn stage_chunks(
        &self,
        staged: &mut Staged,
        mut chunks: &[Bytes],
        deadline: &mut Deadline,
        requesters: &Requesters,
    ) -> Result<()> {
        while !chunks.is_empty() {
            let window = &chunks[..chunks.len().min(STAGED_CHUNKS_IN_FLIGHT)];
            let accepted = self.stage_window(staged, window, requesters.until(deadline.at())).await?;
            staged.chunks += accepted as u64;
            chunks = &chunks[accepted..];
            deadline.renew();
        }
        Ok(())
    }

    /// Sends some chunks concurrently, and returns how many of them the group has accepted, which is at
    /// least one. The group ignores a chunk that overtakes an earlier one, which can happen after a leader
    /// change.
    async fn stage_window(
        &self,
        staged: &Staged,
        window: &[Bytes],
        context: RequestContext<'_>,
    ) -> Result<usize> {
        let group = staged.group;
        let mut writes = Vec::new();
        for (sequence, chunk) in (staged.chunks..).zip(window) {
            writes.push(self.write_entry(group, staged.batch(sequence, chunk), context));
        }
        let mut accepted = 0;
        let mut failure = None;
        for result in join_all(writes).await {
            match result.map(|mut written| written.replies.pop()) {
                // The reply is the number of chunks that the group now has.
                Ok(Some(Reply::Length(count))) => {
                    accepted = accepted.max(count.saturating_sub(staged.chunks))
                }
                Ok(Some(Reply::Rejected(rejection))) => return Err(rejected(group, &rejection)),
                Ok(_) => {}
                Err(error) => failure = failure.or(Some(nothing_written(error))),
            }
        }
        if accepted == 0 {
            return Err(failure.unwrap_or_else(|| rejected(group, &Rejection::Aborted)));
        }
        Ok(window.len().min(accepted as usize))
    }
}

/// Returns the error for a chunk that the group has rejected.
pub(crate) fn rejected(group: GroupId, rejection: &Rejection) -> Error {
    let (kind, reason) = match rejection {
        Rejection::InvalidArgument(reason) => (ErrorKind::InvalidValue, reason.to_string()),
        Rejection::TooMany => (
            ErrorKind::QueueFull,
            format!("the limit of {STAGED_VALUES_MAX} transfers, or {STAGED_IMPORTS_MAX} imports into one namespace, is reached; try again"),
        ),
        Rejection::OverBudget => (
            ErrorKind::QuotaExceeded,
            "the values that are being imported exceed the namespace's quota; raise it with `quorate namespace set \
             --memory-max` or PATCH /v1/namespaces/NAME"
                .to_owned(),
        ),
        _ => (ErrorKind::Timeout, "the transfer stalled and was aborted; try again".to_owned()),
    };
    Error::not_applied(kind, format!("cannot transfer a large value to group {group}: {reason}")).group(group)
}
