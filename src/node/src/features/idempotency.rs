//! Executes idempotent writes (`docs/design/idempotency.md`).
//!
//! A client may send several *copies* of a request with the same idempotency key, to any nodes. The first
//! copy that is applied stores its result in an *idempotency record*, and later copies return that result.
//! A request may state until when it is valid, in *cluster time*, which this module also provides.

use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::idempotency::{IdempotencyKey, ReplyShape, Unwrapped};
use quorate_primitives::limits::IDEMPOTENCY_TTL_MS;
use quorate_primitives::time::ClusterTime;
use quorate_state::command::{Command, Fence, Idempotent, IdempotentRequest, Rejection};
use tokio::time::Instant;

use crate::errors::{invalid_value, rejection_error};
use crate::{Node, WriteOk};

/// The result of one copy of an idempotent write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdempotentOk {
    /// The result of the write. Its reply may be a rejection.
    pub written: WriteOk,
    /// Whether the result is stored, so that every copy of the request gets the same one. Otherwise it
    /// describes only this copy.
    pub is_stored: bool,
}

/// One write of an idempotent batch.
#[derive(Debug, Clone)]
pub struct BatchWrite {
    /// The command, which has one key.
    pub command: Command,
    /// The index of the write in its batch.
    pub position: usize,
    /// The index of the batch's previous write to the same key, if there is one.
    pub follows: Option<usize>,
}

impl Node {
    /// Returns the cluster time in ms, or `None` if this node has not received it from the meta group since
    /// it started.
    ///
    /// This is the replicated clock of the meta group. It begins at the Unix time of the cluster's first
    /// leader, and then follows the leaders' monotonic boot clocks, so it ignores a step of a wall clock.
    pub fn cluster_time_ms(&self) -> Option<ClusterTime> {
        self.inner.metadata_store.meta_time().map(|time| ClusterTime::from_ms(time.as_ms()))
    }

    /// Executes a write at most once, or returns its stored result. With a `fence`, the write is executed
    /// only while that lock is held, and is otherwise rejected with [`Rejection::StaleFence`].
    ///
    /// # Errors
    /// An error is never stored, and its outcome describes only this copy of the request. Besides those of
    /// [`Self::write`], there are:
    /// - `request-expired`, with an unknown outcome, if the stated time has passed and there is no record.
    /// - `invalid-value` if the stated time is more than ten minutes ahead.
    /// - `not-ready` if the request states a time, and this node does not know the cluster time.
    pub async fn write_idempotent(
        &self,
        command: Command,
        fence: Option<&Fence>,
        key: &IdempotencyKey,
        deadline: Instant,
    ) -> Result<IdempotentOk> {
        self.write_wrapped(key.wrap(command, fence, None)?, key, deadline).await
    }

    /// Like [`Self::write_idempotent`] for each write of a batch. A write is executed only if the batch's
    /// previous write to the same key has a stored result, so that a repetition cannot reorder the two.
    pub async fn write_many_idempotent(
        &self,
        writes: Vec<BatchWrite>,
        key: &IdempotencyKey,
        deadline: Instant,
    ) -> Vec<Result<IdempotentOk>> {
        let count = writes.len();
        let mut commands = Vec::with_capacity(count);
        for BatchWrite { command, position, follows } in writes {
            let earlier = follows.zip(command.key()).map(|(earlier, own)| key.record_key(own, Some(earlier)));
            match key.wrap(command, None, Some(position)) {
                Ok((once, _)) => commands.push(Idempotent { follows: earlier.map(Box::new), ..once }),
                Err(error) => return vec![Err(error); count],
            }
        }

        let results = self.execute_or_replay(commands, key, deadline).await;
        results.into_iter().map(|result| unwrapped(ReplyShape::Single, result?)).collect()
    }

    /// Like [`Self::write_idempotent`], for the result of [`IdempotencyKey::wrap`].
    pub(super) async fn write_wrapped(
        &self,
        (once, shape): (Idempotent, ReplyShape),
        key: &IdempotencyKey,
        deadline: Instant,
    ) -> Result<IdempotentOk> {
        unwrapped(shape, self.execute_or_replay(vec![once], key, deadline).await.swap_remove(0)?)
    }

    /// Executes the writes of one request. If this copy must not be executed, it only reads their records.
    async fn execute_or_replay(
        &self,
        mut writes: Vec<Idempotent>,
        key: &IdempotencyKey,
        deadline: Instant,
    ) -> Vec<Result<WriteOk>> {
        // The caller sets a refusal if this copy must not be executed, for example because of a rate limit.
        let mut refusal = key.refusal.clone();
        if refusal.is_none() {
            refusal = writes.iter_mut().try_for_each(|once| self.set_record_terms(&mut once.request)).err();
        }

        let Some(refusal) = refusal else {
            let writes: Vec<Command> = writes.into_iter().map(Command::Idempotent).collect();
            return self.write_many(&writes, deadline).await;
        };

        let requests: Vec<&IdempotentRequest> = writes.iter().map(|once| &*once.request).collect();
        let replays = Box::pin(self.inner.requests.reader.read_records(&requests, deadline)).await;
        replays.into_iter().map(|replay| replay.ok().flatten().ok_or_else(|| refusal.clone())).collect()
    }

    /// Fills in the fields of an idempotent request that the receiving node decides: the group's memory
    /// budget for records, the group that stores the record, and the record's TTL.
    ///
    /// # Errors
    /// Those that [`Self::write_idempotent`] lists, or `not-ready` if the node has no cluster metadata yet.
    pub fn set_record_terms(&self, request: &mut IdempotentRequest) -> Result<()> {
        request.budget_bytes = self.inner.requests.writer.admission.idempotency_budget();
        request.group = self.group_of(&request.record_key)?;

        let Some(valid_until_ms) = request.valid_until_ms else { return Ok(()) };
        let Some(now_ms) = self.cluster_time_ms() else {
            let detail = "this node does not know the cluster time yet; try again, or at another node";
            return Err(Error::not_applied(ErrorKind::NotReady, detail));
        };

        request.ttl_ms = valid_until_ms.ms_since(now_ms);
        if request.ttl_ms == 0 {
            let mut error = rejection_error(&Rejection::RequestExpired, request.group);
            error.detail +=
                &format!(" (it was valid until {valid_until_ms}, and the cluster time is {now_ms})");
            return Err(error);
        }
        if request.ttl_ms > IDEMPOTENCY_TTL_MS {
            return Err(invalid_value(format!(
                "the request is valid until {valid_until_ms}, which is more than {IDEMPOTENCY_TTL_MS} ms after the \
                 cluster time of {now_ms}; state an earlier time, in milliseconds"
            )));
        }
        Ok(())
    }
}

/// Extracts the reply of the client's command from that of its `Idempotent` wrapper. `shape` says which
/// kind of command was wrapped. A stored result reports the group and the time at which it was stored.
fn unwrapped(shape: ReplyShape, written: WriteOk) -> Result<IdempotentOk> {
    let Unwrapped { reply, stored_at } =
        shape.unwrap(written.reply).map_err(|error| error.group(written.group))?;
    let (group, time_ms) = stored_at.unwrap_or((written.group, written.time_ms));
    Ok(IdempotentOk { written: WriteOk { group, time_ms, reply }, is_stored: stored_at.is_some() })
}
