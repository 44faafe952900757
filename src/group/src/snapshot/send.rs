//! Streams a snapshot to another node: an offer, then chunks (limited in number and size in flight), then an
//! end message.
//!
//! The same protocol serves a lagging follower and a replica that repairs its snapshot. The receiver states
//! which chunk it needs next, so a retry resumes where the last attempt stopped. It acknowledges a chunk once
//! it is written, so its disk applies backpressure to this stream only.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _};
use quorate_primitives::codec::{DecodeError, put_u32};
use quorate_primitives::{GroupId, NodeId, blocking};
use quorate_snapshots::{SnapshotError, StoredSnapshot};
use quorate_transport::peer::{CallError, Lane, Service, Transport};
use raft_store::messages;
use raft_store::types::Vote;
use tokio::sync::OwnedSemaphorePermit;

use super::throttle::SnapshotThrottle;
use super::transfer_pin::{OutgoingSnapshot, install_timeout};
use crate::limits::{SNAPSHOT_BYTES_IN_FLIGHT_MAX, SNAPSHOT_CHUNK_TIMEOUT, SNAPSHOT_CHUNKS_IN_FLIGHT_MAX};
use crate::wire;
use crate::wire::Offer;

/// The reason why a snapshot was not sent completely.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("malformed response: {0}")]
    Response(#[from] DecodeError),
    #[error("the snapshot cannot be read: {0}")]
    Read(String),
}

/// Sends a group's snapshots to one node.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotSender {
    pub(crate) group: GroupId,
    pub(crate) node: NodeId,
    pub(crate) target: NodeId,
    pub(crate) transport: Transport,
    /// Retains the snapshot and the log after it during the transfer, and tracks the progress.
    pub(crate) outgoing: Arc<OutgoingSnapshot>,
    pub(crate) throttle: Arc<SnapshotThrottle>,
}

/// A chunk that was read, and its share of the bytes that may be in flight.
struct Chunk {
    index: u32,
    frame: Bytes,
    share: OwnedSemaphorePermit,
}

impl SnapshotSender {
    /// Sends the chunks of `snapshot` that the receiver lacks, and counts them in `arrived`. Returns the
    /// receiver's vote once it has installed the snapshot.
    pub(crate) async fn send(
        &self,
        vote: &Vote,
        snapshot: &StoredSnapshot,
        arrived: &mut u32,
    ) -> Result<Vote, SendError> {
        let (stream, next) = self.begin(snapshot).await?;
        // Pin the snapshot, which retains it and the log after it, only now that the receiver has
        // responded. An unresponsive receiver thus retains nothing.
        self.outgoing.begin(self.target, snapshot);
        let progress = self.outgoing.open_stream(self.target, snapshot, next);

        let sender = self.clone();
        let source = snapshot.clone();
        // Chunks are read one after the other and sent without waiting for each. The receiver writes them in
        // order.
        futures_util::stream::iter(next..snapshot.chunks())
            .then(move |index| sender.clone().read_chunk(source.clone(), index))
            .map(|read| self.send_chunk(stream, read))
            .buffered(SNAPSHOT_CHUNKS_IN_FLIGHT_MAX)
            .try_for_each(|()| {
                *arrived += 1;
                progress.count_chunk();
                self.outgoing.record_progress(snapshot);
                futures_util::future::ready(Ok(()))
            })
            .await?;

        let put = |out: &mut Vec<u8>| {
            put_u32(out, stream);
            messages::put_vote(out, vote);
        };
        let response = self.call(wire::SNAPSHOT_END, put, install_timeout(snapshot.chunks())).await?;
        self.outgoing.done(self.target, snapshot);
        Ok(wire::decode(response, messages::vote)?)
    }

    async fn call(
        &self,
        service: Service,
        put: impl FnOnce(&mut Vec<u8>),
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let body = wire::body(self.group, put);
        self.transport.call(self.target, Lane::Bulk, service, body, timeout).await
    }

    /// Offers the snapshot. Returns the stream's number and the first chunk that the receiver does not have.
    async fn begin(&self, snapshot: &StoredSnapshot) -> Result<(u32, u32), SendError> {
        let offer = Offer::of(self.node, snapshot).map_err(|error| SendError::Read(error.to_string()))?;
        let response = self.call(wire::SNAPSHOT_BEGIN, |out| offer.put(out), SNAPSHOT_CHUNK_TIMEOUT).await?;
        Ok(wire::decode(response, |input| {
            let stream = input.u32()?;
            let next = input.u32()?;
            if next > offer.chunks { Err(DecodeError::Invalid("chunk index")) } else { Ok((stream, next)) }
        })?)
    }

    async fn send_chunk(&self, stream: u32, read: Result<Chunk, SendError>) -> Result<(), SendError> {
        let Chunk { index, frame, share } = read?;
        let put = |out: &mut Vec<u8>| {
            // The stream number and the chunk index take 4 bytes each.
            out.reserve_exact(8 + frame.len());
            put_u32(out, stream);
            put_u32(out, index);
            out.extend_from_slice(&frame);
        };
        let response = self.call(wire::SNAPSHOT_CHUNK, put, SNAPSHOT_CHUNK_TIMEOUT).await;
        drop(share);
        Ok(response.map(drop)?)
    }

    async fn read_chunk(self, snapshot: StoredSnapshot, index: u32) -> Result<Chunk, SendError> {
        let throttle = self.throttle.clone();
        let _guard = throttle.reading.lock().await;
        let unreadable = |error: &dyn std::fmt::Display| SendError::Read(error.to_string());
        let read =
            blocking::run(move || snapshot.read_raw(index)).await.map_err(|error| unreadable(&error))?;
        let frame = read.map_err(|error: SnapshotError| {
            tracing::error!(%error, "a snapshot cannot be sent");
            // Release this snapshot, so that the next attempt gets a newer one, once there is one. The
            // store knows that this one is corrupt.
            self.outgoing.release();
            unreadable(&error)
        })?;
        let share = frame.len().min(SNAPSHOT_BYTES_IN_FLIGHT_MAX) as u32;
        let share =
            throttle.in_flight.clone().acquire_many_owned(share).await.map_err(|error| unreadable(&error))?;
        throttle.acquire(frame.len()).await;
        Ok(Chunk { index, frame, share })
    }
}
