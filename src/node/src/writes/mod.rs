//! Writes within one group, which its leader applies exactly once. The exception is an `async` write, which
//! is acknowledged before its commit, and may be lost.
//!
//! `Writer::write_group` joins concurrent writes into a batch (`write_batch.rs`). The batch goes to the
//! leader, and its outcome is recovered if the response is lost (`proposal.rs`). The leader checks its disk
//! and memory before it proposes the batch (`admission.rs`). Large values are first sent in chunks
//! (`staging.rs`, `large_command.rs`).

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

/// A transaction whose decision is known, and must be delivered to its groups. A large value that was sent
/// in chunks (staged) and is no longer needed is removed in the same way, as an abort.
#[derive(Debug, Clone)]
pub struct DecidedTxn {
    /// The id of the transaction.
    pub id: TxnId,
    /// Whether it commits or aborts.
    pub commits: bool,
    /// The groups that may have locked keys. After a commit, these are all participants.
    pub groups: Vec<GroupId>,
}
