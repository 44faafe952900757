//! Internal timeouts and sizes of the transport. The limits that callers notice are in the module `limits`.
//!
//! An *interval* is a heartbeat interval. A *status* is the periodic message between two nodes; at the
//! *full rate* one is sent in every interval. Links are tested in three ways:
//! - A *probe* is a status whose timestamp the peer echoes in its own status, which measures the round
//!   trip.
//! - An *echo call* checks that a connection still carries its calls.
//! - A *burst* of full packets checks whether a link is *narrow*, which means that it passes probes but not
//!   data.

use std::time::Duration;

use crate::limits::{ROUND_TRIP_SLOW_MS, scaled};

/// The timeout of one attempt to connect, including hello and welcome, in addition to [`DIAL_ROUND_TRIPS`].
pub(crate) const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The round trips that a connection needs at most: for TCP, for TLS, for the relay's welcome and for the
/// peer's.
pub(crate) const DIAL_ROUND_TRIPS: u32 = 4;
/// The timeout of each step of the handshake at the accepting end.
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a newcomer waits for the process that is connected with its id to respond to a challenge. The
/// handshake must still fit into [`DIAL_TIMEOUT`] and [`HELLO_TIMEOUT`].
pub(crate) const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of admitted processes that a node remembers. One that it has forgotten is a newcomer again.
pub(crate) const ADMITTED_PROCESSES_MAX: usize = 16 * quorate_config::limits::NODES_MAX;
/// The interval at which each end of a connection checks for silence, and sends a keepalive.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// The number of keepalive intervals without any data after which a connection is closed, since the other
/// end may have vanished. This time is longer than one keepalive interval plus the longest tolerated stall.
pub(crate) const SILENT_INTERVALS_MAX: u32 = 3;
/// The heartbeat intervals between the statuses of two nodes if neither needs the full rate.
pub(crate) const SLOW_STATUS_HEARTBEATS: u32 = 10;
/// The number of missed heartbeats after which deferrable messages are no longer sent to a peer. Jitter alone
/// can cause one miss.
pub(crate) const QUIET_HEARTBEATS: u32 = 2;
/// The number of missed heartbeats after which a peer is suspected. A sudden rise of the round trip to the
/// largest supported one causes a shorter silence than this.
pub(crate) const SUSPECT_HEARTBEATS: u32 = 4;
/// The number of missed heartbeats, in total, after which a suspected peer counts as down.
pub(crate) const DOWN_HEARTBEATS: u32 = 10;
/// The heartbeat intervals without a status after which a node assumes that its peers have declared it down.
/// The margin covers jitter, and the phase of their intervals.
pub(crate) const ABSENCE_HEARTBEATS: u32 = DOWN_HEARTBEATS - 2;
/// Returns the time without a heartbeat after which the event loop counts as stalled.
pub(crate) fn stall_threshold(heartbeat: Duration) -> Duration {
    heartbeat * 3 / 2
}
/// Returns the time between two statuses at the quick rate. It is never shorter than by default, because a
/// busy machine delays a thread by tens of milliseconds.
pub(crate) fn quick_interval(heartbeat: Duration) -> Duration {
    scaled(Duration::from_millis(25), heartbeat)
}
/// The quick intervals of silence, after a status was due, that are a lapse.
pub(crate) const LAPSE_TICKS: u32 = 4;
/// The quick rate is used only on a direct link whose round trip is below this many ms.
pub(crate) const QUICK_ROUND_TRIP_MS: u32 = 10;
/// How long after a false alarm the silences of that peer are no lapses.
pub(crate) const FALSE_ALARM_REMEMBERED: Duration = Duration::from_secs(60);
/// The pause before the second attempt to connect. It doubles up to [`BACKOFF_MAX`]. Failed accepts use it
/// too.
pub(crate) const BACKOFF_MIN: Duration = Duration::from_millis(10);
pub(crate) const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// The time without calls after which an unreachable peer is no longer dialled.
pub(crate) const REDIAL_FOR: Duration = Duration::from_secs(30);
/// Maximum number of inbound peer connections: three lanes from each node, plus headroom for connections that
/// are being replaced.
pub(crate) const INBOUND_CONNECTIONS_MAX: usize = 6 * quorate_config::limits::NODES_MAX;
/// The most connections to the peer port that have not sent their hello. A further one displaces the oldest.
pub(crate) const PEER_HANDSHAKES_MAX: usize = 64;
/// Maximum number of connections that a node relays for its peers.
pub(crate) const RELAYED_CONNECTIONS_MAX: usize = 4 * quorate_config::limits::NODES_MAX;
/// How long a relay keeps a connection on which one direction makes no progress. The ends give up much
/// earlier, but their FIN may not arrive.
pub(crate) const RELAY_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// After this many heartbeat intervals without a response to a probe, a direct link counts as broken.
pub(crate) const PROBES_MISSED_MAX: u32 = 3;
/// Another route must be far better for this many intervals before it is used.
pub(crate) const REROUTE_AFTER: u32 = 3;
/// Returns for how long the response to a probe proves that a link works, in addition to its round trip.
/// This is shorter than `REROUTE_AFTER` intervals, because a single response must not suffice for a change
/// of route.
pub(crate) fn echo_age_max(heartbeat: Duration) -> Duration {
    heartbeat * (REROUTE_AFTER - 1)
}
/// A direct link must work for this many intervals before it is used again.
pub(crate) const RETURN_TO_DIRECT_AFTER: u32 = 30;
/// A peer's report of its links is ignored after this many intervals without a status. That is just before
/// this node would reroute because the peer is silent.
pub(crate) const REPORT_AGE_MAX: u32 = PROBES_MISSED_MAX + REROUTE_AFTER - 1;
/// An echo call is overdue after this many intervals, in addition to [`BURST_ROUND_TRIPS`]. A pause or a
/// stall of the peer is noticed before that, so it is not blamed on the connection.
pub(crate) const ECHO_OVERDUE_AFTER: u32 = 5;
/// The bytes of a burst, in each direction. A connection that carries this many bytes before its echo call
/// is overdue also counts as working. That requires a lower rate than the burst does, so a link that has
/// passed the burst is not suspected again.
pub(crate) const BURST_BYTES: usize = 64 << 10;
/// The bytes that must cross a link before the whole burst is sent. They fill two packets.
pub(crate) const BURST_FIRST_BYTES: usize = 4 << 10;
/// The time in which a burst must return, in addition to [`BURST_ROUND_TRIPS`].
pub(crate) const BURST_TIMEOUT: Duration = Duration::from_millis(ROUND_TRIP_SLOW_MS as u64);
/// The time in which the connection for a burst must be open, in addition to [`BURST_ROUND_TRIPS`].
pub(crate) const BURST_DIAL_TIMEOUT: Duration = Duration::from_millis(700);
/// The round trips that TCP's slow start needs for [`BURST_BYTES`], there and back.
pub(crate) const BURST_ROUND_TRIPS: u32 = 5;
/// The intervals between two tests of a link that has not passed.
pub(crate) const BURST_REPEATED_AFTER: u32 = 30;
/// A narrow link that is still in use after this many intervals counts as the only route, because a relay
/// would have been chosen by then.
pub(crate) const NO_OTHER_ROUTE_AFTER: u32 = REROUTE_AFTER + 2;
/// The round trip of a link is the median of this many probes.
pub(crate) const ROUND_TRIP_SAMPLES: usize = 9;
/// Peers are notified of a new round trip only if it differs from the reported one by more than this many
/// ms plus an eighth of that value.
pub(crate) const ROUND_TRIP_JITTER_MS: u32 = 20;
/// Connections are replaced one at a time after a change of certificates. This is how many heartbeat
/// intervals one of them may delay the next, in addition to the round trips that it needs.
pub(crate) const RENEWAL_HEARTBEATS: u32 = 2;
/// The largest frame that is accepted during a handshake.
pub(crate) const HELLO_BYTES_MAX: usize = 512;
/// The size at which a batch of frames for one write is full.
pub(crate) const WRITE_BATCH_BYTES: usize = 1 << 20;
/// The largest body that is copied next to its header. Larger bodies are written from where they are in
/// memory.
pub(crate) const COPY_BYTES_MAX: usize = 16 << 10;
/// The body size of a fragment. A larger response or unordered call is sent in fragments.
pub(crate) const FRAGMENT_BYTES: usize = 256 << 10;
/// A call does not time out within this time after one of its fragments was sent or received.
pub(crate) const FRAGMENT_TIMEOUT: Duration = Duration::from_secs(1);
/// The size of a connection's read buffer. It grows temporarily for a larger frame.
pub(crate) const READ_BUFFER_BYTES: usize = 64 << 10;

/// The transport's timeouts and inbound connection limit, which tests can lower.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tuning {
    pub(crate) dial: Duration,
    pub(crate) hello: Duration,
    pub(crate) keepalive: Duration,
    pub(crate) redial_for: Duration,
    pub(crate) inbound_max: usize,
}

impl Tuning {
    pub(crate) fn new(heartbeat: Duration) -> Self {
        Self {
            dial: scaled(DIAL_TIMEOUT, heartbeat),
            hello: scaled(HELLO_TIMEOUT, heartbeat),
            keepalive: scaled(KEEPALIVE_INTERVAL, heartbeat),
            redial_for: REDIAL_FOR,
            inbound_max: INBOUND_CONNECTIONS_MAX,
        }
    }
}

#[cfg(test)]
impl Default for Tuning {
    fn default() -> Self {
        Self::new(crate::limits::HEARTBEAT_DEFAULT)
    }
}
