//! A thread-local cache of small freed blocks.
//!
//! glibc's own cache (tcache) has only seven blocks per size. A node allocates for dozens of requests and
//! then frees them all at once, so most blocks took glibc's slow path, which cost a sixth of a leader's CPU
//! time.

#![allow(unsafe_code, reason = "an allocator cannot be written without")]

use std::cell::Cell;
use std::ptr::NonNull;

use crate::glibc;

/// The size classes match glibc's (24, 40, 56 bytes and so on), so rounding up costs no memory.
const BYTES_MIN: usize = 24;
const STEP_BYTES: usize = 16;
const SIZE_CLASSES: usize = 64;
pub(crate) const BYTES_MAX: usize = bytes_of(SIZE_CLASSES - 1);
/// The maximum bytes that a thread caches per size class.
const CACHED_BYTES_MAX: usize = 32 << 10;

/// An unused block from `malloc`. It begins with a pointer to the next one.
struct FreeBlock {
    next: Option<NonNull<Self>>,
}

/// The free blocks of one size, the newest first.
struct FreeList {
    first: Cell<Option<NonNull<FreeBlock>>>,
    bytes: Cell<usize>,
}

/// The free blocks of one thread.
struct FreeLists([FreeList; SIZE_CLASSES]);

thread_local! {
    static CACHE: FreeLists = const {
        FreeLists([const { FreeList { first: Cell::new(None), bytes: Cell::new(0) } }; SIZE_CLASSES])
    };
}

const fn class_for(bytes: usize) -> usize {
    bytes.saturating_sub(BYTES_MIN).div_ceil(STEP_BYTES)
}

const fn bytes_of(class: usize) -> usize {
    BYTES_MIN + class * STEP_BYTES
}

/// Returns the size to request from `malloc`. A small block needs the full size of its class, since it may be
/// reused for any request in that class.
pub(crate) const fn rounded(bytes: usize) -> usize {
    if bytes <= BYTES_MAX { bytes_of(class_for(bytes)) } else { bytes }
}

impl FreeLists {
    #[inline]
    fn take(&self, class: usize) -> Option<*mut u8> {
        let list = &self.0[class];
        let block = list.first.get()?;
        // SAFETY: `add` wrote the block's beginning, and nothing else refers to it.
        list.first.set(unsafe { block.read() }.next);
        list.bytes.set(list.bytes.get() - bytes_of(class));
        Some(block.as_ptr().cast())
    }

    /// Caches a block unless its size class is full. Returns whether it did.
    ///
    /// # Safety
    /// The same as for [`free`].
    #[inline]
    unsafe fn add(&self, start: *mut u8, class: usize) -> bool {
        let (list, block) = (&self.0[class], start.cast::<FreeBlock>());
        let bytes = list.bytes.get() + bytes_of(class);
        if bytes > CACHED_BYTES_MAX {
            return false;
        }
        // SAFETY: every block from `malloc` is aligned for a pointer, and large enough for one.
        unsafe { block.write(FreeBlock { next: list.first.replace(NonNull::new(block)) }) };
        list.bytes.set(bytes);
        true
    }

    fn clear(&self) {
        for class in 0..SIZE_CLASSES {
            while let Some(start) = self.take(class) {
                // SAFETY: the cached block is from `malloc`, and nothing else refers to it.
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
    let class = class_for(bytes);
    CACHE.try_with(|cache| cache.take(class)).ok().flatten().unwrap_or_else(|| glibc::malloc(bytes_of(class)))
}

/// Caches or frees a block of at most [`BYTES_MAX`] bytes. An exiting thread caches nothing.
///
/// # Safety
/// The block must be from `malloc`, have at least [`rounded`] `bytes`, and not be used afterwards.
#[inline]
pub(crate) unsafe fn free(start: *mut u8, bytes: usize) {
    // SAFETY: guaranteed by the caller.
    unsafe {
        if CACHE.try_with(|cache| cache.add(start, class_for(bytes))) != Ok(true) {
            glibc::free(start);
        }
    }
}

/// Frees this thread's cached blocks, each of which prevents its page from being released.
pub(crate) fn free_cached() {
    let _ = CACHE.try_with(FreeLists::clear);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cached_bytes() -> usize {
        CACHE.with(|cache| cache.0.iter().map(|list| list.bytes.get()).sum())
    }

    #[test]
    fn size_classes_fit_requests_tightly() {
        assert_eq!([1, 24, 25, 1032, 1033].map(rounded), [24, 24, 40, 1032, 1033]);
        assert!((1..=BYTES_MAX).all(|bytes| class_for(bytes) < SIZE_CLASSES && rounded(bytes) >= bytes));
    }

    #[test]
    fn most_recently_freed_block_is_reused() {
        let blocks = [allocate(30), allocate(40), allocate(41)];
        blocks.into_iter().zip([30, 40, 41]).for_each(|(start, bytes)| unsafe { free(start, bytes) });
        let again = [allocate(25), allocate(25), allocate(56)];
        assert_eq!(again, [blocks[1], blocks[0], blocks[2]]);
        again.into_iter().for_each(|start| unsafe { glibc::free(start) });
    }

    #[test]
    fn thread_cache_is_bounded_and_can_be_freed() {
        free_cached();
        let blocks: Vec<_> = (0..100).map(|_| allocate(BYTES_MAX)).collect();
        blocks.into_iter().for_each(|start| unsafe { free(start, BYTES_MAX) });
        assert_eq!(cached_bytes(), CACHED_BYTES_MAX / BYTES_MAX * BYTES_MAX);
        free_cached();
        assert_eq!(cached_bytes(), 0);
    }
}
