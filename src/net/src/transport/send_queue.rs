//! The queue of frames that wait to be written, bounded by number and by bytes.

use std::collections::VecDeque;

use bytes::Bytes;
use tokio::sync::Notify;

use super::frame::{FrameKind, PeerFrame};
use super::options::WRITE_BATCH_BYTES;

/// The error returned when the send queue is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Full;

/// The queue of outgoing frames, in the order in which they will be written.
#[derive(Debug)]
pub(super) struct SendQueue {
    frames: VecDeque<PeerFrame>,
    bytes: usize,
    messages_max: usize,
    bytes_max: usize,
}

impl SendQueue {
    pub(super) fn new(messages_max: usize, bytes_max: usize) -> Self {
        Self { frames: VecDeque::new(), bytes: 0, messages_max, bytes_max }
    }

    pub(super) fn len(&self) -> usize {
        self.frames.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn push(&mut self, frame: PeerFrame) -> Result<(), Full> {
        let bytes = self.bytes + frame.wire_bytes();
        if self.frames.len() >= self.messages_max || bytes > self.bytes_max {
            return Err(Full);
        }
        self.bytes = bytes;
        self.frames.push_back(frame);
        Ok(())
    }

    /// Adds a control frame at the front of the queue, ignoring the limits.
    pub(super) fn push_first(&mut self, frame: PeerFrame) {
        self.bytes += frame.wire_bytes();
        self.frames.push_front(frame);
    }

    /// Queues a heartbeat and wakes the writer, unless other frames are queued.
    pub(super) fn heartbeat(&mut self, wake: &Notify) {
        self.signal(FrameKind::Heartbeat, wake);
    }

    /// Queues a frame without a body and wakes the writer, unless other frames are queued.
    pub(super) fn signal(&mut self, kind: FrameKind, wake: &Notify) {
        if self.frames.is_empty() {
            self.push_first(PeerFrame::control(kind, Bytes::new()));
            wake.notify_one();
        }
    }

    /// Moves about [`WRITE_BATCH_BYTES`] of frames to `batch`, dropping those for which `keep` returns
    /// `false`.
    pub(super) fn take(&mut self, batch: &mut Vec<PeerFrame>, mut keep: impl FnMut(&PeerFrame) -> bool) {
        let mut taken = 0;
        while taken < WRITE_BATCH_BYTES
            && let Some(frame) = self.frames.pop_front()
        {
            self.bytes -= frame.wire_bytes();
            if keep(&frame) {
                taken += frame.wire_bytes();
                batch.push(frame);
            }
        }
    }

    pub(super) fn clear(&mut self) {
        self.frames.clear();
        self.bytes = 0;
    }
}

#[cfg(test)]
mod tests {

    use super::super::frame::HEADER_BYTES;
    use super::*;

    fn frame(call: u64, bytes: usize) -> PeerFrame {
        PeerFrame { kind: FrameKind::Call, service: 0, call, body: Bytes::from(vec![0; bytes]) }
    }

    #[test]
    fn enforces_both_limits_and_frees_capacity() {
        let mut queue = SendQueue::new(2, 2 * HEADER_BYTES + 10);
        assert_eq!(queue.push(frame(1, 5)), Ok(()));
        assert_eq!(queue.push(frame(2, 6)), Err(Full), "one byte too many");
        assert_eq!(queue.push(frame(2, 0)), Ok(()));
        assert_eq!(queue.push(frame(3, 0)), Err(Full), "one message too many");
        let mut batch = Vec::new();
        queue.take(&mut batch, |frame| frame.call != 1);
        assert_eq!((batch.len(), batch[0].call, queue.len(), queue.bytes()), (1, 2, 0, 0));
        assert_eq!(queue.push(frame(3, 10)), Ok(()));
    }

    #[test]
    fn a_batch_ends_after_about_a_megabyte() {
        let mut queue = SendQueue::new(10, usize::MAX);
        (0..3).for_each(|call| queue.push(frame(call, WRITE_BATCH_BYTES / 2)).unwrap());
        let mut batch = Vec::new();
        queue.take(&mut batch, |_| true);
        assert_eq!((batch.len(), queue.len()), (2, 1));
    }
}
