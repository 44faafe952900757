//! Counts the entries of each namespace, their bytes, and those that have a deadline.
//!
//! The count of the default namespace is the total without the other namespaces. So nothing is allocated if
//! only the default one is used.

use std::collections::BTreeMap;
use std::iter::Sum;
use std::ops::{Add, Sub};

use super::leaf::Gone;
use quorate_base::key::{DEFAULT_NAMESPACE, NamespaceId};

/// The number of entries, their size, and when those with a deadline expire.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Count {
    /// The number of entries, including expired ones that are not removed yet.
    pub keys: u64,
    /// The bytes of these entries by the map's own accounting.
    pub bytes: u64,
    /// The part of these bytes that entries take which are probably locks.
    pub lock_bytes: u64,
    /// The number of these entries that have a deadline.
    pub expiring: u64,
    /// The sum of these deadlines, ms of group time.
    pub deadlines_ms: u128,
}

impl Count {
    fn one(Gone { deadline, bytes, is_lock }: Gone) -> Self {
        let deadlines_ms = deadline.map_or(0, u128::from);
        let lock_bytes = if is_lock { bytes } else { 0 };
        Self { keys: 1, bytes, lock_bytes, expiring: deadline.is_some().into(), deadlines_ms }
    }
}

impl Add for Count {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            keys: self.keys + other.keys,
            bytes: self.bytes + other.bytes,
            lock_bytes: self.lock_bytes + other.lock_bytes,
            expiring: self.expiring + other.expiring,
            deadlines_ms: self.deadlines_ms + other.deadlines_ms,
        }
    }
}

impl Sub for Count {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            keys: self.keys - other.keys,
            bytes: self.bytes - other.bytes,
            lock_bytes: self.lock_bytes - other.lock_bytes,
            expiring: self.expiring - other.expiring,
            deadlines_ms: self.deadlines_ms - other.deadlines_ms,
        }
    }
}

impl Sum for Count {
    fn sum<I: Iterator<Item = Self>>(counts: I) -> Self {
        counts.fold(Self::default(), Add::add)
    }
}

/// Entries, counted by namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    all: Count,
    /// The counts of all namespaces except the default one. Each of them has entries.
    others: BTreeMap<NamespaceId, Count>,
}

impl Tally {
    /// Returns the count of all namespaces together.
    pub(crate) fn all(&self) -> Count {
        self.all
    }

    /// Returns the count of one namespace.
    pub(crate) fn of(&self, namespace: NamespaceId) -> Count {
        match namespace {
            DEFAULT_NAMESPACE => self.all - self.others.values().copied().sum(),
            other => self.others.get(&other).copied().unwrap_or_default(),
        }
    }

    /// Returns whether any namespace from this number on has entries.
    pub(crate) fn has_from(&self, namespace: NamespaceId) -> bool {
        self.others.last_key_value().is_some_and(|(last, _)| *last >= namespace)
    }

    /// Returns the namespaces that have entries, each with its count.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (NamespaceId, Count)> {
        let default =
            Some((DEFAULT_NAMESPACE, self.of(DEFAULT_NAMESPACE))).filter(|(_, count)| count.keys > 0);
        default.into_iter().chain(self.others.iter().map(|(namespace, count)| (*namespace, *count)))
    }

    /// Counts an entry that was added. `size` is what the map will need to know once it is gone.
    pub(super) fn add(&mut self, namespace: NamespaceId, size: Gone) {
        self.add_count(namespace, Count::one(size));
    }

    /// Subtracts an entry that was removed.
    pub(super) fn remove(&mut self, namespace: NamespaceId, gone: Gone) {
        self.subtract_count(namespace, Count::one(gone));
    }

    /// Counts everything that `other` counts.
    pub(super) fn add_all(&mut self, other: &Self) {
        other.iter().for_each(|(namespace, count)| self.add_count(namespace, count));
    }

    /// Subtracts everything that `other` counts.
    pub(super) fn subtract_all(&mut self, other: &Self) {
        other.iter().for_each(|(namespace, count)| self.subtract_count(namespace, count));
    }

    fn add_count(&mut self, namespace: NamespaceId, more: Count) {
        self.all = self.all + more;
        if namespace != DEFAULT_NAMESPACE {
            let count = self.others.entry(namespace).or_default();
            *count = *count + more;
        }
    }

    fn subtract_count(&mut self, namespace: NamespaceId, less: Count) {
        self.all = self.all - less;
        if let Some(count) = self.others.get_mut(&namespace) {
            *count = *count - less;
            if count.keys == 0 {
                self.others.remove(&namespace);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_namespace_has_what_the_others_leave() {
        let entries = [(0, None), (7, Some(5)), (0, Some(3)), (9, None), (7, Some(4))];
        let entries = entries
            .map(|(namespace, deadline)| (namespace, Gone { deadline, bytes: 10, is_lock: namespace == 7 }));
        let mut tally = Tally::default();
        entries.into_iter().for_each(|(namespace, size)| tally.add(namespace, size));
        let count = |keys, lock_bytes, expiring, deadlines_ms| Count {
            keys,
            bytes: 10 * keys,
            lock_bytes,
            expiring,
            deadlines_ms,
        };
        let expected = [count(2, 0, 1, 3), count(2, 20, 2, 9), count(0, 0, 0, 0), count(1, 0, 0, 0)];
        assert_eq!((tally.all().keys, [0, 7, 8, 9].map(|namespace| tally.of(namespace))), (5, expected));
        let mut twice = tally.clone();
        twice.add_all(&tally);
        twice.subtract_all(&tally);
        assert_eq!(twice, tally);
        entries.into_iter().for_each(|(namespace, gone)| tally.remove(namespace, gone));
        assert_eq!(tally, Tally::default());
    }
}
