//! Gives freed memory back to the system.
//!
//! glibc's allocator keeps free memory that lies below a block still in use: after a flush had freed 150 MB,
//! none of it went back. While keys of all sizes made room for others, a node of 256 MiB came to take 590. It looks
//! for whole free pages only on request. Meanwhile other allocations wait, for a seventh of a millisecond per MiB. So
//! code that frees much memory does it in parts.
//!
//! By itself glibc comes to allocate blocks of up to 32 MiB among the small ones, once it has seen such blocks
//! freed. Values of a MiB that come and go then leave gaps everywhere: nodes of 256 MiB took 440 to 530, and now
//! take 370. Other C libraries are left alone.

#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod small;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod pool;

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub use std::alloc::System as Allocator;

use parking_lot::Mutex;

#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub use self::pool::Allocator;
use quorate_base::blocking::in_place;

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[allow(unsafe_code, reason = "there is no other way to call it")]
mod glibc {
    use std::ffi::c_int;

    /// The parameters of `mallopt`, from `malloc.h`.
    pub(super) const M_TRIM_THRESHOLD: c_int = -1;
    pub(super) const M_TOP_PAD: c_int = -2;
    pub(super) const M_MMAP_THRESHOLD: c_int = -3;

    unsafe extern "C" {
        /// `mallopt(3)`.
        pub(super) safe fn mallopt(parameter: c_int, value: c_int) -> c_int;
        /// `malloc_trim(3)`.
        pub(super) safe fn malloc_trim(kept_at_the_end: usize) -> c_int;
        pub(super) safe fn malloc(bytes: usize) -> *mut u8;
        pub(super) safe fn calloc(count: usize, bytes: usize) -> *mut u8;
        pub(super) fn realloc(block: *mut u8, bytes: usize) -> *mut u8;
        pub(super) fn free(block: *mut u8);
        pub(super) fn malloc_usable_size(block: *mut u8) -> usize;
    }
}

/// The size in bytes from which a block gets pages of its own, which go back to the system when it is freed.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
const LARGE_BLOCK_BYTES: usize = 128 << 10;
/// The free bytes at the end of a heap that are kept, and those that it grows by. With less, buffers that come and go
/// cost a quarter more processor time for each value of 100 KB.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
const HEAP_END_BYTES: (std::ffi::c_int, std::ffi::c_int) = (8 << 20, 1 << 20);

/// Keeps large blocks apart from the small ones, from now on. A server calls this before it allocates much.
pub fn keep_large_blocks_apart() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    for (parameter, value) in [
        (glibc::M_MMAP_THRESHOLD, LARGE_BLOCK_BYTES as std::ffi::c_int),
        (glibc::M_TRIM_THRESHOLD, HEAP_END_BYTES.0),
        (glibc::M_TOP_PAD, HEAP_END_BYTES.1),
    ] {
        glibc::mallopt(parameter, value);
    }
}

/// Frees the small blocks that [`Allocator`] keeps for this thread, and the large ones unless one was needed since the last call.
/// A server calls this now and then.
pub fn free_spare_blocks() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        small::free_kept();
        pool::free_unused();
    }
}

/// Lets one thread at a time free much memory. So others wait for the allocator no longer than one part
/// takes.
static TURN: Mutex<()> = Mutex::new(());

/// Returns the memory that the process takes from the system, in bytes. Returns `None` if the system does not tell, and
/// in a simulated world, where it is chance.
pub fn resident_bytes() -> Option<u64> {
    if in_place() {
        return None;
    }
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = resident.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib << 10)
}

/// Gives all free memory back to the system. Other allocations wait meanwhile, as described above.
pub fn give_back() {
    give_back_parts(|| false);
}

/// Calls `free` until it returns `false`, and gives memory back to the system after each call.
pub fn give_back_parts(mut free: impl FnMut() -> bool) {
    let _turn = TURN.lock();
    loop {
        let more = free();
        #[cfg(all(target_os = "linux", target_env = "gnu"))]
        {
            small::free_kept();
            glibc::malloc_trim(0);
        }
        if !more {
            break;
        }
    }
}
