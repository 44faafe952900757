//! Limits, timeouts and intervals of the command line.

use std::time::Duration;

/// How long an OTLP collector may take to respond, and how long shutdown waits for the last spans to be sent.
pub const OTLP_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size of an OTLP collector's response that is read, in bytes.
pub const OTLP_RESPONSE_BYTES_MAX: usize = 64 << 10;
/// Timeout for setting a backup schedule, which includes the test of its location on every node.
pub const BACKUP_SCHEDULE_TIMEOUT: Duration = Duration::from_secs(45);
/// How long a starting node holds the requests that it cannot serve yet, counted from the start of the process.
pub const STARTUP_HOLD_MAX: Duration = Duration::from_secs(5);
/// How long a stopping node may take to transfer its roles to other nodes while it still serves clients.
pub const ROLE_TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// The part of the shutdown timeout that is reserved for the node itself, after clients are drained: it
/// transfers its leaderships, stops its groups and closes its log. At most half of the timeout.
pub const NODE_STOP_RESERVE: Duration = Duration::from_secs(4);
/// How long a process that ends still waits for blocked work, for example on a disk that hangs.
pub const BLOCKED_WORK_TIMEOUT: Duration = Duration::from_millis(500);
/// How often the files of certificates and keys are checked for changes.
pub const TLS_FILES_INTERVAL: Duration = Duration::from_secs(5);
/// The number of keys that an import fetches from a running Redis in one pipeline.
pub const IMPORT_FETCH_KEYS: usize = 500;
/// Maximum number of invalid, conflicting or differing keys that an import prints. The others are only
/// counted.
pub const IMPORT_REPORTED_KEYS_MAX: usize = 20;
/// How long an import waits for more of the replication stream when it knows that it is behind.
pub const IMPORT_STREAM_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of catch-up rounds before an import's cut-over stops writes at the source anyway.
pub const IMPORT_CATCH_UP_ROUNDS_MAX: usize = 20;
/// The number of keys of each namespace whose values a cut-over compares.
pub const IMPORT_SAMPLE_KEYS: usize = 1000;
/// The largest difference between two TTLs that a cut-over accepts.
pub const IMPORT_TTL_TOLERANCE: Duration = Duration::from_secs(5);
/// How often a cut-over compares a differing key again before it fails.
pub const IMPORT_RECHECKS_MAX: usize = 2;
/// The delay before a cut-over compares a differing key again.
pub const IMPORT_RECHECK_DELAY: Duration = Duration::from_millis(200);
/// The largest value that a cut-over compares, in bytes. Of a larger one, it compares only the type and the TTL.
pub const IMPORT_COMPARED_BYTES_MAX: usize = 8 << 20;
/// An import waits until a value of more bytes than this is stored before it reads the next one, to limit its memory.
pub const IMPORT_CONCURRENT_VALUE_BYTES_MAX: usize = 16 << 20;
/// How many times an import starts to send a large value. A slot migration makes it start again.
pub const IMPORT_TRANSFER_ATTEMPTS_MAX: u32 = 5;
/// The number of keys that an exact restore reads in one request, to find out whether they are locks.
pub const RESTORE_LOCK_BATCH_KEYS: usize = 100;
/// The largest collection that an export writes as one `RESTORE` command, in bytes.
pub const EXPORT_RESTORE_BYTES_MAX: usize = 16 << 20;
/// The bytes of elements after which an export of a larger collection begins the next command.
pub const EXPORT_COMMAND_BYTES: usize = 256 << 10;
/// The largest chunk of an import's ledger, in bytes.
pub const IMPORT_LEDGER_CHUNK_BYTES: usize = 256 << 10;
/// Loading one chunk of a ledger takes about as long as loading this many key ids.
pub const IMPORT_LEDGER_CHUNK_COST: usize = 1024;
/// A ledger is compacted when its log costs twice as much as its live keys would, plus this many key ids.
pub const IMPORT_LEDGER_SLACK: usize = 256 << 10;
/// The default of `--memory-max` is the container's memory limit divided by this number. The rest is for snapshots,
/// client buffers and the allocator.
pub const CONTAINER_MEMORY_DIVISOR: u64 = 2;
/// How often `serve` checks whether its node has become ready.
pub const READY_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often `serve` repeats which peers its node is waiting for.
pub const PEER_WAIT_REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// The file descriptors that clients cannot use, because storage and peers need them. It is at most half of all.
pub const RESERVED_DESCRIPTORS: usize = 1024;
/// If the Redis ports could use all other descriptors, HTTP gets 1/N of them, so that health checks still work.
pub const HTTP_DESCRIPTORS_DIVISOR: usize = 8;
