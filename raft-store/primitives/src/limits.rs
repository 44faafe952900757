//! All limits of the store. A value that exceeds a limit is rejected, never truncated.
//!
//! The comments use these terms:
//! - A *heavy read* is too large for the event loop, and runs on a worker thread.
//! - An *idempotency record* is the stored result of a request with an idempotency key.
//! - A *session* stores a group's replies to one node's proposals, until that node acknowledges them.
//! - A *dry run* executes commands on a scratch map, so that their results can be committed afterwards.
//! - A *staged* value or key has been sent to a group in advance, and is not visible yet.
//! - An *incarnation* of a node is one run of its process.

use crate::time::GroupTime;

/// Longest key, in bytes, without its namespace.
pub const KEY_BYTES_MAX: usize = 64 << 10;
/// Longest value that the HTTP and Redis interfaces accept unless configured otherwise, in bytes.
pub const VALUE_BYTES_MAX_DEFAULT: usize = VALUE_BYTES_CEILING;
/// Longest string or element of a collection that the store itself accepts, in bytes, whatever the
/// configuration says.
pub const VALUE_BYTES_CEILING: usize = 64 << 20;
/// The most arguments of a Redis command, including its name, on a Redis port and over HTTP.
pub const COMMAND_ARGUMENTS_MAX: usize = 1 << 20;
/// Longest value that is compressed, in bytes. Compressing or decompressing it stalls a thread of the event
/// loop.
pub const COMPRESSED_VALUE_BYTES_MAX: usize = 8 << 20;
/// The largest reply to one command or transaction, in bytes. It fits one value of the largest size.
pub const REPLY_BYTES_MAX: usize = VALUE_BYTES_CEILING + (1 << 20);
/// A read that would process more bytes of a collection runs outside the map's lock and off the event loop.
/// This is also the size of the pieces in which a large reply is sent.
pub const HEAVY_READ_BYTES: usize = 256 << 10;
/// Like [`HEAVY_READ_BYTES`] for strings, whose bytes are cheaper to process.
pub const HEAVY_STRING_BYTES: usize = 2 << 20;
/// A read of a collection with more arguments is heavy, whatever it returns.
pub const HEAVY_READ_ARGUMENTS: usize = 4096;
/// The most elements in one piece of a streamed range.
pub const RANGE_PIECE_ELEMENTS_MAX: usize = 4096;
/// Heavy reads use half of the cores, but at least this many threads, so that one slow read does not delay
/// all others.
pub const COMPUTE_THREADS_MIN: usize = 2;
/// The most threads for heavy reads. Each may be building a reply of [`REPLY_BYTES_MAX`].
pub const COMPUTE_THREADS_MAX: usize = 8;
/// The most heavy reads of collections that are in progress, each on a thread of its own. Most of them wait
/// for a CPU.
pub const SLICED_JOBS_MAX: usize = 32;
/// The steps after which a heavy read of a collection lets others use its CPU. A step is about one lookup,
/// so such a time slice takes a few ms.
pub const SLICE_STEPS: u32 = 16_384;
/// The time slices after which a heavy read counts as long. Only two long reads for each thread continue at
/// a time, which limits their memory.
pub const SHORT_JOB_SLICES: u32 = 8;
/// A value above this size is freed in the background, in bytes.
pub const BACKGROUND_FREE_BYTES: usize = 256 << 10;
/// The most values of one log entry, and the most tasks of a process, that wait to be freed in the
/// background. Further ones are freed at once, which slows down their producer.
pub const BACKGROUND_FREES_MAX: usize = 256;
/// The bytes that each element of a reply counts in addition to its payload. Without it, a reply of empty
/// strings would be free.
pub const REPLY_ELEMENT_OVERHEAD_BYTES: usize = 16;
/// A `RESTORE` payload may expand to [`VALUE_BYTES_CEILING`], or else to this multiple of its size. The
/// payload is decoded in a node's memory, so the factor covers only what an uncompressed payload needs.
pub const RESTORE_EXPANSION_MAX: usize = 4;
/// An RDB value that the command line imports may expand to [`VALUE_BYTES_CEILING`], or else to this multiple
/// of its size. LZF expands by at most 132, and a sorted set stores each member twice.
pub const IMPORT_EXPANSION_MAX: usize = 264;
/// Longest content type kept with a value, in bytes.
pub const CONTENT_TYPE_BYTES_MAX: usize = 127;
/// The maximum total size of a value's tags in bytes, counting one extra byte per tag.
pub const TAGS_BYTES_MAX: usize = 8 << 10;
/// Like [`TAGS_BYTES_MAX`], in the log entries of versions 1 and 3.
pub const TAGS_BYTES_MAX_BEFORE_V4: usize = 1024;
/// The most tags that one request may invalidate.
pub const INVALIDATED_TAGS_MAX: usize = 1024;
/// The longest name of a lock's owner, in bytes.
pub const LOCK_OWNER_BYTES_MAX: usize = 256;
/// The longest value of a lock's key, in bytes. JSON needs up to six bytes for each byte of the owner.
pub const LOCK_VALUE_BYTES_MAX: usize = 8 * LOCK_OWNER_BYTES_MAX;
/// Maximum length of an idempotency key, in bytes.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;
/// How long an idempotency record is kept if its request states no time, and the longest time that a request
/// may state, in ms.
pub const IDEMPOTENCY_TTL_MS: u64 = 600_000;
/// By default, the idempotency records on a node may use one part in this many of its memory limit.
pub const IDEMPOTENCY_MEMORY_DIVISOR: u64 = 16;
/// One part in this many of each user's share of the budget for idempotency records is reserved for deletes,
/// and for renewals and releases of locks.
pub const IDEMPOTENCY_RESERVE_DIVISOR: u64 = 8;
/// Renewals and releases of locks have a pool of their own, beside the budget for idempotency records. Its
/// size is one part in this many of the budget.
pub const IDEMPOTENCY_LOCK_RESERVE_DIVISOR: u64 = 12;
/// All users of a pool of idempotency records may exceed it by this many eighths. With the pool for locks,
/// the records thus stay below 13/12 × 11/8 = 1.49 times their budget.
pub const IDEMPOTENCY_OVERDRAFT_EIGHTHS: u64 = 3;
/// The longest TTL with which an idempotency record may use free memory beyond the budget, in ms. The keys
/// get that memory back within this time.
pub const IDEMPOTENCY_SURPLUS_TTL_MS_MAX: u64 = 15_000;
/// An idempotency record of up to this many bytes is stored even if it exceeds what is left of its pool.
pub const IDEMPOTENCY_SMALL_RECORD_BYTES_MAX: usize = 512;
/// The most idempotency records that a refusal examines to find out when there will be space again.
pub const IDEMPOTENCY_RETRY_SEARCH_MAX: usize = 64;
/// Each user may always use one part in this many of the budget for idempotency records, whatever the other
/// users use.
pub const IDEMPOTENCY_OWNER_DIVISOR: u64 = 64;
/// One idempotency record may use one part in this many of its group's budget for such records. A larger
/// result is not stored.
pub const IDEMPOTENCY_RECORD_DIVISOR: u64 = 4;
/// How long a group may take to remove idempotency records after they have expired, in ms.
pub const IDEMPOTENCY_REMOVAL_MS: u64 = 250;
/// When a group stores this many bytes of unacknowledged replies for one sender, it refuses the sender's
/// proposals until some are acknowledged. The log entry that reaches the limit may exceed it.
pub const SESSION_BYTES_MAX: usize = 16 << 20;
/// The fewest bytes that a stored reply counts. A session is charged this much for each command before
/// the replies are known.
pub const SESSION_REPLY_BYTES_MIN: usize = 64;
/// How long a group stores replies for a silent sender, in ms of group time: twice the longest request
/// timeout.
pub const SESSION_TTL_MS: u64 = 120_000;
/// The most incarnations of one node for which a group keeps a session.
pub const SESSIONS_PER_NODE_MAX: usize = 8;
/// The most pending invalidations (deletions by tag or prefix) in a group. Each is kept until all the keys
/// that it covers are removed.
pub const INVALIDATIONS_MAX: usize = 100_000;
/// The most bytes of prefixes and tags in a group's pending invalidations. They are stored in the snapshot
/// header.
pub const INVALIDATIONS_BYTES_MAX: usize = 8 << 20;
/// The most bytes of keyspace events that a dry run passes to the commands that commit it. Above this size,
/// those commands emit their own events instead, which name the resulting writes and not the original
/// commands.
pub const CARRIED_EVENTS_BYTES_MAX: usize = 1 << 20;
/// The commands of a log entry charge the bytes of their replies, and of the data that they add, to
/// budgets. When they have charged this many bytes, the entry's remaining commands are rejected and
/// proposed again.
pub const ENTRY_BUDGET_BYTES: usize = 8 << 20;
/// The work after which a log entry defers its expensive commands. A transaction may do this much work in
/// addition to twice that of its most expensive command. Work is counted in bytes that are compared, copied
/// or decompressed, at about 1 ns each.
pub const WORK_BYTES_MAX: usize = 32 << 20;
/// The work of visiting one element of a collection, in addition to its length.
pub const ELEMENT_WORK_BYTES: usize = 16;
/// A command with no more work than this is never deferred, so expensive commands cannot starve it.
pub const CHEAP_WORK_BYTES_MAX: usize = 16 << 10;
/// The work of adding two decimal numbers, which may have thousands of digits.
pub const DECIMAL_WORK_BYTES: usize = 8 << 10;
/// The most work of the reads that are executed under one lock of the map.
pub const READ_WORK_BYTES_MAX: usize = 8 << 20;
/// Only this many bytes from each end of a hash field's or set member's name are hashed. A lookup hashes
/// the stored names that it passes, so a huge name would otherwise make it slow.
pub const HASHED_NAME_BYTES: usize = 512;
/// The most stored bytes that a command with source keys, such as `SUNIONSTORE`, processes while the log is
/// applied. A command that needs more runs on a worker thread of one node instead.
pub const COMMAND_WORK_BYTES_MAX: usize = 2 << 20;
/// The bytes that each member and key of a set operation counts towards [`COMMAND_WORK_BYTES_MAX`], in
/// addition to its length.
pub const MEMBER_WORK_BYTES: usize = 256;
/// The maximum total size of a group's prepared transactions in bytes, including keys and entries. Further
/// ones wait, and a larger one is prepared alone.
pub const TXN_PREPARED_BYTES_MAX: usize = 48 << 20;
/// The most bytes that a changed collection counts towards [`TXN_PREPARED_BYTES_MAX`]. Its write intent
/// (the prepared new version) shares all unchanged pages with the stored collection.
pub const TXN_PREPARED_COLLECTION_BYTES_MAX: usize = 16 << 10;
/// The most commit and abort records of cross-group transactions that a group stores.
pub const TXNS_DECIDED_MAX: usize = 65_536;
/// The time after which a cross-group transaction can no longer commit, in ms of group time. It equals the
/// longest request timeout.
pub const TXN_DECIDED_WITHIN_MS: u64 = 60_000;
/// How long a group keeps the abort record of a transaction, in ms of group time. It exceeds
/// [`TXN_DECIDED_WITHIN_MS`] by more than any clock skew.
pub const TXN_ABORT_RECORD_TTL_MS: u64 = 600_000;
/// The most dirty keys (keys that change while their slot is copied) that a slot migration tracks. Beyond
/// this, the copy restarts.
pub const DIRTY_KEYS_MAX: usize = 1 << 20;
/// The most bytes of dirty keys tracked during a slot migration. Beyond this, the copy restarts.
pub const DIRTY_KEYS_BYTES_MAX: usize = 256 << 20;
/// How long a group keeps the staged keys of an abandoned slot migration, in ms of group time.
pub const STAGED_SLOTS_TTL_MS: u64 = 60_000;
/// The size of the chunks in which large data is sent, in bytes. Senders call
/// [`chunk_bytes`](crate::chunk_size::chunk_bytes), which the simulator can override.
pub const CHUNK_BYTES: usize = 256 << 10;
/// How far the comparison of two versions of a collection looks ahead. After an item that differs, it
/// searches this many items of each version for one that both have.
pub const DIFF_WINDOW_ITEMS: usize = 4096;
/// The most values that are staged in one group at a time.
pub const STAGED_VALUES_MAX: usize = 1024;
/// The most staged values in one group that may belong to the imports and mirrors (continuous copies from
/// another cluster) of one namespace.
pub const STAGED_IMPORTS_MAX: usize = STAGED_VALUES_MAX / 4;
/// How long a group keeps a staged value after its latest chunk, in ms of group time.
pub const STAGED_VALUE_TTL_MS: u64 = 60_000;
/// No command raises the version counter beyond this value, so that versions stay exact in JSON. An entry
/// with a larger version is still imported. If it were refused, one import that takes the counter to this
/// limit would make every later backup impossible to restore.
pub const RAISED_VERSION_MAX: u64 = 1 << 52;
/// The number of history marks that a group keeps. A full backup whose mark was dropped cannot be the base of
/// an incremental backup.
pub const HISTORY_MARKS_MAX: usize = 256;
/// The bytes of records in one page of a backup, before compression. The last record may make it larger.
pub const BACKUP_PAGE_BYTES: usize = 1 << 20;
/// The largest frame of a backup that a reader accepts, in bytes before compression. Pages are far smaller,
/// but the header lists every namespace.
pub const BACKUP_PAGE_BYTES_MAX: usize = 64 << 20;
/// Longest text of a decimal number, in bytes, as in Redis.
pub const FLOAT_TEXT_BYTES_MAX: usize = 5 * 1024 - 1;
/// The most digits of a decimal number before its point: one fewer than the largest x87 `long double` has.
pub const FLOAT_INTEGER_DIGITS_MAX: usize = 4932;
/// The most commands in one batch (one Raft entry).
pub const BATCH_COMMANDS_MAX: usize = 4096;
/// A batch is closed once it reaches this many bytes. A single larger command still gets a batch of its own.
pub const BATCH_BYTES_TARGET: usize = 1 << 20;
/// An entry with at least this many commands is slow to apply, so the task yields after it.
pub const LONG_ENTRY_COMMANDS: usize = 512;
/// A log entry of at least this many bytes is slow to apply, so the task yields after it.
pub const LONG_ENTRY_BYTES: usize = 256 << 10;
/// A log entry with at least this much [work](WORK_BYTES_MAX) is slow to apply, so the task yields after it.
pub const LONG_ENTRY_WORK_BYTES: usize = 1 << 20;
/// A received log entry with fewer bytes than this is copied out of its read buffer, which it would
/// otherwise keep alive.
pub const DETACHED_BYTES_MAX: usize = 16 << 10;
/// Longest time to live, in milliseconds (100 years): larger ones are refused.
pub const TTL_MS_MAX: u64 = 100 * 365 * 24 * 3600 * 1000;
/// The number of expired keys that every applied entry may remove, regardless of its contents.
pub const EXPIRED_REMOVED_PER_ENTRY: usize = 64;
/// The number of expired keys that one applied entry may remove in addition for each of its commands.
pub const EXPIRED_REMOVED_PER_COMMAND: usize = 2;
/// Each applied entry also removes 1/N of the backlog of expired keys.
pub const EXPIRED_PENDING_SHARE: usize = 32;
/// The most expired keys that an entry removes from the backlog. This limits the time to apply one entry.
pub const EXPIRED_PENDING_REMOVED_MAX: usize = 2048;
/// The most expired hash fields that a log entry removes, besides those of the keys that its commands use.
pub const EXPIRED_FIELDS_REMOVED_PER_ENTRY: usize = 4096;
/// The most expired hash fields that a log entry removes from the keys that its commands use. A command
/// whose keys have more is retried in a later entry.
pub const EXPIRED_FIELDS_BEFORE_COMMANDS_MAX: usize = 16_384;
/// How many more expired hash fields a log entry removes for each of its commands.
pub const EXPIRED_FIELDS_REMOVED_PER_COMMAND: usize = 16;
/// The most hashes from which a log entry removes expired fields. Each command adds
/// [`EXPIRED_REMOVED_PER_COMMAND`].
pub const EXPIRED_HASHES_PER_ENTRY: usize = 1024;
/// The most keys in one scan page, not counting further keys at the same position as the last one.
pub const SCAN_KEYS_MAX: usize = 4096;
/// The most entries that one scan page visits, whether or not it returns them. The map is locked meanwhile.
pub const SCAN_VISITED_MAX: usize = 8192;
/// A scan hashes or compares each key that it visits. So for every this many bytes of its key, an entry
/// counts as one more visit towards [`SCAN_VISITED_MAX`].
pub const SCAN_VISIT_KEY_BYTES: usize = 512;
/// The most bytes of keys and values in one scan page. The first value is returned whatever its size.
pub const SCAN_BYTES_MAX: usize = 8 << 20;
/// The bytes of encoded entries in one snapshot chunk, before compression. This is a little less than a
/// power of two, because sled stores two chunks in one disk slot of 2^n or 3 × 2^n bytes. Two chunks that
/// do not compress then just fit into such a slot.
pub const SNAPSHOT_CHUNK_BYTES: usize = 252 << 10;
/// The bytes of a string that a preview returns: a read of only the beginning of a value.
pub const PREVIEW_BYTES: usize = 128;
/// The largest snapshot chunk that the snapshot store takes, in bytes before compression. The largest chunk
/// is a header with the invalidations and the namespaces. Large values span several chunks.
pub const SNAPSHOT_CHUNK_BYTES_MAX: usize = INVALIDATIONS_BYTES_MAX + (8 << 20);
/// The names and settings of all namespaces, in bytes of JSON. They are part of a snapshot's header.
pub const NAMESPACE_CATALOG_BYTES_MAX: usize = 6 << 20;
/// The size of one value in a sled database, in bytes. A longer chunk is split into pieces, because sled
/// writes a value all at once, which stalls WAL syncs. Two pieces fit into one of sled's disk slots, as two
/// chunks do.
pub const SNAPSHOT_PIECE_BYTES: usize = 255 << 10;
/// The snapshot bytes that are written before the snapshot store flushes on its own. The log's next write may
/// wait until they are on the disk.
pub const SNAPSHOT_UNFLUSHED_BYTES_MAX: usize = 2 << 20;
/// The number of sled databases that stay open at startup between being inspected and being read. Each uses
/// about 80 file descriptors.
pub const SNAPSHOT_DATABASES_OPEN: usize = 4;
/// A snapshot reader buffers at most 1/N of the snapshot's bytes, in addition to the decoded data.
pub const SNAPSHOT_READ_BUFFER_DIVISOR: usize = 8;
/// The bytes that a snapshot reader may buffer, however small the snapshot is.
pub const SNAPSHOT_READ_BUFFER_BYTES_MIN: usize = 8 << 20;
/// The size of sled's cache, in bytes. sled exceeds it when leaves are large, as they are here.
pub const SNAPSHOT_CACHE_BYTES: usize = 8 << 20;
/// The most threads that read a sled database at once. There are never more of them than cores.
pub const SNAPSHOT_READERS_MAX: usize = 4;
/// How many times a process may abandon a sled database with unflushed writes after the disk filled up. Each
/// abandoned sled database leaks about 80 file descriptors and its memory. The memory limit is halved each
/// time, down to an eighth, so all abandoned sled databases retain less than three times that limit. After
/// that, no snapshots are written until a restart.
pub const SNAPSHOT_ABANDONED_MAX: u32 = 8;
/// The assumed ratio of a map's memory use to the size of its first snapshot, for estimating the disk space
/// needed.
pub const SNAPSHOT_MEMORY_RATIO: u64 = 2;
/// How many times a replica tries to install a received snapshot, a second apart, while the disk is full or
/// the stored snapshot is corrupt.
pub const SNAPSHOT_INSTALL_TRIES_MAX: u32 = 60;
/// The most bytes of log entries replayed in one batch at startup. The next batch is read meanwhile.
pub const REPLAY_BATCH_BYTES: u64 = 8 << 20;
/// The bytes that one command is assumed to copy while a snapshot is written. The map is copy-on-write
/// then, so the command copies the page of its key, and that of an evicted key.
pub const COPIED_BYTES_PER_COMMAND: u64 = 8 << 10;
/// The longest time for which one log entry waits for a snapshot to release memory, in ms. It is well below
/// the time after which a leader that applies nothing steps down.
pub const COPY_WAIT_MS_MAX: u64 = 2000;
/// How often a log entry that waits for a snapshot to release memory checks the memory again, in ms.
pub const COPY_WAIT_POLL_MS: u64 = 2;

/// The most bytes that one step of defragmentation moves. A step blocks the event loop, but only the gaps
/// among its blocks merge, so a much smaller one would free no whole memory page.
pub const DEFRAGMENT_STEP_BYTES: u64 = 256 << 10;
/// The most blocks that one step of defragmentation moves.
pub const DEFRAGMENT_STEP_BLOCKS: usize = 256;
/// The number of blocks or places after which a step of defragmentation stops listing them.
pub const DEFRAGMENT_STEP_LISTED: usize = 2048;
/// The bytes of a map that are freed before the memory is released to the OS. Releasing it blocks other
/// allocations for a few milliseconds.
pub const FREED_AT_ONCE_BYTES: u64 = 16 << 20;
/// This many bytes of migrated slots are freed but not released to the OS. On most nodes, incoming slots
/// reuse them.
pub const FREED_FOR_REUSE_BYTES: u64 = 72 << 20;
/// The most groups in one cluster, including the meta group.
pub const GROUPS_MAX: u32 = 1025;
/// The most replicas of data groups on one node. Each has its own heartbeats, log budget and snapshot
/// database.
pub const REPLICAS_MAX: usize = 64;

/// Maximum nesting depth of a collection reply from a peer. `XINFO STREAM FULL`, the deepest, has 8 levels.
pub const COLLECTION_REPLY_DEPTH_MAX: usize = 16;

/// Largest collection that a script fetches from another node before a command needs all of it, in bytes.
pub const SMALL_COLLECTION_BYTES_MAX: usize = 64 << 10;
/// The reply budget that the commands of a dry run at another node share, in bytes.
pub const DRY_RUN_REPLY_BYTES_MAX: usize = 1 << 20;

/// The latest possible expiry time, in group time (ms): some 8,900 years. The expiry index has 48 bits for
/// it.
pub const EXPIRY_TIME_MS_MAX: GroupTime = GroupTime::from_ms((1 << 48) - 1);
