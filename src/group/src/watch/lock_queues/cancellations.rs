//! The owners that have recently cancelled their waits for locks.

use std::collections::{BTreeMap, VecDeque};

use quorate_primitives::key::Key;
use tokio::time::Instant;

use crate::limits::{LOCK_CANCELLATION_KEPT, LOCK_CANCELLATIONS_MAX};

/// The key of a lock, and an owner.
type Waiter = (Key, String);

/// The waits that were cancelled in the last [`LOCK_CANCELLATION_KEPT`].
#[derive(Debug, Default)]
pub(super) struct Cancellations {
    /// When each cancellation ends.
    ends: BTreeMap<Waiter, Instant>,
    oldest_first: VecDeque<Waiter>,
}

impl Cancellations {
    /// Adds a cancellation, if necessary in place of the oldest. A repeated one keeps its first end.
    pub(super) fn add(&mut self, key: &Key, owner: &str) {
        self.remove_expired();

        let waiter = (key.detached(), owner.to_owned());
        if self.ends.contains_key(&waiter) {
            return;
        }
        if self.ends.len() >= LOCK_CANCELLATIONS_MAX {
            self.remove_oldest();
        }
        self.ends.insert(waiter.clone(), Instant::now() + LOCK_CANCELLATION_KEPT);
        self.oldest_first.push_back(waiter);
    }

    pub(super) fn contains(&self, key: &Key, owner: &str) -> bool {
        !self.is_empty()
            && self.ends.get(&(key.clone(), owner.to_owned())).is_some_and(|end| Instant::now() < *end)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    pub(super) fn remove_expired(&mut self) {
        let now = Instant::now();
        while self.oldest_first.front().is_some_and(|oldest| self.ends[oldest] <= now) {
            self.remove_oldest();
        }
    }

    fn remove_oldest(&mut self) {
        if let Some(oldest) = self.oldest_first.pop_front() {
            self.ends.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::advance;

    use super::*;

    fn key(name: &str) -> Key {
        Key::lock(0, name.as_bytes()).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn cancellation_covers_one_owner_of_one_lock_for_ten_seconds() {
        let mut cancellations = Cancellations::default();
        cancellations.add(&key("job"), "ann");
        advance(Duration::from_millis(9_999)).await;
        cancellations.add(&key("job"), "ann");

        let waiters = [("job", "ann"), ("job", "bob"), ("other", "ann")];
        assert_eq!(
            waiters.map(|(lock, owner)| cancellations.contains(&key(lock), owner)),
            [true, false, false]
        );

        advance(Duration::from_millis(1)).await;
        assert!(!cancellations.contains(&key("job"), "ann"));
        cancellations.remove_expired();
        assert!(cancellations.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn full_table_forgets_its_oldest_cancellation() {
        let mut cancellations = Cancellations::default();
        for owner in 0..=LOCK_CANCELLATIONS_MAX {
            cancellations.add(&key("job"), &owner.to_string());
        }
        assert_eq!(["0", "1"].map(|owner| cancellations.contains(&key("job"), owner)), [false, true]);
        assert_eq!(cancellations.oldest_first.len(), LOCK_CANCELLATIONS_MAX);
    }
}
