//! Bounds of backups, and of entries that come from elsewhere.

use std::time::Duration;

/// Most backups that a node reads from at once.
pub const BACKUPS_AT_ONCE_MAX: usize = 4;
/// How long a node keeps a group as it was for a backup that nobody reads on.
pub const CUT_KEPT: Duration = Duration::from_secs(60);
/// How long another node may take for a page of a backup.
pub const BACKUP_PAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Pages of a backup that are read before the client has taken those in front of them.
pub const BACKUP_PAGES_AHEAD: usize = 4;
/// Shortest time between two scheduled backups.
pub const BACKUP_EVERY_MIN: Duration = Duration::from_secs(10);
/// Longest time between two scheduled backups, and for which they are kept.
pub const BACKUP_TIME_MAX: Duration = Duration::from_secs(100 * 366 * 86_400);
/// How often it is checked whether a scheduled backup is due.
pub const BACKUP_LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a scheduled backup that failed.
pub const BACKUP_RETRY_PAUSE: Duration = Duration::from_secs(60);
/// A backup pauses for this many times the time that it worked, while clients write.
pub const BACKUP_YIELDED_SHARE: u32 = 3;
/// How long new transactions over several groups wait for a backup to see all groups at one moment. It doubles with each failure.
pub const TXNS_PAUSE_MIN: Duration = Duration::from_millis(25);
/// The longest such pause.
pub const TXNS_PAUSE_MAX: Duration = Duration::from_millis(500);
/// Longest body with entries from elsewhere, in bytes. It has room for a collection of the largest size.
pub const IMPORT_BODY_BYTES_MAX: usize = raft_store::limits::VALUE_BYTES_CEILING + (2 << 20);
/// About how many bytes of entries from elsewhere are in one log entry.
pub const IMPORT_PART_BYTES: usize = 512 << 10;
