//! The limits of time slices, batches and the buffers of clients.

use std::time::Duration;

/// The time slice of a long-running task before it yields. A thread runs 61 tasks between two polls of its
/// sockets and timers, so if each uses its full slice, a heartbeat is 30 ms late.
pub const TIME_SLICE_MAX: Duration = Duration::from_micros(500);
/// The limit for the buffers of all clients, until the node has applied its configuration.
pub const CLIENT_MEMORY_INITIAL_BYTES: usize = 96 << 20;
/// Buffers are charged in multiples of this many bytes, rounded down, so small requests update no shared
/// counter.
pub const CLIENT_MEMORY_UNIT_BYTES: usize = 4 << 10;
/// Client eviction frees the excess plus the limit divided by this number, so that it does not run for every
/// request.
pub const CLIENT_EVICTION_SLACK_DIVISOR: usize = 32;
/// How often a read checks whether evicted clients have freed their buffers.
pub const CLIENT_EVICTION_POLL: Duration = Duration::from_millis(1);
/// A request joins a batch only if its deadline is close to that of the batch's first request. The two may
/// differ by the first request's timeout divided by this number.
pub const BATCH_DEADLINE_SPREAD_DIVISOR: u32 = 64;
/// With at least this many requests in flight, a new batch of reads or a new log entry stays open until
/// earlier ones are complete.
pub const BATCH_BUSY_REQUESTS_MIN: usize = 8;
/// The longest time for which a batch stays open because many requests are in flight. Timer granularity
/// adds up to a millisecond.
pub const BATCH_BUSY_WAIT_MAX: Duration = Duration::from_millis(1);
/// How long a request still waits for its batch after its own deadline. A batch ends by that deadline with a
/// more precise error, so this limit applies only if the batch's task is stuck.
pub const BATCH_OVERDUE_MAX: Duration = Duration::from_secs(2);
