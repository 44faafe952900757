//! Every bound of the store, by name. A value past one of these is refused, never truncated.

/// Longest key, in bytes, without its namespace.
pub const KEY_BYTES_MAX: usize = 1024;
/// Longest value an adapter accepts unless configured otherwise, in bytes.
pub const VALUE_BYTES_MAX_DEFAULT: usize = 1 << 20;
/// Longest value the store itself accepts, in bytes, whatever the configuration says.
pub const VALUE_BYTES_CEILING: usize = 64 << 20;
/// The largest reply to one command or transaction, in bytes. It fits one value of the largest size.
pub const REPLY_BYTES_MAX: usize = VALUE_BYTES_CEILING + (1 << 20);
/// The bytes that each element of a reply counts in addition to its payload. Without it, a reply of empty strings
/// would be free.
pub const REPLY_ELEMENT_OVERHEAD_BYTES: usize = 16;
/// The most bytes that the compressed strings of one RDB value expand to, in total. It is above the limit for a value
/// because RDB also stores framing and deleted stream entries.
pub const DUMP_DECOMPRESSED_BYTES_MAX: usize = 2 * VALUE_BYTES_CEILING;
/// Longest content type kept with a value, in bytes.
pub const CONTENT_TYPE_BYTES_MAX: usize = 127;
/// The most bytes that the tags of a value take together, with one more for each.
pub const TAGS_BYTES_MAX: usize = 1024;
/// How long the answer to a request is kept that a client may send again, in ms of group time.
pub const ANSWERS_KEPT_MS: u64 = 600_000;
/// The bytes that such answers may take in any group.
pub const ANSWERS_BYTES_MIN: u64 = 16 << 20;
/// In a large group, such answers may take one in this many of its bytes.
pub const ANSWERS_SHARE_PARTS: u64 = 8;
/// The most invalidations that a group remembers until all that they cover is gone.
pub const INVALIDATIONS_MAX: usize = 100_000;
/// The most bytes of prefixes and tags in those invalidations. They are stored in the header of a snapshot.
pub const INVALIDATIONS_BYTES_MAX: usize = 8 << 20;
/// The most commands in one transaction, and the most keys that it watches.
pub const TXN_COMMANDS_MAX: usize = 65_536;
/// When the commands of a log entry have charged this many bytes to their budgets, the entry's remaining commands are
/// rejected and proposed again.
pub const ENTRY_BUDGET_BYTES: usize = 8 << 20;
/// The most bytes that all prepared transactions of a group take, keys and entries together. The header of a
/// snapshot holds them.
pub const TXN_PREPARED_BYTES_MAX: usize = 48 << 20;
/// The bytes that a prepared transaction may take besides one collection that exceeds [`TXN_PREPARED_BYTES_MAX`].
pub const TXN_PREPARED_SLACK_BYTES: usize = 256 << 10;
/// The most decisions about transactions over several groups that a group remembers.
pub const TXNS_DECIDED_MAX: usize = 65_536;
/// The time after which a transaction over several groups can no longer be decided, in ms of group time. It is
/// as long as the longest request.
pub const TXN_DECIDED_WITHIN_MS: u64 = 60_000;
/// How long a group remembers that it gave a transaction up, in ms of group time. It is longer than
/// [`TXN_DECIDED_WITHIN_MS`] by more than clocks can differ.
pub const TXN_ABORTED_KEPT_MS: u64 = 600_000;
/// The most changed keys that are noted while slots are copied. If there are more, the copy begins anew.
pub const CHANGED_KEYS_MAX: usize = 1 << 20;
/// How long a group keeps a copy of slots that nobody continues, in ms of group time.
pub const SLOTS_COPY_KEPT_MS: u64 = 60_000;
/// An import raises the version counter at most to this value, so that versions stay exact in JSON. An entry with a larger
/// version is imported nevertheless: otherwise one such import would make every later backup impossible to restore.
pub const IMPORTED_VERSION_MAX: u64 = 1 << 52;
/// The bytes of records in one page of a backup, before compression. The last record may make it larger.
pub const BACKUP_PAGE_BYTES: usize = 1 << 20;
/// The largest page of a backup, in bytes before compression. It has room for one value of the largest size.
pub const BACKUP_PAGE_BYTES_MAX: usize = BACKUP_PAGE_BYTES + VALUE_BYTES_CEILING + (1 << 20);
/// Longest text of a decimal number, in bytes: Redis's bound.
pub const FLOAT_TEXT_BYTES_MAX: usize = 5 * 1024 - 1;
/// The most digits of a decimal number before its point: one fewer than the largest x87 `long double` has.
pub const FLOAT_WHOLE_DIGITS_MAX: usize = 4932;
/// The most commands in one packed entry.
pub const PACKED_COMMANDS_MAX: usize = 4096;
/// A packed entry is closed once it holds this many bytes. A single larger command still gets an entry of its
/// own.
pub const PACKED_BYTES_TARGET: usize = 1 << 20;
/// An entry with at least this many commands takes long to apply, so other tasks get a turn after it.
pub const LONG_ENTRY_COMMANDS: usize = 512;
/// An entry with at least this many bytes takes long to apply as well.
pub const LONG_ENTRY_BYTES: usize = 256 << 10;
/// A received entry smaller than this is copied out of its read buffer.
pub const DETACHED_BYTES_MAX: usize = 16 << 10;
/// Longest time to live, in milliseconds (100 years): larger ones are refused.
pub const TTL_MS_MAX: u64 = 100 * 365 * 24 * 3600 * 1000;
/// The number of expired keys that one applied entry may remove, whatever it holds.
pub const EXPIRED_REMOVED_PER_ENTRY: usize = 64;
/// The number of expired keys that one applied entry may remove in addition for each of its commands.
pub const EXPIRED_REMOVED_PER_COMMAND: usize = 2;
/// Each applied entry also removes one in this many of the expired keys that are not removed yet.
pub const EXPIRED_PENDING_SHARE: usize = 32;
/// The most expired keys that an entry removes as that share. This bounds how long one entry takes to apply.
pub const EXPIRED_PENDING_REMOVED_MAX: usize = 2048;
/// The most keys in one page of a walk over a map. Keys that share the last one's position come on top.
pub const SCAN_KEYS_MAX: usize = 4096;
/// The most entries that one page of a walk looks at, whether it returns them or not. This happens under the
/// map's lock.
pub const SCAN_VISITED_MAX: usize = 8192;
/// A page of a walk is closed before it holds more bytes of keys and values than this. Its first value is
/// returned whatever its size.
pub const SCAN_BYTES_MAX: usize = 8 << 20;
/// The bytes of encoded entries in one snapshot chunk, before compression. This is a little less than a power
/// of two: the database stores two chunks in a slot of 2^n or 3 × 2^n bytes, and two chunks that do not
/// compress just fit into one.
pub const SNAPSHOT_CHUNK_BYTES: usize = 252 << 10;
/// The largest snapshot chunk that the snapshot store takes, in bytes before compression. The largest chunk is
/// a header with a prepared collection of the largest size, the invalidations and the transaction decisions.
pub const SNAPSHOT_CHUNK_BYTES_MAX: usize =
    VALUE_BYTES_CEILING + TXN_PREPARED_SLACK_BYTES + INVALIDATIONS_BYTES_MAX + (6 << 20);
/// The bytes in one value of the database. A longer chunk is stored in pieces, since the database writes a value at once,
/// and the log's syncs wait meanwhile. Two pieces fit into a slot, as two chunks do.
pub const SNAPSHOT_PIECE_BYTES: usize = 255 << 10;
/// The snapshot bytes that are written before the snapshot store flushes on its own. The log's next write may
/// wait until they are on the disk. Snapshots of up to this size share a volume.
pub const SNAPSHOT_UNFLUSHED_BYTES_MAX: usize = 2 << 20;
/// The snapshot bytes that all volumes together keep in memory after they were written. Past it a volume is closed,
/// which frees its part, and opened again.
pub const SNAPSHOT_RESIDENT_BYTES_MAX: usize = 32 << 20;
/// The bytes of small snapshots that are written to one volume before the next one is begun.
pub const SNAPSHOT_VOLUME_BYTES: u64 = 16 << 20;
/// The number of volumes that a start keeps open after it has looked into them, until it reads them. Each has
/// some 80 open files.
pub const SNAPSHOT_VOLUMES_OPEN: usize = 16;
/// Whoever reads a snapshot keeps one in this many of its bytes in memory, beside what it makes of them.
pub const SNAPSHOT_KEPT_PARTS: usize = 8;
/// The bytes of a snapshot that a reader may keep in any case.
pub const SNAPSHOT_KEPT_BYTES_MIN: usize = 8 << 20;
/// The size of sled's cache, in bytes. It does not keep to it where leaves are large, as here.
pub const SNAPSHOT_CACHE_BYTES: usize = 8 << 20;
/// The most threads that read a volume at once. There are never more of them than cores.
pub const SNAPSHOT_READERS_MAX: usize = 4;
/// The bytes that snapshots leave free on the disk, for the bookkeeping of the volumes and for the log.
pub const SNAPSHOT_ROOM_KEPT_BYTES: u64 = 16 << 20;
/// How often a process may abandon a volume with unflushed writes after a full disk. Each abandoned volume
/// keeps about 80 open files and its memory. The bound of that memory is halved each time, down to an eighth,
/// so all abandoned volumes together keep less than three times `SNAPSHOT_RESIDENT_BYTES_MAX`. After that, no
/// snapshots are written until a restart.
pub const SNAPSHOT_ABANDONED_MAX: u32 = 8;
/// The store copies snapshots to free room when all volumes together take more than this many times the bytes
/// of the current snapshots, plus `SNAPSHOT_DISK_SLACK_BYTES`.
pub const SNAPSHOT_DISK_FACTOR_MAX: u64 = 3;
/// The bytes that volumes may take in addition to that.
pub const SNAPSHOT_DISK_SLACK_BYTES: u64 = 16 << 20;
/// The bytes of a map's memory for each byte of its first snapshot. This is a guess, to know the room that
/// the snapshot needs.
pub const SNAPSHOT_MEMORY_FOR_ONE_BYTE: u64 = 2;
/// How often a replica tries to make a received snapshot the current one, a second apart, while the disk is
/// full or the stored snapshot is damaged.
pub const SNAPSHOT_INSTALL_TRIES_MAX: u32 = 60;
/// The bytes of log entries that a start applies together. Meanwhile it decodes as many and reads as many.
/// One group for each core starts at a time, and each of them takes this much.
pub const REPLAYED_BYTES: u64 = 8 << 20;
/// The bytes of a map that are freed before their memory is given back to the system. Giving it back holds up
/// other allocations for some milliseconds.
pub const FREED_AT_ONCE_BYTES: u64 = 16 << 20;
/// So many bytes of slots that have moved are freed, but not given back. On most nodes the next slots that come need them.
pub const FREED_FOR_REUSE_BYTES: u64 = 72 << 20;
/// The most groups in one cluster, including the meta group.
pub const GROUPS_MAX: u32 = 1025;

const _: () = assert!(VALUE_BYTES_MAX_DEFAULT <= VALUE_BYTES_CEILING);
const _: () =
    assert!(TXN_PREPARED_BYTES_MAX + INVALIDATIONS_BYTES_MAX + (8 << 20) <= SNAPSHOT_CHUNK_BYTES_MAX);
