//! The bounds of `semi-sync` and `async` replication.

use std::time::Duration;

/// The largest `sync-within`, ms.
pub const SYNC_WITHIN_MS_MAX: u64 = 1000;
/// A leader answers writes early only while all that it took this long ago is committed.
pub const ASYNC_LAG_MAX: Duration = Duration::from_millis(100);
/// The most bytes of a group's writes that are answered and not committed.
pub const ASYNC_BYTES_MAX: u64 = 128 << 10;
/// How long a majority that lost power waits for the other voters, which may have what it forgot.
pub const RECOVERY_WAIT_MAX: Duration = Duration::from_secs(10);
/// The pause between two questions of a replica that lost power.
pub const RECOVERY_ASK_INTERVAL: Duration = Duration::from_millis(100);
/// How long such a replica waits for a voter's answer.
pub const RECOVERY_ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
