//! The result of one operation of a simulated client, in the terms of a history, which is the record of all
//! operations that the linearizability check reads.

use quorate_checker::history::{Input, Outcome, Output};

/// The classified result of one operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OperationResult {
    /// Whether the operation succeeded, certainly had no effect, or may have had one.
    pub(crate) outcome: Outcome,
    /// What a successful operation returned.
    pub(crate) output: Option<Output>,
    /// The group time in the response, in ms.
    pub(crate) time_ms: Option<u64>,
    /// The error message, or an empty string.
    pub(crate) error: String,
    /// The staleness bound that a local read reported, in ms on the serving node's clock.
    pub(crate) age_ms: Option<u64>,
    /// The key's expiry time in the result, in ms of group time.
    pub(crate) expiry_time: Option<u64>,
    /// Whether the near cache, a cache inside the application's process, returned the result.
    pub(crate) is_from_near_cache: bool,
}

impl OperationResult {
    /// The result of an operation that got no response.
    pub(crate) fn lost(input: &Input, why: &str) -> Self {
        // A read without a response has no effect, so it counts as failed.
        let outcome = if is_read(input) { Outcome::Fail } else { Outcome::Unknown };
        Self { outcome, ..Self::failed(why.to_owned()) }
    }

    /// The result of an operation that was certainly not applied.
    pub(crate) fn failed(error: String) -> Self {
        Self {
            outcome: Outcome::Fail,
            output: None,
            time_ms: None,
            error,
            age_ms: None,
            expiry_time: None,
            is_from_near_cache: false,
        }
    }
}

pub(crate) fn is_read(input: &Input) -> bool {
    matches!(input, Input::Get(_))
}
