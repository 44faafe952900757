//! Keeps the copy of a block from taking the place of a block that was copied just before.
//!
//! Freed blocks are normally reused first, so copying many would only shift the gaps between them. During a
//! *relocation*, a thread holds the blocks that it frees, and bypasses both caches of small blocks: ours and
//! glibc's (tcache). glibc then chooses the gap that fits best, or divides a large one.

#![allow(unsafe_code, reason = "an allocator cannot be written without")]

use std::cell::Cell;
use std::ptr;

use crate::{glibc, thread_cache};

/// The blocks of each size that glibc's tcache holds by default.
const TCACHE_BLOCKS: usize = 7;

thread_local! {
    /// During a relocation, the list of the blocks that were freed.
    static HELD: Cell<Option<HeldBlocks>> = const { Cell::new(None) };
}

/// Unused blocks from `malloc`, each of which begins with a pointer to the next.
#[derive(Clone, Copy)]
struct HeldBlocks(*mut u8);

impl HeldBlocks {
    const NONE: Self = Self(ptr::null_mut());

    /// # Safety
    /// The block must be from `malloc`, and not be used afterwards.
    unsafe fn with(self, block: *mut u8) -> Self {
        // SAFETY: every block from `malloc` is aligned for a pointer, and large enough for one.
        unsafe { block.cast::<Self>().write(self) };
        Self(block)
    }

    /// # Safety
    /// No copy of this list may be used afterwards.
    unsafe fn free(mut self) {
        while !self.0.is_null() {
            let block = self.0;
            // SAFETY: `with` wrote the block's beginning, and nothing else refers to the block.
            unsafe {
                self = block.cast::<Self>().read();
                glibc::free(block);
            }
        }
    }
}

/// A relocation on this thread, which ends when this is dropped.
pub(crate) struct Relocation {
    /// The blocks that were in glibc's tcache. They fill it again at the end, so that the held blocks pass it
    /// and merge with their neighbours.
    cached: HeldBlocks,
}

impl Relocation {
    /// Returns `None` if the thread is in a relocation already.
    pub(crate) fn begin() -> Option<Self> {
        if HELD.get().is_some() {
            return None;
        }
        thread_cache::suspend();

        let mut cached = HeldBlocks::NONE;
        for bytes in thread_cache::class_sizes() {
            for block in (0..TCACHE_BLOCKS).map(|_| glibc::malloc(bytes)).filter(|block| !block.is_null()) {
                // SAFETY: the block is new.
                cached = unsafe { cached.with(block) };
            }
        }

        // glibc merges its smallest free blocks (fastbins) with their neighbours only for a large request.
        // SAFETY: the block is new, or null.
        unsafe { glibc::free(glibc::malloc(2 * thread_cache::BYTES_MAX)) };

        HELD.set(Some(HeldBlocks::NONE));
        Some(Self { cached })
    }
}

impl Drop for Relocation {
    fn drop(&mut self) {
        // SAFETY: these are the only copies of both lists.
        unsafe {
            self.cached.free();
            HELD.take().unwrap_or(HeldBlocks::NONE).free();
        }
        thread_cache::resume();
    }
}

/// Frees a block, or holds it until this thread's relocation ends.
///
/// # Safety
/// The block must be from `malloc`, and not be used afterwards.
#[inline]
pub(crate) unsafe fn free(block: *mut u8) {
    // SAFETY: guaranteed by the caller.
    unsafe {
        match HELD.get() {
            Some(held) => HELD.set(Some(held.with(block))),
            None => glibc::free(block),
        }
    }
}
