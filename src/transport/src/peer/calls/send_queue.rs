//! The queue of frames that wait to be written, bounded by number and by bytes.

use std::collections::VecDeque;

use bytes::Bytes;
use tokio::sync::Notify;

use crate::limits::PEER_FRAGMENTED_BYTES_MAX;
use crate::peer::options::{FRAGMENT_BYTES, WRITE_BATCH_BYTES};
use crate::peer::wire::fragment;
use crate::peer::wire::frame::{FrameKind, PeerFrame};

/// The error returned when the send queue is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Full;

/// The queue of outgoing frames, in the order in which they will be written.
#[derive(Debug, Default)]
pub(crate) struct SendQueue {
    /// The latest periodic status message. It is written first, and does not count against the limits.
    status: Option<PeerFrame>,
    frames: VecDeque<PeerFrame>,
    /// The encoded size of `frames`.
    bytes: usize,
    messages_max: usize,
    bytes_max: usize,
    /// The large frames that others may overtake. Each write has one fragment, in round-robin order.
    fragmented: VecDeque<FragmentedFrame>,
    /// The sum of their `len`. The receiver needs that much memory until a frame is complete.
    fragmented_bytes: usize,
}

#[derive(Debug)]
struct FragmentedFrame {
    /// The frame with the part of its body that is not sent yet.
    rest: PeerFrame,
    /// The length of the whole body.
    len: usize,
}

impl SendQueue {
    pub(crate) fn new(messages_max: usize, bytes_max: usize) -> Self {
        Self { messages_max, bytes_max, ..Self::default() }
    }

    pub(crate) fn len(&self) -> usize {
        self.frames.len() + self.fragmented.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes + self.fragmented_bytes
    }

    pub(crate) fn push(&mut self, frame: PeerFrame) -> Result<(), Full> {
        let bytes = self.bytes + frame.wire_bytes();
        if self.frames.len() >= self.messages_max || bytes > self.bytes_max {
            return Err(Full);
        }
        self.bytes = bytes;
        self.frames.push_back(frame);
        Ok(())
    }

    /// Like [`Self::push`], but a large frame is sent in fragments, so later frames may arrive before it.
    pub(crate) fn push_unordered(&mut self, frame: PeerFrame) -> Result<(), Full> {
        let len = frame.body.len();
        if len <= FRAGMENT_BYTES {
            return self.push(frame);
        }
        if self.fragmented_bytes + len > PEER_FRAGMENTED_BYTES_MAX {
            return Err(Full);
        }
        self.fragmented_bytes += len;
        self.fragmented.push_back(FragmentedFrame { rest: frame, len });
        Ok(())
    }

    /// Adds a control frame at the front of the queue, ignoring the limits.
    pub(crate) fn push_first(&mut self, frame: PeerFrame) {
        self.bytes += frame.wire_bytes();
        self.frames.push_front(frame);
    }

    /// Adds a control frame at the end of the queue, ignoring the limits.
    pub(crate) fn push_last(&mut self, frame: PeerFrame) {
        self.bytes += frame.wire_bytes();
        self.frames.push_back(frame);
    }

    /// Queues an empty frame and wakes the writer, unless other frames are queued. Any frame shows that the
    /// sender is alive.
    pub(crate) fn signal(&mut self, kind: FrameKind, wake: &Notify) {
        if self.frames.is_empty() {
            self.push_first(PeerFrame::control(kind, Bytes::new()));
            wake.notify_one();
        }
    }

    /// Replaces the status that waits to be sent, and wakes the writer.
    pub(crate) fn set_status(&mut self, status: PeerFrame, wake: &Notify) {
        self.status = Some(status);
        wake.notify_one();
    }

    /// Returns whether a status waits to be sent.
    pub(crate) fn has_status(&self) -> bool {
        self.status.is_some()
    }

    /// Moves about [`WRITE_BATCH_BYTES`] of frames and one fragment to `batch`, dropping the frames for which
    /// `keep` returns `false`. A frame whose first fragment was taken is always completed.
    pub(crate) fn take(&mut self, batch: &mut Vec<PeerFrame>, mut keep: impl FnMut(&PeerFrame) -> bool) {
        batch.extend(self.status.take());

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

        while let Some(FragmentedFrame { mut rest, len }) = self.fragmented.pop_front() {
            if rest.body.len() == len {
                if !keep(&rest) {
                    self.fragmented_bytes -= len;
                    continue;
                }
                batch.push(fragment::begin(&rest));
            }

            batch.push(fragment::split_next(&mut rest));
            if rest.body.is_empty() {
                self.fragmented_bytes -= len;
            } else {
                self.fragmented.push_back(FragmentedFrame { rest, len });
            }
            break;
        }
    }

    pub(crate) fn clear(&mut self) {
        self.status = None;
        self.fragmented.clear();
        self.fragmented_bytes = 0;
        self.frames.clear();
        self.bytes = 0;
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::peer::wire::frame::HEADER_BYTES;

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
    fn only_the_newest_status_and_one_signal_wait() {
        let mut queue = SendQueue::new(10, usize::MAX);
        let wake = Notify::new();
        for body in ["old", "new"] {
            queue.signal(FrameKind::Pong, &wake);
            queue.set_status(PeerFrame::control(FrameKind::Status, body.into()), &wake);
        }
        let mut batch = Vec::new();
        queue.take(&mut batch, |_| true);
        let bodies: Vec<_> = batch.into_iter().map(|frame| frame.body).collect();
        assert_eq!(bodies, ["new", ""]);
    }

    #[test]
    fn smaller_frames_overtake_a_fragmented_one() {
        let mut queue = SendQueue::new(10, usize::MAX);
        let numbered = |call: u64, len: usize| {
            // The period is prime, so fragments in the wrong order would change the body.
            let body: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
            PeerFrame { body: body.into(), ..frame(call, 0) }
        };
        let sent = [numbered(1, 3 * FRAGMENT_BYTES), numbered(2, FRAGMENT_BYTES + 1), numbered(3, 5)];
        let mut batch = Vec::new();
        for next in &sent {
            queue.push_unordered(next.clone()).unwrap();
            queue.take(&mut batch, |_| true);
        }

        // This call is cancelled before its first fragment is taken, so none of it may be sent.
        queue.push_unordered(frame(4, 2 * FRAGMENT_BYTES)).unwrap();
        for _ in 0..3 {
            queue.take(&mut batch, |frame| frame.call != 4);
        }
        assert_eq!((queue.len(), queue.bytes()), (0, 0));
        let mut reassembly = fragment::Reassembly::default();
        let received: Vec<_> = batch.into_iter().filter_map(|frame| reassembly.add(frame).unwrap()).collect();
        assert_eq!(received.len(), 3);
        assert!(received[0] == sent[2] && received.contains(&sent[0]) && received.contains(&sent[1]));
    }

    #[test]
    fn a_batch_ends_after_about_a_megabyte() {
        let mut queue = SendQueue::new(10, usize::MAX);
        for call in 0..3 {
            queue.push(frame(call, WRITE_BATCH_BYTES / 2)).unwrap();
        }
        let mut batch = Vec::new();
        queue.take(&mut batch, |_| true);
        assert_eq!((batch.len(), queue.len()), (2, 1));
    }
}
