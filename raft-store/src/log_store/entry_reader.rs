//! Reads the committed entries for which openraft has only placeholders, one batch at a time. However far a
//! replica's state machine lags behind its log, it thus has one batch in memory.

use std::{io, vec};

use super::{GroupLog, READ_BYTES_MAX};
use crate::types::{LogId, RaftEntry};

/// The entries of one call of `apply`.
#[derive(Debug, Default)]
pub(crate) struct EntryReader {
    batch: vec::IntoIter<RaftEntry>,
}

impl EntryReader {
    /// Returns the entry with this id. It may read up to `following` further ones for the next calls, which
    /// must be committed too.
    pub(crate) async fn read(
        &mut self,
        log: &GroupLog,
        id: LogId,
        following: usize,
    ) -> io::Result<RaftEntry> {
        if self.batch.as_slice().is_empty() {
            // Let other tasks, above all heartbeats, run while a long log is applied.
            tokio::task::yield_now().await;
            let end = id.index + 1 + following as u64;
            self.batch = log.read_batch(id.index, end, READ_BYTES_MAX).await?.into_iter();
        }

        self.batch.next().filter(|entry| entry.log_id == id).ok_or_else(|| {
            let what = format!("group {}: the committed entry {id} is not in the log", log.group);
            io::Error::new(io::ErrorKind::NotFound, what)
        })
    }
}
