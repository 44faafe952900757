//! RPC responses: the handle with which a handler responds to a call, and the queue of responses waiting to
//! be written.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::pending_calls::CallResult;
use super::send_queue::SendQueue;
use crate::limits::{FRAME_BYTES_MAX, PEER_QUEUE_BYTES_MAX, PEER_QUEUE_MESSAGES_MAX};
use crate::peer::CallError;
use crate::peer::options::FRAGMENT_BYTES;
use crate::peer::wire::connection::CloseReason;
use crate::peer::wire::frame::{FrameKind, PeerFrame};

/// The handle for responding to one call, now or later, from any task. If it is dropped unused, the caller
/// gets [`CallError::Lost`] at once.
#[derive(Debug)]
pub struct Responder {
    reply_to: Option<ReplyTo>,
}

#[derive(Debug)]
enum ReplyTo {
    Here(oneshot::Sender<CallResult>),
    Peer { outbox: Arc<Outbox>, call: u64 },
}

impl Responder {
    /// Returns a responder for an RPC that this node makes to itself.
    pub fn here(result: oneshot::Sender<CallResult>) -> Self {
        Self { reply_to: Some(ReplyTo::Here(result)) }
    }

    pub(crate) fn peer(outbox: Arc<Outbox>, call: u64) -> Self {
        Self { reply_to: Some(ReplyTo::Peer { outbox, call }) }
    }

    /// Sends the response. If it is too large for a frame, that is logged and the call fails.
    pub fn send(mut self, body: Bytes) {
        if crate::peer::too_large(&body) {
            tracing::error!(bytes = body.len(), max = FRAME_BYTES_MAX, "a response is too large to send");
            return self.finish(Err("the response was too large"));
        }
        self.finish(Ok(body));
    }

    fn finish(&mut self, result: Result<Bytes, &'static str>) {
        match self.reply_to.take() {
            // Sending fails only if the caller has stopped waiting.
            Some(ReplyTo::Here(caller)) => {
                let _ = caller.send(result.map_err(|reason| CallError::Lost(reason.to_owned())));
            }
            Some(ReplyTo::Peer { outbox, call }) => outbox.respond(call, result),
            None => {}
        }
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        self.finish(Err("the peer dropped the RPC without responding"));
    }
}

/// The responses waiting to be written to one connection.
#[derive(Debug)]
pub(crate) struct Outbox {
    state: Mutex<OutboxState>,
    wake: Notify,
}

#[derive(Debug)]
struct OutboxState {
    queue: SendQueue,
    closed: Option<Closed>,
}

/// Why an outbox is closed.
#[derive(Debug, Clone, Copy)]
enum Closed {
    /// The queue has overflowed.
    Full,
    /// This node has closed the connection.
    Here,
}

impl Outbox {
    pub(crate) fn new() -> Self {
        let queue = SendQueue::new(PEER_QUEUE_MESSAGES_MAX, PEER_QUEUE_BYTES_MAX);
        Self { state: Mutex::new(OutboxState { queue, closed: None }), wake: Notify::new() }
    }

    fn respond(&self, call: u64, result: Result<Bytes, &'static str>) {
        let (kind, body) = match result {
            Ok(body) => (FrameKind::Response, body),
            Err(reason) => (FrameKind::Dropped, Bytes::from_static(reason.as_bytes())),
        };
        let mut state = self.state.lock();
        if state.closed.is_some() {
            return;
        }
        let is_fragmented = body.len() > FRAGMENT_BYTES;
        let mut queued = state.queue.push_unordered(PeerFrame { kind, service: 0, call, body });
        // A few large responses fill their queue even if the peer is healthy, so only this call fails.
        if queued.is_err() && is_fragmented {
            let body = Bytes::from_static(b"too many large responses are queued");
            queued = state.queue.push(PeerFrame { kind: FrameKind::Dropped, service: 0, call, body });
        }
        // If a peer does not read its responses, close the connection. Dropping individual responses would
        // leave their callers waiting.
        if queued.is_err() {
            state.close(Closed::Full);
        }
        drop(state);
        self.wake.notify_one();
    }

    pub(crate) fn send_status(&self, status: PeerFrame) {
        self.state.lock().queue.set_status(status, &self.wake);
    }

    /// Queues a control frame ahead of the responses, whatever the limits of the queue.
    pub(crate) fn send_first(&self, frame: PeerFrame) {
        self.state.lock().queue.push_first(frame);
        self.wake.notify_one();
    }

    /// Queues an empty frame as a sign of life, unless other frames are queued.
    pub(crate) fn signal(&self, kind: FrameKind) {
        self.state.lock().queue.signal(kind, &self.wake);
    }

    /// Drops the queued responses and all later ones, and ends the connection.
    pub(crate) fn close(&self) {
        self.state.lock().close(Closed::Here);
        self.wake.notify_one();
    }

    pub(crate) fn take(&self, batch: &mut Vec<PeerFrame>) -> Result<(), CloseReason> {
        let mut state = self.state.lock();
        match state.closed {
            None => state.queue.take(batch, |_| true),
            Some(Closed::Full) => return Err(CloseReason::ResponsesFull),
            Some(Closed::Here) => return Err(CloseReason::ClosedHere),
        }
        Ok(())
    }

    pub(crate) fn wake(&self) -> &Notify {
        &self.wake
    }
}

impl OutboxState {
    fn close(&mut self, reason: Closed) {
        self.closed.get_or_insert(reason);
        self.queue.clear();
    }
}
