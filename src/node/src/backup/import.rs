//! Bulk import of entries from a backup or another store, batched into log entries.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use quorate_base::GroupId;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::Batch;
use quorate_state::command::{Command, Import, Rejection, Replies, Reply};
use quorate_state::map::{CopiedKey, Position};
use tokio::time::{Instant, sleep};

use crate::limits::{IMPORT_CHUNK_BYTES, ROUTE_PAUSE};
use crate::routing::Requests;
use crate::routing::router::{moving, partly_applied, should_reroute};
use crate::txn::contention_timeout;

/// The result of an import. Entries that had already expired are not counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ImportCounts {
    /// The number of keys that the import wrote or removed.
    pub written: u64,
    /// The number of existing keys that the import left unchanged.
    pub existing: u64,
}

impl Requests {
    /// Imports entries whose timestamps are Unix time in ms. On failure, some may have been stored. Retrying
    /// is safe unless the keys have been modified since.
    pub(crate) async fn import(
        &self,
        keys: Vec<CopiedKey>,
        replaces: bool,
        deadline: Instant,
    ) -> Result<ImportCounts> {
        let (mut left, mut counts) = (keys, ImportCounts::default());
        while !left.is_empty() {
            let chunks = self.import_chunks(std::mem::take(&mut left))?;
            let writes = chunks.into_iter().map(async |(group, keys)| {
                let import = Command::Import(Import { replaces, keys });
                let batch = Batch::new(&[&import]);
                (group, import, self.write_group(group, batch, deadline).await)
            });
            for (group, import, response) in join_all(writes).await {
                match counts_of(group, response, deadline).map_err(partly_applied)? {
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
            if !left.is_empty() {
                sleep(ROUTE_PAUSE).await;
            }
        }
        Ok(counts)
    }

    /// Splits keys by group, into chunks of one log entry each.
    fn import_chunks(&self, mut keys: Vec<CopiedKey>) -> Result<Vec<(GroupId, Vec<CopiedKey>)>> {
        // Inserting in the map's own order is several times faster.
        keys.sort_by_cached_key(|copied| Position::of(&copied.key));
        let mut chunks: Vec<(GroupId, Vec<CopiedKey>)> = Vec::new();
        // For each group, the index and size of the chunk being filled.
        let mut open: BTreeMap<GroupId, (usize, usize)> = BTreeMap::new();
        for copied in keys {
            let (group, bytes) = (self.group_of(copied.key.slot())?, copied.bytes());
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
        Some(Reply::Rejected(rejection)) => {
            Some(Error::not_applied(ErrorKind::InvalidValue, rejection.to_string()).group(group))
        }
        _ => Some(
            Error::unknown(
                ErrorKind::Internal,
                "internal error: a Raft group sent no reply to a \
            write",
            )
            .group(group),
        ),
    };
    again.map_or(Ok(None), Err)
}
