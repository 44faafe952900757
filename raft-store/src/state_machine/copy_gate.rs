//! Limits the memory that copy-on-write takes while a frozen map is read.
//!
//! A snapshot is written from a *frozen map*, an immutable view that shares its pages with the live map. A
//! write to the live map must copy a shared page first, so small writes can double the map's size before
//! the snapshot is complete. But the reader of the frozen map releases each page that it has passed. Near
//! the memory limit, the state machine therefore delays a log entry until the reader has freed as much as
//! the entry will copy.
//!
//! Each replica decides this for itself. That is safe, because the delay changes only the time at which an
//! entry is applied, and not its result.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use openraft::type_config::TypeConfigExt as _;
use quorate_primitives::limits::{COPIED_BYTES_PER_COMMAND, COPY_WAIT_MS_MAX, COPY_WAIT_POLL_MS};

use crate::types::TypeConfig;

/// Delays log entries while the heap is too large for the pages that they would copy. All groups of a node
/// share it.
#[derive(Debug)]
pub struct CopyGate {
    heap_bytes_max: u64,
    resident_bytes_max: u64,
    /// Measures the allocated memory of the process.
    heap_bytes: fn() -> u64,
    /// Measures the memory that is lost to heap fragmentation.
    gap_bytes: fn() -> u64,
    /// The number of frozen maps that are being read.
    readers: AtomicUsize,
}

/// Counts as a reader of a frozen map until it is dropped.
#[derive(Debug)]
pub struct FrozenReader(Arc<CopyGate>);

impl Default for CopyGate {
    fn default() -> Self {
        Self::new(u64::MAX, u64::MAX)
    }
}

impl CopyGate {
    /// Creates a gate that keeps the allocated memory of the process within `heap_bytes_max`, and the sum
    /// of allocated memory and heap fragmentation within `resident_bytes_max`.
    pub fn new(heap_bytes_max: u64, resident_bytes_max: u64) -> Self {
        Self {
            heap_bytes_max,
            resident_bytes_max,
            heap_bytes: quorate_alloc::allocated_bytes,
            gap_bytes: quorate_alloc::gap_bytes,
            readers: AtomicUsize::new(0),
        }
    }

    /// Registers a reader of a frozen map. Log entries may wait for this reader, so it must release pages
    /// as it reads, and must not wait for a client or a peer.
    pub fn reader(self: &Arc<Self>) -> FrozenReader {
        self.readers.fetch_add(1, Ordering::Relaxed);
        FrozenReader(self.clone())
    }

    /// Returns whether an entry of this many commands should wait.
    pub(super) fn is_closed(&self, commands: usize) -> bool {
        if self.readers.load(Ordering::Relaxed) == 0 {
            return false;
        }

        // The estimate of what the entry copies is capped at an eighth of the limit.
        let copied = (commands as u64 * COPIED_BYTES_PER_COMMAND).min(self.heap_bytes_max / 8);
        let needed = (self.heap_bytes)() + copied;
        needed > self.heap_bytes_max || needed + (self.gap_bytes)() > self.resident_bytes_max
    }

    /// Waits until the entry may be applied, but for at most `COPY_WAIT_MS_MAX`. After that it is applied
    /// regardless of the limits.
    pub(super) async fn wait(&self, commands: usize) {
        for _ in 0..COPY_WAIT_MS_MAX / COPY_WAIT_POLL_MS {
            if !self.is_closed(commands) {
                return;
            }
            TypeConfig::sleep(Duration::from_millis(COPY_WAIT_POLL_MS)).await;
        }
    }
}

impl Drop for FrozenReader {
    fn drop(&mut self) {
        self.0.readers.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_waits_only_for_a_reader_and_if_its_copies_do_not_fit() {
        // 1 MiB of the heap is free. A command is assumed to copy 8 KiB, so 128 commands just fit.
        let gate = Arc::new(CopyGate { heap_bytes: || 99 << 20, ..CopyGate::new(100 << 20, u64::MAX) });
        assert!(!gate.is_closed(4096));
        let reader = gate.reader();
        assert!(gate.is_closed(129) && !gate.is_closed(128));
        drop(reader);
        assert!(!gate.is_closed(4096));
    }

    #[test]
    fn gaps_in_the_heap_leave_less_for_the_copies() {
        // The heap and its gaps take 119 of the 120 MiB that may be resident, which leaves space for 128
        // commands.
        let limits = CopyGate::new(100 << 20, 120 << 20);
        let gate = Arc::new(CopyGate { heap_bytes: || 69 << 20, gap_bytes: || 50 << 20, ..limits });
        let _reader = gate.reader();
        assert!(gate.is_closed(129) && !gate.is_closed(128));
    }
}
