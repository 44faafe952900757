//! An allocator that uses large blocks again, and [`small`] ones. Everything else is glibc's.
//!
//! A large block has pages of its own, so the system maps and clears them for each buffer that comes and goes. That took a
//! third of the processor time of a restore. Here a few freed blocks wait for the next request of about their size.

#![allow(unsafe_code, reason = "an allocator cannot be written without")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::ptr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::{LARGE_BLOCK_BYTES, glibc, small};

/// Most blocks that wait, and most bytes in all of them.
const BLOCKS_MAX: usize = 32;
const BYTES_MAX: usize = 24 << 20;
/// A larger block goes back at once.
const BLOCK_BYTES_MAX: usize = 4 << 20;
/// A block is made smaller if it exceeds the request by more than one part in this many. It may hold a value for long.
const SLACK_PARTS: usize = 32;
/// The alignment that `malloc` gives every block.
const MALLOC_ALIGN: usize = 2 * size_of::<usize>();

/// The allocator of the program.
#[derive(Debug)]
pub struct Allocator;

/// A block from `malloc` that nobody uses.
#[derive(Clone, Copy)]
struct SpareBlock {
    start: *mut u8,
    bytes: usize,
}

// SAFETY: nothing else refers to a spare block, and any thread may free it.
unsafe impl Send for SpareBlock {}

/// The spare blocks, the oldest first.
struct SpareBlocks {
    blocks: [SpareBlock; BLOCKS_MAX],
    count: usize,
    /// Whether one was taken since [`free_unused`] last looked.
    are_used: bool,
}

/// This is the standard library's lock, because parking_lot's may allocate.
static SPARE: Mutex<SpareBlocks> = Mutex::new(SpareBlocks::NONE);

fn spare() -> MutexGuard<'static, SpareBlocks> {
    SPARE.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SpareBlocks {
    const NONE: Self = Self {
        blocks: [SpareBlock { start: ptr::null_mut(), bytes: 0 }; BLOCKS_MAX],
        count: 0,
        are_used: false,
    };

    /// Takes the newest of the blocks that are nearest to this size, unless it is over a quarter larger or smaller.
    fn take(&mut self, bytes: usize) -> Option<SpareBlock> {
        let distance = |at: &usize| match self.blocks[*at].bytes {
            has if fits(has, bytes) => 0,
            has => has.abs_diff(bytes),
        };
        let at = (0..self.count).rev().min_by_key(distance).filter(|at| distance(at) <= bytes / 4)?;
        self.are_used = true;
        Some(self.remove(at))
    }

    /// Adds a block. If there is no room for it, returns the oldest one instead, and the caller tries again.
    fn add(&mut self, block: SpareBlock) -> Option<SpareBlock> {
        let bytes: usize = self.blocks[..self.count].iter().map(|block| block.bytes).sum();
        if self.count == BLOCKS_MAX || bytes + block.bytes > BYTES_MAX {
            return Some(self.remove(0));
        }
        self.blocks[self.count] = block;
        self.count += 1;
        None
    }

    fn remove(&mut self, at: usize) -> SpareBlock {
        let block = self.blocks[at];
        self.blocks.copy_within(at + 1..self.count, at);
        self.count -= 1;
        block
    }
}

fn fits(has: usize, wanted: usize) -> bool {
    (wanted..=wanted + wanted / SLACK_PARTS).contains(&has)
}

/// Returns whether blocks of this size are used again.
fn is_reused(bytes: usize) -> bool {
    (LARGE_BLOCK_BYTES..=BLOCK_BYTES_MAX).contains(&bytes)
}

/// Returns a spare block with room for `bytes`, if there is one.
#[cold]
fn reuse(bytes: usize) -> Option<*mut u8> {
    let block = spare().take(bytes)?;
    if fits(block.bytes, bytes) {
        return Some(block.start);
    }
    // SAFETY: the block is from `malloc`, and it is ours alone. It stays so if `realloc` fails.
    unsafe {
        let resized = glibc::realloc(block.start, bytes);
        if resized.is_null() {
            glibc::free(block.start);
        }
        (!resized.is_null()).then_some(resized)
    }
}

/// Makes a block a spare one.
///
/// # Safety
/// It must be from `malloc`, and nobody may use it any more.
#[cold]
unsafe fn keep(start: *mut u8) {
    // SAFETY: the caller promises it for this block, and the spare ones came the same way.
    unsafe {
        let block = SpareBlock { start, bytes: glibc::malloc_usable_size(start) };
        // The closure gives the lock back before a block is freed.
        let add = || spare().add(block);
        while let Some(oldest) = add() {
            glibc::free(oldest.start);
        }
    }
}

/// Frees all spare blocks, unless one was taken since the last call.
pub(crate) fn free_unused() {
    let mut spare = spare();
    if std::mem::take(&mut spare.are_used) {
        return;
    }
    let SpareBlocks { blocks, count, .. } = std::mem::replace(&mut *spare, SpareBlocks::NONE);
    drop(spare);
    // SAFETY: they are from `malloc`, and nothing else refers to them.
    blocks[..count].iter().for_each(|block| unsafe { glibc::free(block.start) });
}

// SAFETY: blocks that need more alignment than `malloc` gives are `System`'s from beginning to end. All others are from
// `malloc`, have at least the size asked for as `small` rounds it, and are either in use or spare, never both.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.align() > MALLOC_ALIGN {
            return unsafe { System.alloc(layout) };
        }
        let bytes = layout.size();
        if bytes <= small::BYTES_MAX {
            return small::allocate(bytes);
        }
        is_reused(bytes).then(|| reuse(bytes)).flatten().unwrap_or_else(|| glibc::malloc(bytes))
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if layout.align() > MALLOC_ALIGN {
            return unsafe { System.alloc_zeroed(layout) };
        }
        let bytes = layout.size();
        let Some(start) = is_reused(bytes).then(|| reuse(bytes)).flatten() else {
            return glibc::calloc(small::rounded(bytes), 1);
        };
        unsafe { start.write_bytes(0, bytes) };
        start
    }

    #[inline]
    unsafe fn dealloc(&self, start: *mut u8, layout: Layout) {
        unsafe {
            if layout.align() > MALLOC_ALIGN {
                System.dealloc(start, layout);
            } else if layout.size() <= small::BYTES_MAX {
                small::free(start, layout.size());
            } else if is_reused(layout.size()) {
                keep(start);
            } else {
                glibc::free(start);
            }
        }
    }

    #[inline]
    unsafe fn realloc(&self, start: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        unsafe {
            if layout.align() > MALLOC_ALIGN {
                return System.realloc(start, layout, bytes);
            }
            if is_reused(bytes) && fits(glibc::malloc_usable_size(start), bytes) {
                return start;
            }
            // To copy is cheaper than to get new pages, or to take glibc's lock.
            let larger = match bytes {
                _ if bytes <= small::rounded(layout.size()) => None,
                ..=small::BYTES_MAX => Some(small::allocate(bytes)),
                _ => is_reused(bytes).then(|| reuse(bytes)).flatten(),
            };
            let Some(larger) = larger.filter(|larger| !larger.is_null()) else {
                return glibc::realloc(start, small::rounded(bytes));
            };
            larger.copy_from_nonoverlapping(start, layout.size());
            self.dealloc(start, layout);
            larger
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn block(bytes: usize) -> SpareBlock {
        SpareBlock { start: ptr::null_mut(), bytes }
    }

    #[test]
    fn the_nearest_block_is_taken_unless_it_is_far_off() {
        let mut spare = SpareBlocks::NONE;
        assert!([1000, 1990, 2040, 4000].into_iter().all(|bytes| spare.add(block(bytes)).is_none()));
        let taken = [2000, 2000, 2000, 3500].map(|bytes| spare.take(bytes).map(|block| block.bytes));
        assert_eq!(taken, [Some(2040), Some(1990), None, Some(4000)]);
    }

    #[test]
    fn the_oldest_block_makes_room() {
        for (bytes, room) in [(LARGE_BLOCK_BYTES, BLOCKS_MAX), (BLOCK_BYTES_MAX, BYTES_MAX / BLOCK_BYTES_MAX)]
        {
            let mut spare = SpareBlocks::NONE;
            assert!((0..room).all(|older| spare.add(block(bytes - older)).is_none()));
            assert_eq!(spare.add(block(bytes)).map(|oldest| oldest.bytes), Some(bytes));
            assert!(spare.add(block(bytes)).is_none());
        }
    }

    /// Returns whether the first bytes of a block all have this value.
    unsafe fn is_all(start: *mut u8, bytes: usize, value: u8) -> bool {
        unsafe { std::slice::from_raw_parts(start, bytes) == vec![value; bytes] }
    }

    fn sizes() -> impl Strategy<Value = usize> {
        prop_oneof![1..100_usize, 1..2 * small::BYTES_MAX, 1..3 * LARGE_BLOCK_BYTES]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn blocks_keep_their_bytes_and_never_overlap(
            steps in prop::collection::vec((0..4_usize, sizes(), 0..8_u32), 1..100),
        ) {
            let mut held: [Option<(*mut u8, Layout)>; 4] = [None; 4];
            for (at, bytes, choice) in steps {
                let layout = Layout::from_size_align(bytes, 1 << choice).unwrap();
                held[at] = unsafe {
                    match held[at] {
                        None => {
                            let start = Allocator.alloc_zeroed(layout);
                            prop_assert!(is_all(start, bytes, 0) && start.addr().is_multiple_of(layout.align()));
                            Some((start, layout))
                        }
                        Some((start, old)) if choice % 2 == 0 => {
                            let start = Allocator.realloc(start, old, bytes);
                            prop_assert!(is_all(start, bytes.min(old.size()), at as u8 + 1));
                            Some((start, Layout::from_size_align(bytes, old.align()).unwrap()))
                        }
                        Some((start, old)) => {
                            prop_assert!(is_all(start, old.size(), at as u8 + 1));
                            Allocator.dealloc(start, old);
                            None
                        }
                    }
                };
                if let Some((start, layout)) = held[at] {
                    let needed = if layout.align() > MALLOC_ALIGN { bytes } else { small::rounded(bytes) };
                    let usable = unsafe { glibc::malloc_usable_size(start) };
                    prop_assert!(usable >= needed);
                    unsafe { start.write_bytes(at as u8 + 1, bytes) };
                }
            }
            held.into_iter().flatten().for_each(|(start, layout)| unsafe { Allocator.dealloc(start, layout) });
        }
    }
}
