//! Wrappers of glibc's `malloc` family that count the bytes in use. The global allocator gets its blocks
//! through them. They keep their own count because glibc's `mallinfo2` would visit every free block.

#![allow(unsafe_code, reason = "there is no other way to call it")]

use std::ffi::c_int;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// The parameters of `mallopt`, from `malloc.h`.
pub(crate) const M_TRIM_THRESHOLD: c_int = -1;
pub(crate) const M_TOP_PAD: c_int = -2;
pub(crate) const M_MMAP_THRESHOLD: c_int = -3;
pub(crate) const M_ARENA_MAX: c_int = -8;

/// The size and alignment of the heaps of an arena. An arena is one of glibc's independent memory pools,
/// over which it spreads the threads.
const HEAP_BYTES: usize = 64 << 20;

mod ffi {
    use std::ffi::{c_int, c_void};

    unsafe extern "C" {
        pub(super) safe fn getpagesize() -> c_int;
        pub(super) safe fn mallopt(parameter: c_int, value: c_int) -> c_int;
        pub(super) safe fn malloc_trim(pad: usize) -> c_int;
        pub(super) fn malloc(bytes: usize) -> *mut c_void;
        pub(super) safe fn calloc(count: usize, bytes: usize) -> *mut c_void;
        pub(super) fn realloc(block: *mut c_void, bytes: usize) -> *mut c_void;
        pub(super) fn free(block: *mut c_void);
        pub(super) fn malloc_usable_size(block: *mut c_void) -> usize;
    }
}

/// A counter in a cache line of its own.
#[repr(align(64))]
struct Counter(AtomicUsize);

/// The number of bytes in use, spread over several counters. A block's address selects its counter, so
/// threads with different arenas rarely contend for one.
static ALLOCATED: [Counter; 16] = [const { Counter(AtomicUsize::new(0)) }; 16];

fn counter_of(block: *mut u8) -> &'static AtomicUsize {
    &ALLOCATED[block.addr() / HEAP_BYTES % ALLOCATED.len()].0
}

pub(crate) fn allocated_bytes() -> u64 {
    ALLOCATED.iter().map(|counter| counter.0.load(Relaxed) as u64).sum()
}

/// Returns the size of a block, which is at least the requested one.
///
/// # Safety
/// The block must be null or from this module.
pub(crate) unsafe fn usable_bytes(block: *mut u8) -> usize {
    unsafe { ffi::malloc_usable_size(block.cast()) }
}

/// Counts a block that is null or has just been allocated, and returns it.
unsafe fn counted(block: *mut u8) -> *mut u8 {
    counter_of(block).fetch_add(unsafe { usable_bytes(block) }, Relaxed);
    block
}

pub(crate) fn malloc(bytes: usize) -> *mut u8 {
    // SAFETY: the block is new.
    unsafe { counted(ffi::malloc(bytes).cast()) }
}

pub(crate) fn calloc(bytes: usize) -> *mut u8 {
    // SAFETY: the block is new.
    unsafe { counted(ffi::calloc(bytes, 1).cast()) }
}

/// # Safety
/// The block must be from this module, and not be used afterwards unless the result is null.
pub(crate) unsafe fn realloc(block: *mut u8, bytes: usize) -> *mut u8 {
    unsafe {
        counter_of(block).fetch_sub(usable_bytes(block), Relaxed);
        let resized = ffi::realloc(block.cast(), bytes).cast::<u8>();
        counted(if resized.is_null() { block } else { resized });
        resized
    }
}

/// # Safety
/// The block must be from this module, and not be used afterwards.
pub(crate) unsafe fn free(block: *mut u8) {
    unsafe {
        counter_of(block).fetch_sub(usable_bytes(block), Relaxed);
        ffi::free(block.cast());
    }
}

pub(crate) fn set(parameter: c_int, value: usize) {
    ffi::mallopt(parameter, c_int::try_from(value).unwrap_or(c_int::MAX));
}

pub(crate) fn page_bytes() -> usize {
    ffi::getpagesize() as usize
}

pub(crate) fn trim() {
    ffi::malloc_trim(0);
}
