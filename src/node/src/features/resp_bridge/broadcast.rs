//! Delivers Pub/Sub messages to every other node exactly once and in order
//! (`docs/design/request-path.md#pubsub`).
//!
//! Each peer has an outbox of numbered messages, which are sent in batches until the peer acknowledges them.
//! A publisher waits for the peers that are alive. For the others, the outbox keeps a limited backlog. If
//! that overflows, the peer finds the missing numbers when it returns, and disconnects its subscribers.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_group::wire;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_value};
use quorate_primitives::{NodeId, mutant, task};
use quorate_runtime::random;
use quorate_transport::peer::{Health, PeerState};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::RedisCommands;
use crate::deadline::with_transfer_time;
use crate::limits::{
    BROADCAST_BATCH_BYTES, BROADCAST_RETRY_PAUSE, BROADCAST_TIME_SLICE, REQUEST_TIMEOUT_DEFAULT,
};
use crate::requests::Requests;
use crate::rpc;

/// The memory of a queued message in addition to its body, in bytes.
const MESSAGE_EXTRA_BYTES: usize = 256;

/// This node's end of the message streams to and from its peers.
pub(crate) struct Broadcasts {
    requests: Arc<Requests>,
    started_at: Instant,
    /// The bytes of messages to keep for a peer that is down or slow. If more are dropped, it disconnects its
    /// subscribers.
    backlog_bytes_max: usize,
    outboxes: Mutex<BTreeMap<NodeId, Outbox>>,
    /// For each peer, the id of its outbox (`Outbox::stream`) and the number of the next message to
    /// deliver.
    expected: Mutex<BTreeMap<NodeId, (u64, u64)>>,
}

/// The messages that one peer has not acknowledged.
#[derive(Debug, Default)]
struct Outbox {
    /// A random id, which distinguishes this outbox's message numbers from those before a restart.
    stream: u64,
    /// The number of the first of `messages`.
    first: u64,
    messages: VecDeque<QueuedMessage>,
    bytes: usize,
    /// When the newest message that was dropped had been published.
    dropped_at: Option<Instant>,
    /// Whether a task sends the messages.
    is_sending: bool,
}

#[derive(Debug)]
struct QueuedMessage {
    body: Bytes,
    published_at: Instant,
    /// Receives the peer's result. It is closed once the publisher no longer waits.
    response_tx: oneshot::Sender<Bytes>,
}

/// The start of a batch. Each message follows with its age in ms.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BatchHeader {
    /// The id of the sender's outbox.
    stream: u64,
    /// The number of the batch's first message.
    first: u64,
    /// The age in ms of the newest message that the outbox has dropped.
    dropped_ms: Option<u64>,
}

fn age_ms(published_at: Instant) -> u64 {
    published_at.elapsed().as_millis() as u64
}

impl Outbox {
    fn open() -> Self {
        Self { stream: random::bits64(), ..Self::default() }
    }

    /// Queues a message, and drops the oldest ones while the outbox exceeds `bytes_max`. A message whose
    /// publisher still waits is never dropped, because that wait already slows the publisher down.
    fn push(&mut self, body: Bytes, bytes_max: usize) -> oneshot::Receiver<Bytes> {
        while self.bytes > bytes_max
            && self.messages.front().is_some_and(|oldest| oldest.response_tx.is_closed())
        {
            self.dropped_at = self.pop().map(|dropped| dropped.published_at);
        }
        let (response_tx, response) = oneshot::channel();
        self.bytes += body.len() + MESSAGE_EXTRA_BYTES;
        self.messages.push_back(QueuedMessage { body, published_at: Instant::now(), response_tx });
        response
    }

    fn pop(&mut self) -> Option<QueuedMessage> {
        let message = self.messages.pop_front()?;
        self.bytes -= message.body.len() + MESSAGE_EXTRA_BYTES;
        self.first += 1;
        Some(message)
    }

    fn encode_batch(&self) -> Bytes {
        let header =
            BatchHeader { stream: self.stream, first: self.first, dropped_ms: self.dropped_at.map(age_ms) };
        wire::encode(|out| {
            put_value(out, &header);
            for (index, message) in self.messages.iter().enumerate() {
                if index > 0 && out.len() + message.body.len() > BROADCAST_BATCH_BYTES {
                    break;
                }
                put_value(out, &age_ms(message.published_at));
                put_bytes(out, &message.body);
            }
        })
    }

    /// Removes the messages that have a result in the response to a batch that began with number `first`.
    fn acknowledge(&mut self, first: u64, response: Bytes) {
        let mut input = Decoder::new(response);
        let mut number = first;
        while let Ok(result) = input.bytes() {
            // The message may have been dropped meanwhile.
            if number == self.first
                && let Some(message) = self.pop()
            {
                let _ = message.response_tx.send(result);
            }
            number += 1;
        }
    }
}

impl Broadcasts {
    pub(crate) fn new(requests: Arc<Requests>) -> Self {
        let backlog_bytes_max = requests.router.storage.own_config.memory_plan().backlog_bytes as usize;
        Self {
            requests,
            backlog_bytes_max,
            started_at: Instant::now(),
            outboxes: Mutex::default(),
            expected: Mutex::default(),
        }
    }

    /// Delivers the new messages of a peer's batch, and returns a result for each message of a prefix of the
    /// batch. The result of a message that is not delivered now is empty.
    pub(crate) fn receive(
        &self,
        from: NodeId,
        batch: Bytes,
        redis: Option<&dyn RedisCommands>,
    ) -> Result<Bytes, DecodeError> {
        let mut input = Decoder::new(batch);
        let BatchHeader { stream, first, dropped_ms } = input.value()?;

        // Messages that are older than this process are skipped, because none of its subscribers existed when
        // they were published.
        let uptime_ms = age_ms(self.started_at);
        let started_at = Instant::now();

        // The lock keeps a batch that was sent again from overtaking the original.
        let mut expected = self.expected.lock();
        let (known_stream, next) = expected.entry(from).or_insert((stream, 0));
        if *known_stream != stream {
            (*known_stream, *next) = (stream, 0);
        }

        if first > *next
            && dropped_ms.is_some_and(|age_ms| age_ms <= uptime_ms)
            && let Some(redis) = redis
        {
            tracing::warn!(
                peer = from,
                "disconnecting all subscribers, because they have missed a peer's messages"
            );
            redis.disconnect_subscribers();
        }
        *next = first.max(*next);

        let mut results = Vec::new();
        let mut number = first;
        while input.remaining() > 0 && (number == first || started_at.elapsed() < BROADCAST_TIME_SLICE) {
            let (age_ms, body): (u64, _) = (input.value()?, input.bytes()?);
            let redis = redis.filter(|_| number == *next && age_ms <= uptime_ms);
            put_bytes(&mut results, &redis.map_or_else(Bytes::new, |redis| redis.handle_broadcast(body)));
            number += 1;
            *next = number.max(*next);
        }
        Ok(results.into())
    }

    /// Queues a message for a peer. The future returns the peer's result, or `None` once the peer is down or
    /// has taken too long. The message is delivered even then, and even if the future is dropped.
    pub(crate) fn send_message(
        self: &Arc<Self>,
        peer: NodeId,
        body: Bytes,
    ) -> impl Future<Output = Option<Bytes>> {
        let mut outboxes = self.outboxes.lock();
        let outbox = outboxes.entry(peer).or_insert_with(Outbox::open);

        // `mutant!` enables a deliberate bug, to show that the tests find it. It is false in a normal
        // build.
        let is_skipped = mutant!(SkipSuspectedNode) && self.requests.router.is_unresponsive(peer);
        let response = (!is_skipped).then(|| outbox.push(body, self.backlog_bytes_max));
        if !std::mem::replace(&mut outbox.is_sending, true) {
            task::spawn(self.clone().drain_outbox(peer));
        }
        drop(outboxes);
        async move {
            tokio::select! {
                biased;
                response = timeout(REQUEST_TIMEOUT_DEFAULT, response?) => response.ok()?.ok(),
                () = self.requests.router.await_health(peer, is_absent) => None,
            }
        }
    }

    /// Sends a peer's messages, one batch at a time, until its outbox is empty or has been removed.
    async fn drain_outbox(self: Arc<Self>, peer: NodeId) {
        loop {
            // The wait has a timeout, so that this task notices if the peer is removed from the cluster.
            let alive = self.requests.router.await_health(peer, |health| !is_absent(health));
            let is_alive = timeout(REQUEST_TIMEOUT_DEFAULT, alive).await.is_ok();
            let is_member =
                self.requests.router.metadata().is_some_and(|metadata| metadata.nodes.contains_key(&peer));

            let (first, batch) = {
                let mut outboxes = self.outboxes.lock();
                if !is_member || self.requests.router.storage.replicas.is_stopping() && !is_alive {
                    outboxes.remove(&peer);
                }
                let Some(outbox) = outboxes.get_mut(&peer) else { return };
                if outbox.messages.is_empty() {
                    outbox.is_sending = false;
                    return;
                }
                if !is_alive {
                    continue;
                }
                (outbox.first, outbox.encode_batch())
            };

            let within = with_transfer_time(REQUEST_TIMEOUT_DEFAULT, batch.len());
            match self.requests.router.call_unless_failed(peer, rpc::BROADCAST, batch, within).await {
                Ok(response) => {
                    if let Some(outbox) = self.outboxes.lock().get_mut(&peer) {
                        outbox.acknowledge(first, response);
                    }
                }
                Err(_) if self.requests.router.storage.replicas.is_stopping() => {
                    self.outboxes.lock().remove(&peer);
                    return;
                }
                Err(_) => sleep(BROADCAST_RETRY_PAUSE).await,
            }
        }
    }
}

fn is_absent(health: &Health) -> bool {
    health.state != PeerState::Alive
}
