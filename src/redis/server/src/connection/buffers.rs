//! The memory of connection buffers. Idle connections return their buffers to a per-thread pool, and take
//! from it when input arrives, because allocations above a kilobyte are slow. Oversized buffers shrink.

use std::array::from_fn;
use std::cell::RefCell;
use std::mem::{swap, take};

use bytes::BytesMut;
use quorate_runtime::client_memory::MemoryCharge;

use crate::limits::{RESP_NEW_BUFFER_BYTES, RESP_POOLED_BUFFER_BYTES_MAX, RESP_POOLED_BUFFERS_MAX};

/// A buffer is copied into a smaller allocation when its data has fallen to its peak size divided by this
/// number.
const SHRINK_DIVISOR: usize = 4;

thread_local! {
    /// The number of pooled buffers, and an array that has them at its front. The other elements are empty
    /// placeholders.
    static POOL: RefCell<(usize, [BytesMut; RESP_POOLED_BUFFERS_MAX])> = RefCell::new((0, from_fn(|_| BytesMut::new())));
}

/// Gives `buffer` an allocation if it has no capacity, from the pool if possible.
#[inline(always)]
pub(super) fn acquire(buffer: &mut BytesMut) {
    if buffer.capacity() == 0 {
        // If the pool is empty, the index wraps around and finds no element.
        POOL.with_borrow_mut(|(count, pool)| match pool.get_mut(count.wrapping_sub(1)) {
            Some(last) => {
                *count -= 1;
                // An exhausted buffer has no capacity either, but still refers to its allocation.
                *buffer = take(last);
            }
            None => *buffer = BytesMut::with_capacity(RESP_NEW_BUFFER_BYTES),
        });
    }
}

/// Releases an empty buffer: returns it to the pool, or frees it if it is large or the pool is full, and
/// resets its memory `charge`, which is its peak size. A buffer that still has data is only shrunk.
#[inline(always)]
pub(super) fn release(buffer: &mut BytesMut, charge: &mut MemoryCharge) {
    if !buffer.is_empty() {
        return shrink(buffer, charge, RESP_POOLED_BUFFER_BYTES_MAX);
    }
    // `capacity` excludes the bytes that were consumed, although the buffer keeps them allocated and reuses
    // them when it runs out. The peak size in `charge` includes them.
    let fits = buffer.capacity() > 0 && buffer.capacity().max(charge.bytes()) <= RESP_POOLED_BUFFER_BYTES_MAX;
    POOL.with_borrow_mut(|(count, pool)| match pool.get_mut(*count).filter(|_| fits) {
        Some(free) => {
            *count += 1;
            swap(buffer, free);
        }
        None => *buffer = BytesMut::new(),
    });
    charge.set(0);
}

/// Reallocates a buffer that grew beyond `retained_bytes_max` and is now mostly consumed. Otherwise one
/// remaining byte would keep the whole allocation alive. `charge` is the peak size of the buffer.
pub(super) fn shrink(buffer: &mut BytesMut, charge: &mut MemoryCharge, retained_bytes_max: usize) {
    if charge.bytes() > retained_bytes_max && buffer.len() <= charge.bytes() / SHRINK_DIVISOR {
        *buffer = BytesMut::from(&buffer[..]);
        charge.set(buffer.len());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_runtime::client_memory::ClientMemory;

    use super::*;

    /// Releases a buffer of `bytes` that is consumed but for one, and returns it with the next one from the
    /// pool.
    fn recycled(bytes: usize) -> (BytesMut, BytesMut) {
        let mut charge = Arc::<ClientMemory>::default().open_account().buffer();
        let mut buffer = BytesMut::from(&vec![b'x'; bytes][..]);
        charge.set(bytes);
        let consumed = buffer.split_to(bytes - 1);
        buffer.clear();
        release(&mut buffer, &mut charge);
        assert_eq!((buffer.capacity(), charge.bytes()), (0, 0));
        acquire(&mut buffer);
        (consumed, buffer)
    }

    #[test]
    fn only_unshared_buffers_are_reused_at_full_capacity() {
        let (argument, mut buffer) = recycled(3000);
        assert!(!buffer.try_reclaim(3000), "an argument still references the allocation");
        drop(argument);
        assert!(buffer.try_reclaim(3000) && buffer.is_empty());
    }

    #[test]
    fn large_buffers_are_not_pooled() {
        assert_eq!(recycled(2 * RESP_POOLED_BUFFER_BYTES_MAX).1.capacity(), RESP_NEW_BUFFER_BYTES);
    }
}
