//! Keeps the keys of one cluster in another one, too. What makes both equal is in `src/node/mirrored.rs`: states of keys that
//! may come twice and in any order. So this part only has to carry each state that has changed, sooner or later. It may die at
//! any time, and two of them may do the same work.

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
use serde::Deserialize;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::watch::ReceivedEvent;
use crate::entry::key_of;
use crate::{ApiAnswer, ApiRequest, ChangeStream, ChangesOf, Client, ClientError, encode};
use quorate_util::clock;

/// The number of keys whose states are in an answer.
const KEYS: HeaderName = HeaderName::from_static("x-quorate-keys");
/// Most keys that are carried together.
const KEYS_TOGETHER: usize = 500;
/// Pages of keys that are carried at once while everything is copied.
const PAGES_AT_ONCE: usize = 8;
/// Pause before something is tried again that a cluster could not do.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How often it is confirmed that nothing is missing.
const PROGRESS: Duration = Duration::from_millis(250);
/// How often the other cluster is told how far the mirror is.
const SAVE_EVERY: Duration = Duration::from_secs(1);

/// What a mirror has done.
#[derive(Debug, Default)]
pub struct MirrorFigures {
    /// States that the other cluster took.
    pub taken: AtomicU64,
    /// States that were older than what it had.
    pub older: AtomicU64,
    /// Copies of all keys that were begun.
    pub copies: AtomicU64,
    /// Everything was carried that had changed by then, in ns of the boot clock. 0 before a copy is whole.
    carried_ns: AtomicU64,
}

impl MirrorFigures {
    /// Returns how far the other cluster is behind. `None` while the first copy is under way.
    pub fn lag(&self) -> Option<Duration> {
        let carried_ns = Some(self.carried_ns.load(Relaxed)).filter(|carried_ns| *carried_ns > 0)?;
        Some(Duration::from_nanos(clock::boot_ns().saturating_sub(carried_ns)))
    }
}

/// Carries a namespace's keys from one cluster to another.
#[derive(Debug)]
pub struct Mirror {
    from: Client,
    to: Client,
    prefix: String,
    from_id: String,
    /// The key under which the other cluster keeps how far the mirror is, and the namespace of such keys.
    saved_as: (String, Client),
    figures: MirrorFigures,
}

/// The answer about a cluster.
#[derive(Deserialize)]
struct MirroredCluster {
    cluster_id: String,
    cursors: String,
}

/// What became of states.
#[derive(Deserialize)]
struct Merged {
    taken: u64,
    older: u64,
}

/// A page of keys.
#[derive(Deserialize)]
struct KeysPage {
    entries: Vec<NamedKey>,
    cursor: Option<String>,
}

/// A key, and when it was deleted.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct NamedKey {
    key: Option<String>,
    key_b64: Option<String>,
    version: u64,
    time_ms: u64,
}

/// A key in base64, with the time and the version of its deletion.
type CarriedKeys = BTreeMap<String, Option<(u64, u64)>>;

impl NamedKey {
    fn encoded(self) -> Option<String> {
        key_of(self.key, self.key_b64).map(|key| BASE64.encode(key))
    }
}

impl Mirror {
    /// Creates a mirror of the keys that begin with `prefix`, in the namespaces of these clients.
    ///
    /// # Errors
    /// If a cluster does not answer, or if both are the same.
    pub async fn new(from: Client, to: Client, prefix: &str) -> Result<Self, ClientError> {
        let (source, target) = (cluster(&from).await?, cluster(&to).await?);
        if source.cluster_id == target.cluster_id {
            return Err(ClientError::Invalid("both addresses are of the same cluster".into()));
        }
        let saved_as = format!("{}/{}/{prefix}", source.cluster_id, from.namespace);
        let saved_as = (saved_as, to.namespace(&target.cursors));
        let (prefix, figures) = (prefix.to_owned(), MirrorFigures::default());
        let mirror = Self { from, to, prefix, from_id: source.cluster_id, saved_as, figures };
        // Without any state, this makes the namespaces that the other cluster needs.
        mirror.merge(Bytes::new()).await?;
        Ok(mirror)
    }

    /// Returns what the mirror has done.
    pub fn figures(&self) -> &MirrorFigures {
        &self.figures
    }

    /// Carries what changes, for ever. Goes on where the last mirror was, or copies everything first.
    ///
    /// # Errors
    /// If a cluster refuses what the mirror needs.
    pub async fn run(&self) -> Result<(), ClientError> {
        let (key, saved) = &self.saved_as;
        let after = lasting(|| saved.get(key)).await?;
        let after = after.and_then(|entry| entry.value.text().map(str::to_owned));
        let mut is_whole = after.is_some();
        let of = ChangesOf { prefix: self.prefix.clone(), values: false, progress: PROGRESS, after };
        let mut changes = self.from.changes(of);
        changes.begin().await?;
        loop {
            if is_whole {
                is_whole = self.follow(&mut changes).await?;
            } else {
                // What changes meanwhile is carried too, so that the past of the source need not be long.
                self.figures.copies.fetch_add(1, Relaxed);
                let copy = std::pin::pin!(self.copy());
                is_whole = self.follow_during(&mut changes, copy).await?;
            }
        }
    }

    /// Carries what changes. Returns `false` once everything has to be copied.
    async fn follow(&self, changes: &mut ChangeStream) -> Result<bool, ClientError> {
        let mut saved = Instant::now();
        while self.carry_next(changes).await? {
            if let Some(known_ns) = changes.known_ns() {
                self.figures.carried_ns.store(known_ns, Relaxed);
            }
            if saved.elapsed() >= SAVE_EVERY
                && let Some(cursor) = changes.cursor()
            {
                saved = Instant::now();
                let (key, to) = &self.saved_as;
                // Without it, the next mirror does some work again.
                let _ = to.put(key, cursor).await;
            }
        }
        Ok(false)
    }

    /// Carries what changes until the copy is done. Returns whether it is whole.
    async fn follow_during(
        &self,
        changes: &mut ChangeStream,
        mut copy: std::pin::Pin<&mut impl Future<Output = Result<(), ClientError>>>,
    ) -> Result<bool, ClientError> {
        let mut is_whole = true;
        loop {
            let mut carried = std::pin::pin!(self.carry_next(changes));
            tokio::select! {
                carried = &mut carried => is_whole &= carried?,
                copied = &mut copy => {
                    copied?;
                    // What it has taken from the stream does not come again.
                    return Ok(carried.await? && is_whole);
                }
            }
        }
    }

    /// Carries the next changes. Returns `false` if everything has to be copied.
    async fn carry_next(&self, changes: &mut ChangeStream) -> Result<bool, ClientError> {
        let (mut keys, mut is_whole) = (CarriedKeys::new(), true);
        let mut next = Some(changes.receive().await?);
        while let Some(event) = next {
            is_whole &= note(event, &mut keys)?;
            next = if keys.len() < KEYS_TOGETHER { changes.received() } else { None };
        }
        self.carry(keys, false).await?;
        Ok(is_whole)
    }

    /// Copies all keys, and removes those that are gone.
    async fn copy(&self) -> Result<(), ClientError> {
        self.each_page(&self.from, false).await?;
        self.each_page(&self.to, true).await
    }

    /// Carries the states of all keys that a cluster has, or only that they are gone.
    async fn each_page(&self, of: &Client, only_gone: bool) -> Result<(), ClientError> {
        let mut carried = FuturesUnordered::new();
        let mut cursor = None;
        loop {
            let page = lasting(|| self.page(of, cursor.as_deref())).await?;
            let keys = page.entries.into_iter().filter_map(NamedKey::encoded).map(|key| (key, None));
            carried.push(self.carry(keys.collect(), only_gone));
            cursor = page.cursor;
            while carried.len() >= PAGES_AT_ONCE || cursor.is_none() {
                match carried.next().await {
                    Some(carried) => carried?,
                    None => return Ok(()),
                }
            }
        }
    }

    async fn page(&self, of: &Client, cursor: Option<&str>) -> Result<KeysPage, ClientError> {
        let cursor = cursor.map_or(String::new(), |cursor| format!("&cursor={}", encode(cursor.as_bytes())));
        let (namespace, prefix) = (encode(of.namespace.as_bytes()), encode(self.prefix.as_bytes()));
        let path = format!("/v1/kv/{namespace}?prefix={prefix}&values=false&limit={KEYS_TOGETHER}{cursor}");
        of.call(&ApiRequest::new(Method::GET, path)).await?.parse()
    }

    /// Carries the states of these keys.
    async fn carry(&self, mut keys: CarriedKeys, only_gone: bool) -> Result<(), ClientError> {
        while !keys.is_empty() {
            let states = lasting(|| self.states(&keys, only_gone)).await?;
            let count =
                states.headers.get(KEYS).and_then(|count| count.to_str().ok()?.parse().ok()).unwrap_or(0);
            let merged = lasting(|| self.merge(states.body.clone())).await?;
            self.figures.taken.fetch_add(merged.taken, Relaxed);
            self.figures.older.fetch_add(merged.older, Relaxed);
            // Those behind had no room in the answer.
            keys = keys.into_iter().skip(count).collect();
        }
        Ok(())
    }

    async fn states(&self, keys: &CarriedKeys, only_gone: bool) -> Result<ApiAnswer, ClientError> {
        let wanted = keys.iter().map(|(key, deleted)| match deleted {
            Some((time_ms, version)) => {
                json!({ "key_b64": key, "deleted_ms": time_ms, "deleted_version": version })
            }
            None => json!({ "key_b64": key }),
        });
        let body = json!({ "keys": wanted.collect::<Vec<_>>() });
        let path = format!("/v1/mirror/{}/states?gone={only_gone}", encode(self.from.namespace.as_bytes()));
        self.from.call(&ApiRequest::new(Method::POST, path).json(&body).repeatable()).await
    }

    async fn merge(&self, states: Bytes) -> Result<Merged, ClientError> {
        let path = format!("/v1/mirror/{}?from={}", encode(self.to.namespace.as_bytes()), self.from_id);
        let request = ApiRequest::new(Method::POST, path).bytes(states).repeatable();
        self.to.call(&request).await?.parse()
    }
}

async fn cluster(client: &Client) -> Result<MirroredCluster, ClientError> {
    let path = format!("/v1/mirror/{}", encode(client.namespace.as_bytes()));
    client.call(&ApiRequest::new(Method::GET, path)).await?.parse()
}

/// Notes which key an event is about. Returns `false` if it may be any key.
fn note(event: ReceivedEvent, keys: &mut CarriedKeys) -> Result<bool, ClientError> {
    let deleted = match event.name.as_str() {
        "put" => None,
        "delete" => {
            let NamedKey { time_ms, version, .. } = event.parse()?;
            Some((time_ms, version))
        }
        // The other cluster lets keys expire by itself, and has its own room.
        "expire" | "evict" | "progress" => return Ok(true),
        _ => return Ok(false),
    };
    if let Some(key) = event.parse::<NamedKey>()?.encoded() {
        keys.insert(key, deleted);
    }
    Ok(true)
}

/// Tries again until a cluster has an answer that lasts.
async fn lasting<T, F>(ask: impl Fn() -> F) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    loop {
        match ask().await {
            Err(error) if error.is_temporary() => sleep(RETRY_PAUSE).await,
            answer => return answer,
        }
    }
}
