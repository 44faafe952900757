//! Returns free pages to the operating system (a *trim*) before they take the process over its memory
//! limit.
//!
//! When large values replace smaller ones, they do not fit into the *gaps*, the free space that the small
//! values leave between other blocks of the heap. The resident size then grows as fast as the values
//! arrive, although the allocated bytes do not. A timer would react too late, so the allocator reports its
//! requests to this module, and they trigger the check.
//!
//! A page stays resident while any block in it is in use, so a trim cannot release all gaps. This module
//! measures those that remain, so that the node can store less data to compensate.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::OnceLock;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use crate::glibc;

/// Smaller blocks are not counted, because they fit into almost every gap.
const COUNTED_BYTES_MIN: usize = 1 << 10;
/// The resident size is checked whenever the limit divided by this number has been requested.
const STEP_DIVISOR: usize = 64;

struct ResidentLimit {
    /// `/proc/self/statm`. The file stays open, so that a check needs neither memory nor a free descriptor.
    statm: File,
    bytes_max: usize,
    /// The bytes that were requested since the resident size was last checked.
    unchecked_bytes: AtomicUsize,
    /// The lowest resident size since the last trim.
    lowest_bytes: AtomicUsize,
    /// The resident memory outside of blocks after the last trim.
    trimmed_gap_bytes: AtomicUsize,
    /// The part of `trimmed_gap_bytes` that was still unused at the last check. Newer gaps do not count,
    /// because the next trim may release them.
    gap_bytes: AtomicUsize,
}

static LIMIT: OnceLock<ResidentLimit> = OnceLock::new();

/// Sets the limit, once. It has no effect without `/proc`.
pub(crate) fn set(bytes_max: usize) {
    if let Ok(statm) = File::open("/proc/self/statm") {
        LIMIT.get_or_init(|| ResidentLimit {
            statm,
            bytes_max,
            unchecked_bytes: AtomicUsize::new(0),
            lowest_bytes: AtomicUsize::new(0),
            trimmed_gap_bytes: AtomicUsize::new(0),
            gap_bytes: AtomicUsize::new(0),
        });
    }
}

/// Records that the allocator is about to request a block of this size. It may trim the heap first.
#[inline]
pub(crate) fn record_request(bytes: usize) {
    if bytes >= COUNTED_BYTES_MIN
        && let Some(limit) = LIMIT.get()
    {
        limit.record_request(bytes);
    }
}

pub(crate) fn gap_bytes() -> usize {
    LIMIT.get().map_or(0, |limit| limit.gap_bytes.load(Relaxed))
}

pub(crate) fn measure_gaps() {
    if let Some(limit) = LIMIT.get()
        && let Some(resident) = limit.anonymous_bytes()
    {
        limit.update_gaps(resident);
    }
}

/// Returns the free pages to the operating system, and measures the gaps that remain.
pub(crate) fn trim() {
    let allocated_before = glibc::allocated_bytes();
    glibc::trim();
    let Some(limit) = LIMIT.get() else { return };
    let Some(resident) = limit.anonymous_bytes() else { return };
    // Blocks that other threads have freed meanwhile may not have been released.
    let allocated = allocated_before.max(glibc::allocated_bytes()) as usize;
    limit.lowest_bytes.store(resident, Relaxed);
    limit.trimmed_gap_bytes.store(resident.saturating_sub(allocated), Relaxed);
    limit.update_gaps(resident);
}

impl ResidentLimit {
    #[cold]
    fn record_request(&self, bytes: usize) {
        let step = self.bytes_max / STEP_DIVISOR;
        if self.unchecked_bytes.fetch_add(bytes, Relaxed).saturating_add(bytes) < step {
            return;
        }
        self.unchecked_bytes.store(0, Relaxed);
        let Some(resident) = self.anonymous_bytes() else { return };
        let lowest = self.lowest_bytes.fetch_min(resident, Relaxed);
        // A trim visits every free block, so one that did not help is repeated only after further growth.
        if resident.saturating_add(bytes) > self.bytes_max.max(lowest + step) {
            trim();
        } else {
            self.update_gaps(resident);
        }
    }

    fn update_gaps(&self, resident: usize) {
        let unused = resident.saturating_sub(glibc::allocated_bytes() as usize);
        self.gap_bytes.store(unused.min(self.trimmed_gap_bytes.load(Relaxed)), Relaxed);
    }

    /// Returns the resident size without the pages of files, which the kernel can evict.
    fn anonymous_bytes(&self) -> Option<usize> {
        let mut text = [0; 128];
        let len = self.statm.read_at(&mut text, 0).ok()?;
        let mut pages = str::from_utf8(&text[..len]).ok()?.split(' ');

        // The fields of `statm` count pages: total, resident, and resident pages that are file-backed or
        // shared.
        let resident: usize = pages.nth(1)?.parse().ok()?;
        let shared: usize = pages.next()?.parse().ok()?;
        Some(resident.saturating_sub(shared) * glibc::page_bytes())
    }
}
