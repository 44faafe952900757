//! Limits, timeouts and intervals of the command line.

use std::time::Duration;

/// How long an OTLP collector may take to respond, and how long shutdown waits for the last spans to be sent.
pub const OTLP_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size of an OTLP collector's response that is read, in bytes.
pub const OTLP_RESPONSE_BYTES_MAX: usize = 64 << 10;
/// How long an exiting process waits for blocking tasks that have not finished, for example because a disk
/// hangs.
pub const BLOCKED_WORK_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a running node waits for a full stdout or stderr before it drops the text. The reader may just
/// not have been scheduled yet.
pub const NODE_OUTPUT_WAIT: Duration = Duration::from_millis(10);
/// The largest collection that an export or a mirror to Redis writes as one `RESTORE` command, in bytes.
pub const EXPORT_RESTORE_BYTES_MAX: usize = 16 << 20;
/// A collection that is too large for one `RESTORE` is written with several commands, each with about this
/// many bytes of elements.
pub const EXPORT_COMMAND_BYTES: usize = 256 << 10;
/// The bytes of commands after which a mirror (`quorate mirror`, which continuously copies keys) waits for
/// the replies of Redis.
pub const MIRROR_PIPELINE_BYTES: usize = 4 << 20;
/// The `COUNT` with which a mirror scans the keys of Redis.
pub const MIRROR_SCAN_KEYS: usize = 500;
/// How long a mirror waits for a connection to Redis.
pub const MIRROR_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a mirror waits for the replies to one pipeline before it reconnects to Redis.
pub const MIRROR_REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a mirror to Redis looks for new databases and changed function libraries.
pub const MIRROR_SURVEY_INTERVAL: Duration = Duration::from_secs(1);
/// How often a mirror to Redis checks whether it has caught up.
pub const MIRROR_BARRIER_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often a mirror to Redis checks that the server still has its keys.
pub const MIRROR_VERIFY_INTERVAL: Duration = Duration::from_millis(250);
/// How often a mirror to a cluster or to Kafka looks for the namespaces and libraries that it leaves out.
pub const MIRROR_OMISSIONS_INTERVAL: Duration = Duration::from_secs(5);
/// How long such a mirror looks for them when it is stopped.
pub const MIRROR_LAST_SURVEY_TIMEOUT: Duration = Duration::from_secs(3);
/// The largest batch of Kafka records, in bytes. A broker accepts about twice as much by default.
pub const KAFKA_BATCH_BYTES_MAX: usize = 512 << 10;
/// The largest record that is sent to Kafka, in bytes. By default, a broker closes the connection at 100 MiB.
pub const KAFKA_RECORD_BYTES_MAX: usize = 96 << 20;
/// How long a Kafka broker may take to accept a connection and describe its topics.
pub const KAFKA_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a mirror retries to reach Kafka at its start.
pub const KAFKA_START_TIMEOUT: Duration = Duration::from_secs(30);
/// How long Kafka may take to acknowledge a write. A broker itself waits up to 30 s for its replicas.
pub const KAFKA_WRITE_TIMEOUT: Duration = Duration::from_secs(35);
/// A write to Kafka gets the time to transfer its bytes at this rate, beyond [`KAFKA_WRITE_TIMEOUT`].
pub const KAFKA_WRITE_BYTES_PER_SECOND_MIN: u64 = 256 << 10;
/// How long the Kafka client retries without a warning, as after a broker has closed an idle connection.
pub const KAFKA_QUIET_RETRIES: Duration = Duration::from_secs(2);
/// The first pause after a failed request to Kafka. Each further one is twice as long.
pub const KAFKA_RETRY_PAUSE_MIN: Duration = Duration::from_millis(250);
/// The longest pause after a failed request to Kafka.
pub const KAFKA_RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);
/// The default of `--memory-max` is at most the machine's memory divided by this number. The rest is for
/// snapshots, client buffers and other programs.
pub const DEFAULT_MEMORY_DIVISOR: u64 = 2;
/// The deepest nesting of `include` in the configuration of a Redis.
pub const REDIS_INCLUDE_DEPTH_MAX: usize = 16;
/// How often `serve` checks whether its node has become ready.
pub const READY_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of file descriptors that clients cannot use, because storage and peers need them. At most
/// half of all descriptors are reserved.
pub const RESERVED_DESCRIPTORS: usize = 1024;
/// If the Redis ports could use all descriptors that are not reserved, HTTP gets their number divided by
/// this, so that health checks still work.
pub const HTTP_DESCRIPTORS_DIVISOR: usize = 8;
/// How often `quorate lock` checks its command and its lock. It polls because timers do not count a suspend.
pub const LOCK_CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// How long a process that the command of `quorate lock` has left may take to become a daemon, before it gets
/// SIGTERM.
pub const LOCK_DETACH_DELAY: Duration = Duration::from_millis(100);
/// How long `quorate lock` still tries to release its lock after the TTL has ended.
pub const LOCK_RELEASE_DELAY_MAX: Duration = Duration::from_secs(1);
/// The shortest TTL of `quorate lock`. A shorter one would leave too little time for a renewal.
pub const LOCK_TTL_MIN: Duration = Duration::from_secs(1);
/// `quorate lock` sends SIGTERM when the TTL divided by this number remains. A renewal starts after a third
/// of the TTL, so it has one third to succeed, and the command has the last third to stop.
pub const LOCK_GRACE_DIVISOR: u32 = 3;

/// A dump is synced whenever it has grown by this many bytes. One large sync at its end would delay the
/// syncs of the log.
pub(crate) const DUMP_UNSYNCED_BYTES_MAX: usize = 4 << 20;
