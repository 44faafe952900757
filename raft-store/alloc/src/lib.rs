//! Memory allocator tuning: returns freed memory to the operating system and limits fragmentation.
//!
//! The binary installs [`Allocator`] as its global allocator, and a node calls [`configure_malloc`] at
//! startup. Call [`trim`] after freeing much memory. This is the only product crate with `unsafe` code, and
//! it knows nothing of what the memory holds.
//!
//! glibc retains free memory that lies below a block still in use. After a flush freed 150 MB, none of it was
//! released, and under eviction with mixed key sizes a 256 MiB node grew to 590 MiB. glibc releases free
//! pages only on request (`malloc_trim`), which blocks other allocations for about 0.14 ms per MiB, so large
//! amounts are freed incrementally.
//!
//! glibc also raises its mmap threshold dynamically, up to 32 MiB, which puts large blocks on the heap among
//! the small ones. Churn of 1 MiB values then fragments the heap: 256 MiB nodes used 440 to 530 MiB, against
//! 370 with a fixed threshold. Other C libraries are not tuned.

#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod pool;
mod search_path;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod thread_cache;

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub use std::alloc::System as Allocator;

use parking_lot::Mutex;
use quorate_base::blocking::runs_inline;

#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub use self::pool::Allocator;
pub use self::search_path::clear_search_path;

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[allow(unsafe_code, reason = "there is no other way to call it")]
mod glibc {
    use std::ffi::c_int;

    /// The parameters of `mallopt`, from `malloc.h`.
    pub(super) const M_TRIM_THRESHOLD: c_int = -1;
    pub(super) const M_TOP_PAD: c_int = -2;
    pub(super) const M_MMAP_THRESHOLD: c_int = -3;

    unsafe extern "C" {
        pub(super) safe fn mallopt(parameter: c_int, value: c_int) -> c_int;
        pub(super) safe fn malloc_trim(pad: usize) -> c_int;
        pub(super) safe fn malloc(bytes: usize) -> *mut u8;
        pub(super) safe fn calloc(count: usize, bytes: usize) -> *mut u8;
        pub(super) fn realloc(block: *mut u8, bytes: usize) -> *mut u8;
        pub(super) fn free(block: *mut u8);
        pub(super) fn malloc_usable_size(block: *mut u8) -> usize;
    }
}

/// The mmap threshold in bytes. Blocks of this size get their own pages, which are released when they are
/// freed.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
const LARGE_BLOCK_BYTES: usize = 128 << 10;
/// The trim threshold and top pad: the free bytes retained at the end of a heap, and the amount by which it
/// grows. With less, buffer churn costs 25% more CPU time per 100 KB value.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
const HEAP_END_BYTES: (std::ffi::c_int, std::ffi::c_int) = (8 << 20, 1 << 20);

/// Fixes glibc's mmap and trim thresholds, to keep large blocks off the heap. A server calls this early at
/// startup.
pub fn configure_malloc() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    for (parameter, value) in [
        (glibc::M_MMAP_THRESHOLD, LARGE_BLOCK_BYTES as std::ffi::c_int),
        (glibc::M_TRIM_THRESHOLD, HEAP_END_BYTES.0),
        (glibc::M_TOP_PAD, HEAP_END_BYTES.1),
    ] {
        glibc::mallopt(parameter, value);
    }
}

/// Frees the small blocks that [`Allocator`] caches for this thread, and the pooled large blocks unless one
/// was reused since the last call. A server calls this periodically.
pub fn free_cached_blocks() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        thread_cache::free_cached();
        pool::free_unused();
    }
}

/// Serialises large releases of memory, so that other threads wait for the allocator for at most one
/// increment.
static TRIM_LOCK: Mutex<()> = Mutex::new(());

/// Returns the process's resident set size in bytes. Returns `None` if it is unavailable, and in a
/// simulation, where it would be nondeterministic.
pub fn resident_bytes() -> Option<u64> {
    if runs_inline() {
        return None;
    }
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = resident.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib << 10)
}

/// Returns all free memory to the operating system. Other allocations block meanwhile.
pub fn trim() {
    trim_incrementally(|| false);
}

/// Calls `free` until it returns `false`, and returns memory to the operating system after each call.
pub fn trim_incrementally(mut free: impl FnMut() -> bool) {
    let _guard = TRIM_LOCK.lock();
    loop {
        let more = free();
        #[cfg(all(target_os = "linux", target_env = "gnu"))]
        {
            thread_cache::free_cached();
            glibc::malloc_trim(0);
        }
        if !more {
            break;
        }
    }
}
