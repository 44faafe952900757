//! Asynchronous mirroring of keys from one cluster to another.
//!
//! The destination merges key states idempotently and in any order, so the mirror only has to deliver each
//! changed state eventually. It may crash at any time, and two mirrors may do the same work.

mod backlog;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::Method;
use hyper::header::HeaderName;
use parking_lot::Mutex;
use quorate_util::clock;
use serde::Deserialize;
use serde_json::json;
use tokio::sync::Notify;
use tokio::time::sleep;

use self::backlog::Backlog;
use crate::entry::decode_key;
use crate::watch::RawEvent;
use crate::{ApiRequest, ApiResponse, ChangeStream, Client, ClientError, WatchOptions, encode};

/// The header with the number of key states in a response.
const KEYS: HeaderName = HeaderName::from_static("x-quorate-keys");
/// The header with the indexes of the keys whose values are too large for a response.
const LARGE: HeaderName = HeaderName::from_static("x-quorate-large");
const BATCH_KEYS_MAX: usize = 500;
/// A request for key states ends at this many bytes of keys in base64.
const BATCH_KEY_BYTES_MAX: usize = 1 << 20;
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
    /// All changes up to this boot clock time, in ns, have been mirrored. 0 until a full copy is complete.
    mirrored_ns: AtomicU64,
    /// The last error of each key that could not be mirrored.
    failed: Mutex<BTreeMap<Bytes, String>>,
}

impl MirrorStats {
    /// Returns the keys that could not be mirrored, each with the reason. The mirror keeps retrying them, and its lag
    /// grows meanwhile.
    pub fn failed_keys(&self) -> BTreeMap<Bytes, String> {
        self.failed.lock().clone()
    }

    /// Returns how far the destination lags behind the source. `None` during the first full copy.
    pub fn lag(&self) -> Option<Duration> {
        let mirrored_ns = Some(self.mirrored_ns.load(Relaxed)).filter(|mirrored_ns| *mirrored_ns > 0)?;
        Some(Duration::from_nanos(clock::boot_ns().saturating_sub(mirrored_ns)))
    }
}

/// Mirrors a namespace's keys from one cluster to another.
#[derive(Debug)]
pub struct Mirror {
    from: Client,
    to: Client,
    prefix: String,
    from_id: String,
    /// The key under which the destination stores the mirror's cursor, and a client for that key's namespace.
    cursor_key: (String, Client),
    stats: MirrorStats,
    backlog: Mutex<Backlog>,
    backlog_changed: Notify,
}

/// A cluster's id, and its namespace for mirror cursors.
#[derive(Deserialize)]
struct MirroredCluster {
    cluster_id: String,
    cursors: String,
}

/// The result of merging a batch of key states.
#[derive(Deserialize)]
struct Merged {
    applied: u64,
    stale: u64,
}

/// A page of keys.
#[derive(Deserialize)]
struct KeysPage {
    entries: Vec<NamedKey>,
    cursor: Option<String>,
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

/// The time and version of a key's deletion, if it was deleted.
type Deletion = Option<(u64, u64)>;
/// Keys in base64.
type KeyBatch = BTreeMap<String, Deletion>;

impl NamedKey {
    fn encoded(self) -> Option<String> {
        decode_key(self.key, self.key_b64).map(|key| BASE64.encode(key))
    }
}

impl Mirror {
    /// Creates a mirror of the keys with `prefix`, between the namespaces of the two clients.
    ///
    /// # Errors
    /// If a cluster is unreachable, or both clients point to the same cluster.
    pub async fn new(from: Client, to: Client, prefix: &str) -> Result<Self, ClientError> {
        let (source, target) = (cluster(&from).await?, cluster(&to).await?);
        if source.cluster_id == target.cluster_id {
            return Err(ClientError::Invalid(
                "cannot mirror: the source and the destination are the same cluster".into(),
            ));
        }
        let cursor_key = format!("{}/{}/{prefix}", source.cluster_id, from.namespace);
        let cursor_key = (cursor_key, to.namespace(&target.cursors));
        let (prefix, stats) = (prefix.to_owned(), MirrorStats::default());
        let mirror = Self {
            from,
            to,
            prefix,
            from_id: source.cluster_id,
            cursor_key,
            stats,
            backlog: Mutex::default(),
            backlog_changed: Notify::new(),
        };
        // Merging an empty batch creates the namespaces that the destination needs.
        mirror.to.call(&mirror.merge_request(Bytes::new())).await?;
        Ok(mirror)
    }

    /// Returns the mirror's statistics.
    pub fn stats(&self) -> &MirrorStats {
        &self.stats
    }

    /// Mirrors changes indefinitely. Resumes from the saved cursor, or starts with a full copy.
    ///
    /// # Errors
    /// If a cluster rejects a request with a permanent error, unless that concerns only [some keys](MirrorStats::failed_keys).
    pub async fn run(&self) -> Result<(), ClientError> {
        // The cursor that an earlier run left there may be past keys whose transfer it did not finish.
        *self.backlog.lock() = Backlog::default();
        self.stats.failed.lock().clear();
        tokio::try_join!(self.copy_and_follow(), self.drain_backlog()).map(drop)
    }

    async fn copy_and_follow(&self) -> Result<(), ClientError> {
        let (key, saved) = &self.cursor_key;
        let after = retry_temporary(|| saved.get(key)).await?;
        let after = after.and_then(|entry| entry.value.text().map(str::to_owned));
        let mut in_sync = after.is_some();
        let options = WatchOptions { prefix: self.prefix.clone(), values: false, progress: PROGRESS, after };
        let mut changes = self.from.changes(options);
        changes.ensure_connected().await?;
        loop {
            if in_sync {
                in_sync = self.follow(&mut changes).await?;
            } else {
                // Keep mirroring changes during the copy, so that the source need not retain a long history.
                self.stats.copies.fetch_add(1, Relaxed);
                let copy = std::pin::pin!(self.copy());
                in_sync = self.follow_during(&mut changes, copy).await?;
            }
        }
    }

    /// Mirrors changes. Returns `false` when a full copy is needed.
    async fn follow(&self, changes: &mut ChangeStream) -> Result<bool, ClientError> {
        while self.mirror_next_batch(changes).await? {
            let mut backlog = self.backlog.lock();
            backlog.cursor = changes.cursor().map(str::to_owned);
            backlog.caught_up_ns = changes.caught_up_ns();
            self.backlog_changed.notify_one();
        }
        Ok(false)
    }

    /// Mirrors changes until the copy finishes. Returns `false` if another full copy is needed.
    async fn follow_during(
        &self,
        changes: &mut ChangeStream,
        mut copy: std::pin::Pin<&mut impl Future<Output = Result<(), ClientError>>>,
    ) -> Result<bool, ClientError> {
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
    async fn mirror_next_batch(&self, changes: &mut ChangeStream) -> Result<bool, ClientError> {
        let (mut keys, mut in_sync) = (KeyBatch::new(), true);
        let mut next = Some(changes.receive().await?);
        while let Some(event) = next {
            in_sync &= add_event_key(event, &mut keys)?;
            next = if keys.len() < BATCH_KEYS_MAX { changes.try_receive() } else { None };
        }
        self.mirror_keys(keys, false).await?;
        Ok(in_sync)
    }

    /// Copies all keys of the source, then removes those that exist only at the destination.
    async fn copy(&self) -> Result<(), ClientError> {
        self.each_page(&self.from, false).await?;
        self.each_page(&self.to, true).await
    }

    /// Mirrors the state of every key that the cluster `of` has. With `only_removed`, mirrors only removals.
    async fn each_page(&self, of: &Client, only_removed: bool) -> Result<(), ClientError> {
        let mut in_flight = FuturesUnordered::new();
        let mut cursor = None;
        loop {
            let page = retry_temporary(|| self.page(of, cursor.as_deref())).await?;
            let keys = page.entries.into_iter().filter_map(NamedKey::encoded).map(|key| (key, None));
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

    async fn page(&self, of: &Client, cursor: Option<&str>) -> Result<KeysPage, ClientError> {
        let cursor = cursor.map_or(String::new(), |cursor| format!("&cursor={}", encode(cursor.as_bytes())));
        let (namespace, prefix) = (encode(of.namespace.as_bytes()), encode(self.prefix.as_bytes()));
        let path = format!("/v1/kv/{namespace}?prefix={prefix}&values=false&limit={BATCH_KEYS_MAX}{cursor}");
        of.call(&ApiRequest::new(Method::GET, path)).await?.parse()
    }

    /// Mirrors the states of these keys. If the destination rejects one, the backlog finds out which.
    async fn mirror_keys(&self, mut keys: KeyBatch, only_removed: bool) -> Result<(), ClientError> {
        match self.merge_keys(&mut keys, only_removed).await {
            Err(error) if is_caused_by_key(&error) => {
                self.defer(keys);
                Ok(())
            }
            result => result,
        }
    }

    /// Reads the states of these keys from the source and merges them into the destination, or adds them to the backlog
    /// if their values are large. After an error, `keys` contains those that are not done.
    async fn merge_keys(&self, keys: &mut KeyBatch, only_removed: bool) -> Result<(), ClientError> {
        let mut count_max = keys.len();
        while !keys.is_empty() {
            let requested = first_keys(keys, count_max);
            let request = self.states_request(&requested, &format!("gone={only_removed}"));
            let states = retry_temporary(|| self.from.call(&request)).await?;
            let request = self.merge_request(states.body.clone());
            self.count_merged(&retry_temporary(|| self.to.call(&request)).await?)?;
            // The remaining keys did not fit into the response.
            let count = header_numbers(&states, KEYS).first().copied().unwrap_or(0);
            let large = header_numbers(&states, LARGE);
            let mut deferred = KeyBatch::new();
            for (index, (key, deleted)) in requested.into_iter().take(count).enumerate() {
                keys.remove(&key);
                if large.contains(&index) {
                    deferred.insert(key, deleted);
                }
            }
            self.defer(deferred);
            // The source would read many more values than fit, for nothing.
            count_max = 2 * count + 1;
        }
        Ok(())
    }

    fn defer(&self, keys: KeyBatch) {
        if !keys.is_empty() {
            self.backlog.lock().keys.extend(keys);
            self.backlog_changed.notify_one();
        }
    }

    fn states_request(&self, keys: &KeyBatch, query: &str) -> ApiRequest {
        let requested = keys.iter().map(|(key, deleted)| match deleted {
            Some((time_ms, version)) => {
                json!({ "key_b64": key, "deleted_ms": time_ms, "deleted_version": version })
            }
            None => json!({ "key_b64": key }),
        });
        let body = json!({ "keys": requested.collect::<Vec<_>>() });
        let path = format!("/v1/mirror/{}/states?{query}", encode(self.from.namespace.as_bytes()));
        ApiRequest::new(Method::POST, path).json(&body).idempotent()
    }

    fn merge_request(&self, states: Bytes) -> ApiRequest {
        let path = format!("/v1/mirror/{}?from={}", encode(self.to.namespace.as_bytes()), self.from_id);
        ApiRequest::new(Method::POST, path).bytes(states).idempotent()
    }

    /// Adds the result of a merge to the statistics. Returns the number of states that it covers.
    fn count_merged(&self, response: &ApiResponse) -> Result<u64, ClientError> {
        let Merged { applied, stale } = response.parse()?;
        self.stats.applied.fetch_add(applied, Relaxed);
        self.stats.stale.fetch_add(stale, Relaxed);
        Ok(applied + stale)
    }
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

/// Returns whether other keys may succeed where this request has failed.
fn is_caused_by_key(error: &ClientError) -> bool {
    matches!(error, ClientError::Rejected(problem) if matches!(problem.status, 400 | 413 | 422 | 500 | 507))
}

async fn cluster(client: &Client) -> Result<MirroredCluster, ClientError> {
    let path = format!("/v1/mirror/{}", encode(client.namespace.as_bytes()));
    client.call(&ApiRequest::new(Method::GET, path)).await?.parse()
}

/// Adds the event's key to `keys`. Returns `false` if the event may affect any key.
fn add_event_key(event: RawEvent, keys: &mut KeyBatch) -> Result<bool, ClientError> {
    let deleted = match event.name.as_str() {
        "put" => None,
        "delete" => {
            let NamedKey { time_ms, version, .. } = event.parse()?;
            Some((time_ms, version))
        }
        // The destination expires and evicts keys independently.
        "expire" | "evict" | "progress" => return Ok(true),
        _ => return Ok(false),
    };
    if let Some(key) = event.parse::<NamedKey>()?.encoded() {
        keys.insert(key, deleted);
    }
    Ok(true)
}

async fn retry_temporary<T, F>(request: impl Fn() -> F) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    loop {
        match request().await {
            Err(error) if error.is_temporary() => sleep(RETRY_PAUSE).await,
            result => return result,
        }
    }
}
