//! Limits of watches and client-side caching.

use std::time::Duration;

/// Total size of the change buffers of all groups on a node, in bytes.
pub const CHANGE_BUFFER_BYTES_MAX: usize = 8 << 20;
/// Maximum number of changes in one page.
pub const CHANGES_PAGE_MAX: usize = 1024;
/// Maximum number of changes queued for a watcher. With more, it re-reads them from the change buffer.
pub const WATCHER_QUEUE_MAX: usize = 4096;
/// Maximum number of entries that are read for a watcher at once.
pub const WATCHER_ENTRIES_AT_ONCE: usize = 16;
/// How often a node confirms that its watchers have received every change.
pub const WATCH_CONFIRMED_EVERY: Duration = Duration::from_secs(1);
/// Timeout of that confirmation, during which watchers receive no new changes.
pub const WATCH_CONFIRMED_WITHIN: Duration = Duration::from_millis(250);
/// Default interval of progress notifications to an idle watcher.
pub const WATCH_PROGRESS_DEFAULT: Duration = Duration::from_secs(10);
/// How long a watch stream may continue after its node starts to shut down, or its token becomes invalid.
pub const WATCH_ENDS_WITHIN: Duration = Duration::from_secs(5);
/// Time after a write within which a tracking client receives the invalidation or is disconnected.
pub const TRACKING_WITHIN: Duration = Duration::from_secs(1);
/// How often a node confirms that its tracking clients have received every invalidation.
pub const TRACKING_CONFIRMED_EVERY: Duration = Duration::from_millis(250);
/// How often a node checks for tracking clients whose invalidations are overdue.
pub const TRACKING_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Default maximum number of keys in a node's tracking table (see `CONFIG SET`). Beyond it, keys are
/// invalidated to free entries.
pub const TRACKED_KEYS_MAX: usize = 250_000;
/// Maximum configurable size of the tracking table, in keys.
pub const TRACKED_KEYS_CEILING: usize = 1_000_000;
