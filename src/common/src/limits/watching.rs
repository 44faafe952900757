//! Bounds of what is told to those who watch keys, or keep them.

use std::time::Duration;

/// Bytes of the latest changes that all groups of a node remember together, for those who watch keys.
pub const CHANGES_KEPT_BYTES_MAX: usize = 8 << 20;
/// Most changes in one answer.
pub const CHANGES_PAGE_MAX: usize = 1024;
/// Most changes that wait for a watcher. With more, it reads them again once it has time.
pub const WATCHER_NEWS_MAX: usize = 4096;
/// Most entries that are read for a watcher at once.
pub const WATCHER_ENTRIES_AT_ONCE: usize = 16;
/// How often it is confirmed that watchers were told of everything.
pub const WATCH_CONFIRMED_EVERY: Duration = Duration::from_secs(1);
/// How long that may take. Meanwhile, watchers are told of nothing new.
pub const WATCH_CONFIRMED_WITHIN: Duration = Duration::from_millis(250);
/// How often a watcher hears that nothing has changed, unless it asks for another time.
pub const WATCH_PROGRESS_DEFAULT: Duration = Duration::from_secs(10);
/// How long a stream to a watcher may go on after its node has begun to stop, or its token has ended.
pub const WATCH_ENDS_WITHIN: Duration = Duration::from_secs(5);
/// How long after a write a client that keeps the key is told of it, or its connection ends.
pub const TRACKING_WITHIN: Duration = Duration::from_secs(1);
/// How often it is confirmed that clients were told of everything.
pub const TRACKING_CONFIRMED_EVERY: Duration = Duration::from_millis(250);
/// How often connections are looked for that were told too late.
pub const TRACKING_LOOKS_EVERY: Duration = Duration::from_millis(100);
/// Most keys of which a node remembers who keeps them, unless `CONFIG SET` says otherwise. With more, some clients have to forget
/// some.
pub const TRACKED_KEYS_MAX: usize = 250_000;
/// The most that may be set.
pub const TRACKED_KEYS_CEILING: usize = 1_000_000;
