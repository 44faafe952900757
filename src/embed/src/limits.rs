//! Timeouts and intervals of a node's start and shutdown.

use std::time::Duration;

use quorate_config::limits::REQUEST_TIMEOUT_MAX;

/// How long a starting node holds the requests that it cannot serve yet, counted from when it listens.
pub(crate) const STARTUP_HOLD_MAX: Duration = Duration::from_secs(5);
/// How long a stopping node may take to transfer its leaderships and the Sentinel master role to other
/// nodes while it still serves clients.
pub(crate) const ROLE_TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// The part of the shutdown timeout that is reserved for the node itself, after clients are drained: it
/// transfers its leaderships, stops its groups and closes its log. At most half of the timeout.
pub(crate) const NODE_STOP_RESERVE: Duration = Duration::from_secs(4);
/// How often the files of certificates and keys are checked for changes.
pub(crate) const TLS_FILES_INTERVAL: Duration = Duration::from_secs(5);
/// How often the startup report checks whether its node has become ready.
pub(crate) const REPORT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often a starting node repeats which peers it is waiting for.
pub(crate) const PEER_WAIT_REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// How often an embedded node checks a condition for which its application waits.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a node that has stopped cleanly waits for its last tasks to release the data directory. A task
/// that serves a peer's request can run until the deadline of that request.
pub(crate) const RELEASE_TIMEOUT: Duration = REQUEST_TIMEOUT_MAX.saturating_add(Duration::from_secs(5));
/// The same timeout after a failure. It is shorter, because a disk that hangs must not delay the error.
pub(crate) const RELEASE_AFTER_FAILURE_TIMEOUT: Duration = Duration::from_secs(10);
/// The default of `memory-max` is the memory for an embedded node's data and buffers divided by this
/// number, as in a container.
pub(crate) const DEFAULT_MEMORY_DIVISOR: u64 = 2;
/// How often an embedded node checks whether one of its essential tasks has died.
pub(crate) const TASK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often a node with a dump checks its save points.
pub(crate) const SAVE_POINT_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The shortest pause after an automatic dump has failed, as in Redis.
pub(crate) const DUMP_RETRY_PAUSE_MIN: Duration = Duration::from_secs(5);
/// That pause is at least the duration of the failed attempt times this number.
pub(crate) const DUMP_RETRY_FACTOR: u32 = 4;
