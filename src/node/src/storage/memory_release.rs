//! Returns the memory that the node no longer uses to the operating system
//! (`docs/design/memory.md#defragmentation`).
//!
//! *Unused* memory is resident but not allocated. A *trim* returns its whole pages, and a *pass* of
//! defragmentation closes the gaps that remain. Neither can return everything, so each is due once the unused
//! memory has grown enough beyond what it left the last time.

use std::sync::Arc;

use quorate_group::Defragmentation;
use quorate_primitives::blocking;
use tokio::time::{Instant, sleep};

use crate::Storage;
use crate::limits::{
    DEFRAGMENT_PASS_PAUSE, DEFRAGMENT_STEP_PAUSE, DEFRAGMENT_TRIM_BYTES, MEMORY_RELEASE_BYTES_MAX,
    MEMORY_RELEASE_BYTES_MIN, MEMORY_RELEASE_DIVISOR, MEMORY_RELEASE_INTERVAL, MEMORY_RELEASE_PROMPT_DIVISOR,
};

/// The lowest unused memory since the last trim and the last pass, in bytes. All start at zero, so that what
/// the recovery has freed is returned too.
#[derive(Debug, Default)]
struct Baselines {
    trim: u64,
    pass: u64,
    /// Like `pass`, for the last one that no write has overlapped. Writes can open gaps behind a pass.
    quiet_pass: u64,
}

/// What happened during a pass.
#[derive(Debug, Clone, Copy)]
struct Pass {
    /// Whether it skipped blocks that a frozen view shared.
    has_met_view: bool,
    is_quiet: bool,
    /// By how many bytes the allocated memory fell.
    freed_bytes: u64,
}

impl Baselines {
    /// Records the unused memory, and returns whether it has grown by `growth` since the last trim.
    fn is_trim_due(&mut self, unused: u64, growth: u64) -> bool {
        for baseline in [&mut self.trim, &mut self.pass, &mut self.quiet_pass] {
            *baseline = unused.min(*baseline);
        }
        unused - self.trim >= growth
    }

    /// Returns whether the gaps that a trim leaves have grown by half of `growth` since the last pass.
    fn is_pass_due(&self, growth: u64, is_prompt: bool) -> bool {
        self.trim.saturating_sub(if is_prompt { self.quiet_pass } else { self.pass }) >= growth / 2
    }

    /// Records the unused memory after a pass and a trim.
    fn record_pass(&mut self, pass: Pass, unused: u64) {
        self.trim = unused;
        if !pass.has_met_view {
            self.pass = unused.saturating_sub(pass.freed_bytes);
            if pass.is_quiet {
                self.quiet_pass = unused;
            }
        }
    }
}

/// Returns the growth of the unused memory at which a node releases it, in bytes. A busy node tolerates more,
/// because it soon reuses the memory.
fn tolerated_growth(used_bytes: u64, is_prompt: bool) -> u64 {
    let busy = used_bytes / MEMORY_RELEASE_DIVISOR;
    let growth = busy.max(MEMORY_RELEASE_BYTES_MIN);
    if is_prompt { growth / MEMORY_RELEASE_PROMPT_DIVISOR } else { growth }
}

impl Storage {
    /// Background task that releases unused memory.
    pub async fn release_memory(self: Arc<Self>) {
        let mut baselines = Baselines::default();
        let mut next_pass = Instant::now();

        loop {
            self.activity.next_iteration(MEMORY_RELEASE_INTERVAL).await;
            quorate_alloc::free_cached_blocks();
            quorate_alloc::measure_gaps();
            let Some(unused) = self.unused_bytes() else { continue };

            let lowers_limit = self.capacity().gap_bytes > 0;
            let is_prompt = lowers_limit || self.activity.is_idle();
            let growth = tolerated_growth(self.memory_bytes(), is_prompt);
            if baselines.is_trim_due(unused, growth.min(MEMORY_RELEASE_BYTES_MAX)) {
                baselines.trim = self.trim().await;
            }

            // With another allocator, the application's own memory would look like gaps.
            let knows_gaps = quorate_alloc::allocated_bytes() > 0;
            let may_start = knows_gaps && (lowers_limit || Instant::now() >= next_pass);
            if may_start && baselines.is_pass_due(growth, is_prompt) {
                let pass = self.defragment().await;
                baselines.record_pass(pass, self.trim().await);
                next_pass = Instant::now() + DEFRAGMENT_PASS_PAUSE;
                self.check_gaps();
            }
        }
    }

    /// Begins a pass of defragmentation over all replicas.
    pub fn defragmentation(&self) -> Defragmentation {
        let mut pass = Defragmentation::default();
        for group in self.replicas.all() {
            group.quotas().add_to(&mut pass);
        }
        pass
    }

    async fn defragment(&self) -> Pass {
        let (started, written, allocated) =
            (Instant::now(), self.entries_written(), quorate_alloc::allocated_bytes());
        let mut pass = self.defragmentation();
        let mut trimmed_at = 0;

        while pass.step() {
            sleep(DEFRAGMENT_STEP_PAUSE).await;
            // Some blocks move into pages that were returned, so the vacated ones must not stay resident.
            if pass.moved_bytes() - trimmed_at >= DEFRAGMENT_TRIM_BYTES {
                trimmed_at = pass.moved_bytes();
                self.trim().await;
            }
        }

        tracing::debug!(moved_bytes = pass.moved_bytes(), took = ?started.elapsed(), "defragmented the heap");
        Pass {
            has_met_view: pass.has_met_view(),
            is_quiet: self.entries_written() == written,
            freed_bytes: allocated.saturating_sub(quorate_alloc::allocated_bytes()),
        }
    }

    /// Returns the free pages to the operating system, and returns the unused memory that is left, in bytes.
    async fn trim(&self) -> u64 {
        quorate_alloc::free_cached_blocks();
        // This fails only if the runtime is shutting down.
        let _ = blocking::run(quorate_alloc::trim).await;
        self.unused_bytes().unwrap_or(0)
    }

    fn unused_bytes(&self) -> Option<u64> {
        // With another allocator, only the size of the data is known.
        let used = match quorate_alloc::allocated_bytes() {
            0 => self.memory_bytes(),
            allocated => allocated,
        };
        Some(quorate_alloc::anonymous_bytes()?.saturating_sub(used))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    const QUIET: Pass = Pass { has_met_view: false, is_quiet: true, freed_bytes: 0 };

    /// Returns whether a trim is due, and then a pass.
    fn due(baselines: &mut Baselines, unused_mib: u64, is_idle: bool) -> (bool, bool) {
        let growth = tolerated_growth(0, is_idle);
        let trims = baselines.is_trim_due(unused_mib * MIB, growth);
        (trims, baselines.is_pass_due(growth, is_idle))
    }

    #[test]
    fn nothing_is_due_until_the_unused_memory_grows() {
        let mut baselines = Baselines::default();
        baselines.record_pass(QUIET, 5 * MIB);
        assert_eq!([due(&mut baselines, 5, true), due(&mut baselines, 12, false)], [(false, false); 2]);
        assert_eq!([due(&mut baselines, 7, true), due(&mut baselines, 13, false)], [(true, false); 2]);

        // The trim leaves gaps.
        baselines.trim = 9 * MIB;
        assert_eq!(due(&mut baselines, 9, false), (false, true));

        // New data fills the gaps, so their return counts as growth.
        assert_eq!(
            [due(&mut baselines, 1, false), due(&mut baselines, 9, false)],
            [(false, false), (true, false)]
        );
    }

    #[test]
    fn pass_is_repeated_if_it_may_have_missed_gaps() {
        let repeats = |pass| {
            let mut baselines = Baselines::default();
            baselines.record_pass(pass, 20 * MIB);
            [false, true].map(|is_idle| due(&mut baselines, 20, is_idle).1)
        };
        assert_eq!(repeats(QUIET), [false, false]);
        assert_eq!(repeats(Pass { is_quiet: false, ..QUIET }), [false, true]);
        assert_eq!(repeats(Pass { is_quiet: false, freed_bytes: 10 * MIB, ..QUIET }), [true, true]);
        assert_eq!(repeats(Pass { has_met_view: true, ..QUIET }), [true, true]);
    }
}
