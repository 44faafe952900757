//! The state of a link, with its send queue and pending calls.

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::super::CallError;
use super::super::frame::{FrameKind, PeerFrame};
use super::super::pending::Pending;
use super::super::queue::SendQueue;
use crate::limits::{PEER_QUEUE_BYTES_MAX, PEER_QUEUE_MESSAGES_MAX};

/// The phase of a link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LinkPhase {
    Idle,
    Dialling,
    Connected,
    /// The peer cannot be reached. Calls fail with this error.
    Down(CallError),
    /// The link is closed for good: the peer was removed or moved, or the transport was shut down.
    Closed,
}

/// The data that the lock of a link protects.
#[derive(Debug)]
pub(super) struct LinkState {
    pub(super) phase: LinkPhase,
    pub(super) queue: SendQueue,
    pub(super) pending: Pending,
    pub(super) last_call: u64,
    pub(super) last_used: Instant,
    /// The cluster id that this node announced to the peer on the present connection.
    pub(super) announced: u128,
}

impl LinkState {
    /// Returns the state of a link that was never used.
    pub(super) fn idle() -> Self {
        Self {
            phase: LinkPhase::Idle,
            queue: SendQueue::new(PEER_QUEUE_MESSAGES_MAX, PEER_QUEUE_BYTES_MAX),
            pending: Pending::default(),
            last_call: 0,
            last_used: Instant::now(),
            announced: 0,
        }
    }

    /// Queues a heartbeat, unless other frames are queued.
    pub(super) fn heartbeat(&mut self, wake: &Notify) {
        if self.queue.len() == 0 {
            self.queue.push_first(PeerFrame::control(FrameKind::Heartbeat, Bytes::new()));
            wake.notify_one();
        }
    }
}
