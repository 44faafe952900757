//! Drives an established peer connection: one task reads, writes and sends keepalives until the connection
//! ends.
//!
//! Both ends work the same way. A [`ConnectionEnd`] supplies outgoing frames and handles incoming ones.
//! Each end sends a keepalive when it is idle, unless it sends periodic status messages anyway, so silence
//! means that the peer or the network has failed.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_runtime::task_supervision::poll_only_when_woken;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::time::MissedTickBehavior;

use super::fragment::Reassembly;
use super::frame::{FrameError, FrameKind, PeerFrame, Split, split};
use super::network_backend::PeerStream;
use crate::limits::FRAME_BYTES_MAX;
use crate::peer::context::TransportContext;
use crate::peer::identity::handshake::HandshakeError;
use crate::peer::options::{COPY_BYTES_MAX, READ_BUFFER_BYTES, SILENT_INTERVALS_MAX};

/// The reason why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CloseReason {
    #[error("closed by the peer")]
    Closed,
    #[error("{0}")]
    Io(#[source] io::Error),
    #[error("the peer sent {0}")]
    Frame(#[from] FrameError),
    #[error("the peer sent an unexpected {0:?} frame")]
    Unexpected(FrameKind),
    #[error("{0}")]
    Mismatch(#[from] HandshakeError),
    #[error("the peer stopped sending keepalives")]
    Silent,
    #[error("the response queue is full: the peer is not reading its responses")]
    ResponsesFull,
    #[error("closed by this node")]
    ClosedHere,
    #[error("it has stopped carrying calls")]
    Stuck,
    #[error("replaced by a connection over another route")]
    Rerouted,
    #[error("replaced by a connection with a new certificate")]
    Renewed,
    #[error("the CA of the peer's certificate was removed from the CA file")]
    Distrusted,
}

impl From<io::Error> for CloseReason {
    fn from(error: io::Error) -> Self {
        // TLS reports an EOF without close_notify as an error, because data may have been truncated. Frames
        // have a length, so no truncation goes unnoticed, and this is an ordinary end of the connection.
        if error.kind() == io::ErrorKind::UnexpectedEof { Self::Closed } else { Self::Io(error) }
    }
}

impl CloseReason {
    /// Returns whether the other end has closed or reset the connection.
    pub(crate) fn is_disconnect(&self) -> bool {
        match self {
            Self::Closed => true,
            Self::Io(error) => error.kind() == io::ErrorKind::ConnectionReset,
            _ => false,
        }
    }
}

/// The behaviour of one end of a connection.
pub(crate) trait ConnectionEnd: Sync {
    /// Returns the notification that wakes the writer when there may be frames to take.
    fn wake(&self) -> &Notify;
    /// Moves the next frames to be written to `batch`.
    fn take(&self, batch: &mut Vec<PeerFrame>) -> Result<(), CloseReason>;
    /// Queues a keepalive, unless other frames are queued.
    fn keepalive(&self);
    /// Records that this many bytes arrived.
    fn record_contact(&self, bytes: usize);
    /// Records that a fragment of a large frame with this call number arrived, and that the frame is still
    /// incomplete.
    fn record_fragment(&self, _call: u64) {}
    /// Handles one frame.
    fn receive(&self, frame: PeerFrame) -> Result<(), CloseReason>;
}

/// A stream in use. However it ends, it discards its unsent data, unless the transport is shutting down.
struct InUse<'a>(&'a mut PeerStream, &'a TransportContext);

impl Drop for InUse<'_> {
    fn drop(&mut self) {
        if self.1.is_stopped() {
            self.0.set_discards_on_close(false);
        }
    }
}

/// Runs a connection until it ends. Dropping this future also closes the connection.
pub(crate) async fn drive(
    stream: &mut PeerStream,
    reader: &mut FrameReader,
    end: &impl ConnectionEnd,
    context: &TransportContext,
) -> CloseReason {
    stream.set_discards_on_close(true);
    let in_use = InUse(stream, context);
    match in_use.0 {
        PeerStream::Tcp(stream) => {
            let (mut input, mut output) = stream.split();
            drive_both(&mut input, &mut output, reader, end, context).await
        }
        PeerStream::Tls(stream, session) => {
            let (mut input, mut output) = tokio::io::split(stream);
            tokio::select! {
                biased;
                () = poll_only_when_woken(session.distrusted()) => CloseReason::Distrusted,
                ended = drive_both(&mut input, &mut output, reader, end, context) => ended,
            }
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
) -> CloseReason {
    // Whether any bytes have arrived since the last tick of `keep_alive`.
    let contact = AtomicBool::new(true);
    // Not biased: a peer that sends without pause must not keep this end from writing.
    let ended = tokio::select! {
        ended = read_all(input, reader, end, &contact, context) => ended,
        ended = write_all(output, end, context) => ended,
        ended = poll_only_when_woken(keep_alive(end, &contact, context)) => ended,
    };
    ended.err().unwrap_or(CloseReason::Closed)
}

async fn read_all(
    input: &mut (impl AsyncRead + Unpin),
    reader: &mut FrameReader,
    end: &impl ConnectionEnd,
    contact: &AtomicBool,
    context: &TransportContext,
) -> Result<(), CloseReason> {
    let mut reassembly = Reassembly::default();
    loop {
        while let Some(frame) = reader.next(FRAME_BYTES_MAX)? {
            if frame.kind == FrameKind::Keepalive {
                continue;
            }
            // Status messages and their pongs are background traffic that flows even on an idle connection,
            // so they are not counted as received frames.
            if !matches!(frame.kind, FrameKind::Status | FrameKind::Pong) {
                context.counters.frames_in.add(1);
            }
            let call = frame.call;
            match reassembly.add(frame)? {
                Some(frame) => end.receive(frame)?,
                None => end.record_fragment(call),
            }
        }
        let bytes = reader.fill(input).await?;
        context.counters.bytes_in.add(bytes);
        contact.store(true, Ordering::Relaxed);
        end.record_contact(bytes);
    }
}

async fn write_all(
    output: &mut (impl AsyncWrite + Unpin),
    end: &impl ConnectionEnd,
    context: &TransportContext,
) -> Result<(), CloseReason> {
    let mut batch = Vec::new();
    let mut pack = Pack::default();
    loop {
        end.take(&mut batch)?;
        if batch.is_empty() {
            end.wake().notified().await;
            continue;
        }
        context.counters.frames_out.add(batch.len());
        for frame in batch.drain(..) {
            pack.add(frame);
        }
        pack.seal();
        context.counters.bytes_out.add(pack.remaining());
        context.counters.writes.add(1);
        output.write_all_buf(&mut pack).await?;
        // With TLS, bytes that were accepted for writing may still be in a buffer.
        output.flush().await?;
    }
}

/// Sends keepalives and checks that the peer is not silent. Silence is counted in keepalive intervals, not
/// by the clock, so a pause of this process counts as one interval, however long it is.
async fn keep_alive(
    end: &impl ConnectionEnd,
    contact: &AtomicBool,
    context: &TransportContext,
) -> Result<(), CloseReason> {
    let mut tick = tokio::time::interval(context.tuning.keepalive);
    let mut silent = 0;
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        silent = if contact.swap(false, Ordering::Relaxed) { 0 } else { silent + 1 };
        if silent >= SILENT_INTERVALS_MAX {
            return Err(CloseReason::Silent);
        }
        end.keepalive();
    }
}

/// Splits the received bytes into frames.
#[derive(Debug, Default)]
pub(crate) struct FrameReader {
    buffer: BytesMut,
    /// The number of bytes that the current frame still needs.
    missing: usize,
}

impl FrameReader {
    pub(crate) fn next(&mut self, frame_bytes_max: usize) -> Result<Option<PeerFrame>, FrameError> {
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
    pub(crate) async fn fill(&mut self, input: &mut (impl AsyncRead + Unpin)) -> Result<usize, CloseReason> {
        let free = self.buffer.capacity() - self.buffer.len();
        if free < self.missing || free < READ_BUFFER_BYTES / 16 {
            self.buffer.reserve(self.missing.max(READ_BUFFER_BYTES));
        }
        match input.read_buf(&mut self.buffer).await? {
            0 => Err(CloseReason::Closed),
            bytes => Ok(bytes),
        }
    }

    pub(crate) async fn read(
        &mut self,
        input: &mut (impl AsyncRead + Unpin),
        frame_bytes_max: usize,
    ) -> Result<PeerFrame, CloseReason> {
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

    /// Moves the buffer of copied small writes to the queue of chunks to send.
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
        for (slice, chunk) in slices.iter_mut().zip(&self.chunks) {
            *slice = IoSlice::new(chunk);
        }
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
