//! Runs one established connection: one task reads, writes and sends beats until something ends the
//! connection.
//!
//! Both ends work the same way. An [`ConnectionEnd`] provides the frames to send and handles the frames that arrive.
//! Each end sends a beat when it has nothing else to send. So silence means that the other end, or the
//! network in between, is gone.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::time::MissedTickBehavior;

use super::context::TransportContext;
use super::frame::{FrameError, FrameKind, PeerFrame, Split, split};
use super::handshake::Mismatch;
use super::net::PeerStream;
use super::options::{COPY_BYTES_MAX, READ_BUFFER_BYTES, SILENT_BEATS_MAX};
use quorate_common::limits::FRAME_BYTES_MAX;

/// The reason why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum Ended {
    #[error("closed by the peer")]
    Closed,
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("the peer sent {0}")]
    Frame(#[from] FrameError),
    #[error("the peer sent {0:?} out of place")]
    Unexpected(FrameKind),
    #[error("{0}")]
    Mismatch(#[from] Mismatch),
    #[error("nothing heard from the peer")]
    Silent,
    #[error("the peer does not take its answers")]
    AnswersFull,
    #[error("closed by this node")]
    ClosedHere,
}

/// The behaviour of one end of a connection.
pub(super) trait ConnectionEnd: Sync {
    /// Returns the notification that wakes the writer when there may be frames to take.
    fn wake(&self) -> &Notify;
    /// Moves the next frames to be written to `batch`.
    fn take(&self, batch: &mut Vec<PeerFrame>) -> Result<(), Ended>;
    /// Queues a beat unless something else is queued.
    fn beat(&self);
    /// Notes that bytes arrived.
    fn note_contact(&self);
    /// Handles one frame.
    fn receive(&self, frame: PeerFrame) -> Result<(), Ended>;
}

/// Runs a connection until it ends. Dropping this future also closes the connection.
pub(super) async fn drive(
    stream: &mut PeerStream,
    reader: &mut FrameReader,
    end: &impl ConnectionEnd,
    context: &TransportContext,
) -> Ended {
    match stream {
        PeerStream::Tcp(stream) => {
            let (mut input, mut output) = stream.split();
            drive_both(&mut input, &mut output, reader, end, context).await
        }
        PeerStream::Tls(stream) => {
            let (mut input, mut output) = tokio::io::split(stream);
            drive_both(&mut input, &mut output, reader, end, context).await
        }
        #[cfg(feature = "simulation")]
        PeerStream::Simulated(stream) => {
            let (mut input, mut output) = tokio::io::split(stream);
            drive_both(&mut input, &mut output, reader, end, context).await
        }
    }
}

/// Runs both directions of a connection until one of them ends.
async fn drive_both(
    input: &mut (impl AsyncRead + Unpin),
    output: &mut (impl AsyncWrite + Unpin),
    reader: &mut FrameReader,
    end: &impl ConnectionEnd,
    context: &TransportContext,
) -> Ended {
    let contact = AtomicBool::new(true);
    // Not biased: a peer that sends without pause must not keep this end from writing.
    let ended = tokio::select! {
        ended = read_all(input, reader, end, &contact, context) => ended,
        ended = write_all(output, end, context) => ended,
        ended = watch(end, &contact, context) => ended,
    };
    ended.err().unwrap_or(Ended::Closed)
}

async fn read_all(
    input: &mut (impl AsyncRead + Unpin),
    reader: &mut FrameReader,
    end: &impl ConnectionEnd,
    contact: &AtomicBool,
    context: &TransportContext,
) -> Result<(), Ended> {
    loop {
        while let Some(frame) = reader.next(FRAME_BYTES_MAX)? {
            if frame.kind != FrameKind::Beat {
                context.counters.frames_in.add(1);
                end.receive(frame)?;
            }
        }
        let bytes = reader.fill(input).await?;
        context.counters.bytes_in.add(bytes);
        contact.store(true, Ordering::Relaxed);
        end.note_contact();
    }
}

async fn write_all(
    output: &mut (impl AsyncWrite + Unpin),
    end: &impl ConnectionEnd,
    context: &TransportContext,
) -> Result<(), Ended> {
    let (mut batch, mut pack) = (Vec::new(), Pack::default());
    loop {
        end.take(&mut batch)?;
        if batch.is_empty() {
            end.wake().notified().await;
            continue;
        }
        context.counters.frames_out.add(batch.len());
        batch.drain(..).for_each(|frame| pack.add(frame));
        pack.seal();
        context.counters.bytes_out.add(pack.remaining());
        context.counters.writes.add(1);
        output.write_all_buf(&mut pack).await?;
        // With TLS, bytes that were accepted for writing may still be in a buffer.
        output.flush().await?;
    }
}

/// Sends beats, and checks that something arrives from the other end. Silence is counted in beats, not by the
/// clock: a pause of this process counts as one missed beat, however long it was.
async fn watch(
    end: &impl ConnectionEnd,
    contact: &AtomicBool,
    context: &TransportContext,
) -> Result<(), Ended> {
    let mut tick = tokio::time::interval(context.tuning.beat);
    let mut silent = 0;
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        silent = if contact.swap(false, Ordering::Relaxed) { 0 } else { silent + 1 };
        if silent >= SILENT_BEATS_MAX {
            return Err(Ended::Silent);
        }
        end.beat();
    }
}

/// Splits the received bytes into frames.
#[derive(Debug, Default)]
pub(super) struct FrameReader {
    buffer: BytesMut,
    /// The number of bytes that the current frame still needs.
    missing: usize,
}

impl FrameReader {
    /// Returns the next frame, if it has arrived completely.
    pub(super) fn next(&mut self, frame_bytes_max: usize) -> Result<Option<PeerFrame>, FrameError> {
        match split(&mut self.buffer, frame_bytes_max)? {
            Split::Frame(frame) => {
                if frame.wire_bytes() > READ_BUFFER_BYTES {
                    // Frees the large buffer. Later reads would otherwise reuse it and keep it alive.
                    self.buffer = BytesMut::from(&self.buffer[..]);
                }
                Ok(Some(frame))
            }
            Split::More(bytes) => {
                self.missing = bytes;
                Ok(None)
            }
        }
    }

    /// Waits for more bytes and returns how many arrived. The end of the stream is an error.
    pub(super) async fn fill(&mut self, input: &mut (impl AsyncRead + Unpin)) -> Result<usize, Ended> {
        let room = self.buffer.capacity() - self.buffer.len();
        if room < self.missing || room < READ_BUFFER_BYTES / 16 {
            self.buffer.reserve(self.missing.max(READ_BUFFER_BYTES));
        }
        match input.read_buf(&mut self.buffer).await? {
            0 => Err(Ended::Closed),
            bytes => Ok(bytes),
        }
    }

    /// Waits for the next frame.
    pub(super) async fn read(
        &mut self,
        input: &mut (impl AsyncRead + Unpin),
        frame_bytes_max: usize,
    ) -> Result<PeerFrame, Ended> {
        loop {
            if let Some(frame) = self.next(frame_bytes_max)? {
                return Ok(frame);
            }
            self.fill(input).await?;
        }
    }
}

/// The frames of one write. Small bodies are copied into one buffer, and large ones stay where they are in
/// memory.
#[derive(Debug, Default)]
struct Pack {
    chunks: VecDeque<Bytes>,
    small: BytesMut,
}

impl Pack {
    fn add(&mut self, frame: PeerFrame) {
        frame.put_header(&mut self.small);
        if frame.body.len() <= COPY_BYTES_MAX {
            self.small.put_slice(&frame.body);
        } else {
            self.seal();
            self.chunks.push_back(frame.body);
        }
    }

    /// Moves the copied bytes to the chunks.
    fn seal(&mut self) {
        if !self.small.is_empty() {
            self.chunks.push_back(self.small.split().freeze());
        }
    }
}

impl Buf for Pack {
    fn remaining(&self) -> usize {
        self.chunks.iter().map(Bytes::len).sum()
    }

    fn has_remaining(&self) -> bool {
        !self.chunks.is_empty()
    }

    fn chunk(&self) -> &[u8] {
        self.chunks.front().map_or(&[], |chunk| chunk)
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let filled = slices.len().min(self.chunks.len());
        slices.iter_mut().zip(&self.chunks).for_each(|(slice, chunk)| *slice = IoSlice::new(chunk));
        filled
    }

    fn advance(&mut self, mut count: usize) {
        while let Some(chunk) = self.chunks.front_mut()
            && count > 0
        {
            let bytes = count.min(chunk.len());
            chunk.advance(bytes);
            count -= bytes;
            if chunk.is_empty() {
                self.chunks.pop_front();
            }
        }
    }
}

#[cfg(test)]
mod tests;
