//! Takes over entries from a backup or from another store, many with each log entry.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use quorate_base::GroupId;
use quorate_state::command::{Command, Import, Rejection, Replies, Reply};
use quorate_state::map::{CopiedKey, Position};
use tokio::time::{Instant, sleep};

use crate::routing::Requests;
use crate::txn::held_too_long;
use crate::routing::router::{is_again, moving};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_util::outcome::Outcome;
use quorate_group::Batch;
use quorate_common::limits::{IMPORT_PART_BYTES, ROUTE_PAUSE};

/// What became of entries that were to be stored. Those that had expired are not counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ImportCounts {
    /// Keys that were written or removed.
    pub written: u64,
    /// Keys that were there already and stayed.
    pub kept: u64,
}

impl Requests {
    /// Stores entries, whose times are in ms since 1970. If this fails, some may have been stored. It does no harm to try again, unless
    /// somebody has changed the keys since.
    pub(crate) async fn import(
        &self,
        keys: Vec<CopiedKey>,
        replaces: bool,
        deadline: Instant,
    ) -> Result<ImportCounts> {
        let (mut left, mut counts) = (keys, ImportCounts::default());
        while !left.is_empty() {
            let parts = self.parts_of(std::mem::take(&mut left))?;
            let done = parts.into_iter().map(async |(group, keys)| {
                let import = Command::Import(Import { replaces, keys });
                let batch = Batch::new(&[&import]);
                (group, import, self.write_group(group, batch, deadline).await)
            });
            for (group, import, answer) in join_all(done).await {
                match counts_of(group, answer, deadline).map_err(in_part)? {
                    Some(ImportCounts { written, kept }) => {
                        counts.written += written;
                        counts.kept += kept;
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

    /// Divides keys by their groups, and into parts that make good log entries.
    fn parts_of(&self, mut keys: Vec<CopiedKey>) -> Result<Vec<(GroupId, Vec<CopiedKey>)>> {
        // A map takes entries that come in its own order several times as fast.
        keys.sort_by_cached_key(|copied| Position::of(&copied.key));
        let mut parts: Vec<(GroupId, Vec<CopiedKey>)> = Vec::new();
        // For each group, the part that is not full, and its size.
        let mut open: BTreeMap<GroupId, (usize, usize)> = BTreeMap::new();
        for copied in keys {
            let (group, bytes) = (self.group_of(copied.key.slot())?, copied.bytes());
            let part = match open.get_mut(&group) {
                Some((part, size)) if *size + bytes <= IMPORT_PART_BYTES => {
                    *size += bytes;
                    *part
                }
                _ => {
                    parts.push((group, Vec::new()));
                    open.insert(group, (parts.len() - 1, bytes));
                    parts.len() - 1
                }
            };
            parts[part].1.push(copied);
        }
        Ok(parts)
    }
}

/// Returns what a group has done, or `None` if it has to be asked again: it did not own all slots, or a transaction held a key.
fn counts_of(group: GroupId, answer: Result<Replies>, deadline: Instant) -> Result<Option<ImportCounts>> {
    let reply = match answer {
        Ok(mut answer) => answer.replies.pop(),
        Err(error) if is_again(&error, deadline) => return Ok(None),
        Err(error) => return Err(error),
    };
    let again = match reply {
        Some(Reply::Imported { written, kept }) => return Ok(Some(ImportCounts { written, kept })),
        Some(Reply::Rejected(Rejection::NotOwner)) => moving(group, deadline),
        Some(Reply::Rejected(Rejection::Held)) => (Instant::now() >= deadline).then(held_too_long),
        Some(Reply::Rejected(rejection)) => {
            Some(Error::not_applied(ErrorKind::InvalidValue, rejection.to_string()).group(group))
        }
        _ => Some(Error::unknown(ErrorKind::Internal, "a group sent no reply").group(group)),
    };
    again.map_or(Ok(None), Err)
}

/// Returns the error of a request of which other parts may have been carried out.
fn in_part(error: Error) -> Error {
    Error { outcome: Some(Outcome::Unknown), ..error }
}
