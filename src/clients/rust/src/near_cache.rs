//! The near cache: a client-side cache with bounded staleness. The limit holds even if the connection is
//! lost, the process is paused or the machine is suspended.
//!
//! The cache watches the keys through a [`ChangeStream`], and serves an entry only if it passes four checks:
//! - The key has not changed since the read was *sent*. A change removes the entry, or the placeholder of a
//!   read in flight, so a response that races with a change is never cached.
//! - The change feed has had no gap since then.
//! - The entry has not expired.
//! - The node's progress events confirm that all changes older than `max_age` have been received. That time
//!   is measured from when the *request* was sent, on the boot clock, which runs during suspend and cannot be
//!   set.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::Duration;

use quick_cache::Weighter;
use quick_cache::sync::Cache;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::clock::boot_ns;
use crate::{ChangeEvent, ChangeStream, Client, ClientError, FetchedEntry, Put, PutResult, WatchOptions};

/// The overhead of an entry in addition to its key and value, in bytes.
const ENTRY_BYTES: u64 = 250;
/// The estimated average size of an entry, used to size the map.
const ENTRY_BYTES_EXPECTED: u64 = 500;
const WATCH_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The options of a near cache.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NearCacheOptions {
    /// Only keys with this prefix are cached. Others are always read from the cluster.
    pub prefix: String,
    /// The maximum staleness of a read. Nodes confirm about once a second that nothing has changed, so with a
    /// limit well below two seconds, even unchanged entries have to be fetched again.
    pub max_age: Duration,
    /// The memory limit for entries, in bytes.
    pub max_bytes: u64,
}

impl Default for NearCacheOptions {
    fn default() -> Self {
        Self { prefix: String::new(), max_age: Duration::from_secs(3), max_bytes: 64 << 20 }
    }
}

/// The result of a near cache read.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct NearRead {
    /// The entry, or `None` if the key is absent.
    pub entry: Option<Arc<FetchedEntry>>,
    /// The maximum staleness: the result was current at some point within this time.
    pub age: Duration,
}

/// A client-side cache with invalidation and bounded staleness.
#[derive(Debug)]
pub struct NearCache {
    client: Client,
    shared: Arc<NearShared>,
    /// The task that watches for changes. It is aborted when the cache is dropped.
    _follower: JoinSet<()>,
}

#[derive(Debug)]
struct NearShared {
    options: NearCacheOptions,
    entries: Cache<Vec<u8>, NearEntry, EntryWeight>,
    /// Entries read before this boot clock time, in ns, are not covered by the change feed. It is
    /// `u64::MAX` until the feed has started, so no entry is served before that.
    followed_from_ns: AtomicU64,
    /// All changes up to this boot clock time, in ns, have been received.
    caught_up_ns: AtomicU64,
}

/// An entry, or the absence of one.
#[derive(Debug, Clone)]
struct NearEntry {
    found: Option<Arc<FetchedEntry>>,
    /// When the read was sent, in ns on the boot clock.
    read_ns: u64,
    /// The earliest time at which the key may expire, in ns on the boot clock.
    expires_ns: u64,
}

#[derive(Debug, Clone)]
struct EntryWeight;

impl Weighter<Vec<u8>, NearEntry> for EntryWeight {
    fn weight(&self, key: &Vec<u8>, cached: &NearEntry) -> u64 {
        ENTRY_BYTES + (key.len() + cached.found.as_ref().map_or(0, |entry| entry.value.bytes().len())) as u64
    }
}

impl NearCache {
    /// Creates an empty cache and starts watching for changes. Must be called within a tokio runtime.
    pub fn new(client: Client, options: NearCacheOptions) -> Self {
        let shared = Arc::new(NearShared::new(options));
        let progress = (shared.options.max_age / 4).clamp(Duration::from_millis(100), Duration::from_secs(1));
        let watch_options =
            WatchOptions { prefix: shared.options.prefix.clone(), values: false, progress, after: None };
        let mut follower = JoinSet::new();
        follower.spawn(shared.clone().follow(client.changes(watch_options)));
        Self { client, shared, _follower: follower }
    }

    /// Reads a key from memory if the cached entry is within `max_age`, or else from the cluster. Concurrent
    /// misses of the same key share one request.
    ///
    /// # Errors
    /// As for [`Client::get`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<NearRead, ClientError> {
        let shared = &self.shared;
        let key = key.as_ref();
        if let Some(read) = shared.read(key) {
            return Ok(read);
        }
        if !key.starts_with(shared.options.prefix.as_bytes()) {
            return Ok(self.fetch(key).await?.into_read());
        }
        shared.remove_unusable(key);
        match shared.entries.get_value_or_guard_async(key).await {
            Ok(_) => match shared.read(key) {
                Some(read) => Ok(read),
                // The entry that another caller fetched has already been invalidated.
                None => Ok(self.fetch(key).await?.into_read()),
            },
            Err(guard) => {
                let fetched = self.fetch(key).await?;
                // If the key changed meanwhile, the placeholder is gone and the insert fails. The response is
                // still valid for this read.
                let _ = guard.insert(fetched.clone());
                Ok(fetched.into_read())
            }
        }
    }

    /// Sets a key. Later reads through this cache see this write or a newer one.
    ///
    /// # Errors
    /// As for [`Client::put`].
    pub async fn put(&self, key: impl AsRef<[u8]>, put: impl Into<Put>) -> Result<PutResult, ClientError> {
        let written = self.client.put(&key, put).await;
        self.shared.entries.remove(key.as_ref());
        written
    }

    /// Deletes a key. Later reads through this cache see this deletion or a newer write.
    ///
    /// # Errors
    /// As for [`Client::delete`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, ClientError> {
        let deleted = self.client.delete(&key).await;
        self.shared.entries.remove(key.as_ref());
        deleted
    }

    async fn fetch(&self, key: &[u8]) -> Result<NearEntry, ClientError> {
        let read_ns = boot_ns();
        let found = self.client.get(key).await?.map(Arc::new);
        let left = found.as_ref().and_then(|entry| entry.expires_in);
        let expires_ns = left.map_or(u64::MAX, |left| read_ns.saturating_add(left.as_nanos() as u64));
        Ok(NearEntry { found, read_ns, expires_ns })
    }
}

impl NearEntry {
    fn into_read(self) -> NearRead {
        let age = Duration::from_nanos(boot_ns().saturating_sub(self.read_ns));
        NearRead { entry: self.found, age }
    }
}

impl NearShared {
    fn new(options: NearCacheOptions) -> Self {
        let items = options.max_bytes / ENTRY_BYTES_EXPECTED;
        Self {
            entries: Cache::with_weighter(items as usize, options.max_bytes, EntryWeight),
            followed_from_ns: AtomicU64::new(u64::MAX),
            caught_up_ns: AtomicU64::new(0),
            options,
        }
    }

    fn read(&self, key: &[u8]) -> Option<NearRead> {
        // Load `caught_up_ns` before the entry. Keys that changed before that time have been removed by now,
        // so the entry cannot have missed such a change.
        let caught_up_ns = self.caught_up_ns.load(Acquire);
        let cached = self.entries.get(key)?;
        let age = self.check(&cached, caught_up_ns, boot_ns())?;
        Some(NearRead { entry: cached.found, age })
    }

    fn remove_unusable(&self, key: &[u8]) {
        let caught_up_ns = self.caught_up_ns.load(Acquire);
        self.entries.remove_if(key, |cached| self.check(cached, caught_up_ns, boot_ns()).is_none());
    }

    /// Returns the age of an entry, or `None` if it may not be used.
    fn check(&self, cached: &NearEntry, caught_up_ns: u64, now_ns: u64) -> Option<Duration> {
        let is_followed = cached.read_ns >= self.followed_from_ns.load(Acquire);
        let age = Duration::from_nanos(now_ns.saturating_sub(caught_up_ns.max(cached.read_ns)));
        (is_followed && now_ns < cached.expires_ns && age <= self.options.max_age).then_some(age)
    }

    /// Invalidates all entries, including those of reads in flight.
    fn reset(&self) {
        self.followed_from_ns.store(boot_ns(), Release);
        self.entries.clear();
    }

    async fn follow(self: Arc<Self>, mut changes: ChangeStream) {
        loop {
            match changes.next().await {
                Ok(ChangeEvent::Put { key, .. } | ChangeEvent::Removed { key, .. }) => {
                    self.entries.remove(&key[..]);
                }
                Ok(ChangeEvent::Reset | ChangeEvent::Flushed { .. } | ChangeEvent::Invalidated) => {
                    self.reset()
                }
                Ok(ChangeEvent::Progress) => {
                    self.caught_up_ns.store(changes.caught_up_ns().unwrap_or(0), Release)
                }
                Err(error) => {
                    tracing::debug!(%error, "the near cache's watch failed");
                    sleep(WATCH_RETRY_DELAY).await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
