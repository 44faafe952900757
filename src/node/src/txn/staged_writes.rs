//! *Stages* the large values that a transaction writes: copies them to their groups in chunks, without
//! changing any key. The transaction's commands then only name the staged values, so its log entries stay
//! small.
//!
//! The values stay staged after a conflict, and the next attempt sends only what has changed.

use quorate_api::error::Result;
use quorate_primitives::blocking;
use quorate_primitives::chunk_size::chunk_bytes;
use quorate_primitives::key::Key;
use quorate_state::chunk::{Value, ValueWriter};
use quorate_state::command::{Command, Content, Expiry, StageStart, Txn};
use tokio::time::Instant;

use crate::Requesters;
use crate::deadline::Deadline;
use crate::writes::Writer;
use crate::writes::large_command::unstaged_bytes_max;
use crate::writes::staging::Staged;

/// The values that the latest attempt of a transaction has staged. Dropping this removes those that were not
/// written.
#[derive(Debug, Default)]
pub(super) struct StagedWrites(Vec<StagedWrite>);

#[derive(Debug)]
struct StagedWrite {
    key: Key,
    /// The copy in the group, which is removed when this is dropped.
    staged: Staged,
    /// The value as it was sent, with which the next attempt compares its own.
    value: Value,
}

impl Drop for StagedWrite {
    fn drop(&mut self) {
        // This may be the last clone of a large value, so free it off the event loop.
        blocking::free(std::mem::take(&mut self.value));
    }
}

pub(crate) fn has_staged_value(txn: &Txn) -> bool {
    txn.commands
        .iter()
        .any(|command| matches!(command, Command::Set(set) if matches!(set.content, Content::Staged(_))))
}

impl Writer {
    /// Stages each large collection or expiring string that one of the commands sets, and makes the command
    /// name the staged value. Progress extends `deadline`. `writes` must outlive the commit. Returns the
    /// number of chunks that were sent.
    pub(super) async fn stage_writes(
        &self,
        writes: &mut StagedWrites,
        commands: &mut [Command],
        deadline: &mut Deadline,
        requesters: &Requesters,
    ) -> Result<u64> {
        let mut earlier = std::mem::take(&mut writes.0);
        let mut chunks = 0;
        let started_at = Instant::now();

        for command in commands.iter_mut() {
            let Command::Set(set) = command else { continue };
            let is_staged = match &set.content {
                Content::Collection(collection) => {
                    Value::from(collection.clone()).stored_bytes() > chunk_bytes()
                }
                // A large string is staged here only if it has a TTL, so that the TTL can be corrected
                // below. Other strings are staged later as part of the whole encoded command, which cannot
                // be changed any more.
                _ => matches!(set.expiry, Expiry::AfterMs(_)) && set.value.len() > unstaged_bytes_max(),
            };
            if !is_staged {
                continue;
            }

            let value = Value { content: set.content.clone(), bytes: std::mem::take(&mut set.value) };
            let group = self.router.group_of(set.key.slot())?;
            let at = earlier.iter().position(|write| write.key == set.key && write.staged.group() == group);
            let base = match at.map(|at| earlier.swap_remove(at)) {
                // Only a string has `bytes`. An unchanged string is reused, and a changed one is sent
                // whole.
                Some(base) if !value.bytes.is_empty() => {
                    if base.value.bytes == value.bytes && base.value.content == value.content {
                        set.content = Content::Staged(base.staged.id);
                        writes.0.push(base);
                        continue;
                    }
                    None
                }
                base => base,
            };

            let (start, writer) = match &base {
                Some(base) => (
                    StageStart::ChangesToStaged(base.staged.id),
                    ValueWriter::changes(&base.value, value.clone(), chunk_bytes()),
                ),
                None => (
                    StageStart::Value { bytes: value.stored_bytes() as u64 },
                    ValueWriter::new(value.clone(), chunk_bytes()),
                ),
            };
            // Boxing keeps the state of a transfer out of the future of every transaction.
            let staged = Box::pin(self.stage(group, start, writer, deadline, requesters)).await?;
            chunks += staged.chunks();
            set.content = Content::Staged(staged.id);
            writes.0.push(StagedWrite { key: set.key.clone(), staged, value });
        }

        // A TTL counts from the commit. Subtract the time of the transfer, which would otherwise lengthen
        // it.
        for command in commands {
            if let Command::Set(set) = command
                && chunks > 0
                && let Expiry::AfterMs(ttl_ms) = &mut set.expiry
            {
                *ttl_ms = ttl_ms.saturating_sub(started_at.elapsed().as_millis() as u64).max(1);
            }
        }
        Ok(chunks)
    }
}
