//! Lowers the node's memory limit while heap fragmentation leaves less usable memory than `memory-max`
//! (`docs/design/memory.md`). The *gaps* are the free memory between values that the allocator cannot
//! return to the operating system. Writes can open them faster than defragmentation closes them.
//!
//! The node reports the lower limit to the leaders, which treat it like a node with less memory. They evict
//! keys or refuse writes, so the gaps never affect how a replica applies the log.

use std::sync::atomic::Ordering;

use quorate_config::online::Capacity;
use quorate_config::units::format_bytes;

use crate::Storage;
use crate::limits::GAP_STEP_BYTES;

/// Returns the reason for a lowered memory limit, and the remedies.
pub fn describe_gaps(gap_bytes: u64) -> String {
    format!(
        "{} of its memory are gaps that removed values have left between the others (fragmentation); the \
         node closes them in the background, so retry later, or give it more memory",
        format_bytes(gap_bytes)
    )
}

impl Storage {
    /// Returns the memory limit in effect: `memory-max`, or less if the heap is fragmented.
    pub fn memory_limit(&self) -> u64 {
        let gap_bytes = self.gap_bytes.load(Ordering::Relaxed);
        self.replicas.deps().plan.limit_beside_gaps(self.config.load().memory_max, gap_bytes)
    }

    /// Returns the resources that this node reports to its peers, including its current fragmentation.
    pub fn capacity(&self) -> Capacity {
        let mut capacity = Capacity::of(&self.own_config);
        capacity.gap_bytes = self.gap_bytes.load(Ordering::Relaxed);
        capacity
    }

    /// Adapts the memory limit to the allocator's last measurement. It is cheap enough for every write.
    pub fn check_gaps(&self) {
        let plan = &self.replicas.deps().plan;
        let memory_max = self.config.load().memory_max;

        // Rounding makes changes rare, because each one is reported to the peers.
        let gap_bytes = quorate_alloc::gap_bytes().next_multiple_of(GAP_STEP_BYTES);
        // New data can often use the gaps, as when a follower replaces its map with a snapshot. They count
        // only once the heap has really grown too large, and then until `memory-max` fits again.
        let counted_before = self.gap_bytes.load(Ordering::Relaxed);
        let counts = plan.limit_beside_gaps(memory_max, gap_bytes) < memory_max
            && (counted_before > 0 || quorate_alloc::allocated_bytes() + gap_bytes > plan.heap_bytes_max);
        let counted = if counts { gap_bytes } else { 0 };
        if counted != counted_before {
            self.gap_bytes.store(counted, Ordering::Relaxed);
            self.memory_limits_changed.send_replace(());
        }
    }
}
