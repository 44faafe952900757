//! The global allocator: glibc's `malloc`, with a pool of large blocks and a [`thread_cache`] of small ones.
//!
//! A large block has its own pages, so the kernel maps and zeroes them for every short-lived buffer. That
//! cost a third of the CPU time of a restore. The pool keeps a few freed blocks for later requests of a
//! similar size.

#![allow(unsafe_code, reason = "an allocator cannot be written without")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::ptr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::{LARGE_BLOCK_BYTES, glibc, relocation, resident_limit, thread_cache};

/// The maximum number of pooled blocks, and their maximum total size.
const BLOCKS_MAX: usize = 32;
const BYTES_MAX: usize = 24 << 20;
/// The size in bytes of the largest block that may be pooled.
const BLOCK_BYTES_MAX: usize = 4 << 20;
/// A reused block is shrunk if it exceeds the request by more than 1/N, because it may store a long-lived
/// value.
const SLACK_DIVISOR: usize = 32;
/// The alignment that `malloc` guarantees, in bytes.
const MALLOC_ALIGN: usize = 2 * size_of::<usize>();

/// Quorate's global allocator.
#[derive(Debug)]
pub struct Allocator;

/// An unused block from `malloc`.
#[derive(Clone, Copy)]
struct PooledBlock {
    start: *mut u8,
    bytes: usize,
}

// SAFETY: nothing else refers to a pooled block, and any thread may free it.
unsafe impl Send for PooledBlock {}

/// The pooled blocks, oldest first.
struct BlockPool {
    blocks: [PooledBlock; BLOCKS_MAX],
    count: usize,
    /// The limit on the total size of the pooled blocks.
    bytes_max: usize,
    /// Whether a block was reused since the last call of [`free_unused`].
    recently_used: bool,
}

/// The block pool. It uses the standard library's mutex, because parking_lot's may allocate.
static POOL: Mutex<BlockPool> = Mutex::new(BlockPool::NONE);

fn lock_pool() -> MutexGuard<'static, BlockPool> {
    POOL.lock().unwrap_or_else(PoisonError::into_inner)
}

impl BlockPool {
    const NONE: Self = Self {
        blocks: [PooledBlock { start: ptr::null_mut(), bytes: 0 }; BLOCKS_MAX],
        count: 0,
        bytes_max: BYTES_MAX,
        recently_used: false,
    };

    /// Takes the pooled block whose size is nearest to `bytes`, and the newest one if several are equally
    /// near. All blocks that need no resizing count as exact. Returns `None` if even the nearest block is
    /// over a quarter larger or smaller.
    fn take(&mut self, bytes: usize) -> Option<PooledBlock> {
        let distance = |at: &usize| match self.blocks[*at].bytes {
            has if fits(has, bytes) => 0,
            has => has.abs_diff(bytes),
        };
        let at = (0..self.count).rev().min_by_key(distance).filter(|at| distance(at) <= bytes / 4)?;
        self.recently_used = true;
        Some(self.remove(at))
    }

    /// Adds a block. If the pool is full, evicts and returns the oldest block instead, and the caller
    /// retries. An empty pool accepts any block.
    fn add(&mut self, block: PooledBlock) -> Option<PooledBlock> {
        let bytes: usize = self.blocks[..self.count].iter().map(|block| block.bytes).sum();
        if self.count == BLOCKS_MAX || self.count > 0 && bytes + block.bytes > self.bytes_max {
            return Some(self.remove(0));
        }
        self.blocks[self.count] = block;
        self.count += 1;
        None
    }

    fn remove(&mut self, at: usize) -> PooledBlock {
        let block = self.blocks[at];
        self.blocks.copy_within(at + 1..self.count, at);
        self.count -= 1;
        block
    }
}

/// Returns whether a block of `has` bytes can serve the request without being resized.
fn fits(has: usize, requested: usize) -> bool {
    (requested..=requested + requested / SLACK_DIVISOR).contains(&has)
}

/// Returns whether blocks of this size go through the pool.
fn is_reused(bytes: usize) -> bool {
    (LARGE_BLOCK_BYTES..=BLOCK_BYTES_MAX).contains(&bytes)
}

#[cold]
fn reuse(bytes: usize) -> Option<*mut u8> {
    let block = lock_pool().take(bytes)?;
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

/// Adds a block to the pool.
///
/// # Safety
/// The block must be from `malloc`, and not be used afterwards.
#[cold]
unsafe fn return_to_pool(start: *mut u8) {
    // SAFETY: callers guarantee that this block and the pooled ones are unused `malloc` blocks.
    unsafe {
        let block = PooledBlock { start, bytes: glibc::usable_bytes(start) };
        // The closure releases the lock before a block is freed.
        let add = || lock_pool().add(block);
        while let Some(oldest) = add() {
            glibc::free(oldest.start);
        }
    }
}

/// Limits the total size of the pooled blocks to `bytes`, but to no more than `BYTES_MAX`.
pub(crate) fn limit(bytes: usize) {
    lock_pool().bytes_max = bytes.min(BYTES_MAX);
}

/// Frees all pooled blocks, unless one was reused since the last call.
pub(crate) fn free_unused() {
    let mut pool = lock_pool();
    if std::mem::take(&mut pool.recently_used) {
        return;
    }
    let blocks = pool.blocks;
    let count = std::mem::take(&mut pool.count);
    drop(pool);
    // SAFETY: the pooled blocks are from `malloc`, and nothing else refers to them.
    for block in blocks[..count].iter() {
        unsafe { glibc::free(block.start) };
    }
}

fn is_small(layout: Layout) -> bool {
    layout.size() <= thread_cache::BYTES_MAX && layout.align() <= MALLOC_ALIGN
}

/// The slow path of [`GlobalAlloc::alloc`], with the same safety contract. It is never inlined, so that the
/// fast path need not save registers.
#[inline(never)]
unsafe fn alloc_uncached(layout: Layout) -> *mut u8 {
    if layout.align() > MALLOC_ALIGN {
        return unsafe { System.alloc(layout) };
    }
    let bytes = thread_cache::rounded(layout.size());
    resident_limit::record_request(bytes);
    is_reused(bytes).then(|| reuse(bytes)).flatten().unwrap_or_else(|| glibc::malloc(bytes))
}

/// The slow path of [`GlobalAlloc::dealloc`], with the same safety contract.
#[inline(never)]
unsafe fn dealloc_uncached(start: *mut u8, layout: Layout) {
    unsafe {
        if layout.align() > MALLOC_ALIGN {
            System.dealloc(start, layout);
        } else if is_reused(layout.size()) {
            return_to_pool(start);
        } else {
            // A thread's cache has no capacity until it is opened, so the first free on each thread arrives
            // here.
            thread_cache::open();
            relocation::free(start);
        }
    }
}

// SAFETY: blocks that need more alignment than `malloc` provides are handled entirely by `System`. All others
// are from `malloc`, have at least the requested size as rounded by `thread_cache`, and are either in use or
// pooled, never both.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let cached = is_small(layout).then(|| thread_cache::take(layout.size())).flatten();
        cached.unwrap_or_else(|| unsafe { alloc_uncached(layout) })
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if layout.align() > MALLOC_ALIGN {
            return unsafe { System.alloc_zeroed(layout) };
        }
        let bytes = layout.size();
        resident_limit::record_request(bytes);
        let Some(start) = is_reused(bytes).then(|| reuse(bytes)).flatten() else {
            return glibc::calloc(thread_cache::rounded(bytes));
        };
        unsafe { start.write_bytes(0, bytes) };
        start
    }

    #[inline]
    unsafe fn dealloc(&self, start: *mut u8, layout: Layout) {
        unsafe {
            if !(is_small(layout) && thread_cache::add(start, layout.size())) {
                dealloc_uncached(start, layout);
            }
        }
    }

    #[inline]
    unsafe fn realloc(&self, start: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        unsafe {
            if layout.align() > MALLOC_ALIGN {
                return System.realloc(start, layout, bytes);
            }
            if is_reused(bytes) && fits(glibc::usable_bytes(start), bytes) {
                return start;
            }
            resident_limit::record_request(bytes);
            // Copying is cheaper than mapping new pages or taking glibc's lock.
            let larger = match bytes {
                _ if bytes <= thread_cache::rounded(layout.size()) => None,
                ..=thread_cache::BYTES_MAX => Some(thread_cache::allocate(bytes)),
                _ => is_reused(bytes).then(|| reuse(bytes)).flatten(),
            };
            let Some(larger) = larger.filter(|larger| !larger.is_null()) else {
                return glibc::realloc(start, thread_cache::rounded(bytes));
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

    fn block(bytes: usize) -> PooledBlock {
        PooledBlock { start: ptr::null_mut(), bytes }
    }

    /// A block is far off if its size differs from the request by more than a quarter. One that is only
    /// slightly too large counts as an exact fit.
    #[test]
    fn the_nearest_block_is_taken_unless_it_is_far_off() {
        let mut pool = BlockPool::NONE;
        assert!([1000, 1990, 2040, 4000].into_iter().all(|bytes| pool.add(block(bytes)).is_none()));
        let taken = [2000, 2000, 2000, 3500].map(|bytes| pool.take(bytes).map(|block| block.bytes));
        assert_eq!(taken, [Some(2040), Some(1990), None, Some(4000)]);
    }

    #[test]
    fn full_pool_evicts_the_oldest_block() {
        for (bytes, capacity) in
            [(LARGE_BLOCK_BYTES, BLOCKS_MAX), (BLOCK_BYTES_MAX, BYTES_MAX / BLOCK_BYTES_MAX)]
        {
            let mut pool = BlockPool::NONE;

            // The sizes differ, so that the oldest block can be recognized. A full pool returns that block
            // instead of adding the new one, and the retry succeeds.
            assert!((0..capacity).all(|older| pool.add(block(bytes - older)).is_none()));
            assert_eq!(pool.add(block(bytes)).map(|oldest| oldest.bytes), Some(bytes));
            assert!(pool.add(block(bytes)).is_none());
        }
    }

    /// Returns whether the first bytes of a block all have this value.
    unsafe fn is_all(start: *mut u8, bytes: usize, value: u8) -> bool {
        unsafe { std::slice::from_raw_parts(start, bytes) == vec![value; bytes] }
    }

    fn sizes() -> impl Strategy<Value = usize> {
        prop_oneof![1..100_usize, 1..2 * thread_cache::BYTES_MAX, 1..3 * LARGE_BLOCK_BYTES]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn blocks_keep_their_bytes_and_never_overlap(
            steps in prop::collection::vec((0..4_usize, sizes(), 0..8_u32), 1..100),
        ) {
            let mut blocks: [Option<(*mut u8, Layout)>; 4] = [None; 4];

            // `choice` selects the alignment of a new block, and whether an existing one is resized or
            // freed. Each block is filled with its position plus one, so that an overlap shows.
            for (at, bytes, choice) in steps {
                let layout = Layout::from_size_align(bytes, 1 << choice).unwrap();
                blocks[at] = unsafe {
                    match blocks[at] {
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
                if let Some((start, layout)) = blocks[at] {
                    let needed = if layout.align() > MALLOC_ALIGN { bytes } else { thread_cache::rounded(bytes) };
                    let usable = unsafe { glibc::usable_bytes(start) };
                    prop_assert!(usable >= needed);
                    unsafe { start.write_bytes(at as u8 + 1, bytes) };
                }
            }
            for (start, layout) in blocks.into_iter().flatten() { unsafe { Allocator.dealloc(start, layout) }; }
        }
    }
}
