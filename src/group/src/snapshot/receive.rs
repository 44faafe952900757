//! Receives a snapshot streamed by another node. Chunks are stored in order, and only a complete snapshot is
//! used.
//!
//! After a connection failure, the received chunks are kept for [`SNAPSHOT_RESUME_WITHIN`], and the stream
//! resumes if the sender offers the same snapshot again (an equal [`Offer`]). Each group keeps one stream. It
//! is discarded without a trace when another snapshot is offered, a chunk fails validation, or the receiver
//! stops. The replica loads the snapshot's state before openraft installs it
//! ([`raft_store::LiveInstall`]).
//! A snapshot goes either to a running replica that lags, or to a closed one that repairs its own snapshot.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use openraft::storage::Snapshot;
use quorate_primitives::codec::{DecodeError, Decoder, put_u32};
use quorate_primitives::{GroupId, blocking, task};
use quorate_snapshots::{SnapshotStore, SnapshotWriter, StoredSnapshot};
use quorate_transport::peer::{Responder, Service};
use raft_store::messages;
use raft_store::types::Vote;
use tokio::sync::{Semaphore, mpsc};

use super::repair::Repair;
use crate::limits::{SNAPSHOT_MESSAGES_QUEUED_MAX, SNAPSHOT_RESUME_WITHIN};
use crate::wire::Offer;
use crate::{Raft, metrics_of, wire};

pub(crate) enum Message {
    Begin(Offer),
    Chunk { stream: u32, index: u32, frame: Bytes },
    End { stream: u32, vote: Vote },
}

/// A handle to one group's snapshot receiver.
#[derive(Debug)]
pub struct SnapshotReceiver {
    queue: mpsc::Sender<(Message, Responder)>,
    messages: AtomicU64,
}

impl SnapshotReceiver {
    /// Starts the receiver for the snapshots of a group.
    pub fn spawn(group: GroupId, store: SnapshotStore, to: Destination) -> Self {
        Self::spawn_with(group, store, to, SNAPSHOT_RESUME_WITHIN)
    }

    pub(crate) fn spawn_with(
        group: GroupId,
        store: SnapshotStore,
        to: Destination,
        kept_for: Duration,
    ) -> Self {
        let (queue, messages) = mpsc::channel(SNAPSHOT_MESSAGES_QUEUED_MAX);
        let worker = ReceiveWorker { group, store, to, kept_for, last_stream: 0, stream: None };
        task::spawn(worker.run(messages));
        Self { queue, messages: AtomicU64::new(0) }
    }

    /// Returns the number of messages received so far, which shows whether a transfer makes progress.
    pub fn messages(&self) -> u64 {
        self.messages.load(Ordering::Relaxed)
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.queue.is_closed()
    }

    /// Queues one message. If the queue is full or the message fails later, there is no response, which ends
    /// the sender's attempt.
    ///
    /// # Errors
    ///
    /// If the message does not decode. It gets no response either.
    pub fn handle(&self, service: Service, body: Bytes, responder: Responder) -> Result<(), DecodeError> {
        let message = wire::decode(body, |input| message(service, input))?;
        self.messages.fetch_add(1, Ordering::Relaxed);
        let _ = self.queue.try_send((message, responder));
        Ok(())
    }
}

pub(crate) fn message(service: Service, input: &mut Decoder) -> Result<Message, DecodeError> {
    Ok(match service {
        wire::SNAPSHOT_BEGIN => Message::Begin(Offer::read(input)?),
        wire::SNAPSHOT_CHUNK => {
            let stream = input.u32()?;
            let index = input.u32()?;
            Message::Chunk { stream, index, frame: input.take(input.remaining())? }
        }
        _ => Message::End { stream: input.u32()?, vote: messages::vote(input)? },
    })
}

/// Encodes the stream's number, and the chunk with which the sender must continue.
pub(crate) fn encode_begin_response(stream: u32, next_chunk: u32) -> Bytes {
    wire::encode(|out| {
        put_u32(out, stream);
        put_u32(out, next_chunk);
    })
}

/// The incoming snapshot transfer in progress, or the last interrupted one.
struct SnapshotStream {
    /// A number that changes each time the sender begins. It shows which messages belong to an earlier
    /// attempt.
    number: u32,
    offer: Offer,
    content: StreamContent,
}

enum StreamContent {
    Partial(SnapshotWriter),
    /// A fully received snapshot, kept until the stream is dropped: the final response may be lost.
    Complete(StoredSnapshot),
}

impl StreamContent {
    /// Returns the index of the next chunk that is needed, which is the number received so far.
    fn next(&self) -> u32 {
        match self {
            Self::Partial(writer) => writer.chunks(),
            Self::Complete(stored) => stored.chunks(),
        }
    }
}

/// The consumer of a received snapshot.
#[derive(Debug)]
pub enum Destination {
    /// A running replica that is behind.
    Replica {
        /// The replica's Raft instance.
        raft: Raft,
        /// Limits snapshot installation to one replica of the node at a time.
        install_permit: Arc<Semaphore>,
    },
    /// A closed replica whose own snapshot is corrupt or gone.
    Repair(Box<Repair>),
}

struct ReceiveWorker {
    group: GroupId,
    store: SnapshotStore,
    to: Destination,
    /// How long a stream is kept without any message.
    kept_for: Duration,
    /// The number of the newest stream.
    last_stream: u32,
    stream: Option<SnapshotStream>,
}

impl ReceiveWorker {
    async fn run(mut self, mut messages: mpsc::Receiver<(Message, Responder)>) {
        loop {
            let next = match self.stream {
                Some(_) => tokio::time::timeout(self.kept_for, messages.recv()).await,
                None => Ok(messages.recv().await),
            };
            match next {
                Ok(Some((message, responder))) => match self.handle(message).await {
                    Ok(body) => responder.send(body),
                    Err(error) => tracing::warn!(group = self.group, "snapshot not received: {error:#}"),
                },
                Ok(None) => break,
                Err(_) => self.drop_stream().await,
            }
        }
        self.drop_stream().await;
    }

    async fn handle(&mut self, message: Message) -> anyhow::Result<Bytes> {
        match message {
            Message::Begin(offer) => self.begin(offer).await,
            Message::Chunk { stream, index, frame } => self.chunk(stream, index, frame).await,
            Message::End { stream, vote } => self.end(stream, vote).await,
        }
    }

    /// Resumes the stream of the same snapshot, or replaces any other stream with a new one.
    async fn begin(&mut self, offer: Offer) -> anyhow::Result<Bytes> {
        let content = match self.stream.take() {
            Some(stream) if stream.offer == offer => stream.content,
            _ => {
                if let Destination::Repair(repair) = &self.to {
                    repair.accept(&offer).await?;
                }
                let store = self.store.clone();
                let group = self.group;
                StreamContent::Partial(blocking::run(move || store.begin(group)).await??)
            }
        };

        self.last_stream += 1;
        let number = self.last_stream;
        let next = content.next();
        tracing::info!(
            group = self.group,
            from = offer.sender,
            next,
            chunks = offer.chunks,
            "receiving a snapshot"
        );
        self.stream = Some(SnapshotStream { number, offer, content });
        Ok(encode_begin_response(number, next))
    }

    async fn chunk(&mut self, number: u32, index: u32, frame: Bytes) -> anyhow::Result<Bytes> {
        let expected = self.stream(number)?.content.next();
        ensure!(index == expected, "snapshot transfer: received chunk {index}, expected chunk {expected}");
        let Some(SnapshotStream { offer, content: StreamContent::Partial(mut writer), .. }) =
            self.stream.take()
        else {
            anyhow::bail!("received chunk {index} after the last chunk of the snapshot");
        };
        let write = move || writer.put_raw(&frame).map(|()| writer);
        let content = StreamContent::Partial(blocking::run(write).await??);
        self.stream = Some(SnapshotStream { number, offer, content });
        Ok(Bytes::new())
    }

    /// Installs the complete snapshot, and responds with this replica's vote. `vote` is the sender's.
    async fn end(&mut self, number: u32, vote: Vote) -> anyhow::Result<Bytes> {
        let stream = self.stream(number)?;
        let next = stream.content.next();
        let chunks = stream.offer.chunks;
        let meta = stream.offer.meta.clone();
        ensure!(next == chunks, "incomplete snapshot: the stream ended at chunk {next} of {chunks}");
        let stored = self.finish_writing().await?;
        let vote = match &self.to {
            Destination::Repair(repair) => repair.adopt(stored, &meta).await?,
            Destination::Replica { raft, install_permit } => {
                let _permit = install_permit.clone().acquire_owned().await?;
                if let Err(error) = load_snapshot(raft, vote, &stored).await {
                    self.drop_stream().await;
                    return Err(error);
                }
                raft.install_full_snapshot(vote, Snapshot { meta, snapshot: stored }).await?.vote
            }
        };
        Ok(wire::encode(|out| messages::put_vote(out, &vote)))
    }

    /// Makes the received chunks durable, and keeps the snapshot in the stream.
    async fn finish_writing(&mut self) -> anyhow::Result<StoredSnapshot> {
        let SnapshotStream { number, offer, content } =
            self.stream.take().context("no snapshot stream is in progress")?;
        let meta = raft_store::stored_meta(&offer.meta, &offer.leaderships);
        let stored = match content {
            StreamContent::Partial(writer) => blocking::run(move || writer.finish(meta)).await??,
            StreamContent::Complete(stored) => stored,
        };
        self.stream =
            Some(SnapshotStream { number, offer, content: StreamContent::Complete(stored.clone()) });
        Ok(stored)
    }

    fn stream(&self, number: u32) -> anyhow::Result<&SnapshotStream> {
        let stream = self.stream.as_ref().context("no snapshot stream is in progress")?;
        ensure!(stream.number == number, "snapshot stream {number} was replaced by stream {}", stream.number);
        Ok(stream)
    }

    async fn drop_stream(&mut self) {
        if self.stream.take().is_none() {
            return;
        }
        let store = self.store.clone();
        if let Err(error) = async { anyhow::Ok(blocking::run(move || store.sweep()).await??) }.await {
            tracing::warn!(group = self.group, %error, "a broken snapshot was not removed");
        }
    }
}

/// Loads a snapshot as the replica's state, unless its sender was deposed, in which case openraft would not
/// install it.
async fn load_snapshot(raft: &Raft, sender: Vote, stored: &StoredSnapshot) -> anyhow::Result<()> {
    if metrics_of(raft).vote > sender {
        return Ok(());
    }
    let snapshot = stored.clone();
    let started =
        raft.with_state_machine(|machine| Box::pin(async move { machine.begin_live_install(&snapshot) }));
    match started.await?? {
        Some(install) => Ok(blocking::run(move || install.finish()).await??),
        None => Ok(()),
    }
}
