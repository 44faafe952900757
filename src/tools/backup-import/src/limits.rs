//! The limits and timeouts of imports, backups and restores. A *cut-over* is the last step of an import
//! from a running Redis: it stops writes at the Redis, imports the last changes, and compares both sides.

use std::time::Duration;

/// Timeout for setting a backup schedule, which includes the test of its location on every node.
pub(crate) const BACKUP_SCHEDULE_TIMEOUT: Duration = Duration::from_secs(45);

/// The number of keys that an import fetches from a running Redis in one pipeline.
pub(crate) const IMPORT_FETCH_KEYS: usize = 500;

/// Maximum number of invalid, conflicting or differing keys that an import prints. The others are only
/// counted.
pub(crate) const IMPORT_REPORTED_KEYS_MAX: usize = 20;

/// How long an import waits for more of the replication stream when it knows that it is behind.
pub(crate) const IMPORT_STREAM_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of catch-up passes before an import's cut-over stops writes at the source anyway.
pub(crate) const IMPORT_CATCH_UP_PASSES_MAX: usize = 20;

/// The number of keys of each namespace whose values a cut-over compares.
pub(crate) const IMPORT_SAMPLE_KEYS: usize = 1000;

/// The largest difference between two TTLs that a cut-over accepts.
pub(crate) const IMPORT_TTL_TOLERANCE: Duration = Duration::from_secs(5);

/// How many more times a cut-over compares a differing key before it fails.
pub(crate) const IMPORT_RECHECKS_MAX: usize = 2;

/// The delay before a cut-over compares a differing key again.
pub(crate) const IMPORT_RECHECK_DELAY: Duration = Duration::from_millis(200);

/// The largest value that a cut-over compares, in bytes. Of a larger one, it compares only the type and the
/// TTL.
pub(crate) const IMPORT_COMPARED_BYTES_MAX: usize = 8 << 20;

/// An import waits until a value of more bytes than this is stored before it reads the next one, to limit its
/// memory.
pub(crate) const IMPORT_CONCURRENT_VALUE_BYTES_MAX: usize = 16 << 20;

/// How many times an import starts to send a large value. A slot migration makes it start again.
pub(crate) const IMPORT_TRANSFER_ATTEMPTS_MAX: u32 = 5;

/// By how many bytes the estimate of a key's memory may be too high. The check of the capacity subtracts
/// this, so that it refuses nothing that fits.
pub(crate) const KEY_ESTIMATE_SLACK_BYTES: u64 = 6;

/// The number of keys that `restore --exact` reads in one request, to find out whether they are distributed
/// locks of clients.
pub(crate) const RESTORE_LOCK_BATCH_KEYS: usize = 100;

/// The largest chunk of an import's ledger, which is the stored record of the keys that it has written, in
/// bytes.
pub(crate) const IMPORT_LEDGER_CHUNK_BYTES: usize = 256 << 10;

/// Loading one chunk of a ledger takes about as long as loading this many key ids (hashes of key names).
pub(crate) const IMPORT_LEDGER_CHUNK_COST: usize = 1024;

/// An import's ledger (its record of imported keys) is compacted when loading its log costs more than twice
/// as much as loading a compacted log would, plus the cost of this many key ids.
pub(crate) const IMPORT_LEDGER_SLACK: usize = 256 << 10;

/// How long the node that imports the files of a Redis may take to start, to store one batch of keys, and to
/// stop.
pub(crate) const FIRST_START_TIMEOUT: Duration = Duration::from_secs(60);

/// How often the import of Redis files at the first start checks whether its node has become ready.
pub(crate) const FIRST_START_READY_POLL: Duration = Duration::from_millis(10);

/// The number of commands that the import at the first start executes in one batch.
pub(crate) const FIRST_START_BATCH_COMMANDS: usize = 1000;

/// The number of bytes that the import at the first start reads from an append-only file at once.
pub(crate) const FIRST_START_READ_BYTES: u64 = 1 << 20;

/// How much of a file an import reads to recognise its format, in bytes.
pub(crate) const IMPORT_FORMAT_PROBE_BYTES: u64 = 64 << 10;

/// A longer line of JSON input is measured before it is read into memory, in bytes.
pub(crate) const IMPORT_UNMEASURED_LINE_BYTES_MAX: u64 = 1 << 20;

/// What a line with a string value may contain in addition to that value, in bytes.
pub(crate) const IMPORT_LINE_OVERHEAD_BYTES_MAX: usize = 1 << 20;
