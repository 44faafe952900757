//! Allocates key numbers for inserts, and tracks which keys reads may choose, like YCSB's acknowledged
//! counter.
//!
//! Concurrent inserts finish out of order. Each number is allocated to one insert at a time, and readers
//! see only the contiguous prefix of written keys, so they never choose a key that does not exist yet.

use std::collections::BTreeSet;

use parking_lot::Mutex;

/// Tracks which keys exist.
#[derive(Debug)]
pub(crate) struct Inserted(Mutex<State>);

#[derive(Debug)]
struct State {
    /// All keys below this number exist.
    contiguous: u64,
    /// Keys that exist beyond a gap.
    above: BTreeSet<u64>,
    /// The next unallocated number.
    next: u64,
    /// Numbers whose insert failed.
    failed: Vec<u64>,
}

impl Inserted {
    /// Creates a tracker in which all keys below `contiguous` exist.
    pub(crate) fn new(contiguous: u64) -> Self {
        Self(Mutex::new(State { contiguous, above: BTreeSet::new(), next: contiguous, failed: Vec::new() }))
    }

    /// Returns the number below which all keys exist.
    pub(crate) fn contiguous(&self) -> u64 {
        self.0.lock().contiguous
    }

    /// Allocates a number for a new key. Failed numbers are reused first, so that gaps close.
    pub(crate) fn allocate(&self) -> u64 {
        let mut state = self.0.lock();
        state.failed.pop().unwrap_or_else(|| {
            state.next += 1;
            state.next - 1
        })
    }

    /// Records whether the insert of an allocated number succeeded.
    pub(crate) fn settle(&self, number: u64, written: bool) {
        let mut state = self.0.lock();
        if !written {
            state.failed.push(number);
            return;
        }
        state.above.insert(number);
        while state.above.first() == Some(&state.contiguous) {
            state.above.pop_first();
            state.contiguous += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_see_no_key_beyond_a_gap() {
        let inserted = Inserted::new(10);
        assert_eq!([inserted.allocate(), inserted.allocate(), inserted.allocate()], [10, 11, 12]);
        inserted.settle(11, true);
        assert_eq!(inserted.contiguous(), 10);
        inserted.settle(10, true);
        assert_eq!(inserted.contiguous(), 12);
    }

    #[test]
    fn failed_numbers_are_allocated_again() {
        let inserted = Inserted::new(0);
        let first = inserted.allocate();
        let second = inserted.allocate();
        inserted.settle(second, true);
        inserted.settle(first, false);
        assert_eq!((inserted.contiguous(), inserted.allocate()), (0, first));
        inserted.settle(first, true);
        assert_eq!((inserted.contiguous(), inserted.allocate()), (2, 2));
    }
}
