//! Memory accounting: the cost of an entry, as used by quotas.
//!
//! The cost depends only on the entries, not on the page layout, so it is the same on every replica. The
//! constants derive from the layout and from measurements of glibc's allocator overhead.
//! With 1 and 5 million keys of 16 bytes and values of 100 bytes, they agree with a process's resident memory
//! within 10 %.

use super::leaf::EntrySummary;
use super::record::{INLINE_VALUE_BYTES_MAX, Record};

/// Memory of an entry beyond its record, in bytes: tag and end (4), its share of a page's reference counts,
/// address and allocation (about 4), holes that the allocator keeps (about 8).
pub(super) const ENTRY_OVERHEAD_BYTES: u64 = 16;
/// Memory of a deadline beyond the record, in bytes: 12 in the expiry index and about 2 of spare capacity.
pub(super) const DEADLINE_OVERHEAD_BYTES: u64 = 14;
/// Memory of a large value beyond its own bytes: address, length and allocation. It is stored outside the
/// page.
pub(super) const LARGE_VALUE_OVERHEAD_BYTES: u64 = 64;
/// Memory of a non-empty slot, in bytes: its table and the capacity for page pointers.
pub(super) const SLOT_OVERHEAD_BYTES: u64 = 200;

/// Returns the bytes of an entry.
pub(super) fn of(record: &Record<'_>) -> u64 {
    of_parts(record.head.len(), record.value_len, record.stamp.deadline.is_some())
}

/// Returns the bytes of an entry whose record has a head of `head_len` bytes, and a value of `value_len`
/// bytes.
pub(super) fn of_parts(head_len: usize, value_len: usize, has_deadline: bool) -> u64 {
    let deadline = if has_deadline { DEADLINE_OVERHEAD_BYTES } else { 0 };
    let large = if value_len > INLINE_VALUE_BYTES_MAX { LARGE_VALUE_OVERHEAD_BYTES } else { 0 };
    (head_len + value_len) as u64 + ENTRY_OVERHEAD_BYTES + deadline + large
}

/// Returns what the map needs to know about a record after removing it.
pub(super) fn removed_entry(record: &Record<'_>) -> EntrySummary {
    EntrySummary { deadline: record.stamp.deadline, bytes: of(record), is_lock: record.stamp.is_lock }
}
