//! The outcome of a failed write. The server reports it, and clients use it to decide whether to retry.

use serde::{Deserialize, Serialize};

/// Whether a failed write may have taken effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The write was not applied and never will be: it was rejected before it was proposed, or during apply.
    NotApplied,
    /// The write may have been applied, or may still be applied, at most once.
    Unknown,
}
