//! Limits of backups and imports.

use std::time::Duration;

/// Maximum number of backups that a node serves concurrently.
pub const CONCURRENT_BACKUPS_MAX: usize = 4;
/// How long a node keeps a backup checkpoint that is no longer being read.
pub const CHECKPOINT_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long another node may take for a page of a backup.
pub const BACKUP_PAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of backup pages that are read ahead of the client.
pub const BACKUP_PAGES_AHEAD: usize = 4;
/// Shortest time between two scheduled backups.
pub const BACKUP_EVERY_MIN: Duration = Duration::from_secs(10);
/// Longest time between two scheduled backups, and for which they are kept.
pub const BACKUP_TIME_MAX: Duration = Duration::from_secs(100 * 366 * 86_400);
/// How often it is checked whether a scheduled backup is due.
pub const BACKUP_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a scheduled backup that failed.
pub const BACKUP_RETRY_PAUSE: Duration = Duration::from_secs(60);
/// Under write load, a backup pauses for this multiple of the time that it worked.
pub const BACKUP_THROTTLE_FACTOR: u32 = 3;
/// How long new cross-group transactions are paused so that a backup can take a consistent checkpoint. It
/// doubles with each failed attempt.
pub const TXNS_PAUSE_MIN: Duration = Duration::from_millis(25);
/// Maximum pause of cross-group transactions for a backup checkpoint.
pub const TXNS_PAUSE_MAX: Duration = Duration::from_millis(500);
/// Maximum size of an import request body, in bytes. A collection of the maximum size fits.
pub const IMPORT_BODY_BYTES_MAX: usize = quorate_base::limits::VALUE_BYTES_CEILING + (2 << 20);
/// Approximate bytes of imported data per log entry.
pub const IMPORT_CHUNK_BYTES: usize = 512 << 10;
/// The number of keys that an import fetches from a running Redis in one pipeline.
pub const IMPORT_FETCH_KEYS: usize = 500;
/// Maximum number of invalid, conflicting or differing keys that an import prints. The others are only
/// counted.
pub const IMPORT_REPORTED_KEYS_MAX: usize = 20;
/// How long an import waits for more of the replication stream when it knows that it is behind.
pub const IMPORT_STREAM_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a cut-over tries to get close to the source before it stops the writes there regardless.
pub const IMPORT_CATCH_UP_ROUNDS_MAX: usize = 20;
/// The number of keys of each namespace whose values a cut-over compares.
pub const IMPORT_SAMPLE_KEYS: usize = 1000;
/// The largest difference between two TTLs that a cut-over accepts.
pub const IMPORT_TTL_TOLERANCE: Duration = Duration::from_secs(5);
/// The largest chunk of an import's ledger, in bytes.
pub const IMPORT_LEDGER_CHUNK_BYTES: usize = 256 << 10;
/// Loading one chunk of a ledger takes about as long as loading this many key ids.
pub const IMPORT_LEDGER_CHUNK_COST: usize = 1024;
/// A ledger is compacted when its log costs twice as much as its live keys would, plus this many key ids.
pub const IMPORT_LEDGER_SLACK: usize = 256 << 10;
