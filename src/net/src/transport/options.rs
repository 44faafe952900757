//! Timeouts and sizes that only the transport uses. The bounds that callers notice are in [`quorate_common::limits`].

use std::time::Duration;

/// The timeout of one attempt to connect, including hello and welcome.
pub(super) const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The time within which an accepted connection must send its hello.
pub(super) const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval at which each end of a connection shows that it is alive.
pub(super) const BEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The number of silent pulses after which messages that can wait are no longer sent to a peer.
pub(super) const QUIET_PULSES: u32 = 3;
/// The number of silent pulses after which a peer is suspect.
pub(super) const SUSPECT_PULSES: u32 = 6;
/// The number of silent pulses after which a suspect peer counts as down.
pub(super) const DOWN_PULSES: u32 = 40;
/// The number of beats without any data after which a connection is closed. The other end may be gone without
/// notice.
pub(super) const SILENT_BEATS_MAX: u32 = 5;
/// The pause before the second attempt to connect. It doubles up to [`BACKOFF_MAX`]. Failed accepts use it
/// too.
pub(super) const BACKOFF_MIN: Duration = Duration::from_millis(10);
/// The longest pause between two attempts to connect.
pub(super) const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// The time without calls after which an unreachable peer is no longer dialled.
pub(super) const WANTED_FOR: Duration = Duration::from_secs(30);
/// The most connections from peers that are served at once: two lanes from each node, and room for
/// connections that are being replaced.
pub(super) const INBOUND_CONNECTIONS_MAX: usize = 4 * quorate_common::limits::NODES_MAX;
/// The largest frame accepted from a peer before its hello, and the largest answer to a hello.
pub(super) const HELLO_BYTES_MAX: usize = 512;
/// The size at which a batch of frames for one write is full.
pub(super) const WRITE_BATCH_BYTES: usize = 1 << 20;
/// The largest body that is copied next to its header. Larger bodies are written from where they are in
/// memory.
pub(super) const COPY_BYTES_MAX: usize = 16 << 10;
/// The buffer space offered to each read.
pub(super) const READ_BUFFER_BYTES: usize = 64 << 10;

/// The values that tests make smaller.
#[derive(Debug, Clone, Copy)]
pub(super) struct Tuning {
    pub(super) dial: Duration,
    pub(super) hello: Duration,
    pub(super) beat: Duration,
    pub(super) wanted_for: Duration,
    pub(super) inbound_max: usize,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            dial: DIAL_TIMEOUT,
            hello: HELLO_TIMEOUT,
            beat: BEAT_INTERVAL,
            wanted_for: WANTED_FOR,
            inbound_max: INBOUND_CONNECTIONS_MAX,
        }
    }
}
