//! Forwards Lua scripts to the leader of their keys. Concurrent scripts for the same leader share one RPC,
//! called a *frame* (`docs/design/transactions.md#scripts`). This file has both the sending and the receiving
//! side.
//!
//! The scripts of a frame are independent, and each has its own response. A response that is late or large
//! is *deferred*: the leader returns a ticket in its place, with which the sender requests it separately.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use quorate_group::wire;
use quorate_primitives::codec::{Decoder, put_value};
use quorate_primitives::{NodeId, task};
use quorate_runtime::batching::{Batches, Execution};
use quorate_runtime::random;
use quorate_transport::peer::{CallError, Responder};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout_at};

use crate::deadline::left;
use crate::limits::{
    DEFERRED_RESPONSE_KEPT, FRAME_RESPONSE_DELAY_MAX, FRAME_SCRIPT_BYTES_MAX, FRAME_SCRIPTS_MAX,
    GROUP_COMMIT_YIELDS_MAX,
};
use crate::routing::Router;
use crate::rpc;

/// Identifies a deferred response. It is random, so that it matches none after the leader has restarted.
type Ticket = u64;

/// The scripts that will be sent to a node in one frame.
#[derive(Default)]
struct OpenFrame {
    node: NodeId,
    messages: Vec<Bytes>,
}

/// What the response to a frame contains for one script.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ScriptResponse {
    Ready(Bytes),
    Deferred(Ticket),
}

type FrameResult = Result<Vec<ScriptResponse>, CallError>;

/// Sends this node's scripts in frames, and serves the frames of other nodes.
pub(crate) struct ScriptFrames {
    router: Arc<Router>,
    frames: Batches<OpenFrame, FrameResult>,
    /// The number of scripts that this node has forwarded, and that wait for their responses.
    in_flight: AtomicUsize,
    /// The responses that this node has deferred, until their senders request them.
    deferred: Mutex<BTreeMap<Ticket, oneshot::Receiver<Bytes>>>,
}

/// Subtracts a script from [`ScriptFrames::in_flight`] when it is dropped.
struct InFlight<'a>(&'a AtomicUsize);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl ScriptFrames {
    pub(super) fn new(router: Arc<Router>) -> Self {
        Self {
            router,
            frames: Batches::default(),
            in_flight: AtomicUsize::new(0),
            deferred: Mutex::default(),
        }
    }

    /// Sends a script to a node, and returns its response. A lone script is sent at once.
    ///
    /// # Errors
    /// [`CallError::Lost`] if the script may have run.
    pub(super) async fn send(
        self: &Arc<Self>,
        node: NodeId,
        message: Bytes,
        deadline: Instant,
    ) -> Result<Bytes, CallError> {
        let is_lone = self.in_flight.fetch_add(1, Ordering::Relaxed) == 0;
        let _in_flight = InFlight(&self.in_flight);
        if is_lone || message.len() > FRAME_SCRIPT_BYTES_MAX {
            return self.router.call_unless_failed(node, rpc::SCRIPT, message, left(deadline)).await;
        }

        // Join a frame that is not full, or begin a new one. Only the script that begins a frame gets the
        // `execution`, with which it must send the frame.
        let (index, completion, execution) = self.frames.join(
            deadline,
            |open| open.node == node && open.messages.len() < FRAME_SCRIPTS_MAX,
            |open| {
                open.node = node;
                open.messages.push(message);
                open.messages.len() - 1
            },
        );
        if let Some(execution) = execution {
            let frames = self.clone();
            task::spawn_with(|| frames.send_frame(execution));
        }

        let result = completion
            .wait()
            .await
            .ok_or_else(|| CallError::Lost("the node is stopping or stalled".into()))?;
        match result.as_ref().map_err(CallError::clone)?.get(index) {
            Some(ScriptResponse::Ready(response)) => Ok(response.clone()),
            Some(ScriptResponse::Deferred(ticket)) => {
                let request = wire::encode(|out| put_value(out, ticket));
                let call =
                    self.router.call_unless_failed(node, rpc::DEFERRED_SCRIPT, request, left(deadline));
                // The leader has the script, so it may run even if this request is never sent.
                call.await.map_err(|error| CallError::Lost(error.to_string()))
            }
            None => Err(CallError::Lost("the response omits the script".into())),
        }
    }

    async fn send_frame(self: Arc<Self>, mut execution: Execution<OpenFrame, FrameResult>) {
        // The task yields until no more scripts arrive, so that those that are ready can join the frame.
        for _ in 0..GROUP_COMMIT_YIELDS_MAX {
            let before = execution.inspect(|open| open.messages.len());
            yield_now().await;
            if execution.inspect(|open| open.messages.len()) == before {
                break;
            }
        }

        let (OpenFrame { node, messages }, deadline) = execution.close();
        let request = wire::encode(|out| put_value(out, &messages));
        let response = self.router.call_unless_failed(node, rpc::SCRIPTS, request, left(deadline)).await;
        execution.complete(response.and_then(|response| {
            let responses = wire::decode(response, Decoder::value);
            responses.map_err(|error| CallError::Lost(format!("malformed response: {error}")))
        }));
    }

    /// Runs the scripts of a frame concurrently, and responds shortly after the first has ended.
    pub(super) async fn serve(
        self: Arc<Self>,
        scripts: Vec<BoxFuture<'static, Bytes>>,
        responder: Responder,
    ) {
        let mut ready = vec![None; scripts.len()];
        let mut running = FuturesUnordered::new();
        for (index, script) in scripts.into_iter().enumerate() {
            running.push(script.map(move |response| (index, response)));
        }

        let mut next = running.next().await;
        let respond_at = Instant::now() + FRAME_RESPONSE_DELAY_MAX;
        while let Some((index, response)) = next {
            ready[index] = Some(response);
            next = timeout_at(respond_at, running.next()).await.unwrap_or(None);
        }

        let mut responses = Vec::with_capacity(ready.len());
        let mut late = BTreeMap::new();
        for (index, response) in ready.into_iter().enumerate() {
            responses.push(match response {
                Some(response) if response.len() <= FRAME_SCRIPT_BYTES_MAX => ScriptResponse::Ready(response),
                Some(large) => {
                    let (ticket, response_tx) = self.defer();
                    let _ = response_tx.send(large);
                    ScriptResponse::Deferred(ticket)
                }
                None => {
                    let (ticket, response_tx) = self.defer();
                    late.insert(index, response_tx);
                    ScriptResponse::Deferred(ticket)
                }
            });
        }
        responder.send(wire::encode(|out| put_value(out, &responses)));
        self.expire_deferred(&responses);

        while let Some((index, response)) = running.next().await {
            if let Some(response_tx) = late.remove(&index) {
                let _ = response_tx.send(response);
            }
        }
    }

    /// Returns a new ticket, and the channel for the response that it identifies.
    fn defer(&self) -> (Ticket, oneshot::Sender<Bytes>) {
        let ticket = random::bits64();
        let (response_tx, response_rx) = oneshot::channel();
        self.deferred.lock().insert(ticket, response_rx);
        (ticket, response_tx)
    }

    /// Schedules the removal of the deferred responses among `responses`, because their sender may fail
    /// before it requests them.
    fn expire_deferred(self: Arc<Self>, responses: &[ScriptResponse]) {
        let mut tickets = Vec::new();
        for response in responses {
            if let ScriptResponse::Deferred(ticket) = response {
                tickets.push(*ticket);
            }
        }
        if tickets.is_empty() {
            return;
        }

        let frames = Arc::downgrade(&self);
        task::spawn(async move {
            sleep(DEFERRED_RESPONSE_KEPT).await;
            let Some(frames) = frames.upgrade() else { return };
            for ticket in tickets {
                frames.deferred.lock().remove(&ticket);
            }
        });
    }

    /// Sends a deferred response once its script has ended. For an unknown ticket the call fails, and the
    /// sender finds out from the script's group whether it has run.
    pub(crate) fn serve_deferred(&self, ticket: Ticket, responder: Responder) {
        let Some(response_rx) = self.deferred.lock().remove(&ticket) else { return };
        task::spawn(async move {
            if let Ok(response) = response_rx.await {
                responder.send(response);
            }
        });
    }
}
