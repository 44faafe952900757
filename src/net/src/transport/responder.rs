//! Answers: the handle with which a handler answers a call, and the queue of answers that wait to be written.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::CallError;
use super::connection::Ended;
use super::frame::{FrameKind, PeerFrame};
use super::pending::CallResult;
use super::queue::SendQueue;
use quorate_common::limits::{FRAME_BYTES_MAX, PEER_QUEUE_BYTES_MAX, PEER_QUEUE_MESSAGES_MAX};

/// The handle that answers one call, now or later, from any task. If it is dropped unused, the caller learns
/// at once that there will be no answer ([`CallError::Lost`]).
#[derive(Debug)]
pub struct AnswerSender {
    route: Option<Route>,
}

#[derive(Debug)]
enum Route {
    Here(oneshot::Sender<CallResult>),
    Peer { outbox: Arc<Outbox>, call: u64 },
}

impl AnswerSender {
    /// Returns the handle for a call of this node to itself.
    pub fn here(result: oneshot::Sender<CallResult>) -> Self {
        Self { route: Some(Route::Here(result)) }
    }

    /// Returns the handle for a call that came over a connection.
    pub(super) fn peer(outbox: Arc<Outbox>, call: u64) -> Self {
        Self { route: Some(Route::Peer { outbox, call }) }
    }

    /// Sends the answer. If it is too large for a frame, that is logged, and the caller learns that there is
    /// no answer.
    pub fn send(mut self, body: Bytes) {
        if super::too_large(&body) {
            tracing::error!(bytes = body.len(), max = FRAME_BYTES_MAX, "an answer is too large to send");
            return self.finish(Err("the answer was too large"));
        }
        self.finish(Ok(body));
    }

    fn finish(&mut self, result: Result<Bytes, &'static str>) {
        match self.route.take() {
            // Sending fails if the caller has stopped waiting. Then no one needs the answer.
            Some(Route::Here(caller)) => {
                let _ = caller.send(result.map_err(|reason| CallError::Lost(reason.to_owned())));
            }
            Some(Route::Peer { outbox, call }) => outbox.answer(call, result),
            None => {}
        }
    }
}

impl Drop for AnswerSender {
    fn drop(&mut self) {
        self.finish(Err("the peer dropped the call"));
    }
}

/// The answers that wait to be written to one connection.
#[derive(Debug)]
pub(super) struct Outbox {
    state: Mutex<OutboxState>,
    wake: Notify,
}

#[derive(Debug)]
struct OutboxState {
    queue: SendQueue,
    closed: Option<Closed>,
}

#[derive(Debug, Clone, Copy)]
enum Closed {
    Full,
    Here,
}

impl Outbox {
    /// Returns an empty outbox.
    pub(super) fn new() -> Self {
        let queue = SendQueue::new(PEER_QUEUE_MESSAGES_MAX, PEER_QUEUE_BYTES_MAX);
        Self { state: Mutex::new(OutboxState { queue, closed: None }), wake: Notify::new() }
    }

    fn answer(&self, call: u64, result: Result<Bytes, &'static str>) {
        let (kind, body) = match result {
            Ok(body) => (FrameKind::Answer, body),
            Err(reason) => (FrameKind::Dropped, Bytes::from_static(reason.as_bytes())),
        };
        let mut state = self.state.lock();
        if state.closed.is_some() {
            return;
        }
        // If a peer does not read its answers, the connection ends. Leaving out single answers would leave
        // their callers waiting.
        if state.queue.push(PeerFrame { kind, service: 0, call, body }).is_err() {
            state.close(Closed::Full);
        }
        drop(state);
        self.wake.notify_one();
    }

    /// Queues a beat unless the queue has something to write anyway.
    pub(super) fn beat(&self) {
        let mut state = self.state.lock();
        if state.queue.len() == 0 {
            state.queue.push_first(PeerFrame::control(FrameKind::Beat, Bytes::new()));
            self.wake.notify_one();
        }
    }

    /// Drops the queued answers and all later ones, and ends the connection.
    pub(super) fn close(&self) {
        self.state.lock().close(Closed::Here);
        self.wake.notify_one();
    }

    /// Moves the next answers to `batch`.
    pub(super) fn take(&self, batch: &mut Vec<PeerFrame>) -> Result<(), Ended> {
        let mut state = self.state.lock();
        match state.closed {
            None => state.queue.take(batch, |_| true),
            Some(Closed::Full) => return Err(Ended::AnswersFull),
            Some(Closed::Here) => return Err(Ended::ClosedHere),
        }
        Ok(())
    }

    /// Returns the notification that wakes the writer.
    pub(super) fn wake(&self) -> &Notify {
        &self.wake
    }
}

impl OutboxState {
    fn close(&mut self, why: Closed) {
        self.closed.get_or_insert(why);
        self.queue.clear();
    }
}
