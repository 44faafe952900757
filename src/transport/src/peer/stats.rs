//! The counters of the transport.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_primitives::NodeId;
use quorate_telemetry::metrics::{Histogram, delay_histogram};

use super::Lane;

/// The counters of a transport since it was bound, and its present state.
#[derive(Debug, Clone)]
pub struct TransportStats {
    /// Frames received, except keepalives, handshakes, status messages and the pongs that those request.
    pub frames_in: u64,
    /// Frames handed to a socket, including status messages and keepalives.
    pub frames_out: u64,
    /// Bytes received.
    pub bytes_in: u64,
    /// Bytes handed to a socket.
    pub bytes_out: u64,
    /// Writes to sockets. `frames_out` divided by this number shows how well frames are coalesced.
    pub writes: u64,
    /// Connections that this node opened successfully.
    pub connects: u64,
    /// Connections from peers that are open now.
    pub inbound: u64,
    /// The delay of the heartbeat ticks.
    pub event_loop_lag: EventLoopLag,
    /// The state of each lane to each peer.
    pub peers: Vec<PeerStats>,
}

/// How long after their scheduled time the heartbeat ticks ran.
#[derive(Debug, Clone)]
pub struct EventLoopLag {
    /// The delay of each tick, in seconds.
    pub histogram: Histogram,
    /// The largest delay of any heartbeat tick.
    pub max: Duration,
}

impl Default for EventLoopLag {
    fn default() -> Self {
        Self { histogram: delay_histogram(), max: Duration::ZERO }
    }
}

impl EventLoopLag {
    pub(crate) fn record(&mut self, lag: Duration) {
        self.histogram.observe(lag.as_secs_f64());
        self.max = self.max.max(lag);
    }
}

/// The present state of one lane to one peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerStats {
    /// The id of the peer.
    pub node: NodeId,
    /// The lane (connection to the peer) that these statistics describe.
    pub lane: Lane,
    /// Whether the lane is connected.
    pub connected: bool,
    /// Frames waiting to be written.
    pub queued_messages: usize,
    /// Bytes waiting to be written.
    pub queued_bytes: usize,
    /// Calls that await a response, including queued ones.
    pub outstanding: usize,
}

/// The counters behind [`TransportStats`].
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) frames_in: Counter,
    pub(crate) frames_out: Counter,
    pub(crate) bytes_in: Counter,
    pub(crate) bytes_out: Counter,
    pub(crate) writes: Counter,
    pub(crate) connects: Counter,
    pub(crate) event_loop_lag: Mutex<EventLoopLag>,
}

/// A number that only grows.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, count: usize) {
        self.0.fetch_add(count as u64, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
