//! Receives a snapshot that another node streams (`send`). Chunks go to the store in order, and only a whole
//! snapshot is used.
//!
//! The chunks that came before a connection broke are kept for [`SNAPSHOT_RESUME_WITHIN`]: if the sender
//! offers the very same snapshot again (equal [`Offer`]s), the stream goes on after them. One stream for each
//! group is kept. An offer of any other snapshot drops it, as do chunks that fail their checks and the end of
//! the receiver. Nothing is left of a dropped stream. The replica takes over the snapshot's state before
//! openraft installs it ([`raft_store::Takeover`]).

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use openraft::storage::Snapshot;
use quorate_base::codec::{DecodeError, Decoder, put_u32};
use raft_store::types::Vote;
use raft_store::messages;
use quorate_snapshots::{SnapshotStore, SnapshotWriter, StoredSnapshot};
use quorate_base::{GroupId, blocking};
use tokio::sync::{Semaphore, mpsc};

use super::repair::Repair;
use crate::replication::wire;
use crate::replication::wire::Offer;
use crate::{Raft, metrics_of};
use quorate_common::limits::{SNAPSHOT_MESSAGES_QUEUED_MAX, SNAPSHOT_RESUME_WITHIN};
use quorate_net::transport::{AnswerSender, Service};

enum Message {
    Begin(Offer),
    Chunk { stream: u32, index: u32, frame: Bytes },
    End { stream: u32, vote: Vote },
}

/// A handle to one group's receiver.
#[derive(Debug)]
pub struct SnapshotReceiver {
    queue: mpsc::Sender<(Message, AnswerSender)>,
}

impl SnapshotReceiver {
    /// Starts the receiver for the snapshots of a group.
    pub fn spawn(group: GroupId, store: SnapshotStore, to: Destination) -> Self {
        Self::spawn_with(group, store, to, SNAPSHOT_RESUME_WITHIN)
    }

    /// Does the same as [`Self::spawn`], but keeps a broken stream for another time.
    pub(crate) fn spawn_with(
        group: GroupId,
        store: SnapshotStore,
        to: Destination,
        kept_for: Duration,
    ) -> Self {
        let (queue, messages) = mpsc::channel(SNAPSHOT_MESSAGES_QUEUED_MAX);
        let worker = ReceiveWorker { group, store, to, kept_for, begun: 0, stream: None };
        tokio::spawn(worker.run(messages));
        Self { queue }
    }

    /// Returns whether the receiver's task has ended.
    pub(crate) fn has_stopped(&self) -> bool {
        self.queue.is_closed()
    }

    /// Handles one message. If that fails or the queue is full, the message gets no answer, which ends the
    /// sender's attempt.
    pub fn handle(
        &self,
        service: Service,
        body: Bytes,
        answer: AnswerSender,
    ) -> Result<(), DecodeError> {
        let message = wire::decode(body, |input| message(service, input))?;
        let _ = self.queue.try_send((message, answer));
        Ok(())
    }
}

fn message(service: Service, input: &mut Decoder) -> Result<Message, DecodeError> {
    Ok(match service {
        wire::SNAPSHOT_BEGIN => Message::Begin(Offer::read(input)?),
        wire::SNAPSHOT_CHUNK => {
            let (stream, index) = (input.u32()?, input.u32()?);
            Message::Chunk { stream, index, frame: input.take(input.remaining())? }
        }
        _ => Message::End { stream: input.u32()?, vote: messages::vote(input)? },
    })
}

/// The stream under way, or the one that broke off.
struct SnapshotStream {
    /// A number that changes each time the sender begins. It shows which messages belong to an earlier
    /// attempt.
    number: u32,
    offer: Offer,
    content: StreamContent,
}

enum StreamContent {
    Coming(SnapshotWriter),
    /// The complete snapshot. It is kept until the stream is dropped, since the answer to its end may get
    /// lost.
    Whole(StoredSnapshot),
}

impl StreamContent {
    /// Returns the index of the next chunk.
    fn next(&self) -> u32 {
        match self {
            Self::Coming(writer) => writer.chunks(),
            Self::Whole(stored) => stored.chunks(),
        }
    }
}

/// The use of a complete snapshot.
#[derive(Debug)]
pub enum Destination {
    /// A running replica that is behind.
    Replica { raft: Raft, turn: Arc<Semaphore> },
    /// A closed replica whose own snapshot is damaged or gone.
    Repair(Repair),
}

struct ReceiveWorker {
    group: GroupId,
    store: SnapshotStore,
    to: Destination,
    kept_for: Duration,
    begun: u32,
    stream: Option<SnapshotStream>,
}

impl ReceiveWorker {
    async fn run(mut self, mut messages: mpsc::Receiver<(Message, AnswerSender)>) {
        loop {
            let next = match self.stream {
                Some(_) => tokio::time::timeout(self.kept_for, messages.recv()).await,
                None => Ok(messages.recv().await),
            };
            match next {
                Ok(Some((message, answer))) => match self.handle(message).await {
                    Ok(body) => answer.send(body),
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

    /// Goes on with the stream of the same snapshot, or begins a new stream in place of any other.
    async fn begin(&mut self, offer: Offer) -> anyhow::Result<Bytes> {
        let content = match self.stream.take() {
            Some(stream) if stream.offer == offer => stream.content,
            _ => {
                if let Destination::Repair(repair) = &self.to {
                    repair.accept(&offer).await?;
                }
                let (store, group) = (self.store.clone(), self.group);
                StreamContent::Coming(blocking::run(move || store.begin(group)).await??)
            }
        };
        self.begun += 1;
        let (number, next) = (self.begun, content.next());
        tracing::info!(
            group = self.group,
            from = offer.sender,
            next,
            chunks = offer.chunks,
            "snapshot coming"
        );
        self.stream = Some(SnapshotStream { number, offer, content });
        Ok(wire::encode(|out| {
            put_u32(out, number);
            put_u32(out, next);
        }))
    }

    async fn chunk(&mut self, number: u32, index: u32, frame: Bytes) -> anyhow::Result<Bytes> {
        let due = self.stream(number)?.content.next();
        ensure!(index == due, "chunk {index} came when {due} was due");
        let Some(SnapshotStream { offer, content: StreamContent::Coming(mut writer), .. }) =
            self.stream.take()
        else {
            anyhow::bail!("chunk {index} is one too many");
        };
        let write = move || writer.put_raw(&frame).map(|()| writer);
        let content = StreamContent::Coming(blocking::run(write).await??);
        self.stream = Some(SnapshotStream { number, offer, content });
        Ok(Bytes::new())
    }

    async fn end(&mut self, number: u32, vote: Vote) -> anyhow::Result<Bytes> {
        let stream = self.stream(number)?;
        let (next, chunks) = (stream.content.next(), stream.offer.chunks);
        let meta = stream.offer.meta.clone();
        ensure!(next == chunks, "the stream ended at chunk {next} of {chunks}");
        let stored = self.whole().await?;
        let vote = match &self.to {
            Destination::Repair(repair) => repair.adopt(stored, &meta).await?,
            Destination::Replica { raft, turn } => {
                let _turn = turn.clone().acquire_owned().await?;
                if let Err(error) = take_over(raft, vote, &stored).await {
                    self.drop_stream().await;
                    return Err(error);
                }
                raft.install_full_snapshot(vote, Snapshot { meta, snapshot: stored }).await?.vote
            }
        };
        Ok(wire::encode(|out| messages::put_vote(out, &vote)))
    }

    /// Makes the received chunks durable, and keeps the snapshot in the stream.
    async fn whole(&mut self) -> anyhow::Result<StoredSnapshot> {
        let SnapshotStream { number, offer, content } =
            self.stream.take().context("no stream is under way")?;
        let meta = offer.meta.clone();
        let stored = match content {
            StreamContent::Coming(writer) => blocking::run(move || writer.finish(raft_store::stored_meta(&meta))).await??,
            StreamContent::Whole(stored) => stored,
        };
        self.stream = Some(SnapshotStream { number, offer, content: StreamContent::Whole(stored.clone()) });
        Ok(stored)
    }

    fn stream(&self, number: u32) -> anyhow::Result<&SnapshotStream> {
        let stream = self.stream.as_ref().context("no snapshot stream is under way")?;
        ensure!(stream.number == number, "stream {number} was replaced by stream {}", stream.number);
        Ok(stream)
    }

    /// Drops the stream and frees its disk space.
    async fn drop_stream(&mut self) {
        if self.stream.take().is_none() {
            return;
        }
        let store = self.store.clone();
        match blocking::run(move || store.sweep()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(group = self.group, %error, "a broken snapshot was not removed"),
            Err(error) => tracing::warn!(group = self.group, %error, "a broken snapshot was not removed"),
        }
    }
}

/// Makes a snapshot the replica's state, unless its sender was deposed: openraft would not install it then.
async fn take_over(raft: &Raft, sender: Vote, stored: &StoredSnapshot) -> anyhow::Result<()> {
    if metrics_of(raft).vote > sender {
        return Ok(());
    }
    let snapshot = stored.clone();
    let begun = raft.with_state_machine(|machine| Box::pin(async move { machine.take_over(&snapshot) }));
    match begun.await?? {
        Some(takeover) => Ok(blocking::run(move || takeover.finish()).await??),
        None => Ok(()),
    }
}
