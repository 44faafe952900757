//! Limits of scripts and function libraries.

use std::time::Duration;

/// Longest script, in bytes.
pub const SCRIPT_BYTES_MAX: usize = 1 << 20;
/// Maximum number of functions in one library.
pub const LIBRARY_FUNCTIONS_MAX: usize = 1024;
/// How long the top-level code of a library may run when it is loaded, as in Redis.
pub const LIBRARY_LOAD_TIME_MAX: Duration = Duration::from_millis(500);
/// Maximum number of scripts that a thread keeps compiled.
pub const SCRIPTS_COMPILED_MAX: usize = 256;
/// How long a script may take to compile, run and convert its result. All commands of a transaction with
/// scripts share this time.
pub const SCRIPT_TIME_MAX: Duration = Duration::from_secs(3);
/// Memory that Lua may keep on a thread between two scripts, in bytes.
pub const SCRIPT_SPARE_BYTES_MAX: usize = 4 << 20;
/// A VM that exceeds [`SCRIPT_SPARE_BYTES_MAX`] after a script, but not this many bytes, collects its
/// garbage to see whether it can be kept. A larger VM is dropped at once.
pub const SCRIPT_COLLECTED_BYTES_MAX: usize = 4 * SCRIPT_SPARE_BYTES_MAX;
/// Maximum nesting depth of the Lua tables that a script returns as its reply.
pub const SCRIPT_DEPTH_MAX: usize = 100;
/// Longest line of `redis.log`, in bytes. The rest is truncated.
pub const SCRIPT_LOG_BYTES_MAX: usize = 4 << 10;
