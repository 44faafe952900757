//! Decides which operations may be written while there is no room for all that wait, as on a full disk.

use std::collections::{BTreeMap, VecDeque};

use crate::state::{LogChange, LogOperation};
use crate::options::{RESERVE_BYTES_MAX, RESERVE_PARTS};
use quorate_base::GroupId;

/// Returns the bytes at the end of a segment that only [`WaitingForRoom::ahead`] may use.
pub(crate) fn reserve(segment_bytes: u64) -> u64 {
    (segment_bytes / RESERVE_PARTS).min(RESERVE_BYTES_MAX)
}

/// The operations that found no room. Each operation is checked once, however many come after it.
#[derive(Default)]
pub(crate) struct WaitingForRoom {
    /// The operations, in the order they came.
    operations: VecDeque<LogOperation>,
    /// The lowest log index that waits, by group. Only a purge below it may go ahead. If it is 0, no
    /// operation of the group may.
    groups: BTreeMap<GroupId, u64>,
    /// An upper bound of the bytes that the operations take in a batch.
    bytes: usize,
}

impl WaitingForRoom {
    /// Returns whether no operation waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    /// Returns the number of waiting operations.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.operations.len()
    }

    /// Returns an upper bound of the bytes that all operations take in a batch.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds the operations of `new` that must wait, and returns those that may go ahead. These take up to
    /// `room` bytes. A vote, truncation, purge or clear may go ahead if no operation of its group waits
    /// before it. A purge may also go ahead if only appends of its group wait, and it ends below the first
    /// entry that waits. A node needs these operations to stay a voter and to free space.
    ///
    /// The order within each group stays the same, except for purges and appends whose result does not depend
    /// on their order. Groups do not depend on each other.
    pub(crate) fn ahead(&mut self, new: VecDeque<LogOperation>, room: usize) -> VecDeque<LogOperation> {
        let (mut ahead, mut left) = (VecDeque::new(), room);
        for operation in new {
            let bytes = operation.change.stored_bytes();
            if bytes <= left && self.may_pass(&operation.change) {
                left -= bytes;
                ahead.push_back(operation);
            } else {
                self.add(operation, bytes);
            }
        }
        ahead
    }

    fn may_pass(&self, change: &LogChange) -> bool {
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

    fn add(&mut self, operation: LogOperation, bytes: usize) {
        let first = self.groups.entry(operation.change.group()).or_insert(u64::MAX);
        *first = lowest_index(&operation.change).min(*first);
        self.bytes += bytes;
        self.operations.push_back(operation);
    }

    /// Takes all operations, in the order they came.
    pub(crate) fn take(&mut self) -> VecDeque<LogOperation> {
        std::mem::take(self).operations
    }
}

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
    use crate::state::Callback;
    use crate::record::{EntryId, LogEntry};
    use super::*;

    fn append(number: u64, group: GroupId) -> LogOperation {
        let entry = LogEntry {
            id: EntryId { term: 1, node: 1, index: number },
            kind: 0,
            payload: vec![0; 10].into(),
        };
        operation(number, LogChange::Append { group, entries: vec![entry], deferred: false })
    }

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
    fn votes_go_ahead_but_never_of_their_own_group_nor_past_the_room_there_is() {
        let mut waiting = WaitingForRoom::default();
        let first = waiting.ahead([append(1, 1), vote(2, 2), vote(3, 1)].into(), 1000);
        assert_eq!((numbers(&first), waiting.bytes()), (vec![2], 77 + 40));
        let second = waiting.ahead([vote(4, 1), vote(5, 3), vote(6, 4), vote(7, 4), vote(8, 2)].into(), 99);
        assert_eq!(numbers(&second), [5, 6], "two have 80 bytes");
        assert!(waiting.ahead([vote(9, 4), vote(10, 2)].into(), 1000).is_empty(), "7 and 8 wait before them");
        assert_eq!(numbers(&waiting.take()), [1, 3, 4, 7, 8, 9, 10]);
        assert!(waiting.is_empty() && waiting.bytes() == 0);
        assert_eq!(numbers(&waiting.ahead([vote(11, 1)].into(), 1000)), [11]);
    }
}
