//! The limits of Lua scripts.

use std::time::Duration;

/// Longest script, in bytes.
pub const SCRIPT_BYTES_MAX: usize = 1 << 20;
/// Maximum bytes of the scripts that a cluster keeps for its clients.
pub const SCRIPTS_LOADED_BYTES_MAX: u64 = 32 << 20;
/// How long a cluster keeps a script after it was last loaded.
pub const SCRIPTS_LOADED_FOR: Duration = Duration::from_secs(30 * 24 * 3600);
/// Maximum bytes of the scripts that a node remembers because it has run them.
pub const SCRIPTS_KNOWN_BYTES_MAX: usize = 16 << 20;
/// Maximum number of scripts that a thread keeps compiled.
pub const SCRIPTS_COMPILED_MAX: usize = 256;
/// Maximum number of scripts that wait for the same key on one node.
pub const SCRIPTS_WAITING_MAX: usize = 10_000;
/// Maximum number of scripts with the same first key that commit as one batch.
pub const SCRIPT_BATCH_MAX: usize = 64;
/// How long a script may take to compile, run and convert its result. All commands of a transaction with scripts
/// share this time.
pub const SCRIPT_TIME_MAX: Duration = Duration::from_secs(3);
/// Maximum memory that Lua may take on one thread, in bytes.
pub const SCRIPT_MEMORY_BYTES_MAX: usize = 128 << 20;
/// Memory that Lua may keep on a thread between two scripts, in bytes.
pub const SCRIPT_SPARE_BYTES_MAX: usize = 4 << 20;
/// Maximum levels of tables in tables, and of calls in calls of the libraries.
pub const SCRIPT_DEPTH_MAX: usize = 100;
/// Maximum number of keys that a batch of scripts may read or write.
pub const SCRIPT_KEYS_MAX: usize = quorate_base::limits::TXN_COMMANDS_MAX;
/// Maximum bytes of keys and values that a batch of scripts may read or write.
pub const SCRIPT_DATA_BYTES_MAX: u64 = 64 << 20;
/// Maximum bytes of writes and messages that a script or a transaction buffers until its commit. It fits one
/// value of the largest size.
pub const SCRIPT_WRITE_BYTES_MAX: usize = quorate_base::limits::REPLY_BYTES_MAX;
/// Bytes of replies after which no further script joins a batch.
pub const SCRIPT_BATCH_REPLY_BYTES_MAX: usize = 8 << 20;
/// Longest line of `redis.log`, in bytes. The rest is truncated.
pub const SCRIPT_LOG_BYTES_MAX: usize = 4 << 10;
/// Maximum number of error codes that `INFO errorstats` lists. Scripts can invent codes; further ones are
/// counted as `ERR`.
pub const RESP_ERROR_CODES_MAX: usize = 128;
/// Longest error code that `INFO errorstats` lists, in bytes. Longer ones are counted as `ERR`.
pub const RESP_ERROR_CODE_BYTES_MAX: usize = 32;
