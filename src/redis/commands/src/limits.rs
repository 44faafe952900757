//! Limits of the Redis protocol parser and the commands.

/// Largest table that `LCS` makes, in cells of 4 bytes. Filling it takes about 10 ms.
pub const LCS_CELLS_MAX: usize = 4 << 20;
/// Maximum number of arguments of one command of the Redis protocol.
pub const RESP_ARGUMENTS_MAX: usize = quorate_primitives::limits::COMMAND_ARGUMENTS_MAX;
/// Longest line of the Redis protocol: an inline command, or a length, in bytes.
pub const RESP_LINE_BYTES_MAX: usize = 64 << 10;
/// Maximum number of arguments in a command from an unauthenticated client.
pub const RESP_UNAUTHENTICATED_ARGUMENTS_MAX: usize = 10;
/// Maximum length of an argument from an unauthenticated client, in bytes.
pub const RESP_UNAUTHENTICATED_BULK_BYTES_MAX: usize = 16 << 10;
/// Maximum number of arguments that a client of the Redis protocol may announce, as in Redis. If there are
/// more than `RESP_ARGUMENTS_MAX`, they are discarded as they arrive, and the command is refused.
pub const RESP_ANNOUNCED_ARGUMENTS_MAX: usize = i32::MAX as usize;
/// Longest argument that a client of the Redis protocol may announce, in bytes, as in Redis
/// (`proto-max-bulk-len`). An argument longer than a value may be is discarded as it arrives, and the command
/// is refused.
pub const RESP_ANNOUNCED_BULK_BYTES_MAX: usize = 512 << 20;
/// Returns the maximum size of one Redis command in bytes, if values have up to `value_bytes_max`: one such
/// value, and 2 MiB for the other arguments. A value limit below `VALUE_BYTES_CEILING` does not lower the
/// result.
pub(crate) const fn resp_command_bytes_max(value_bytes_max: usize) -> usize {
    let ceiling = quorate_primitives::limits::VALUE_BYTES_CEILING;
    (2 << 20) + if value_bytes_max > ceiling { value_bytes_max } else { ceiling }
}
/// Maximum bytes of intermediate results of a composite command such as `SORT` or `GEOSEARCHSTORE`, which may
/// read a collection twice.
pub const RESP_STEP_REPLIES_BYTES_MAX: usize = 2 * quorate_primitives::limits::REPLY_BYTES_MAX;
/// Maximum number of wildcards (`*`, `?` and `[…]`) in a glob pattern.
pub const GLOB_WILDCARDS_MAX: usize = 4096;
/// Maximum length of a piece of a glob pattern that lies between two `*` and contains `?` or `[…]`, in
/// bytes matched. The search for such a piece costs its length divided by 64 in steps for each byte of the
/// string.
pub const GLOB_SEARCHED_BYTES_MAX: usize = 1024;
/// How long a command may wait for a lock or a fill lease (the exclusive right to fetch a missing key from
/// its origin), and how long a fill lease may last, in ms.
pub const WAIT_MS_MAX: u64 = 60_000;
