//! Keeps the small blocks that a thread frees, for its next requests.
//!
//! glibc does that for seven blocks of a size. But a node serves its clients in waves: it allocates for dozens of requests, and
//! then frees all that at once. So most blocks took glibc's slow way, which was a sixth of a leader's processor time.

#![allow(unsafe_code, reason = "an allocator cannot be written without")]

use std::cell::Cell;
use std::ptr::NonNull;

use crate::glibc;

/// Blocks come in the sizes that glibc has anyway: 24 bytes, 40, 56 and so on. So rounding up costs no memory.
const BYTES_MIN: usize = 24;
const STEP_BYTES: usize = 16;
const SIZES: usize = 64;
/// The largest small block.
pub(crate) const BYTES_MAX: usize = bytes_of(SIZES - 1);
/// Most bytes that a thread keeps in blocks of one size.
const KEPT_BYTES_MAX: usize = 32 << 10;

/// A block from `malloc` that nobody uses. It begins with the address of the next one.
struct FreeBlock {
    next: Option<NonNull<Self>>,
}

/// The free blocks of one size, the newest first.
struct FreeList {
    first: Cell<Option<NonNull<FreeBlock>>>,
    bytes: Cell<usize>,
}

/// The free blocks of one thread.
struct FreeLists([FreeList; SIZES]);

thread_local! {
    static KEPT: FreeLists = const {
        FreeLists([const { FreeList { first: Cell::new(None), bytes: Cell::new(0) } }; SIZES])
    };
}

/// Returns the number of the smallest size that holds `bytes`.
const fn size_for(bytes: usize) -> usize {
    bytes.saturating_sub(BYTES_MIN).div_ceil(STEP_BYTES)
}

const fn bytes_of(size: usize) -> usize {
    BYTES_MIN + size * STEP_BYTES
}

/// Returns the bytes to ask `malloc` for. A small block must have them all, since it may be used again for any request of its size.
pub(crate) const fn rounded(bytes: usize) -> usize {
    if bytes <= BYTES_MAX { bytes_of(size_for(bytes)) } else { bytes }
}

impl FreeLists {
    #[inline]
    fn take(&self, size: usize) -> Option<*mut u8> {
        let list = &self.0[size];
        let block = list.first.get()?;
        // SAFETY: `add` wrote the block's beginning, and nothing else refers to it.
        list.first.set(unsafe { block.read() }.next);
        list.bytes.set(list.bytes.get() - bytes_of(size));
        Some(block.as_ptr().cast())
    }

    /// Adds a block, if there is room. Returns whether it did.
    ///
    /// # Safety
    /// The same as for [`free`].
    #[inline]
    unsafe fn add(&self, start: *mut u8, size: usize) -> bool {
        let (list, block) = (&self.0[size], start.cast::<FreeBlock>());
        let bytes = list.bytes.get() + bytes_of(size);
        if bytes > KEPT_BYTES_MAX {
            return false;
        }
        // SAFETY: every block from `malloc` is aligned for an address, and the smallest has room for one.
        unsafe { block.write(FreeBlock { next: list.first.replace(NonNull::new(block)) }) };
        list.bytes.set(bytes);
        true
    }

    fn clear(&self) {
        for size in 0..SIZES {
            while let Some(start) = self.take(size) {
                // SAFETY: it is from `malloc`, and nothing else refers to it.
                unsafe { glibc::free(start) };
            }
        }
    }
}

impl Drop for FreeLists {
    fn drop(&mut self) {
        self.clear();
    }
}

/// Returns a block for at most [`BYTES_MAX`] bytes, or null if memory has run out.
#[inline]
pub(crate) fn allocate(bytes: usize) -> *mut u8 {
    let size = size_for(bytes);
    KEPT.try_with(|kept| kept.take(size)).ok().flatten().unwrap_or_else(|| glibc::malloc(bytes_of(size)))
}

/// Keeps or frees a block of at most [`BYTES_MAX`] bytes. A thread that is ending keeps nothing.
///
/// # Safety
/// It must be from `malloc`, have at least [`rounded`] `bytes`, and nobody may use it any more.
#[inline]
pub(crate) unsafe fn free(start: *mut u8, bytes: usize) {
    // SAFETY: the caller promises it.
    unsafe {
        if KEPT.try_with(|kept| kept.add(start, size_for(bytes))) != Ok(true) {
            glibc::free(start);
        }
    }
}

/// Frees all that this thread keeps. Each of these blocks keeps its page from going back to the system.
pub(crate) fn free_kept() {
    let _ = KEPT.try_with(FreeLists::clear);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept_bytes() -> usize {
        KEPT.with(|kept| kept.0.iter().map(|list| list.bytes.get()).sum())
    }

    #[test]
    fn a_size_holds_what_was_asked_for_and_little_more() {
        assert_eq!([1, 24, 25, 1032, 1033].map(rounded), [24, 24, 40, 1032, 1033]);
        assert!((1..=BYTES_MAX).all(|bytes| size_for(bytes) < SIZES && rounded(bytes) >= bytes));
    }

    #[test]
    fn the_newest_block_of_a_size_is_used_again() {
        let blocks = [allocate(30), allocate(40), allocate(41)];
        blocks.into_iter().zip([30, 40, 41]).for_each(|(start, bytes)| unsafe { free(start, bytes) });
        let again = [allocate(25), allocate(25), allocate(56)];
        assert_eq!(again, [blocks[1], blocks[0], blocks[2]]);
        again.into_iter().for_each(|start| unsafe { glibc::free(start) });
    }

    #[test]
    fn a_thread_keeps_a_bounded_amount_until_it_is_asked_to_free_it() {
        free_kept();
        let blocks: Vec<_> = (0..100).map(|_| allocate(BYTES_MAX)).collect();
        blocks.into_iter().for_each(|start| unsafe { free(start, BYTES_MAX) });
        assert_eq!(kept_bytes(), KEPT_BYTES_MAX / BYTES_MAX * BYTES_MAX);
        free_kept();
        assert_eq!(kept_bytes(), 0);
    }
}
