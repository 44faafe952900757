//! Memory that the connections of one thread pass on to each other. A connection that waits for its client
//! holds none. A connection that receives something takes a spare buffer instead of asking the allocator,
//! which takes long for more than a kilobyte.

use std::cell::RefCell;

use bytes::BytesMut;

use quorate_common::limits::{RESP_SPARE_ARGUMENTS_MAX, RESP_SPARE_BUFFER_BYTES_MAX, RESP_SPARE_BUFFERS_MAX, RESP_SPARE_FRAMES_MAX};
use quorate_redis::protocol::parse::Frame;

thread_local! {
    static BUFFERS: RefCell<Vec<BytesMut>> = const { RefCell::new(Vec::new()) };
    static FRAMES: RefCell<Vec<Frame>> = const { RefCell::new(Vec::new()) };
}

/// Gives a buffer without memory a spare one, if there is any.
pub(super) fn furnish(buffer: &mut BytesMut) {
    if buffer.capacity() == 0 {
        *buffer = BUFFERS.with_borrow_mut(Vec::pop).unwrap_or_default();
    }
}

/// Keeps the memory of an empty buffer for reuse. Memory that arguments still use is left to them.
pub(super) fn hand_on(buffer: &mut BytesMut) {
    let mut buffer = std::mem::take(buffer);
    // The capacity does not count what was taken off the front. Asking for more than the capacity makes it
    // count again.
    let whole = buffer.try_reclaim(buffer.capacity() + 1);
    if whole && buffer.capacity() <= RESP_SPARE_BUFFER_BYTES_MAX {
        keep(&BUFFERS, RESP_SPARE_BUFFERS_MAX, buffer);
    }
}

/// Returns an empty frame, with spare memory if there is any.
pub(super) fn frame() -> Frame {
    FRAMES.with_borrow_mut(Vec::pop).unwrap_or_default()
}

/// Keeps the memory of finished frames for reuse.
pub(super) fn hand_on_frames(frames: Vec<Frame>) {
    for mut frame in frames {
        frame.clear();
        if (1..=RESP_SPARE_ARGUMENTS_MAX).contains(&frame.capacity()) {
            keep(&FRAMES, RESP_SPARE_FRAMES_MAX, frame);
        }
    }
}

fn keep<T>(kept: &'static std::thread::LocalKey<RefCell<Vec<T>>>, most: usize, one: T) {
    kept.with_borrow_mut(|kept| {
        if kept.len() < most {
            kept.push(one);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_handed_on_whole_and_none_that_is_still_looked_at() {
        let mut buffer = BytesMut::from(&[b'x'; 3000][..]);
        let argument = buffer.split_to(2000).freeze();
        buffer.clear();
        hand_on(&mut buffer);
        furnish(&mut buffer);
        assert_eq!(buffer.capacity(), 0, "an argument still stands in it");
        assert_eq!(argument, [b'x'; 2000][..]);

        let mut buffer = BytesMut::from(&[b'x'; 3000][..]);
        drop(buffer.split_to(2999).freeze());
        buffer.clear();
        hand_on(&mut buffer);
        assert_eq!(buffer.capacity(), 0);
        furnish(&mut buffer);
        assert!(buffer.is_empty() && buffer.capacity() >= 3000, "{}", buffer.capacity());
    }

    #[test]
    fn no_large_memory_is_kept() {
        let mut buffer = BytesMut::zeroed(RESP_SPARE_BUFFER_BYTES_MAX + 1);
        drop(buffer.split_to(9).freeze());
        buffer.clear();
        hand_on(&mut buffer);
        furnish(&mut buffer);
        assert_eq!(buffer.capacity(), 0);
        hand_on_frames(vec![Frame::with_capacity(RESP_SPARE_ARGUMENTS_MAX + 1), Frame::new()]);
        assert_eq!(frame().capacity(), 0);
        hand_on_frames(vec![Frame::with_capacity(3)]);
        assert_eq!(frame().capacity(), 3);
    }
}
