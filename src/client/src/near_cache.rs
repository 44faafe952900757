//! A cache inside the application. What it returns is never older than the bound that was chosen, also when the connection is
//! lost, the process was stopped, or the machine slept.
//!
//! The cache follows what changes in the keys ([`ChangeStream`]), and each entry it keeps has to pass four checks:
//! - Its key has not changed since the read was *sent*. A change takes away the entry, and also the place that waits for an
//!   answer. So an answer that was overtaken by a change is not kept, whatever comes first.
//! - Changes were followed without a gap since then.
//! - Its own deadline has not passed.
//! - Everything is known that had changed up to the bound ago. That a node confirms again and again. The time is counted from
//!   when the *request* was sent, by a clock that goes on while the machine sleeps and that nobody can set.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::Duration;

use quick_cache::Weighter;
use quick_cache::sync::Cache;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::{ChangeEvent, ChangeStream, ChangesOf, Client, ClientError, FetchedEntry, Put, WrittenKey};
use quorate_util::clock::boot_ns;

/// What an entry takes beside its key and value, in bytes.
const ENTRY_BYTES: u64 = 250;
/// The size of an entry that the map expects.
const ENTRY_BYTES_EXPECTED: u64 = 500;
/// Pause after the cluster refused to tell what changes.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);

/// What a near cache keeps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NearOptions {
    /// Keys that begin so are kept. Others are read from the cluster.
    pub prefix: String,
    /// The bound: nothing is returned that is older. Nodes confirm about once a second that nothing has changed, so with much less
    /// than two seconds entries have to be read again although they have not changed.
    pub max_age: Duration,
    /// The most memory for entries, in bytes.
    pub max_bytes: u64,
}

impl Default for NearOptions {
    fn default() -> Self {
        Self { prefix: String::new(), max_age: Duration::from_secs(3), max_bytes: 64 << 20 }
    }
}

/// What was read.
#[derive(Debug, Clone)]
pub struct NearRead {
    /// The entry, or `None` if the key is absent.
    pub entry: Option<Arc<FetchedEntry>>,
    /// The key was so at some moment since this long ago.
    pub age: Duration,
}

/// A cache of a client's entries.
#[derive(Debug)]
pub struct NearCache {
    client: Client,
    shared: Arc<NearShared>,
    /// Follows the changes until the cache is dropped.
    _follower: JoinSet<()>,
}

#[derive(Debug)]
struct NearShared {
    options: NearOptions,
    entries: Cache<Vec<u8>, NearEntry, EntryWeight>,
    /// Entries that were read before, by the boot clock, are not followed.
    followed_from_ns: AtomicU64,
    /// Everything is known that had changed by then.
    known_ns: AtomicU64,
}

/// An entry, or the absence of one.
#[derive(Debug, Clone)]
struct NearEntry {
    found: Option<Arc<FetchedEntry>>,
    /// When the read was sent.
    read_ns: u64,
    /// When the key expires at the earliest.
    ends_ns: u64,
}

#[derive(Debug, Clone)]
struct EntryWeight;

impl Weighter<Vec<u8>, NearEntry> for EntryWeight {
    fn weight(&self, key: &Vec<u8>, kept: &NearEntry) -> u64 {
        ENTRY_BYTES + (key.len() + kept.found.as_ref().map_or(0, |entry| entry.value.bytes().len())) as u64
    }
}

impl NearCache {
    /// Creates an empty cache, which follows the changes from now on. It needs a tokio runtime.
    pub fn new(client: Client, options: NearOptions) -> Self {
        let shared = Arc::new(NearShared::new(options));
        let progress = (shared.options.max_age / 4).clamp(Duration::from_millis(100), Duration::from_secs(1));
        let of = ChangesOf { prefix: shared.options.prefix.clone(), values: false, progress, after: None };
        let mut follower = JoinSet::new();
        follower.spawn(shared.clone().follow(client.changes(of)));
        Self { client, shared, _follower: follower }
    }

    /// Reads a key: from memory if that is as fresh as the bound asks, or else from the cluster. Callers that miss the same key at
    /// the same time share one request.
    ///
    /// # Errors
    /// As for [`Client::get`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<NearRead, ClientError> {
        let (shared, key) = (&self.shared, key.as_ref());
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
                // What somebody else read has changed already.
                None => Ok(self.fetch(key).await?.into_read()),
            },
            Err(guard) => {
                let fetched = self.fetch(key).await?;
                // If the key has changed meanwhile, its place is gone. The answer is good all the same.
                let _ = guard.insert(fetched.clone());
                Ok(fetched.into_read())
            }
        }
    }

    /// Sets a key. What this cache returns from then on is not older than that.
    ///
    /// # Errors
    /// As for [`Client::put`].
    pub async fn put(&self, key: impl AsRef<[u8]>, put: impl Into<Put>) -> Result<WrittenKey, ClientError> {
        let written = self.client.put(&key, put).await;
        self.shared.entries.remove(key.as_ref());
        written
    }

    /// Deletes a key. What this cache returns from then on is not older than that.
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
        let ends_ns = left.map_or(u64::MAX, |left| read_ns.saturating_add(left.as_nanos() as u64));
        Ok(NearEntry { found, read_ns, ends_ns })
    }
}

impl NearEntry {
    /// Returns an entry that has just been fetched.
    fn into_read(self) -> NearRead {
        let age = Duration::from_nanos(boot_ns().saturating_sub(self.read_ns));
        NearRead { entry: self.found, age }
    }
}

impl NearShared {
    fn new(options: NearOptions) -> Self {
        let items = options.max_bytes / ENTRY_BYTES_EXPECTED;
        Self {
            entries: Cache::with_weighter(items as usize, options.max_bytes, EntryWeight),
            followed_from_ns: AtomicU64::new(u64::MAX),
            known_ns: AtomicU64::new(0),
            options,
        }
    }

    /// Returns what is kept of a key if it passes all checks.
    fn read(&self, key: &[u8]) -> Option<NearRead> {
        // This comes first. Keys that changed before that moment are gone by now, so the entry cannot miss a change.
        let known_ns = self.known_ns.load(Acquire);
        let kept = self.entries.get(key)?;
        let age = self.check(&kept, known_ns, boot_ns())?;
        Some(NearRead { entry: kept.found, age })
    }

    fn remove_unusable(&self, key: &[u8]) {
        let known_ns = self.known_ns.load(Acquire);
        self.entries.remove_if(key, |kept| self.check(kept, known_ns, boot_ns()).is_none());
    }

    /// Returns the age of an entry, or `None` if it may not be used.
    fn check(&self, kept: &NearEntry, known_ns: u64, now_ns: u64) -> Option<Duration> {
        let is_followed = kept.read_ns >= self.followed_from_ns.load(Acquire);
        let age = Duration::from_nanos(now_ns.saturating_sub(known_ns.max(kept.read_ns)));
        (is_followed && now_ns < kept.ends_ns && age <= self.options.max_age).then_some(age)
    }

    /// Forgets everything that was read before now.
    fn begin_anew(&self) {
        self.followed_from_ns.store(boot_ns(), Release);
        self.entries.clear();
    }

    async fn follow(self: Arc<Self>, mut changes: ChangeStream) {
        loop {
            match changes.next().await {
                Ok(ChangeEvent::Put { key, .. } | ChangeEvent::Gone { key, .. }) => {
                    self.entries.remove(&key[..]);
                }
                Ok(ChangeEvent::Reset | ChangeEvent::Flushed { .. } | ChangeEvent::Invalidated) => {
                    self.begin_anew()
                }
                Ok(ChangeEvent::Progress) => self.known_ns.store(changes.known_ns().unwrap_or(0), Release),
                Err(error) => {
                    tracing::debug!(%error, "the near cache is not told what changes");
                    sleep(REFUSED_PAUSE).await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
