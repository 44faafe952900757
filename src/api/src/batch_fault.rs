//! How the error of a batch becomes the results of the independent requests in it.
//!
//! The server executes unrelated requests in one batch for speed, but no request may fail because of
//! another. So if a batch was certainly not applied, its requests are retried in smaller batches.

use crate::error::{Error, Outcome};

/// Why a batch of independent requests has failed as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchFault {
    /// The batch may have been applied.
    Unknown,
    /// The batch was not applied, for a reason that may concern only one request, such as a quota or a
    /// locked key.
    Refused,
    /// The batch was not applied, because the sum of its requests exceeds a budget.
    OverBudget,
}

impl BatchFault {
    /// Classifies an error by its outcome.
    pub fn of(error: &Error) -> Self {
        if error.outcome == Some(Outcome::Unknown) { Self::Unknown } else { Self::Refused }
    }
}

/// Returns how many of the `count` requests of a failed batch to retry in one batch, or `None` if the
/// failure is the final result of each request.
///
/// A batch that is over budget is halved, until it fits. A refused batch is retried one request at a time
/// instead, because halving would repeat the cause of the refusal, which may be a timeout, at every level.
pub fn retry_size(count: usize, fault: BatchFault) -> Option<usize> {
    match fault {
        BatchFault::Refused if count > 1 => Some(1),
        BatchFault::OverBudget if count > 1 => Some(count / 2),
        _ => None,
    }
}
