//! Limits on the memory that a node uses for its clients.

use std::time::Duration;

/// The default of `client-memory-max` is `memory-max` divided by this number.
const CLIENT_MEMORY_DIVISOR: u64 = 8;
/// Lower limit for the default of `client-memory-max`, in bytes. One reply or transaction of the maximum size fits.
pub const CLIENT_MEMORY_BYTES_MIN: u64 = 96 << 20;
/// The default of `client-memory-max` is large enough for this many values of the maximum size.
const CLIENT_MEMORY_VALUES_MIN: u64 = 4;
/// Returns the default limit for all client buffers of a node, in bytes.
pub fn client_memory_default(memory_max: u64, value_bytes_max: usize) -> u64 {
    let for_values = CLIENT_MEMORY_VALUES_MIN * value_bytes_max as u64;
    (memory_max / CLIENT_MEMORY_DIVISOR).max(CLIENT_MEMORY_BYTES_MIN).max(for_values)
}
/// Buffers are charged in multiples of this many bytes, rounded down, so small requests update no shared counter.
pub const CLIENT_MEMORY_UNIT_BYTES: usize = 4 << 10;
/// Client eviction frees the excess plus the limit divided by this number, so that it does not run for every request.
pub const CLIENT_EVICTION_SLACK_DIVISOR: usize = 32;
/// The table of tracked keys uses at most `client-memory-max` divided by this number.
pub const TRACKING_MEMORY_DIVISOR: usize = 4;
/// With this many bytes of unsent replies, a connection reads no more commands.
pub const RESP_OUTPUT_BYTES_MAX: usize = 64 << 20;
/// How long a client with unsent replies may read nothing before it is disconnected.
pub const RESP_STALL_MAX: Duration = Duration::from_secs(30);
/// With this many bytes of unsent replies, a pipeline pauses until the client has read some of them.
pub const RESP_OUTPUT_PAUSE_BYTES: usize = 1 << 20;
/// How long a pipeline pauses for a client that reads nothing. Many clients send a whole pipeline before they read
/// the first reply, so a pause without a timeout would deadlock.
pub const RESP_OUTPUT_PAUSE_TIMEOUT: Duration = Duration::from_millis(200);
/// With this many unsent bytes, further messages stay in a subscriber's queue, where all subscribers share one copy.
pub const SUBSCRIBER_OUTPUT_BYTES_MAX: usize = 64 << 10;
/// Maximum number of channels and patterns to which one connection subscribes.
pub const SUBSCRIPTIONS_MAX: usize = 1 << 20;
/// Maximum number of messages queued for one subscriber. With more, it is disconnected.
pub const SUBSCRIBER_MESSAGES_MAX: usize = 1 << 17;
/// Maximum bytes of messages queued for one subscriber: the default of Redis.
pub const SUBSCRIBER_BYTES_MAX: usize = 32 << 20;
/// How often a read checks whether evicted clients have freed their buffers.
pub const CLIENT_EVICTION_POLL: Duration = Duration::from_millis(1);
