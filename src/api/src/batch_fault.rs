//! How the error of a batch becomes the results of the independent requests in it.

use crate::error::{Error, Outcome};

/// Why a batch of independent requests has failed as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchFault {
    /// It may have been applied.
    Unknown,
    /// It was not applied, for a reason that may concern only one request, such as a quota or a locked key.
    Refused,
    /// It was not applied, because the requests together exceed a budget.
    OverBudget,
}

impl BatchFault {
    /// Classifies an error by its outcome.
    pub fn of(error: &Error) -> Self {
        if error.outcome == Some(Outcome::Unknown) { Self::Unknown } else { Self::Refused }
    }
}

/// The rule by which no request fails because of another. Returns how many of the `count` requests of a
/// failed batch are tried together next, or `None` if the failure is the result of each.
///
/// Halving finds a size that fits. It would repeat the cause of a refusal, which may be a timeout, at every
/// level.
pub fn retry_size(count: usize, fault: BatchFault) -> Option<usize> {
    match fault {
        BatchFault::Refused if count > 1 => Some(1),
        BatchFault::OverBudget if count > 1 => Some(count / 2),
        _ => None,
    }
}
