//! Limits of `semi-sync` and `async` replication.

use std::time::Duration;

/// The largest `sync-within`, ms.
pub const SYNC_WITHIN_MS_MAX: u64 = 1000;
/// A leader acknowledges writes asynchronously only while everything that it accepted this long ago is
/// committed.
pub const ASYNC_LAG_MAX: Duration = Duration::from_millis(100);
/// Maximum bytes of a group's writes that are acknowledged but not committed.
pub const ASYNC_BYTES_MAX: u64 = 128 << 10;
/// How long a majority that lost power waits for the other voters, which may have the lost entries.
pub const RECOVERY_WAIT_MAX: Duration = Duration::from_secs(10);
/// Interval at which a replica that lost power polls the voters.
pub const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a recovering replica waits for a voter's response.
pub const RECOVERY_POLL_TIMEOUT: Duration = Duration::from_secs(2);
