//! Returns the stored result of an idempotent write that a limit, such as a rate limit or a quota, has
//! refused before it reached the log.
//!
//! An idempotent write has a client-chosen *idempotency key*, under which its group stores the result in a
//! *record*. An earlier request with the same key may have been applied, and the state machine would have
//! found its record. The refusal alone would therefore mislead the client.

use quorate_api::error::{Error, ErrorKind, Outcome, Result};
use quorate_state::command::Command;
use tokio::time::Instant;

use super::Requests;
use crate::WriteOk;

impl Requests {
    /// Replaces the refusals of idempotent writes by their stored results, where those exist. If a record
    /// cannot be read, the refusal stays, because it is true of this attempt.
    pub(crate) async fn replay_refused(
        &self,
        writes: &[Command],
        results: &mut [Result<WriteOk>],
        deadline: Instant,
    ) {
        let mut requests = Vec::new();
        let mut refused = Vec::new();
        for (write, result) in writes.iter().zip(results) {
            if let Command::Idempotent(once) = write
                && result.as_ref().is_err_and(is_limit)
            {
                requests.push(&*once.request);
                refused.push(result);
            }
        }
        if requests.is_empty() {
            return;
        }

        for (result, replay) in refused.into_iter().zip(self.reader.read_records(&requests, deadline).await) {
            if let Ok(Some(replayed)) = replay {
                *result = Ok(replayed);
            }
        }
    }
}

fn is_limit(error: &Error) -> bool {
    use ErrorKind::{DiskFull, QueueFull, QuotaExceeded, RateLimited, TooLarge};

    error.outcome == Some(Outcome::NotApplied)
        && matches!(error.kind, RateLimited | QueueFull | QuotaExceeded | DiskFull | TooLarge)
}
