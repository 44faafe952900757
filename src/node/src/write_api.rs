//! The writes of the node API. Every write of a client takes the same three steps:
//!
//! 1. It is *admitted*: given the terms of its idempotency record, if any, and charged to its rate limit.
//! 2. [`Requests`](crate::requests::Requests) executes it, in one group or with the coordinator. A
//!    transaction without writes is executed on a snapshot instead.
//! 3. If it has an idempotency key or a fence, its result is *unwrapped*. That includes the only place where
//!    a refused write is replayed from its record (`docs/design/retries.md#idempotent-writes`).

use std::borrow::Cow;
use std::slice;

use quorate_api::error::{Error, ErrorKind, Outcome, Result};
use quorate_primitives::key::Key;
use quorate_primitives::limits::IDEMPOTENCY_TTL_MS;
use quorate_primitives::time::ClusterTime;
use quorate_state::command::{
    Command, Guarded, IdempotencyRecord, IdempotentRequest, RecordTerms, Rejection, Reply, Written,
};
use quorate_telemetry::trace;
use quorate_telemetry::trace::AccessKind;
use tokio::time::timeout_at;

use crate::errors::{invalid_value, rejection_error};
use crate::requests::read_only_txn::are_read_only;
use crate::{Acknowledge, Completed, Node, Order, RequestContext, Write, WriteOk};

impl Node {
    /// Executes one write on the leader of its keys' group, and returns after it is committed and applied.
    ///
    /// A command that the state machine rejects, for example because its condition is not met or its fence
    /// is stale, is no error: its reply is `Reply::Rejected`.
    ///
    /// # Errors
    /// Check [`Error::outcome`] before retrying, because `timeout` and `no-leader` occur with both outcomes.
    /// With an idempotency key, a retry is always safe, and the outcome describes only this copy of the
    /// request.
    ///
    /// If the outcome is *not applied*, the write had no effect and never will have, so it is safe to retry:
    /// - `rate-limited`, `queue-full`, `quota-exceeded`, `disk-full` or `too-large`: a limit was reached.
    /// - `no-leader`, `not-ready` or `moving`: no leader that owns the key's slot accepted the write in time,
    ///   or the request states a time and this node does not know the cluster time.
    /// - `timeout`: transactions kept the keys locked, or kept changing them, until the deadline.
    /// - `bad-request`: the command has no key.
    /// - `invalid-value`: the request states a time that is more than ten minutes ahead.
    ///
    /// If the outcome is *unknown*, the write may have been applied, or may be applied after this call
    /// returns. Retrying without an idempotency key may apply it twice.
    /// - `timeout` or `no-leader`: the write was sent to a leader, and its result could not be recovered
    ///   before the deadline.
    /// - `request-expired`: the stated time has passed, and there is no record.
    /// - `internal`: a bug, or a malformed response.
    pub async fn write(&self, write: impl Into<Write>, context: RequestContext<'_>) -> Result<WriteOk> {
        let (mut command, refusal) = write.into().into_command();

        let admitted = refusal.map_or_else(|| self.set_record_terms(&mut command), Err);
        let requests = &self.inner.requests;
        let commands = slice::from_ref(&command);
        let mut result = match admitted.and_then(|()| self.admit_writes(commands)) {
            Ok(())
                if are_read_only(commands)
                    && let Some(mut results) = requests.execute_read_only(commands, context).await =>
            {
                results.swap_remove(0)
            }
            Ok(()) => requests.write(&command, Acknowledge::AfterCommit, context).await,
            Err(refusal) => Err(refusal),
        };

        self.unwrap_results(commands, slice::from_mut(&mut result), context).await;
        result
    }

    /// Executes independent writes, and returns after they are committed and applied. This is a pipeline with
    /// [`Order::PerGroup`], each of whose commands gets a result.
    pub async fn write_many(&self, writes: &[Command], context: RequestContext<'_>) -> Vec<Result<WriteOk>> {
        let written = self.write_pipeline(writes, Order::PerGroup, Acknowledge::AfterCommit, context).await;
        assert_eq!(written.results.len(), writes.len(), "invariant 11: each write gets its own result");
        written.results
    }

    /// Executes the commands of a pipeline, or only a prefix of them, in which case the result says why it
    /// stopped. They may include reads, transactions and [`Guarded`] commands, and each fails individually,
    /// like a [`Self::write`].
    ///
    /// [`Order::Pipeline`] is relaxed if `ordered-pipelines` is off, or if no command returns stored data
    /// or is in a `sync` namespace (one whose writes are on the disks of a majority before they are
    /// acknowledged).
    pub async fn write_pipeline(
        &self,
        writes: &[Command],
        order: Order,
        acknowledge: Acknowledge,
        context: RequestContext<'_>,
    ) -> Completed<WriteOk> {
        // The commands are copied only if some need the terms of a record.
        let mut writes = Cow::Borrowed(writes);
        let mut admitted = Ok(());
        if writes.iter().any(|write| matches!(write, Command::Guarded(_))) {
            admitted = writes.to_mut().iter_mut().try_for_each(|write| self.set_record_terms(write));
        }

        let requests = &self.inner.requests;
        let mut written = match (admitted.and_then(|()| self.admit_writes(&writes)), &*writes) {
            (Err(refusal), _) => Completed { results: vec![Err(refusal); writes.len()], stop: None },
            (Ok(()), writes)
                if are_read_only(writes)
                    && let Some(results) = requests.execute_read_only(writes, context).await =>
            {
                Completed { results, stop: None }
            }
            (Ok(()), [command]) => {
                Completed { results: vec![requests.write(command, acknowledge, context).await], stop: None }
            }
            (Ok(()), writes) => requests.write_pipeline(writes, order, acknowledge, context).await,
        };

        self.unwrap_results(&writes, &mut written.results, context).await;
        written
    }

    /// Traces writes, and charges them to the rate limits of their namespaces.
    fn admit_writes(&self, writes: &[Command]) -> Result<()> {
        let Some(first) = writes.first() else { return Ok(()) };
        trace::record_access(AccessKind::Write, writes.len(), data_key(first));

        let admission = &self.inner.requests.writer.admission;
        admission.check_rate_limits(writes.iter().filter_map(|write| Some(data_key(write)?.namespace())))
    }

    /// Gives a command with an idempotency key the terms of its record. The writes above do this themselves.
    /// It is public for the simulator, which pauses a write between its steps.
    ///
    /// # Errors
    /// Those of [`Self::write`] that concern a stated time.
    pub fn set_record_terms(&self, command: &mut Command) -> Result<()> {
        let Command::Guarded(Guarded { request: Some(request), .. }) = command else { return Ok(()) };

        let group = self.group_of(&request.record_key)?;
        let ttl_ms = self.record_ttl_ms(request.valid_until).map_err(|error| error.group(group))?;
        request.terms = RecordTerms { ttl_ms, ..self.inner.requests.writer.admission.record_terms(group) };
        Ok(())
    }

    /// Returns how long the record of a request with this stated time must be kept.
    fn record_ttl_ms(&self, valid_until: Option<ClusterTime>) -> Result<u64> {
        let Some(valid_until) = valid_until else { return Ok(IDEMPOTENCY_TTL_MS) };
        let Some(now) = self.inner.cluster_clock.now() else {
            let detail = "this node does not know the cluster time yet; try again, or at another node";
            return Err(Error::not_applied(ErrorKind::NotReady, detail));
        };

        match valid_until.ms_since(now) {
            0 => {
                let mut error = rejection_error(&Rejection::RequestExpired { remembered: now }, 0);
                error.detail +=
                    &format!(" (it was valid until {valid_until}, and the cluster time is {now})");
                Err(error)
            }
            ttl_ms if ttl_ms > IDEMPOTENCY_TTL_MS => Err(invalid_value(format!(
                "the request is valid until {valid_until}, which is more than {IDEMPOTENCY_TTL_MS} ms after the \
                 cluster time of {now}; state an earlier time, in milliseconds"
            ))),
            ttl_ms => Ok(ttl_ms),
        }
    }

    /// Converts the results of [`Guarded`] commands to those of the commands that they stand for. This is
    /// public for the same reason as [`Self::set_record_terms`].
    pub async fn unwrap_results(
        &self,
        writes: &[Command],
        results: &mut [Result<WriteOk>],
        context: RequestContext<'_>,
    ) {
        let mut has_refusal = false;
        let mut remembered_time = None;
        for (write, result) in writes.iter().zip(&mut *results) {
            let Command::Guarded(guarded) = write else {
                self.count_acquisition(slice::from_ref(write), result);
                continue;
            };
            match result {
                Err(_) => has_refusal = true,
                Ok(WriteOk { reply: Reply::Rejected(Rejection::RequestExpired { remembered }), .. }) => {
                    remembered_time = remembered_time.max(Some(*remembered));
                }
                Ok(written) => {
                    if let Err(error) = unwrap_result(guarded, written) {
                        *result = Err(error);
                    }
                    self.count_acquisition(&guarded.branch.then, result);
                }
            }
        }

        // Boxing keeps the state of the rare cases out of the future of every write.
        if has_refusal {
            Box::pin(self.replay_refused(writes, results, context)).await;
        }

        // This node took the request for valid, so the cluster time may be behind the group's. It is
        // corrected before the response reports it, so that the client's next request succeeds.
        if let Some(remembered) = remembered_time {
            let _ =
                Box::pin(timeout_at(context.deadline, self.inner.cluster_clock.advance_to(remembered))).await;
        }
    }

    /// Counts a write in the metrics of locks if it has given a lock a new owner.
    #[inline]
    fn count_acquisition(&self, commands: &[Command], result: &Result<WriteOk>) {
        if let [Command::AcquireLock(_)] = commands
            && let Ok(WriteOk { reply: Reply::Written(Written { created: true, .. }), .. }) = result
        {
            self.inner.requests.operations.lock_acquired();
        }
    }

    /// Replaces the refusals of writes with an idempotency key by their stored results, where those exist.
    ///
    /// Such a write has not reached the state machine, which would have found the record of an earlier copy.
    /// If a record cannot be read, the refusal stays, because it is true of this copy.
    async fn replay_refused(
        &self,
        writes: &[Command],
        results: &mut [Result<WriteOk>],
        context: RequestContext<'_>,
    ) {
        let mut requests: Vec<&IdempotentRequest> = Vec::new();
        let mut refused = Vec::new();
        for (write, result) in writes.iter().zip(results) {
            if let Command::Guarded(guarded @ Guarded { request: Some(request), .. }) = write
                && result.as_ref().is_err_and(is_refusal)
            {
                requests.push(request);
                refused.push((guarded, result));
            }
        }
        if requests.is_empty() {
            return;
        }

        let replays = self.inner.requests.reader.read_records(&requests, context).await;
        for ((guarded, result), replay) in refused.into_iter().zip(replays) {
            // The record of a skipped operation only says that it was refused, and the refusal says why. That
            // of a large read is the result of the later writes, and not its own.
            if let Ok(Some(mut replayed)) = replay
                && unwrap_result(guarded, &mut replayed).is_ok()
                && replayed.reply != Reply::Rejected(Rejection::Skipped)
                && !(guarded.is_read()
                    && matches!(replayed.reply, Reply::Rejected(Rejection::ReadNotStored { .. })))
            {
                *result = Ok(replayed);
            }
        }
    }
}

/// Returns the first key of a write, apart from the lock of its fence, which may be in another namespace.
#[inline]
fn data_key(write: &Command) -> Option<&Key> {
    match write {
        Command::Guarded(Guarded { fence: Some(_), .. }) => write.keys().nth(1),
        _ => write.key(),
    }
}

/// Returns whether a write has failed because this node or its group's leader would not admit it, although
/// the group may well serve a read.
fn is_refusal(error: &Error) -> bool {
    use ErrorKind::{DiskFull, InvalidValue, NotReady, QueueFull, QuotaExceeded, RateLimited, TooLarge};

    match error.kind {
        RateLimited | QueueFull | QuotaExceeded | DiskFull | TooLarge | NotReady | InvalidValue => {
            error.outcome == Some(Outcome::NotApplied)
        }
        kind => kind == ErrorKind::RequestExpired,
    }
}

/// Converts the result of a guarded command. A stored result reports the group and the time at which it was
/// stored.
fn unwrap_result(guarded: &Guarded, written: &mut WriteOk) -> Result<()> {
    let result = match std::mem::replace(&mut written.reply, Reply::Done) {
        Reply::Stored(encoded) => {
            let record = IdempotencyRecord::decode(encoded).map_err(|error| {
                Error::internal(format!("an idempotency record is malformed: {error}")).group(written.group)
            })?;
            written.group = record.group;
            written.time_ms = record.time_ms;
            written.is_stored = true;
            record.result
        }
        unstored => unstored,
    };

    written.reply = guarded.shape.reply(result);
    Ok(())
}
