//! Bulk import of entries from a backup or another store, batched into log entries.
//!
//! A large value arrives in one request for each chunk. Its group *stages* the chunks: it stores them under
//! the transfer's id, where they belong to no key until the last one has arrived. Only the group keeps the
//! state of that transfer, so the client can continue at any node. The group drops the chunks of a transfer
//! that stalls.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use quorate_api::error::{Error, Result};
use quorate_group::Batch;
use quorate_primitives::GroupId;
use quorate_state::backup::ImportChunk;
use quorate_state::chunk::is_last;
use quorate_state::command::{Command, Content, Import, Rejection, Replies, Reply, Stage};
use quorate_state::map::{CopiedKey, Position, ValuePart};
use tokio::time::Instant;

use crate::errors::contention_timeout;
use crate::errors::{conflict, invalid_value, nothing_written, partly_applied};
use crate::limits::IMPORT_CHUNK_BYTES;
use crate::requests::Requests;
use crate::routing::{moving, should_reroute};
use crate::writes::staging::rejected;
use crate::{Consistency, Read, RequestContext};

/// The result of an import. Entries that had already expired are not counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ImportCounts {
    /// The number of keys that the import wrote or removed.
    pub written: u64,
    /// The number of existing keys that the import left unchanged.
    pub existing: u64,
}

impl Requests {
    /// Imports entries whose timestamps are Unix time in ms. Existing keys are overwritten only if
    /// `replaces` is set. On failure, some entries may have been stored. Retrying is safe unless the keys
    /// have been modified since.
    pub(crate) async fn import(
        &self,
        keys: Vec<CopiedKey>,
        replaces: bool,
        context: RequestContext<'_>,
    ) -> Result<ImportCounts> {
        let mut left = keys;
        let mut counts = ImportCounts::default();

        while !left.is_empty() {
            let chunks = self.import_chunks(std::mem::take(&mut left)).map_err(partly_applied)?;
            let writes = chunks.into_iter().map(async |(group, keys)| {
                let import = Command::Import(Import { replaces, keys });
                let batch = Batch::new(&[&import]);
                (group, import, self.writer.write_group(group, batch, context).await)
            });

            for (group, import, response) in join_all(writes).await {
                match counts_of(group, response, context.deadline).map_err(partly_applied)? {
                    Some(ImportCounts { written, existing }) => {
                        counts.written += written;
                        counts.existing += existing;
                    }
                    None => {
                        if let Command::Import(import) = import {
                            left.extend(import.keys);
                        }
                    }
                }
            }

            // The remaining keys were locked or sent to the wrong group. Wait briefly for a newer slot table
            // before sending them again.
            if !left.is_empty() {
                self.router.await_table().await;
            }
        }
        Ok(counts)
    }

    /// Stages one chunk of a large value, and imports the key after the last one. Nothing is staged if the
    /// key exists and is not to be replaced. A chunk may be repeated. `sequence` is the chunk's index, from
    /// 0.
    pub(crate) async fn import_chunk(
        &self,
        ImportChunk { id, sequence, stored_bytes, mut key, chunk, .. }: ImportChunk,
        replaces: bool,
        context: RequestContext<'_>,
    ) -> Result<ImportCounts> {
        if sequence == 0 && !replaces {
            let reads = [Read::new(key.key.clone(), Consistency::Linearizable, ValuePart::Metadata)];
            let found =
                self.reader.read_many(&reads, context).await.pop().transpose().map_err(nothing_written)?;
            if found.is_some_and(|found| found.entry.is_some()) {
                return Ok(ImportCounts { written: 0, existing: 1 });
            }
        }

        let group = self.router.group_of(key.key.slot())?;
        let ends_value = is_last(&chunk);
        let start = (sequence == 0).then(|| self.writer.imported_start(key.key.namespace(), stored_bytes));
        let batch = Batch::new(&[Command::Stage(Stage { id, sequence, start, chunk })]);
        let mut written = self.writer.write_group(group, batch, context).await.map_err(nothing_written)?;
        match written.replies.pop() {
            Some(Reply::Length(chunks)) if chunks > sequence => {}
            Some(Reply::Rejected(Rejection::InvalidArgument(reason))) => {
                return Err(invalid_value(reason.to_string()).group(group));
            }
            Some(Reply::Rejected(rejection @ (Rejection::TooMany | Rejection::OverBudget))) => {
                return Err(rejected(group, &rejection));
            }
            _ => return Err(transfer_lost(group)),
        }

        if !ends_value {
            return Ok(ImportCounts::default());
        }
        if let Some(entry) = &mut key.entry {
            entry.content = Content::Staged(id);
        }
        self.import(vec![key], replaces, context).await
    }

    /// Splits keys by group, into lists that each become one log entry. These lists are unrelated to the
    /// chunks of a large value.
    fn import_chunks(&self, mut keys: Vec<CopiedKey>) -> Result<Vec<(GroupId, Vec<CopiedKey>)>> {
        // Inserting in the map's own order is several times faster.
        keys.sort_by_cached_key(|copied| Position::of(&copied.key));
        let mut chunks: Vec<(GroupId, Vec<CopiedKey>)> = Vec::new();
        // For each group, the index and size of the chunk being filled.
        let mut open: BTreeMap<GroupId, (usize, usize)> = BTreeMap::new();
        for copied in keys {
            let group = self.router.group_of(copied.key.slot())?;
            let bytes = copied.bytes();
            let chunk = match open.get_mut(&group) {
                Some((chunk, size)) if *size + bytes <= IMPORT_CHUNK_BYTES => {
                    *size += bytes;
                    *chunk
                }
                _ => {
                    chunks.push((group, Vec::new()));
                    open.insert(group, (chunks.len() - 1, bytes));
                    chunks.len() - 1
                }
            };
            chunks[chunk].1.push(copied);
        }
        Ok(chunks)
    }
}

fn transfer_lost(group: GroupId) -> Error {
    let detail = format!(
        "group {group} lacks the earlier chunks of the value, because the transfer stalled or the slot migrated; send \
         the value again"
    );
    conflict(detail).group(group)
}

/// Returns a group's import counts, or `None` to retry because it did not own all slots or a key was locked.
fn counts_of(group: GroupId, response: Result<Replies>, deadline: Instant) -> Result<Option<ImportCounts>> {
    let reply = match response {
        Ok(mut response) => response.replies.pop(),
        Err(error) if should_reroute(&error, deadline) => return Ok(None),
        Err(error) => return Err(error),
    };
    let again = match reply {
        Some(Reply::Imported { written, skipped: existing }) => {
            return Ok(Some(ImportCounts { written, existing }));
        }
        Some(Reply::Rejected(Rejection::NotOwner)) => moving(group, deadline),
        Some(Reply::Rejected(Rejection::Locked)) => (Instant::now() >= deadline).then(contention_timeout),
        Some(Reply::Rejected(Rejection::Aborted)) => Some(transfer_lost(group)),
        Some(Reply::Rejected(rejection)) => Some(invalid_value(rejection.to_string()).group(group)),
        _ => Some(Error::internal("a Raft group sent no reply to a write").group(group)),
    };
    again.map_or(Ok(None), Err)
}
