//! Limits, timeouts and intervals of the HTTP API.

use std::time::Duration;

/// Returns the largest HTTP body that contains values, in bytes. It holds a value of the largest size in
/// base64, and a value of up to 16 MiB as a JSON string in which every byte is escaped (`\\u0001`).
pub(crate) fn value_body_bytes_max(value_bytes_max: usize) -> usize {
    // An escaped byte takes 6 bytes. Base64 needs 4/3 of the largest configurable value, which 3/2 covers.
    // The 64 KiB are for the other fields.
    (value_bytes_max * 6).min(quorate_primitives::limits::VALUE_BYTES_CEILING / 2 * 3) + (64 << 10)
}
/// The largest HTTP body that contains no values, in bytes.
pub const BODY_BYTES_MAX: usize = 6 << 20;
/// The largest body that is read for an endpoint without a body, in bytes. It fits `{}` and some whitespace.
pub const EMPTY_BODY_BYTES_MAX: usize = 64;
/// Maximum number of query parameters. No endpoint has as many, and the search for duplicates is quadratic.
pub const QUERY_PARAMETERS_MAX: usize = 32;
/// The largest invalid body that is parsed a second time for a better error message, in bytes.
pub const EXPLAINED_BODY_BYTES_MAX: usize = 1 << 20;
/// Maximum number of array elements and object fields in a JSON body. Parsing needs far more memory for each
/// than its text.
pub const JSON_ELEMENTS_MAX: usize = 4 << 20;
/// Like [`JSON_ELEMENTS_MAX`], for a body that contains no values.
pub const OBJECT_ELEMENTS_MAX: usize = 4096;
/// Maximum number of tags that are decoded for one value, including duplicates.
pub const LISTED_TAGS_MAX: usize = 4096;
/// The memory of a decoded argument of a Redis command, without its contents, in bytes.
pub(crate) const REDIS_ARGUMENT_BYTES: usize = 64;
/// The length from which the arguments in a body of Redis commands are counted and charged, in bytes.
pub(crate) const REDIS_CHARGED_BODY_BYTES_MIN: usize = 4 << 10;
/// Maximum number of commands in one request to `/v1/redis/pipeline` or `/v1/redis/multi-exec`.
pub const REDIS_COMMANDS_MAX: usize = 10_000;
/// Each time this many more bytes of a request body have arrived, the deadline for reading the rest is
/// extended to a full request timeout.
pub const BODY_PROGRESS_BYTES: usize = 4 << 20;
/// Maximum number of operations in one `POST /v1/batch`.
pub const BATCH_OPERATIONS_MAX: usize = 1000;
/// Largest value that a batch reads through the Raft log, between two writes of its key. Every replica stores
/// the reply of such a read.
pub const BATCH_LOGGED_VALUE_BYTES_MAX: usize = 16 << 10;
/// Maximum estimated size of all values that a batch reads through the log of one group.
pub const BATCH_LOGGED_BYTES_MAX: usize = 1 << 20;
/// The largest value that a shared read returns, in bytes. A larger one would delay the other reads.
pub const SHARED_VALUE_BYTES_MAX: usize = 64 << 10;
/// How long an HTTP client may take to send the head of a request, or stay idle between two requests. A load
/// balancer must close an idle connection first, and the common ones wait for 60 to 600 seconds.
pub const HTTP_HEAD_TIMEOUT: Duration = Duration::from_secs(620);
/// Longest head of an HTTP request, in bytes. It fits the longest key in base64.
pub const HTTP_HEAD_BYTES_MAX: usize = 96 << 10;
/// How long requests in flight may take to finish when the HTTP listener stops.
pub const HTTP_STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum bytes of a refused body that are read and discarded, so that the client receives the reason for
/// the refusal.
pub const HTTP_LINGER_BYTES_MAX: usize = 64 << 20;
/// How long it may take to read and discard a refused body.
pub const HTTP_LINGER_TIMEOUT: Duration = Duration::from_secs(2);
/// Keys in one page of `GET /v1/kv/{ns}` unless the client says otherwise.
pub const SCAN_LIMIT_DEFAULT: usize = 100;
/// Maximum number of keys that a client may request in one page.
pub const SCAN_LIMIT_MAX: usize = 1000;
/// How long a watch stream may continue after its node becomes unable to serve, or its token becomes invalid.
pub const WATCH_ENDS_WITHIN: Duration = Duration::from_secs(5);
/// Maximum number of arguments of `FUNCTION` in an import request.
pub const IMPORT_FUNCTION_ARGUMENTS_MAX: usize = 3;
/// Maximum size of an import request body, in bytes. A large value is sent in chunks, one in each request.
pub const IMPORT_BODY_BYTES_MAX: usize = 4 << 20;
/// Maximum number of keys in an import request.
pub const IMPORT_KEYS_MAX: usize = 1 << 16;
/// Default number of keys in a report of hot or big keys.
pub const REPORTED_KEYS_DEFAULT: usize = 20;

/// The length from which a request body waits for capacity in the client buffers (the memory that
/// `--client-memory-max` limits) before it is read, in bytes.
pub(crate) const HTTP_QUEUED_BODY_BYTES_MIN: usize = 64 << 10;
/// The large request bodies that have been admitted may use, in total, the memory limit of the client
/// buffers divided by this number.
pub(crate) const HTTP_QUEUED_BODIES_DIVISOR: usize = 2;
/// The longest time for which a large request body waits for capacity. It is then read anyway.
pub(crate) const HTTP_BODY_WAIT_MAX: Duration = Duration::from_secs(2);
