//! The operations that callers queue for the writer, and their completion callbacks.

use std::io;

use bytes::Bytes;
use quorate_primitives::GroupId;

use crate::options::OPERATION_COST;
use crate::record::{EntryId, LogEntry, RECORD_BYTES_MAX};

/// A change that a caller requests.
#[derive(Debug, Clone)]
pub(crate) enum LogChange {
    /// Appends entries. If `deferred`, it may complete before they are synced. The log then first writes a
    /// deferred-sync marker, from which it learns after a reboot that the group may have lost entries.
    Append { group: GroupId, entries: Vec<LogEntry>, deferred: bool },
    /// Saves the group's vote.
    Vote { group: GroupId, vote: Bytes },
    /// Removes the entries from index `from` on.
    Truncate { group: GroupId, from: u64 },
    /// Removes the entries up to and including `upto`.
    Purge { group: GroupId, upto: EntryId },
    /// Removes all entries and the record of the last purge, but keeps the vote.
    Clear { group: GroupId },
    /// Removes the group's deferred-sync marker: nothing depends any longer on the entries that it may have
    /// lost.
    Recovered { group: GroupId },
}

impl LogChange {
    /// Returns an upper bound of the bytes that the change takes in a batch.
    pub(crate) fn stored_bytes(&self) -> usize {
        match self {
            // An append may also write the group's commit record and its deferred-sync marker.
            Self::Append { entries, deferred, .. } => {
                RECORD_BYTES_MAX * (1 + usize::from(*deferred))
                    + entries.iter().map(LogEntry::stored_bytes).sum::<usize>()
            }
            Self::Vote { vote, .. } => RECORD_BYTES_MAX + vote.len(),
            Self::Truncate { .. } | Self::Purge { .. } | Self::Clear { .. } | Self::Recovered { .. } => {
                RECORD_BYTES_MAX
            }
        }
    }

    /// Returns the bytes of queue capacity that the change needs.
    pub(crate) fn cost(&self) -> usize {
        OPERATION_COST + self.stored_bytes()
    }

    pub(crate) fn deferring_group(&self) -> Option<GroupId> {
        matches!(self, Self::Append { deferred: true, .. }).then(|| self.group())
    }

    pub(crate) fn group(&self) -> GroupId {
        match self {
            Self::Append { group, .. }
            | Self::Vote { group, .. }
            | Self::Truncate { group, .. }
            | Self::Purge { group, .. }
            | Self::Clear { group }
            | Self::Recovered { group } => *group,
        }
    }
}

/// A change that is queued for the writer.
pub(crate) struct LogOperation {
    pub(crate) change: LogChange,
    pub(crate) done: Callback,
    /// The bytes of queue capacity that the operation occupies. They are released when it is complete.
    pub(crate) charged: usize,
    /// The operation's sequence number, starting at 1. `WalState::enqueue` sets it.
    pub(crate) number: u64,
    /// The time at which the operation was queued, by `WalOptions::clock`.
    pub(crate) enqueued_ns: u64,
}

/// A callback that is called once: when an operation is durable, or when it has failed. It runs on the
/// writer's thread, so it must not block.
pub type OnDurable = Box<dyn FnOnce(io::Result<()>) + Send>;

/// An [`OnDurable`] callback that is always called. If it is dropped by a panic, it is called with an
/// error.
pub(crate) struct Callback(Option<OnDurable>);

impl Callback {
    pub(crate) fn new(done: Option<OnDurable>) -> Self {
        Self(done)
    }

    pub(crate) fn complete(mut self, result: io::Result<()>) {
        if let Some(done) = self.0.take() {
            done(result);
        }
    }

    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn is_awaited(&self) -> bool {
        self.0.is_some()
    }

    /// Drops the callback without calling it. The caller gets the result in another way.
    pub(crate) fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for Callback {
    fn drop(&mut self) {
        if let Some(done) = self.0.take() {
            done(Err(io::Error::other("the log writer panicked; the write may or may not be durable")));
        }
    }
}
