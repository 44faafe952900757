//! Decides which entries are distributed locks, which eviction, flushes and invalidations spare.
//!
//! A *probable lock* is any string that was written with `NX` and has an expiry time. Its record has a flag,
//! which a change of the TTL keeps. A *lock* is a probable lock in a client's namespace, whose key begins
//! with `lock:` and whose value is a [`LockValue`]. Fill leases are in an internal namespace, and a mirror
//! writes its copies without `NX`, so neither is a lock.
//!
//! The value is parsed only if the flag and the key match, so other keys cost one test of the flag.

use quorate_primitives::key::{IDEMPOTENCY_RECORDS, LOCK_PREFIX};
use quorate_primitives::limits::LOCK_VALUE_BYTES_MAX;

use super::{FoundRecord, Record};
use crate::command::{LockValue, decompress, uncompressed_len};

/// What a flush or an invalidation does to the locks among its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LockHandling {
    /// They are removed like the other keys.
    Remove,
    /// They stay.
    Spare,
}

impl LockHandling {
    /// Returns whether the entry stays.
    pub(super) fn spares(self, found: &FoundRecord<'_>) -> bool {
        self == Self::Spare && found.is_lock()
    }
}

impl Record<'_> {
    /// Returns whether the entry is a lock. `stored` returns its value as it is stored.
    #[inline]
    pub(super) fn is_lock<'v>(&self, stored: impl FnOnce() -> &'v [u8]) -> bool {
        self.stamp.is_probable_lock
            && self.key.user_key.starts_with(LOCK_PREFIX)
            && self.key.namespace < IDEMPOTENCY_RECORDS
            && !self.is_collection
            && is_lock_value(stored(), self.is_compressed)
    }
}

impl FoundRecord<'_> {
    /// Returns whether the entry is a lock, even if it has expired.
    #[inline]
    pub(crate) fn is_lock(&self) -> bool {
        self.record.is_lock(|| self.value())
    }
}

#[cold]
fn is_lock_value(stored: &[u8], is_compressed: bool) -> bool {
    if is_compressed {
        let fits = uncompressed_len(stored).is_ok_and(|len| len <= LOCK_VALUE_BYTES_MAX);
        return fits && decompress(stored).is_ok_and(|value| LockValue::parse(&value).is_ok());
    }
    stored.len() <= LOCK_VALUE_BYTES_MAX && LockValue::parse(stored).is_ok()
}

#[cfg(test)]
mod tests;
