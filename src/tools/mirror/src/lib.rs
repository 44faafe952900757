//! Asynchronous mirroring of keys from a cluster to a [`MirrorDestination`].
//!
//! The mirror starts with a full copy. It then learns from the change feed which keys have changed, reads
//! their current *states* (the value, or the fact that the key is gone), and delivers those in batches.
//! Keys that cannot travel in a batch go to the `backlog`, which transfers them one by one.
//!
//! Another cluster merges states idempotently and in any order, so the mirror may crash at any time, and
//! two mirrors may do the same work. For any other destination, the mirror delivers the states of each key
//! in order. For that, a transfer first *claims* its key (see `claims`).

#![forbid(unsafe_code)]

mod backlog;
mod claims;
mod cluster;
mod destination;
mod namespace;
mod pinned;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::header::HeaderName;
use parking_lot::Mutex;
use quorate_client::{ApiResponse, ChangeStream, Client, ClientError, RawEvent, WatchOptions, decode_key};
use quorate_runtime::clock;
use serde::Deserialize;
use tokio::sync::Notify;
use tokio::time::sleep;

use self::backlog::Backlog;
use self::claims::Claims;
pub use self::cluster::{ClusterDestination, ClusterMirrorError};
pub use self::destination::{
    KeyStates, KeysPage, MergedStates, MirrorDestination, MirrorError, MirrorErrorScope, StateParts,
};
pub use self::namespace::MirroredNamespace;
pub use self::pinned::{PinnedCluster, Replacement};

/// The header with the number of key states in a response.
const KEYS: HeaderName = HeaderName::from_static("x-quorate-keys");
/// The header with the indexes of the keys whose values are too large for a response.
const LARGE: HeaderName = HeaderName::from_static("x-quorate-large");
const BATCH_KEYS_MAX: usize = 500;
/// A request for key states ends at this many bytes of keys, which are 1 MiB in base64.
const BATCH_KEY_BYTES_MAX: usize = 768 << 10;
const PAGES_IN_FLIGHT: usize = 8;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The interval of the change feed's progress events.
const PROGRESS: Duration = Duration::from_millis(250);

/// The statistics of a mirror.
#[derive(Debug, Default)]
pub struct MirrorStats {
    /// Key states that the destination applied.
    pub applied: AtomicU64,
    /// Key states that the destination skipped because it had newer ones.
    pub stale: AtomicU64,
    /// Full copies started.
    pub copies: AtomicU64,
    /// All changes up to this time have been mirrored, in ns on the boot clock (a monotonic clock that also
    /// runs during suspend). 0 until a full copy is complete.
    mirrored_ns: AtomicU64,
    /// The destination still had the mirrored keys at this time, on the same clock. `None` if nothing checks.
    confirmed_ns: Mutex<Option<u64>>,
    /// The last error of each key that could not be mirrored.
    failed: Mutex<BTreeMap<Bytes, String>>,
}

impl MirrorStats {
    /// Returns the keys that could not be mirrored, each with the reason. The mirror keeps retrying them, and
    /// its lag grows meanwhile.
    pub fn failed_keys(&self) -> BTreeMap<Bytes, String> {
        self.failed.lock().clone()
    }

    /// Returns how far the destination lags behind the source. `None` during the first full copy.
    pub fn lag(&self) -> Option<Duration> {
        let complete_ns = self.mirrored_ns.load(Relaxed).min(self.confirmed_ns.lock().unwrap_or(u64::MAX));
        (complete_ns > 0).then(|| Duration::from_nanos(clock::boot_ns().saturating_sub(complete_ns)))
    }

    /// Records that the destination still had the mirrored keys at this boot clock time, in ns. The lag is
    /// at least the time since then, so it grows while the destination is down, even if no key changes.
    pub fn confirm_destination(&self, time_ns: u64) {
        *self.confirmed_ns.lock() = Some(time_ns);
    }

    /// Returns whether the destination has every change that the source's groups had applied at this boot
    /// clock time, in ns. A cross-group transaction may be applied after it was acknowledged.
    pub fn has_mirrored_until(&self, time_ns: u64) -> bool {
        self.mirrored_ns.load(Relaxed) >= time_ns
    }

    fn count(&self, merged: MergedStates) {
        self.applied.fetch_add(merged.applied, Relaxed);
        self.stale.fetch_add(merged.stale, Relaxed);
    }
}

/// Mirrors a namespace's keys to a destination, which is another cluster by default.
#[derive(Debug)]
pub struct Mirror<D = ClusterDestination> {
    from: MirroredNamespace,
    to: D,
    prefix: String,
    stats: Arc<MirrorStats>,
    backlog: Mutex<Backlog>,
    backlog_changed: Notify,
    claims: Claims,
}

/// A key, with the time and version of its deletion if it was deleted.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct NamedKey {
    key: Option<String>,
    key_b64: Option<String>,
    version: u64,
    time_ms: u64,
}

/// The time in Unix ms and the version of a key's deletion, if it was deleted. The source gets both, so
/// that the deletion can be ranked against a write in the other cluster.
type Deletion = Option<(u64, u64)>;
type KeyBatch = BTreeMap<Bytes, Deletion>;

impl Mirror {
    /// Creates a mirror of the keys with `prefix`, between the namespaces of the two clients.
    ///
    /// # Errors
    /// If a cluster is unreachable, or both clients point to the same cluster. Also if the source's
    /// namespace was replaced, or the destination flushed, since the last run.
    pub async fn new(from: Client, to: Client, prefix: &str) -> Result<Self, ClusterMirrorError> {
        let to = ClusterDestination::new(from, to, prefix).await?;
        Ok(Self::with_destination(to.source.clone(), to, prefix))
    }

    /// Returns the namespaces of the source and of the destination.
    pub fn namespaces(&self) -> (MirroredNamespace, MirroredNamespace) {
        (self.from.clone(), self.to.namespace.clone())
    }
}

impl<D: MirrorDestination> Mirror<D> {
    /// Creates a mirror of the keys with `prefix`, from a namespace to any destination. Its client should
    /// be that of a [`PinnedCluster`].
    pub fn with_destination(from: impl Into<MirroredNamespace>, to: D, prefix: &str) -> Self {
        Self {
            from: from.into(),
            to,
            prefix: prefix.to_owned(),
            stats: Arc::default(),
            backlog: Mutex::default(),
            backlog_changed: Notify::new(),
            claims: Claims::default(),
        }
    }

    /// Returns the mirror's statistics.
    pub fn stats(&self) -> &Arc<MirrorStats> {
        &self.stats
    }

    /// Mirrors changes indefinitely. Resumes from the saved cursor, or starts with a full copy.
    ///
    /// # Errors
    /// If either side rejects a request with a permanent error, unless that concerns only [some
    /// keys](MirrorStats::failed_keys). Also if the source's namespace is deleted, or the destination
    /// [reports a change](MirrorDestination::watch).
    pub async fn run(&self) -> Result<(), D::Error> {
        // Clear the backlog: an earlier run may have left a cursor there that is past keys whose transfer it
        // did not finish.
        *self.backlog.lock() = Backlog::default();
        self.stats.failed.lock().clear();
        tokio::try_join!(self.to.watch(&self.stats), self.copy_and_follow(), self.drain_backlog()).map(drop)
    }

    async fn copy_and_follow(&self) -> Result<(), D::Error> {
        retry_temporary(|| self.from.confirm()).await?;
        let after = retry_temporary(|| self.to.saved_cursor()).await?;
        // `in_sync` is false while a full copy is needed.
        let mut in_sync = after.is_some();
        let mut options = WatchOptions::with_prefix(&self.prefix);
        options.values = false;
        options.progress = PROGRESS;
        options.after = after;
        let mut changes = self.from.client().changes(options);
        // A stream without a cursor would skip changes when it reconnects, so the copy waits for the first
        // event.
        while changes.cursor().is_none() {
            match self.mirror_next_batch(&mut changes).await {
                Err(error) if error.scope() == MirrorErrorScope::Temporary => sleep(RETRY_PAUSE).await,
                result => drop(result?),
            }
        }
        let mut copied_ns = 0;
        loop {
            if in_sync {
                in_sync = self.follow(&mut changes, copied_ns).await?;
            } else {
                // Keep mirroring changes during the copy, so that the source need not retain a long history.
                self.stats.copies.fetch_add(1, Relaxed);
                let copy = std::pin::pin!(self.copy());
                in_sync = self.follow_during(&mut changes, copy).await?;
                copied_ns = clock::boot_ns();
            }
        }
    }

    /// Mirrors changes after a full copy that ended at `copied_ns`. Returns `false` when another one is
    /// needed.
    async fn follow(&self, changes: &mut ChangeStream, copied_ns: u64) -> Result<bool, D::Error> {
        while self.mirror_next_batch(changes).await? {
            let mut backlog = self.backlog.lock();
            backlog.cursor = changes.cursor().map(str::to_owned);
            // The copy may miss a key that was created while it ran, and only the key's event delivers it. So
            // progress from before the end of the copy does not show that the mirror has caught up.
            backlog.caught_up_ns = caught_up_ns(changes).filter(|caught_up_ns| *caught_up_ns >= copied_ns);
            self.backlog_changed.notify_one();
        }
        Ok(false)
    }

    /// Mirrors changes until the copy finishes. Returns `false` if another full copy is needed.
    async fn follow_during(
        &self,
        changes: &mut ChangeStream,
        mut copy: std::pin::Pin<&mut impl Future<Output = Result<(), D::Error>>>,
    ) -> Result<bool, D::Error> {
        let mut in_sync = true;
        loop {
            let mut transfer = std::pin::pin!(self.mirror_next_batch(changes));
            tokio::select! {
                transfer = &mut transfer => in_sync &= transfer?,
                copied = &mut copy => {
                    copied?;
                    // Finish the batch in progress: the stream does not deliver its events again.
                    return Ok(transfer.await? && in_sync);
                }
            }
        }
    }

    /// Mirrors the next batch of changes. Returns `false` if a full copy is needed.
    async fn mirror_next_batch(&self, changes: &mut ChangeStream) -> Result<bool, D::Error> {
        let mut keys = KeyBatch::new();
        let mut in_sync = true;
        let mut next = Some(changes.receive().await?);
        while let Some(event) = next {
            in_sync &= add_event_key(event, &mut keys, D::RESOLVES_CONFLICTS)?;
            next = if keys.len() < BATCH_KEYS_MAX { changes.try_receive() } else { None };
        }
        self.mirror_keys(keys, false).await?;
        Ok(in_sync)
    }

    /// Copies all keys of the source, then removes those that exist only at the destination.
    async fn copy(&self) -> Result<(), D::Error> {
        // The change feed also requests a copy if the namespace was deleted.
        retry_temporary(|| self.from.confirm()).await?;

        // Transfer the claimed keys again. A transfer in flight may have read its key before a flush, and
        // write it after the copy has listed the destination's keys.
        self.defer(self.claims.keys());
        self.each_page(false).await?;
        self.each_page(true).await
    }

    /// Mirrors the state of every key of the source. With `only_removed`, mirrors the removals among the keys
    /// of the destination instead.
    async fn each_page(&self, only_removed: bool) -> Result<(), D::Error> {
        let mut in_flight = FuturesUnordered::new();
        let mut cursor = None;
        loop {
            let page = {
                let mut page = std::pin::pin!(retry_temporary(|| self.page(cursor.as_deref(), only_removed)));
                // The pages in flight must keep running, because one of them may be using the destination's
                // connection.
                loop {
                    tokio::select! {
                        page = &mut page => break page?,
                        Some(transfer) = in_flight.next() => transfer?,
                    }
                }
            };
            let keys = page.keys.into_iter().map(|key| (key, None));
            in_flight.push(self.mirror_keys(keys.collect(), only_removed));
            cursor = page.cursor;
            while in_flight.len() >= PAGES_IN_FLIGHT || cursor.is_none() {
                match in_flight.next().await {
                    Some(transfer) => transfer?,
                    None => return Ok(()),
                }
            }
        }
    }

    async fn page(&self, cursor: Option<&str>, of_destination: bool) -> Result<KeysPage, D::Error> {
        if of_destination {
            self.to.keys(&self.prefix, cursor).await
        } else {
            Ok(self.from.keys(&self.prefix, cursor).await?)
        }
    }

    /// Mirrors the states of these keys. If the destination rejects one of them, the unfinished keys go to
    /// the backlog, which sends them one by one and so finds the culprit.
    async fn mirror_keys(&self, mut keys: KeyBatch, only_removed: bool) -> Result<(), D::Error> {
        let _claim = (!D::RESOLVES_CONFLICTS).then(|| {
            let (claim, busy) = self.claims.claim_free(&mut keys);
            self.defer(busy);
            claim
        });
        match self.merge_keys(&mut keys, only_removed).await {
            Err(error) if error.scope() == MirrorErrorScope::Key => {
                self.defer(keys);
                Ok(())
            }
            result => result,
        }
    }

    /// Reads the states of these keys from the source and merges them into the destination, or adds them to
    /// the backlog if their values are large. After an error, `keys` contains those that are not done.
    async fn merge_keys(&self, keys: &mut KeyBatch, only_removed: bool) -> Result<(), D::Error> {
        let mut count_max = keys.len();
        while !keys.is_empty() {
            let requested = first_keys(keys, count_max);
            let request = self.from.states_request(&requested, &format!("gone={only_removed}"));
            let requested_ms = clock::wall_ms();
            let response = retry_temporary(|| self.from.client().call(&request)).await?;

            // The response covers the first `count` keys. The remaining ones did not fit into it.
            let count = header_numbers(&response, KEYS).first().copied().unwrap_or(0);
            let large = header_numbers(&response, LARGE);
            let mut states = KeyStates {
                encoded: response.body,
                keys: Vec::new(),
                read_ms: requested_ms.as_ms()..=clock::wall_ms().as_ms(),
            };

            let mut deferred = KeyBatch::new();
            for (index, (key, deleted)) in requested.iter().take(count).enumerate() {
                if large.contains(&index) {
                    deferred.insert(key.clone(), *deleted);
                } else if !only_removed {
                    states.keys.push(key.clone());
                }
            }

            self.stats.count(retry_temporary(|| self.to.merge(&states)).await?);
            for key in requested.keys().take(count) {
                keys.remove(key);
            }
            self.defer(deferred);

            // Limit the next request to about twice as many keys as fit. Otherwise the source would read many
            // values that it cannot send.
            count_max = 2 * count + 1;
        }
        Ok(())
    }

    /// Adds keys to the backlog.
    fn defer(&self, keys: KeyBatch) {
        if !keys.is_empty() {
            self.backlog.lock().keys.extend(keys);
            self.backlog_changed.notify_one();
        }
    }
}

/// Returns the time up to which all changes have been received, in ns on the boot clock. The clock is read
/// before the age, so that a delay between the two readings only makes the result earlier.
fn caught_up_ns(changes: &ChangeStream) -> Option<u64> {
    let now_ns = clock::boot_ns();
    Some(now_ns.saturating_sub(changes.age()?.as_nanos() as u64))
}

/// Returns as many of the first keys as fit into one request.
fn first_keys(keys: &KeyBatch, count_max: usize) -> KeyBatch {
    let mut first = KeyBatch::new();
    let mut bytes = 0;
    for (key, deleted) in keys.iter().take(count_max) {
        first.insert(key.clone(), *deleted);
        bytes += key.len();
        if bytes >= BATCH_KEY_BYTES_MAX {
            break;
        }
    }
    first
}

fn header_numbers(response: &ApiResponse, name: HeaderName) -> Vec<usize> {
    let text = response.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    text.split(',').filter_map(|number| number.parse().ok()).collect()
}

/// Adds the event's key to `keys`. Returns `false` if the event may affect any key.
fn add_event_key(
    event: RawEvent,
    keys: &mut KeyBatch,
    resolves_conflicts: bool,
) -> Result<bool, ClientError> {
    match event.name.as_str() {
        "progress" => return Ok(true),
        // Another cluster expires and evicts keys independently.
        "expire" | "evict" if resolves_conflicts => return Ok(true),
        "put" | "delete" | "expire" | "evict" => {}
        _ => return Ok(false),
    }
    let NamedKey { key, key_b64, version, time_ms } = event.parse()?;
    if let Some(key) = decode_key(key, key_b64) {
        keys.insert(key, (resolves_conflicts && event.name == "delete").then_some((time_ms, version)));
    }
    Ok(true)
}

async fn retry_temporary<T, E: MirrorError, F>(request: impl Fn() -> F) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    loop {
        match request().await {
            Err(error) if error.scope() == MirrorErrorScope::Temporary => {}
            result => return result,
        }
        sleep(RETRY_PAUSE).await;
    }
}
