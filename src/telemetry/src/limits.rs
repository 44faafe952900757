//! The limits of request ids and the slow log.

/// Longest request id that is accepted from a client, in bytes.
pub const REQUEST_ID_BYTES_MAX: usize = 128;
/// Number of slow operations that a node keeps for inspection, unless `CONFIG SET slowlog-max-len` changes
/// it.
pub const SLOW_KEPT_DEFAULT: usize = 128;
/// Largest number that `CONFIG SET slowlog-max-len` may set.
pub const SLOW_KEPT_MAX: usize = 10_000;
/// Maximum number of slow operations that are logged in one second. The others are counted.
pub const SLOW_LINES_PER_SECOND_MAX: usize = 10;
/// Maximum bytes of a slow operation's key, function name or client name that are kept.
pub const SLOW_KEY_BYTES_MAX: usize = 128;
