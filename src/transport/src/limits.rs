//! Limits, timeouts and intervals of the peer transport, TLS and the listeners.
//!
//! A *lane* is one of the separate connections that a node has to each peer. *Status messages* are the
//! periodic messages by which two nodes detect failures and measure their link.

use std::time::Duration;

pub use quorate_config::limits::REQUEST_TIMEOUT_MAX;

/// Largest frame between peers, in bytes.
pub const FRAME_BYTES_MAX: usize = 80 << 20;
/// Maximum bytes queued for one peer on one lane. Further messages are refused and not sent.
pub const PEER_QUEUE_BYTES_MAX: usize = 128 << 20;
/// Maximum bytes of the fragmented messages in one direction of a peer connection. They do not count towards
/// [`PEER_QUEUE_BYTES_MAX`], so they cannot displace Raft messages. Further ones fail, and their senders
/// retry.
pub const PEER_FRAGMENTED_BYTES_MAX: usize = 256 << 20;
/// Maximum number of messages queued for one peer on one lane.
pub const PEER_QUEUE_MESSAGES_MAX: usize = 65_536;
/// How long a client may take to complete a TLS handshake.
pub const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Largest file of certificates or keys, in bytes.
pub const TLS_FILE_BYTES_MAX: u64 = 1 << 20;
/// Maximum bytes that a client which speaks plain text to a TLS port may still send after the refusal. They
/// are discarded.
pub const TLS_LINGER_BYTES_MAX: usize = 1 << 20;
/// How long a client which speaks plain text to a TLS port may still send after the refusal.
pub const TLS_LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// The send buffer of a client connection that is about to close, in bytes. Kernels allow no less.
pub const CLOSING_SEND_BUFFER_BYTES: usize = 2048;
/// The network round trips by which the timeout of one step of a request is extended: one to the leader and
/// one to a quorum, each counted twice because it may have to wait for the previous batch or heartbeat.
pub const REQUEST_ROUND_TRIPS: u32 = 4;
/// The default of `--heartbeat`.
pub const HEARTBEAT_DEFAULT: Duration = Duration::from_millis(100);
/// Extends a timeout of failure detection in proportion, if the heartbeat is slower than the default.
pub fn scaled(timeout: Duration, heartbeat: Duration) -> Duration {
    if heartbeat <= HEARTBEAT_DEFAULT {
        return timeout;
    }
    timeout.mul_f64(heartbeat.div_duration_f64(HEARTBEAT_DEFAULT))
}
/// How long two nodes keep sending a status message in every heartbeat interval (the full rate) after one
/// of them has last needed that.
pub const MONITORED_FOR: Duration = Duration::from_secs(3);
/// How long a node keeps sending statuses to a peer at the quick rate after that was last requested.
pub const QUICK_RATE_KEPT: Duration = Duration::from_secs(5);
/// A link whose round trip exceeds this many ms is slow: routes and leaderships avoid it if they can, and
/// `quorate doctor` reports it. The limit leaves a margin for jitter above the supported 200 ms.
pub const ROUND_TRIP_SLOW_MS: u32 = 300;
/// The longest round trip to which timeouts adapt, in ms.
pub const ROUND_TRIP_ADAPTED_MS_MAX: u32 = 1000;
/// How long a node's event loop may stall before the node loses its leaderships. The requests that arrive
/// when the stall begins still reach the next leader within the default request timeout.
pub const STALL_MAX: Duration = Duration::from_secs(4);
/// Maximum bytes of commands in one proposal, which a node passes to a leader for its log: a value of the
/// largest size, and the data around it.
pub const PROPOSAL_BYTES_MAX: usize = quorate_primitives::limits::VALUE_BYTES_CEILING + (1 << 20);

// A proposal may share its entry with other proposals, and its message with other entries. All that must
// still fit into one frame.
const _: () =
    assert!(PROPOSAL_BYTES_MAX + 4 * quorate_primitives::limits::BATCH_BYTES_TARGET <= FRAME_BYTES_MAX);

// The replies to one entry must fit into one frame too.
const _: () = assert!(
    quorate_primitives::limits::ENTRY_BUDGET_BYTES + quorate_primitives::limits::REPLY_BYTES_MAX
        < FRAME_BYTES_MAX
);

// So must a snapshot chunk, with a margin for the message around it.
const _: () = assert!(quorate_primitives::limits::SNAPSHOT_CHUNK_BYTES_MAX + (1 << 20) <= FRAME_BYTES_MAX);
/// How long a client may take to authenticate before a new connection to a full port displaces it.
pub const CLIENT_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// A user may have this many connections to a port for each that is still free, so one user gets at most
/// 16/17 of them.
pub const USER_CONNECTIONS_PER_FREE: usize = 16;
