//! Makes the placeholders that openraft gets for committed entries, and reads those entries one batch at a
//! time. However far a replica's state machine lags behind its log, it thus has one batch in memory.

use std::{io, vec};

use parking_lot::Mutex;

use super::{GroupLog, READ_BYTES_MAX};
use crate::types::{LogId, Payload, RaftEntry};

/// Makes placeholders, which are blank. Only a membership that was appended since the log was opened stands
/// for itself, because openraft returns it to the caller that has proposed it.
#[derive(Debug, Default)]
pub(super) struct Placeholders {
    memberships: Mutex<Vec<RaftEntry>>,
}

impl Placeholders {
    pub(super) fn record_membership(&self, entry: &RaftEntry) {
        self.memberships.lock().push(entry.clone());
    }

    /// Returns the placeholder of a committed entry. openraft requests them in order, and each only once.
    pub(super) fn take(&self, log_id: LogId) -> RaftEntry {
        let mut memberships = self.memberships.lock();
        let passed = memberships.extract_if(.., |entry| entry.log_id.index <= log_id.index);
        let membership = passed.filter(|entry| entry.log_id == log_id).last();
        membership.unwrap_or(RaftEntry { log_id, payload: Payload::Blank })
    }
}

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
