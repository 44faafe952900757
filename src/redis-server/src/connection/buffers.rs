//! The memory of connection buffers. Idle connections return their buffers and frames to a per-thread pool, and
//! take from it when input arrives, because allocations above a kilobyte are slow. Oversized buffers shrink.

use std::cell::RefCell;

use bytes::BytesMut;
use quorate_commands::protocol::parse::Frame;
use quorate_common::client_memory::MemoryCharge;

use crate::limits::{
    RESP_POOLED_ARGUMENTS_MAX, RESP_POOLED_BUFFER_BYTES_MAX, RESP_POOLED_BUFFERS_MAX, RESP_POOLED_FRAMES_MAX,
};

/// A buffer is copied into a smaller allocation when its data has fallen to its peak size divided by this number.
const SHRINK_DIVISOR: usize = 4;

thread_local! {
    static BUFFERS: RefCell<Vec<BytesMut>> = const { RefCell::new(Vec::new()) };
    static FRAMES: RefCell<Vec<Frame>> = const { RefCell::new(Vec::new()) };
}

pub(super) fn acquire(buffer: &mut BytesMut) {
    if buffer.capacity() == 0 {
        *buffer = BUFFERS.with_borrow_mut(Vec::pop).unwrap_or_default();
    }
}

/// Returns an empty buffer to the pool, unless arguments still reference its allocation.
pub(super) fn release(buffer: &mut BytesMut) {
    let mut buffer = std::mem::take(buffer);
    // `capacity` excludes bytes split off the front. Requesting more than that reclaims them.
    let reclaimed = buffer.try_reclaim(buffer.capacity() + 1);
    if reclaimed && buffer.capacity() <= RESP_POOLED_BUFFER_BYTES_MAX {
        push_bounded(&BUFFERS, RESP_POOLED_BUFFERS_MAX, buffer);
    }
}

pub(super) fn acquire_frame() -> Frame {
    FRAMES.with_borrow_mut(Vec::pop).unwrap_or_default()
}

pub(super) fn release_frames(frames: impl IntoIterator<Item = Frame>) {
    for mut frame in frames {
        frame.clear();
        if (1..=RESP_POOLED_ARGUMENTS_MAX).contains(&frame.capacity()) {
            push_bounded(&FRAMES, RESP_POOLED_FRAMES_MAX, frame);
        }
    }
}

fn push_bounded<T>(pool: &'static std::thread::LocalKey<RefCell<Vec<T>>>, max: usize, item: T) {
    pool.with_borrow_mut(|pool| {
        if pool.len() < max {
            pool.push(item);
        }
    });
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
    use super::*;

    #[test]
    fn only_unshared_buffers_are_reused_at_full_capacity() {
        let mut buffer = BytesMut::from(&[b'x'; 3000][..]);
        let argument = buffer.split_to(2000).freeze();
        buffer.clear();
        release(&mut buffer);
        acquire(&mut buffer);
        assert_eq!(buffer.capacity(), 0, "an argument still references the allocation");
        assert_eq!(argument, [b'x'; 2000][..]);

        let mut buffer = BytesMut::from(&[b'x'; 3000][..]);
        drop(buffer.split_to(2999).freeze());
        buffer.clear();
        release(&mut buffer);
        assert_eq!(buffer.capacity(), 0);
        acquire(&mut buffer);
        assert!(buffer.is_empty() && buffer.capacity() >= 3000, "{}", buffer.capacity());
    }

    #[test]
    fn large_buffers_are_not_pooled() {
        let mut buffer = BytesMut::zeroed(RESP_POOLED_BUFFER_BYTES_MAX + 1);
        drop(buffer.split_to(9).freeze());
        buffer.clear();
        release(&mut buffer);
        acquire(&mut buffer);
        assert_eq!(buffer.capacity(), 0);
        release_frames(vec![Frame::with_capacity(RESP_POOLED_ARGUMENTS_MAX + 1), Frame::new()]);
        assert_eq!(acquire_frame().capacity(), 0);
        release_frames(vec![Frame::with_capacity(3)]);
        assert_eq!(acquire_frame().capacity(), 3);
    }
}
