//! What became of a write that did not succeed. The server says it, and clients act on it.

use serde::{Deserialize, Serialize};

/// What became of a write that did not succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// It never happened and never will: it was refused before it was proposed, or rejected when applied.
    NotApplied,
    /// It may have happened, or may still happen, once.
    Unknown,
}
