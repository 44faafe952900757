//! Disk-full handling for the WAL.
//!
//! If no new segment can be created, operations wait in the `StalledQueue`. But a node must still vote, and
//! must purge entries to free space. So the end of each segment is reserved for such small operations, and
//! this module decides which of them may bypass the queue.

use std::collections::{BTreeMap, VecDeque};

use quorate_primitives::GroupId;

use crate::operation::{LogChange, LogOperation};
use crate::options::{RESERVE_BYTES_MAX, RESERVE_DIVISOR};

/// Returns the bytes reserved at the end of a segment for operations admitted by
/// [`StalledQueue::push_or_bypass`].
pub(crate) fn reserve(segment_bytes: u64) -> u64 {
    (segment_bytes / RESERVE_DIVISOR).min(RESERVE_BYTES_MAX)
}

/// The operations that are waiting for disk space. Each operation is examined only once.
#[derive(Default)]
pub(crate) struct StalledQueue {
    /// The operations that are waiting for disk space, in arrival order.
    operations: VecDeque<LogOperation>,
    /// The lowest stalled log index of each group that has a stalled operation. Only a purge below it may
    /// bypass the queue. If it is 0, nothing may.
    groups: BTreeMap<GroupId, u64>,
    /// An upper bound of the bytes that the operations take in a batch.
    bytes: usize,
    /// Whether an operation other than an append waits.
    is_urgent: bool,
    /// The bytes that the operations still count against the capacity of the log's submission queue.
    charged: usize,
}

impl StalledQueue {
    /// Returns whether an operation other than an append is waiting. A group does nothing else until its
    /// vote or truncation is durable, so it could not take the snapshot that would free disk space.
    pub(crate) fn is_urgent(&self) -> bool {
        self.is_urgent
    }

    /// Returns the bytes that the operations count against the capacity of the submission queue, and resets
    /// that count. The caller releases the capacity.
    pub(crate) fn take_charge(&mut self) -> usize {
        std::mem::take(&mut self.charged)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.operations.len()
    }

    /// Returns an upper bound of the bytes that all operations take in a batch.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Queues the operations of `new` that must wait, and returns those that may bypass the queue, up to
    /// `free_bytes` in total. A vote, truncation, purge or clear may bypass it if its group has no stalled
    /// operation. A purge may also bypass stalled appends that begin after its end. A node needs these
    /// operations to keep voting and to free space.
    ///
    /// This preserves the order within each group, except between purges and appends that commute. Groups are
    /// independent.
    pub(crate) fn push_or_bypass(
        &mut self,
        new: VecDeque<LogOperation>,
        free_bytes: usize,
    ) -> VecDeque<LogOperation> {
        let mut bypassing = VecDeque::new();
        let mut remaining = free_bytes;
        for operation in new {
            let bytes = operation.change.stored_bytes();
            if bytes <= remaining && self.may_bypass(&operation.change) {
                remaining -= bytes;
                bypassing.push_back(operation);
            } else {
                self.add(operation, bytes);
            }
        }
        bypassing
    }

    fn may_bypass(&self, change: &LogChange) -> bool {
        let first = self.groups.get(&change.group());
        match change {
            LogChange::Append { .. } => false,
            LogChange::Purge { upto, .. } => first.is_none_or(|&first| upto.index < first),
            LogChange::Vote { .. }
            | LogChange::Truncate { .. }
            | LogChange::Clear { .. }
            | LogChange::Recovered { .. } => first.is_none(),
        }
    }

    fn add(&mut self, mut operation: LogOperation, bytes: usize) {
        self.is_urgent |= !matches!(operation.change, LogChange::Append { .. });
        self.charged += std::mem::take(&mut operation.charged);
        let first = self.groups.entry(operation.change.group()).or_insert(u64::MAX);
        *first = lowest_index(&operation.change).min(*first);
        self.bytes += bytes;
        self.operations.push_back(operation);
    }

    /// Takes all operations for another attempt. The first one carries the queue capacity that they still
    /// occupy in total, which is released when it completes.
    pub(crate) fn take(&mut self) -> VecDeque<LogOperation> {
        let Self { mut operations, charged, .. } = std::mem::take(self);
        if let Some(first) = operations.front_mut() {
            first.charged = charged;
        }
        operations
    }
}

/// Returns the index below which a purge may bypass this change. 0 lets no purge pass.
fn lowest_index(change: &LogChange) -> u64 {
    match change {
        LogChange::Append { entries, .. } => entries.first().map_or(u64::MAX, |entry| entry.id.index),
        LogChange::Vote { .. }
        | LogChange::Truncate { .. }
        | LogChange::Purge { .. }
        | LogChange::Clear { .. }
        | LogChange::Recovered { .. } => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operation::Callback;
    use crate::record::{EntryId, LogEntry};

    /// Returns an append that counts as 77 bytes. `number` identifies the operation in the assertions.
    fn append(number: u64, group: GroupId) -> LogOperation {
        let entry = LogEntry {
            id: EntryId { term: 1, node: 1, index: number },
            kind: 0,
            payload: vec![0; 10].into(),
        };
        operation(number, LogChange::Append { group, entries: vec![entry], deferred: false })
    }

    /// Returns a vote that counts as 40 bytes.
    fn vote(number: u64, group: GroupId) -> LogOperation {
        operation(number, LogChange::Vote { group, vote: vec![0; 11].into() })
    }

    fn operation(number: u64, change: LogChange) -> LogOperation {
        LogOperation { change, done: Callback::new(None), charged: 0, number, enqueued_ns: 0 }
    }

    fn numbers(operations: &VecDeque<LogOperation>) -> Vec<u64> {
        operations.iter().map(|operation| operation.number).collect()
    }

    #[test]
    fn votes_bypass_only_other_groups_and_within_free_space() {
        let mut waiting = StalledQueue::default();
        let first = waiting.push_or_bypass([append(1, 1), vote(2, 2), vote(3, 1)].into(), 1000);
        assert_eq!((numbers(&first), waiting.bytes()), (vec![2], 77 + 40));
        let second =
            waiting.push_or_bypass([vote(4, 1), vote(5, 3), vote(6, 4), vote(7, 4), vote(8, 2)].into(), 99);
        assert_eq!(numbers(&second), [5, 6], "two have 80 bytes");
        assert!(
            waiting.push_or_bypass([vote(9, 4), vote(10, 2)].into(), 1000).is_empty(),
            "7 and 8 wait before them"
        );
        assert_eq!(numbers(&waiting.take()), [1, 3, 4, 7, 8, 9, 10]);
        assert!(waiting.is_empty() && waiting.bytes() == 0);
        assert_eq!(numbers(&waiting.push_or_bypass([vote(11, 1)].into(), 1000)), [11]);
    }
}
