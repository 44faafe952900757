//! Writes a command that is too large for one log entry as several entries
//! (`docs/design/data-structures.md#large-values`).
//!
//! The encoded command is first *staged*: it is stored in the group chunk by chunk, like a large string,
//! which changes no key. One small proposal then executes it, so it is atomic and exactly-once like any
//! other write.

use quorate_api::error::{Error, ErrorKind, Result};
use quorate_group::{Batch, Group};
use quorate_primitives::GroupId;
use quorate_primitives::chunk_size::chunk_bytes;
use quorate_primitives::limits::VALUE_BYTES_CEILING;
use quorate_state::chunk::ValueWriter;
use quorate_state::command::{
    ApplyStaged, Command, Growth, Rejection, Replies, Reply, StageStart, decode_commands,
};
use quorate_transport::limits::PROPOSAL_BYTES_MAX;

use super::Writer;
use crate::deadline::Deadline;
use crate::limits::UNSTAGED_CHUNKS_MAX;
use crate::metadata::META_GROUP;
use crate::routing::too_large;
use crate::{Acknowledge, RequestContext};

/// Returns the size of the largest command that is written as one log entry, in bytes.
pub(crate) fn unstaged_bytes_max() -> usize {
    UNSTAGED_CHUNKS_MAX * chunk_bytes()
}

/// If `batch` executes a staged command, returns a batch with that command itself, so that the leader can
/// wait for its keys.
pub(super) fn staged_batch(replica: &Group, batch: &Batch) -> Option<Batch> {
    let apply = ApplyStaged::first_of(&batch.commands)?;
    let mut staged = batch.clone();
    staged.commands = apply.encoded(&replica.map().read())?;
    Some(staged)
}

/// Returns whether a batch must be staged. Senders put a large command into a batch of its own.
pub(crate) fn is_large_command(group: GroupId, batch: &Batch) -> bool {
    batch.count == 1 && batch.commands.len() > unstaged_bytes_max() && group != META_GROUP
}

impl Writer {
    pub(super) async fn write_large(
        &self,
        group: GroupId,
        batch: Batch,
        context: RequestContext<'_>,
    ) -> Result<Replies> {
        let bytes = batch.commands.len();
        if bytes > PROPOSAL_BYTES_MAX {
            return Err(too_large(group, bytes));
        }

        let decoded = decode_commands(batch.commands.clone(), 1).ok().and_then(|mut commands| commands.pop());
        if let Some(command) = &decoded {
            self.admission.check_group_share(group, command)?;
        }
        // Imports and slot migrations have no `Command::key`, and are sent as they are, because they stage
        // their large values themselves.
        let Some((is_txn_step, runs_when_full)) = decoded
            .filter(|command| command.key().is_some())
            .map(|command| (command.is_txn_step(), command.growth() != Growth::Data || command.allows_oom()))
        else {
            return self.write_alone(group, batch, context).await;
        };

        // Receiving and encoding the command may have used up much of the time.
        let mut deadline = Deadline::new(context.deadline, self.router.request_timeout());
        deadline.renew();

        // A staged string has at most `VALUE_BYTES_CEILING` bytes. The rest of the command travels in the
        // final entry.
        let mut head = batch.commands.clone();
        let tail = head.split_off(bytes.min(VALUE_BYTES_CEILING));
        let start = StageStart::Value { bytes: bytes as u64 };
        let writer = ValueWriter::new(head.into(), chunk_bytes());
        let staged = match self.stage(group, start, writer, &mut deadline, context.requesters).await {
            Ok(staged) => staged,
            // A full node has no memory for the chunks, but must still accept a `DEL` of many keys.
            Err(error) if error.kind == ErrorKind::QuotaExceeded && runs_when_full => {
                return self.write_alone(group, batch, context.until(deadline.at())).await;
            }
            Err(error) => return Err(error),
        };

        // The final entry is never `async` (acknowledged before its commit). An `async` write has no
        // proposal id, so a leader change would make its outcome unknown. `min` selects the stronger mode.
        let mut apply = Batch::new(&[Command::ApplyStaged(ApplyStaged { id: staged.id, is_txn_step, tail })])
            .with_latch(batch.latch)
            .with_lock_timeout(batch.lock_timeout)
            .with_replication(batch.replication.min(Acknowledge::AfterCommit.weakest_mode()));
        apply.namespaces = batch.namespaces.clone();
        drop(batch);

        let written = self.write_alone(group, apply, context.until(deadline.at())).await?;

        // `Aborted` means that the group has dropped the chunks. For a step of a cross-group commit, such
        // as a prepare, the coordinator handles that reply itself.
        if !is_txn_step && written.replies == [Reply::Rejected(Rejection::Aborted)] {
            let detail =
                format!("the transfer of a write of {bytes} bytes stalled and was aborted; try again");
            return Err(Error::not_applied(ErrorKind::Timeout, detail).group(group));
        }
        Ok(written)
    }
}
