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
    /// The number of blocks that may still be added.
    room: Cell<usize>,
}

/// The free blocks of one thread.
struct FreeLists([FreeList; SIZE_CLASSES]);

/// Empties and closes the cache when its thread exits.
struct Owner;

thread_local! {
    static CACHE: FreeLists = const {
        FreeLists([const { FreeList { first: Cell::new(None), room: Cell::new(0) } }; SIZE_CLASSES])
    };
    static OWNER: Owner = {
        CACHE.with(|cache| cache.set_room(CACHED_BYTES_MAX));
        Owner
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
        list.room.set(list.room.get() + 1);
        Some(block.as_ptr().cast())
    }

    /// Caches a block unless its size class is full. Returns whether it did.
    ///
    /// # Safety
    /// The same as for [`add`].
    #[inline]
    unsafe fn add(&self, start: *mut u8, class: usize) -> bool {
        let list = &self.0[class];
        let block = start.cast::<FreeBlock>();
        let Some(room) = list.room.get().checked_sub(1) else { return false };
        // SAFETY: every block from `malloc` is aligned for a pointer, and large enough for one.
        unsafe { block.write(FreeBlock { next: list.first.replace(NonNull::new(block)) }) };
        list.room.set(room);
        true
    }

    fn set_room(&self, bytes: usize) {
        for (class, list) in self.0.iter().enumerate() {
            list.room.set(bytes / bytes_of(class));
        }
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

impl Drop for Owner {
    fn drop(&mut self) {
        free_cached();
        CACHE.with(|cache| cache.set_room(0));
    }
}

/// Returns a cached block for at most [`BYTES_MAX`] bytes, if there is one.
#[inline]
pub(crate) fn take(bytes: usize) -> Option<*mut u8> {
    CACHE.with(|cache| cache.take(class_for(bytes)))
}

/// Returns a block for at most [`BYTES_MAX`] bytes, or null if memory has run out.
pub(crate) fn allocate(bytes: usize) -> *mut u8 {
    take(bytes).unwrap_or_else(|| glibc::malloc(rounded(bytes)))
}

/// Caches a block of at most [`BYTES_MAX`] bytes unless its size class is full. Returns whether it did.
///
/// # Safety
/// The block must be from `malloc`, have at least [`rounded`] `bytes`, and not be used once it is cached.
#[inline]
pub(crate) unsafe fn add(start: *mut u8, bytes: usize) -> bool {
    // SAFETY: guaranteed by the caller.
    CACHE.with(|cache| unsafe { cache.add(start, class_for(bytes)) })
}

/// Enables this thread's cache by setting its capacity, unless the thread is exiting. The capacity is 0 at
/// first, so that only this call has to check whether the thread is exiting, and `add` does not.
pub(crate) fn open() {
    let _ = OWNER.try_with(|_| ());
}

/// Empties this thread's cache, which accepts no blocks until [`resume`].
pub(crate) fn suspend() {
    open();
    free_cached();
    CACHE.with(|cache| cache.set_room(0));
}

/// Ends a [`suspend`], unless the thread is exiting.
pub(crate) fn resume() {
    let _ = OWNER.try_with(|_| CACHE.with(|cache| cache.set_room(CACHED_BYTES_MAX)));
}

/// Returns the block size of each size class.
pub(crate) fn class_sizes() -> impl Iterator<Item = usize> {
    (0..SIZE_CLASSES).map(bytes_of)
}

/// Frees this thread's cached blocks, each of which prevents its page from being released.
pub(crate) fn free_cached() {
    CACHE.with(FreeLists::clear);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cached_bytes() -> usize {
        let cached = |(class, list): (usize, &FreeList)| {
            (CACHED_BYTES_MAX / bytes_of(class) - list.room.get()) * bytes_of(class)
        };
        CACHE.with(|cache| cache.0.iter().enumerate().map(cached).sum())
    }

    unsafe fn free(start: *mut u8, bytes: usize) {
        open();
        if !unsafe { add(start, bytes) } {
            unsafe { glibc::free(start) };
        }
    }

    #[test]
    fn size_classes_fit_requests_tightly() {
        assert_eq!([1, 24, 25, 1032, 1033].map(rounded), [24, 24, 40, 1032, 1033]);
        assert!((1..=BYTES_MAX).all(|bytes| class_for(bytes) < SIZE_CLASSES && rounded(bytes) >= bytes));
    }

    /// Requests of 25 to 40 bytes share one size class, and those of 41 to 56 bytes share the next.
    #[test]
    fn most_recently_freed_block_is_reused() {
        let blocks = [allocate(30), allocate(40), allocate(41)];
        for (start, bytes) in blocks.into_iter().zip([30, 40, 41]) {
            unsafe { free(start, bytes) };
        }
        let again = [allocate(25), allocate(25), allocate(56)];
        assert_eq!(again, [blocks[1], blocks[0], blocks[2]]);
        for start in again {
            unsafe { glibc::free(start) };
        }
    }

    #[test]
    fn thread_cache_is_bounded_and_can_be_freed() {
        free_cached();
        let blocks: Vec<_> = (0..100).map(|_| allocate(BYTES_MAX)).collect();
        for start in blocks {
            unsafe { free(start, BYTES_MAX) };
        }
        assert_eq!(cached_bytes(), CACHED_BYTES_MAX / BYTES_MAX * BYTES_MAX);
        free_cached();
        assert_eq!(cached_bytes(), 0);
    }
}
