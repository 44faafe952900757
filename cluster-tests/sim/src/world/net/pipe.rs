//! One direction of a simulated TCP connection: data in flight, received data, and wakers.

use std::collections::VecDeque;
use std::io;
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes};
use tokio::io::ReadBuf;

/// The maximum number of unacknowledged bytes: the size of a socket's buffers.
const WINDOW_BYTES: usize = 256 << 10;

/// A unit of transmission.
#[derive(Debug, Clone)]
pub(super) enum Segment {
    Bytes(Bytes),
    /// The sender has closed: FIN.
    Fin,
    /// The connection is gone: RST.
    Reset,
}

/// How the connection ended, as the reader sees it after the last data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ended {
    Closed,
    Reset,
}

/// One direction of a connection, from machine `from` to machine `to`.
#[derive(Debug)]
pub(super) struct Pipe {
    pub(super) from: u64,
    pub(super) to: u64,
    /// The segments on their way, oldest first, each with its arrival time in ns.
    in_flight: VecDeque<(u64, Segment)>,
    in_flight_bytes: usize,
    /// Bytes that were delivered but not yet acknowledged.
    unacked_bytes: usize,
    /// The data that has arrived and that the reader has not read yet.
    inbox: VecDeque<Bytes>,
    ended: Option<Ended>,
    /// The time of the next retransmission. Nothing is delivered before it.
    pub(super) resume_ns: u64,
    /// When the link finishes transmitting the earlier segments.
    line_free_ns: u64,
    /// Whether the receiving socket is closed.
    pub(super) reader_gone: bool,
    /// Whether the sending socket is closed.
    pub(super) writer_gone: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
    /// Whether the writer has seen a reset, so that its writes fail.
    reset: bool,
}

impl Pipe {
    pub(super) fn new(from: u64, to: u64) -> Self {
        Self {
            from,
            to,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            unacked_bytes: 0,
            inbox: VecDeque::new(),
            ended: None,
            resume_ns: 0,
            line_free_ns: 0,
            reader_gone: false,
            writer_gone: false,
            reader: None,
            writer: None,
            reset: false,
        }
    }

    /// How many bytes may be written now. If none, returns `Pending` and wakes the writer when the window
    /// opens.
    pub(super) fn poll_capacity(&mut self, context: &Context<'_>) -> Poll<io::Result<usize>> {
        if self.reset {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        let capacity = WINDOW_BYTES.saturating_sub(self.in_flight_bytes + self.unacked_bytes);
        if capacity == 0 {
            self.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Ok(capacity))
    }

    /// Sends a segment. It takes `busy_ns` to transmit once the link is free and arrives `delay_ns` later,
    /// but never before earlier segments.
    pub(super) fn send(&mut self, segment: Segment, now_ns: u64, busy_ns: u64, delay_ns: u64) {
        if let Segment::Bytes(bytes) = &segment {
            self.in_flight_bytes += bytes.len();
        }
        self.line_free_ns = self.line_free_ns.max(now_ns) + busy_ns;
        let arrives_ns = self.line_free_ns + delay_ns;
        let before_ns = self.in_flight.back().map_or(0, |(at, _)| *at);
        self.in_flight.push_back((arrives_ns.max(before_ns), segment));
    }

    /// Makes the segments in flight arrive by `at_ns`, in their order.
    pub(super) fn drain_by(&mut self, at_ns: u64) {
        self.line_free_ns = self.line_free_ns.min(at_ns);
        for (arrives_ns, _) in &mut self.in_flight {
            *arrives_ns = at_ns.min(*arrives_ns);
        }
    }

    /// The next segment that has arrived by `now_ns`, over a link that drops those above `bytes_max`.
    pub(super) fn arrived(&mut self, now_ns: u64, bytes_max: Option<usize>) -> Option<Segment> {
        let (arrives_ns, next) = self.in_flight.front()?;
        if now_ns < self.resume_ns || *arrives_ns > now_ns {
            return None;
        }

        if matches!((next, bytes_max), (Segment::Bytes(bytes), Some(max)) if bytes.len() > max) {
            // A reset is the only segment that does not wait for the data before it.
            let is_reset =
                |(at, segment): &(u64, Segment)| *at <= now_ns && matches!(segment, Segment::Reset);
            if !self.in_flight.iter().any(is_reset) {
                return None;
            }
            self.in_flight.clear();
            self.in_flight_bytes = 0;
            return Some(Segment::Reset);
        }

        let (_, segment) = self.in_flight.pop_front()?;
        if let Segment::Bytes(bytes) = &segment {
            self.in_flight_bytes -= bytes.len();
            self.unacked_bytes += bytes.len();
        }
        Some(segment)
    }

    /// Delivers a segment to the reader.
    pub(super) fn receive(&mut self, segment: Segment) {
        match segment {
            Segment::Bytes(_) if self.reader_gone => {}
            Segment::Bytes(bytes) => self.inbox.push_back(bytes),
            Segment::Fin => self.ended = self.ended.or(Some(Ended::Closed)),
            Segment::Reset => self.ended = Some(Ended::Reset),
        }
        wake(&mut self.reader);
    }

    /// Acknowledges all delivered data.
    pub(super) fn acknowledge(&mut self) {
        if self.unacked_bytes > 0 {
            self.unacked_bytes = 0;
            wake(&mut self.writer);
        }
    }

    /// Makes further writes fail with a connection reset.
    pub(super) fn fail_writes(&mut self) {
        self.reset = true;
        wake(&mut self.writer);
    }

    /// Resets the connection immediately, discarding data in flight.
    pub(super) fn abort(&mut self) {
        self.in_flight.clear();
        self.in_flight_bytes = 0;
        self.inbox.clear();
        self.receive(Segment::Reset);
        self.fail_writes();
    }

    /// Reads the available data. An empty read means end of stream.
    pub(super) fn poll_read(&mut self, context: &Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.ended == Some(Ended::Reset) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        if self.inbox.is_empty() && self.ended.is_none() {
            self.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        while let Some(bytes) = self.inbox.front_mut()
            && to.remaining() > 0
        {
            let count = bytes.len().min(to.remaining());
            to.put_slice(&bytes[..count]);
            bytes.advance(count);
            if bytes.is_empty() {
                self.inbox.pop_front();
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Returns whether the pipe can be discarded: its reader is closed, and its writer is closed or reset.
    pub(super) fn is_over(&self) -> bool {
        self.reader_gone && (self.writer_gone || self.reset)
    }
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}
