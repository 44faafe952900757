//! Memory accounting: the cost of an entry, as used by quotas, and the usage of each namespace.
//!
//! The cost depends only on the entries, not on the page layout, so it is the same on every replica. The
//! constants derive from the layout and from measurements of glibc's allocator overhead.
//! With 1 and 5 million keys of 16 bytes and values of 100 bytes, they agree with a process's resident memory
//! within 10 %.
//!
//! The default namespace's usage is the total minus the other namespaces, so nothing is allocated if only the
//! default one is used.

use std::iter::Sum;
use std::ops::{Add, Sub};

use quorate_primitives::key::{DEFAULT_NAMESPACE, NamespaceId};
use quorate_primitives::time::GroupTime;
use serde::{Deserialize, Serialize};

use super::leaf::EntrySummary;
use super::record::{INLINE_VALUE_BYTES_MAX, Record};
use crate::block::VisitBlock;
use crate::key_hash::KeyRef;

/// The usage of a set of entries: their number, size and expiry times.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
// Each slot's table has one, which the alignment of `u128` would make 16 bytes larger.
#[repr(Rust, packed(8))]
pub struct Usage {
    /// The number of entries, including expired ones that are not removed yet.
    pub keys: u64,
    /// The total size of the entries in bytes, by the map's own accounting.
    pub bytes: u64,
    /// The bytes used by the strings that were written with `NX` and a TTL, except for the locks.
    pub probable_lock_bytes: u64,
    /// The number of entries that have an expiry time.
    pub expiring: u64,
    /// The bytes used by those entries.
    pub expiring_bytes: u64,
    /// The sum of the entries' expiry times.
    pub expiry_time_sum_ms: u128,
    /// The number of distributed locks. Peers do not need it, so it is not sent.
    #[serde(skip)]
    pub locks: u64,
    /// The bytes used by those locks.
    #[serde(skip)]
    pub lock_bytes: u64,
}

impl Usage {
    /// Returns whether any entry has an expiry time and is not a lock, so that a `volatile-` policy may evict
    /// it.
    pub fn has_volatile_keys(&self) -> bool {
        self.expiring > self.locks
    }

    fn one(EntrySummary { expiry_time, bytes, is_probable_lock, is_lock, .. }: EntrySummary) -> Self {
        let expiring = u64::from(expiry_time.is_some());
        let locks = u64::from(is_lock);
        Self {
            keys: 1,
            bytes,
            probable_lock_bytes: if is_probable_lock && !is_lock { bytes } else { 0 },
            expiring,
            expiring_bytes: expiring * bytes,
            expiry_time_sum_ms: expiry_time.map_or(0, |expiry_time| u128::from(expiry_time.as_ms())),
            locks,
            lock_bytes: locks * bytes,
        }
    }
}

impl Add for Usage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            keys: self.keys + other.keys,
            bytes: self.bytes + other.bytes,
            probable_lock_bytes: self.probable_lock_bytes + other.probable_lock_bytes,
            expiring: self.expiring + other.expiring,
            expiring_bytes: self.expiring_bytes + other.expiring_bytes,
            expiry_time_sum_ms: self.expiry_time_sum_ms + other.expiry_time_sum_ms,
            locks: self.locks + other.locks,
            lock_bytes: self.lock_bytes + other.lock_bytes,
        }
    }
}

impl Sub for Usage {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            keys: self.keys - other.keys,
            bytes: self.bytes - other.bytes,
            probable_lock_bytes: self.probable_lock_bytes - other.probable_lock_bytes,
            expiring: self.expiring - other.expiring,
            expiring_bytes: self.expiring_bytes - other.expiring_bytes,
            expiry_time_sum_ms: self.expiry_time_sum_ms - other.expiry_time_sum_ms,
            locks: self.locks - other.locks,
            lock_bytes: self.lock_bytes - other.lock_bytes,
        }
    }
}

impl Sum for Usage {
    fn sum<I: Iterator<Item = Self>>(counts: I) -> Self {
        counts.fold(Self::default(), Add::add)
    }
}

/// Usage by namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct UsageByNamespace {
    all: Usage,
    /// The usage of each namespace that has entries, except the default one, in ascending order. Each of a
    /// map's thousands of tables has such a list, and the first node of a B-tree would take ten times the
    /// memory.
    others: Vec<(NamespaceId, Usage)>,
    /// The number of hashes that have field expiry times.
    expiring_hashes: u64,
}

impl UsageByNamespace {
    pub(crate) fn all(&self) -> Usage {
        self.all
    }

    pub(crate) fn of(&self, namespace: NamespaceId) -> Usage {
        match namespace {
            DEFAULT_NAMESPACE => self.all - self.others.iter().map(|(_, usage)| *usage).sum(),
            other => self.index_of(other).map(|at| self.others[at].1).unwrap_or_default(),
        }
    }

    fn index_of(&self, namespace: NamespaceId) -> Result<usize, usize> {
        self.others.binary_search_by_key(&namespace, |(other, _)| *other)
    }

    pub(super) fn visit(&mut self, visit: VisitBlock<'_>) {
        visit(&mut self.others);
    }

    pub(super) fn has_field_expiry_times(&self) -> bool {
        self.expiring_hashes > 0
    }

    /// Returns whether any namespace with this ID or a higher one has entries.
    pub(crate) fn has_from(&self, namespace: NamespaceId) -> bool {
        self.others.last().is_some_and(|(last, _)| *last >= namespace)
    }

    /// Iterates over the namespaces from `first` on, which must not be the default one.
    pub(crate) fn iter_from(&self, first: NamespaceId) -> impl Iterator<Item = (NamespaceId, Usage)> {
        self.others[self.index_of(first).unwrap_or_else(|at| at)..].iter().copied()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (NamespaceId, Usage)> {
        let default =
            Some((DEFAULT_NAMESPACE, self.of(DEFAULT_NAMESPACE))).filter(|(_, count)| count.keys > 0);
        default.into_iter().chain(self.others.iter().copied())
    }

    pub(super) fn add(&mut self, namespace: NamespaceId, size: EntrySummary) {
        self.expiring_hashes += u64::from(size.field_expiry_time.is_some());
        self.add_count(namespace, Usage::one(size));
    }

    pub(super) fn remove(&mut self, namespace: NamespaceId, old: EntrySummary) {
        self.expiring_hashes -= u64::from(old.field_expiry_time.is_some());
        self.subtract_count(namespace, Usage::one(old));
    }

    pub(super) fn add_all(&mut self, other: &Self) {
        self.expiring_hashes += other.expiring_hashes;
        for (namespace, count) in other.iter() {
            self.add_count(namespace, count);
        }
    }

    pub(super) fn subtract_all(&mut self, other: &Self) {
        self.expiring_hashes -= other.expiring_hashes;
        for (namespace, count) in other.iter() {
            self.subtract_count(namespace, count);
        }
    }

    fn add_count(&mut self, namespace: NamespaceId, more: Usage) {
        self.all = self.all + more;
        if namespace == DEFAULT_NAMESPACE {
            return;
        }

        match self.index_of(namespace) {
            Ok(at) => self.others[at].1 = self.others[at].1 + more,
            Err(at) => {
                self.others.reserve_exact(1);
                self.others.insert(at, (namespace, more));
            }
        }
    }

    fn subtract_count(&mut self, namespace: NamespaceId, less: Usage) {
        self.all = self.all - less;
        if let Ok(at) = self.index_of(namespace) {
            self.others[at].1 = self.others[at].1 - less;
            if self.others[at].1.keys == 0 {
                self.others.remove(at);
            }
        }
    }
}

/// The memory of an entry beyond its record, in bytes: its hash fragment and end offset in the page (4),
/// its part of the page's reference counts, pointer and allocation header (about 4), and fragmentation in
/// the allocator (about 8).
pub(super) const ENTRY_OVERHEAD_BYTES: u64 = 16;
/// Memory of an expiry time beyond the record, in bytes: 12 in the expiry index and about 2 of spare
/// capacity.
pub(super) const EXPIRY_TIME_OVERHEAD_BYTES: u64 = 14;
/// Memory of a large value beyond its own bytes: address, length and allocation. It is stored outside the
/// page.
pub(super) const LARGE_VALUE_OVERHEAD_BYTES: u64 = 64;
/// Memory of a hash with field expiry times beyond its record and a copy of its key, in bytes: its item in
/// the field index.
pub(super) const FIELD_EXPIRY_TIME_OVERHEAD_BYTES: u64 = 96;
/// Memory of a non-empty slot, in bytes: its table and the capacity for page pointers.
pub(super) const SLOT_OVERHEAD_BYTES: u64 = 200;

pub(super) fn entry_cost(record: &Record<'_>) -> u64 {
    cost_of_parts(record.head.len(), record.value_len, record.stamp.expiry_time.is_some())
        + field_index_cost(record.key, record.field_expiry_time)
}

pub(super) fn field_index_cost(key: KeyRef<'_>, field_expiry_time: Option<GroupTime>) -> u64 {
    field_expiry_time.map_or(0, |_| FIELD_EXPIRY_TIME_OVERHEAD_BYTES + key.user_key.len() as u64)
}

/// Returns the cost of an entry in bytes. `head_len` is the size of its record (its encoding) without the
/// value.
pub(super) fn cost_of_parts(head_len: usize, value_len: usize, has_expiry_time: bool) -> u64 {
    let expiry_time = if has_expiry_time { EXPIRY_TIME_OVERHEAD_BYTES } else { 0 };
    let large = if value_len > INLINE_VALUE_BYTES_MAX { LARGE_VALUE_OVERHEAD_BYTES } else { 0 };
    (head_len + value_len) as u64 + ENTRY_OVERHEAD_BYTES + expiry_time + large
}

/// Returns what a record counts towards the usage, and so what its removal must subtract. `stored` returns
/// its value as it is stored.
pub(super) fn removed_entry<'v>(record: &Record<'_>, stored: impl FnOnce() -> &'v [u8]) -> EntrySummary {
    EntrySummary {
        expiry_time: record.stamp.expiry_time,
        field_expiry_time: record.field_expiry_time,
        bytes: entry_cost(record),
        is_probable_lock: record.stamp.is_probable_lock,
        is_lock: record.is_lock(stored),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_namespace_usage_is_total_minus_others() {
        let entries = [(0, None), (7, Some(5)), (0, Some(3)), (9, None), (7, Some(4))];
        let entries = entries.map(|(namespace, expiry_time)| {
            (
                namespace,
                EntrySummary {
                    expiry_time: expiry_time.map(GroupTime::from_ms),
                    field_expiry_time: None,
                    bytes: 10,
                    is_probable_lock: namespace == 7,
                    is_lock: false,
                },
            )
        });
        let mut usage = UsageByNamespace::default();
        for (namespace, size) in entries {
            usage.add(namespace, size);
        }
        let count = |keys, probable_lock_bytes, expiring, expiry_time_sum_ms| Usage {
            keys,
            bytes: 10 * keys,
            probable_lock_bytes,
            expiring,
            expiring_bytes: 10 * expiring,
            expiry_time_sum_ms,
            ..Usage::default()
        };
        let expected = [count(2, 0, 1, 3), count(2, 20, 2, 9), count(0, 0, 0, 0), count(1, 0, 0, 0)];
        assert_eq!((usage.all().keys, [0, 7, 8, 9].map(|namespace| usage.of(namespace))), (5, expected));
        let mut twice = usage.clone();
        twice.add_all(&usage);
        twice.subtract_all(&usage);
        assert_eq!(twice, usage);
        for (namespace, old) in entries {
            usage.remove(namespace, old);
        }
        assert_eq!(usage, UsageByNamespace::default());
    }
}
