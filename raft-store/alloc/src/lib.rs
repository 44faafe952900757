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
mod glibc;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod pool;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod relocation;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod resident_limit;
mod search_path;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod thread_cache;

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub use std::alloc::System as Allocator;

use parking_lot::Mutex;
use quorate_primitives::blocking::runs_inline;

#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub use self::pool::Allocator;
pub use self::search_path::clear_search_path;

/// The mmap threshold in bytes. Blocks of this size get their own pages, which are released when they are
/// freed.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
const LARGE_BLOCK_BYTES: usize = 128 << 10;
/// The trim threshold: the most free bytes that are retained at the end of a heap. With less, buffer churn
/// costs 25% more CPU time per 100 KB value.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
const HEAP_END_BYTES_MAX: usize = 8 << 20;
/// The amount by which a heap grows.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
const HEAP_STEP_BYTES: usize = 1 << 20;

/// Tunes the allocator. A server calls this before it starts other threads.
///
/// - `cache_bytes` limits the freed memory that the pool of large blocks and the end of each heap retain.
/// - `heaps_max` limits the number of glibc's arenas. Memory that is freed in one arena is useless to the
///   threads of the others. So with many arenas, a map that loader threads have built would take up to
///   twice its size while requests replace its entries.
/// - Above `resident_bytes_max` of anonymous memory, allocations first return the free pages to the
///   operating system. They never fail because of that limit.
#[cfg_attr(not(all(target_os = "linux", target_env = "gnu")), expect(unused_variables))]
pub fn configure_malloc(cache_bytes: usize, heaps_max: usize, resident_bytes_max: usize) {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        pool::limit(cache_bytes);
        resident_limit::set(resident_bytes_max);
        glibc::set(glibc::M_MMAP_THRESHOLD, LARGE_BLOCK_BYTES);
        glibc::set(glibc::M_TRIM_THRESHOLD, cache_bytes.clamp(2 * HEAP_STEP_BYTES, HEAP_END_BYTES_MAX));
        glibc::set(glibc::M_TOP_PAD, HEAP_STEP_BYTES);
        glibc::set(glibc::M_ARENA_MAX, heaps_max);
    }
}

/// Returns the bytes that [`Allocator`] has handed out or caches. Unlike the resident size, they decrease
/// as soon as memory is freed. Returns 0 if the process uses another allocator, and in a simulation
/// (`runs_inline`), where the number would be nondeterministic.
pub fn allocated_bytes() -> u64 {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    if !runs_inline() {
        return glibc::allocated_bytes();
    }
    0
}

/// Returns the bytes that are lost to fragmentation (the *gaps*): resident memory that is not allocated,
/// but that the last trim could not release, because it shares pages with allocated blocks.
///
/// The call costs one atomic load, and returns 0 before [`configure_malloc`]. Allocations keep the value up
/// to date, and [`measure_gaps`] does so while the process allocates nothing.
pub fn gap_bytes() -> u64 {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    if !runs_inline() {
        return resident_limit::gap_bytes() as u64;
    }
    0
}

/// Updates [`gap_bytes`]. A server calls this periodically.
pub fn measure_gaps() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    resident_limit::measure_gaps();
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
    status_bytes("VmRSS:")
}

/// Like [`resident_bytes`], but without the pages of files, such as the program's code.
pub fn anonymous_bytes() -> Option<u64> {
    status_bytes("RssAnon:")
}

fn status_bytes(field: &str) -> Option<u64> {
    if runs_inline() {
        return None;
    }
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let size = status.lines().find_map(|line| line.strip_prefix(field))?;
    let kib: u64 = size.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib << 10)
}

/// Runs `copy`, which replaces neighbouring blocks with copies. The copies fill gaps or lie next to each
/// other, and the old blocks become one free range.
pub fn relocate<T>(copy: impl FnOnce() -> T) -> T {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    let _relocation = relocation::Relocation::begin();
    copy()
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
            resident_limit::trim();
        }
        if !more {
            break;
        }
    }
}
