//! Writes within one group, which its leader applies exactly once.

pub(crate) mod admission;
pub(crate) mod large_command;
mod namespaces;
pub(crate) mod proposal;
pub(crate) mod staging;
#[cfg(test)]
mod tests;
mod write_batch;

use quorate_primitives::GroupId;
use quorate_state::command::TxnId;
pub use write_batch::Writer;

/// A transaction whose decision is known, or a staged value that is no longer needed.
#[derive(Debug, Clone)]
pub struct DecidedTxn {
    /// The id of the transaction.
    pub id: TxnId,
    /// Whether it commits or aborts.
    pub commits: bool,
    /// The groups that may have locked keys. After a commit, these are all participants.
    pub groups: Vec<GroupId>,
}
