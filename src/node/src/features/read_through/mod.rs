//! Read-through caching: fetches missing keys from the *origin*, the HTTP service that is configured for
//! their namespace ([`LoaderSettings`]).
//!
//! One reader in the cluster fetches a key under a *fill lease*, a lock that any write to the key revokes,
//! and the others wait. A value close to expiry is refreshed in the background; if that fails, it is served
//! until it expires. A circuit breaker ([`Breaker`]) protects a failing origin. Limits are per namespace,
//! so a slow origin does not affect the others.
//!
//! If the cache is full, each reader fetches the key within the same limits, and stores nothing. With
//! [`LoaderSettings::fail_open`], a reader bypasses an unavailable cache in the same way.

mod circuit_breaker;
mod origin;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;

use bytes::Bytes;
use circuit_breaker::Breaker;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use origin::{Fetcher, OriginError, OriginResponse};
use parking_lot::Mutex;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_config::namespace::{LoaderSettings, NamespaceSettings};
use quorate_config::read_consistency::Consistency;
use quorate_primitives::key::{Key, NamespaceId};
use quorate_primitives::time::GroupTime;
use quorate_state::command::{Condition, Content, Expiry, Reply, Set, Tags};
use quorate_state::map::{Entry, Position, ValuePart};
use quorate_telemetry::metrics::Scrape;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use crate::features::fill_leases::is_full;
use crate::limits::{
    CONCURRENT_LOADS_MAX, FAIL_OPEN_AFTER, LOAD_WRITE_WITHIN, LOADED_TTL_MS, READ_BATCH_BYTES_MAX,
};
use crate::metadata::ClusterMetadata;
use crate::{FillLease, FillOptions, FillToken, Node, Read, ReadOk, RequestContext, WriteOk};

/// The result of loading one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LoadedKey {
    /// Nothing was written: the key is cached, or absent at the origin.
    Unchanged,
    /// The origin's response was cached just now.
    Stored,
    /// The origin forbids caching this value, or the cache is full, so only this request gets it.
    Uncached(Bytes, Content),
    /// The cache is unavailable, so this is the origin's response. The key must not be read from the cache.
    Bypassed(Option<(Bytes, Content)>),
}

impl LoadedKey {
    /// If the origin's value was not cached and the read has missed, puts that value into the read's result.
    pub fn complete(&self, found: &mut ReadOk) {
        if found.entry.is_none() {
            found.entry = self.uncached_entry(found.time_ms);
        }
    }

    /// Returns the origin's value if it was not cached. The entry has version 0 and no time left at `now_ms`,
    /// so clients do not cache it either.
    pub fn uncached_entry(&self, now_ms: GroupTime) -> Option<Entry> {
        let (Self::Uncached(value, content) | Self::Bypassed(Some((value, content)))) = self else {
            return None;
        };
        Some(Entry {
            value: value.clone(),
            len: value.len() as u64,
            content: content.clone(),
            version: 0,
            expiry_time: Some(now_ms),
            created_ms: now_ms,
            modified_ms: now_ms,
        })
    }

    /// Returns the result that replaces the read of the key, if the cache was bypassed.
    pub fn bypassed(&self) -> Option<ReadOk> {
        let Self::Bypassed(_) = self else { return None };

        // No group has been read, so the group and the time are placeholders.
        let mut found = ReadOk::of_txn(0, None, GroupTime::ZERO, Consistency::Linearizable);
        self.complete(&mut found);
        Some(found)
    }

    fn uncached(value: Option<(Bytes, Content)>) -> Self {
        value.map_or(Self::Unchanged, |(value, content)| Self::Uncached(value, content))
    }
}

/// A node's read-through loaders, one per namespace.
#[derive(Debug, Default)]
pub(crate) struct Loaders {
    /// Whether any namespace has read-through enabled, so that other reads pay only for this check.
    is_enabled: AtomicBool,
    fetcher: Fetcher,
    all: Mutex<BTreeMap<NamespaceId, Arc<Loader>>>,
    /// The number of origin fetches by result: found, absent and failed.
    fetch_counts: [AtomicU64; 3],
}

/// This node's loader for one namespace.
#[derive(Debug)]
struct Loader {
    settings: LoaderSettings,
    breaker: Mutex<Breaker>,
    /// Limits the number of concurrent fetches.
    permits: Semaphore,
}

impl Loader {
    fn check_breaker(&self, key: &Key) -> Result<()> {
        let breaker = self.breaker.lock();
        let now = Instant::now();
        let (wait, why) = match (breaker.open_for(now), breaker.key_backoff(Position::of(key), now)) {
            (None, None) => return Ok(()),
            (Some(wait), _) => (wait, "the origin failed repeatedly and its circuit breaker is open"),
            (None, Some(wait)) => (wait, "the origin failed repeatedly for this key, which is backing off"),
        };
        Err(failed(why).retry_after_ms(wait.as_millis() as u64 + 1))
    }

    /// Returns whether a reader that got this error from the cache is served by the origin instead.
    fn bypasses(&self, error: &Error) -> bool {
        use ErrorKind::{Moving, NoLeader, NotReady, QueueFull, Timeout};
        self.settings.fail_open && matches!(error.kind, NoLeader | NotReady | Moving | Timeout | QueueFull)
    }
}

impl Loaders {
    /// Returns a namespace's loader. If its settings have changed, it is replaced, with a new breaker.
    fn with(&self, namespace: NamespaceId, settings: LoaderSettings) -> Arc<Loader> {
        let mut all = self.all.lock();
        match all.get(&namespace) {
            Some(loader) if loader.settings == settings => loader.clone(),
            _ => {
                let breaker = Mutex::default();
                let permits = Semaphore::new(CONCURRENT_LOADS_MAX);
                let loader = Arc::new(Loader { settings, breaker, permits });
                all.insert(namespace, loader.clone());
                loader
            }
        }
    }

    pub(crate) fn metrics(&self, scrape: &mut Scrape) {
        let counts = ["found", "absent", "failed"]
            .into_iter()
            .zip(self.fetch_counts.iter().map(|count| count.load(Relaxed)));
        let help = "Fetches of missing keys from their origins.";
        scrape.counter("quorate_loader_fetches_total", help).by("result", counts);
        let now = Instant::now();
        let all = self.all.lock();
        let open = all.iter().map(|(id, loader)| (*id, loader.breaker.lock().open_for(now).is_some()));
        let help = "1 while the circuit breaker for a namespace's origin is open.";
        scrape.gauge("quorate_loader_circuit_open", help).by("namespace", open);
    }
}

/// Fetches missing keys from their origins.
#[derive(Clone, Copy)]
pub struct ReadThrough<'a> {
    pub(crate) node: &'a Node,
    pub(crate) loaders: &'a Loaders,
}

impl ReadThrough<'_> {
    /// Returns whether a namespace has read-through enabled.
    pub fn has_loader(&self, namespace: NamespaceId) -> bool {
        self.loaders.is_enabled.load(Relaxed) && self.loader_of(namespace).is_some()
    }

    /// Returns whether a `GET` with this result would start a fetch, after a miss or for a refresh.
    pub fn would_load(&self, namespace: NamespaceId, found: &ReadOk) -> bool {
        self.loaders.is_enabled.load(Relaxed)
            && self.loader_of(namespace).is_some_and(|loader| !found.is_fresh(refresh_window(&loader, found)))
    }

    /// Enables or disables read-through, after the cluster metadata has changed.
    pub fn configure(&self, metadata: &ClusterMetadata) {
        let is_enabled = metadata.settings.values().any(|settings| settings.loader.is_some());
        self.loaders.is_enabled.store(is_enabled, Relaxed);
    }

    fn loader_of(&self, namespace: NamespaceId) -> Option<LoaderSettings> {
        let metadata = self.node.inner.requests.router.metadata()?;
        metadata.settings.get(&namespace)?.loader.clone()
    }

    /// Fetches the missing keys among `keys` from their origins.
    ///
    /// # Errors
    /// `origin-failed` if the origin did not establish whether the key exists.
    pub fn load<'a>(
        &'a self,
        keys: &'a [Key],
        context: RequestContext<'a>,
    ) -> BoxFuture<'a, Vec<Result<LoadedKey>>> {
        Box::pin(async move {
            // Uncached values stay in memory until the reply is sent.
            let uncached_bytes = AtomicUsize::new(0);

            // The lease and the timeout of a key begin only when its turn comes.
            let loads: Vec<_> =
                keys.iter().map(|key| self.load_within(key, &uncached_bytes, context)).collect();
            stream::iter(loads).buffered(CONCURRENT_LOADS_MAX).collect().await
        })
    }

    /// Loads a key, unless the request's uncached values, whose sizes are summed in `uncached_bytes`, have
    /// become too large.
    async fn load_within(
        &self,
        key: &Key,
        uncached_bytes: &AtomicUsize,
        context: RequestContext<'_>,
    ) -> Result<LoadedKey> {
        let loaded = self.load_one(key, context).await?;
        if let LoadedKey::Uncached(value, _) | LoadedKey::Bypassed(Some((value, _))) = &loaded
            && uncached_bytes.fetch_add(value.len(), Relaxed) >= READ_BATCH_BYTES_MAX
        {
            let detail = format!(
                "the uncacheable values exceed {READ_BATCH_BYTES_MAX} bytes; read fewer keys at once"
            );
            return Err(Error::of_read(ErrorKind::TooLarge, detail));
        }
        Ok(loaded)
    }

    async fn load_one(&self, key: &Key, context: RequestContext<'_>) -> Result<LoadedKey> {
        let Some(settings) = self.loader_of(key.namespace()) else { return Ok(LoadedKey::Unchanged) };
        let loader = self.loaders.with(key.namespace(), settings);
        match self.load_into_cache(loader.clone(), key, context).await {
            Err(error) if is_full(&error) => self.fetch_uncached(&loader, key, context.deadline).await,
            Err(error) if loader.bypasses(&error) => {
                loader.check_breaker(key)?;
                Ok(LoadedKey::Bypassed(self.fetch(&loader, key).await?.value))
            }
            loaded => loaded,
        }
    }

    async fn load_into_cache(
        &self,
        loader: Arc<Loader>,
        key: &Key,
        context: RequestContext<'_>,
    ) -> Result<LoadedKey> {
        let read = Read::new(key.clone(), Consistency::Linearizable, ValuePart::Metadata);
        let read_by = if loader.settings.fail_open {
            context.deadline.min(Instant::now() + FAIL_OPEN_AFTER)
        } else {
            context.deadline
        };
        let found = self.node.read(read, context.until(read_by)).await?;

        if let Err(refused) = loader.check_breaker(key) {
            return if found.entry.is_some() { Ok(LoadedKey::Unchanged) } else { Err(refused) };
        }

        let lease_ttl = loader.settings.timeout() + LOAD_WRITE_WITHIN;
        let refresh = refresh_window(&loader.settings, &found);
        let options = FillOptions { lease_ttl, wait_until: context.deadline, refresh };
        let mut first_read = Some(found);

        // With this node's id as the owner, waiting readers can revoke the lease if this node fails.
        let owner = self.node.id().to_string();

        loop {
            let (found, lease) = self
                .node
                .fill_leases()
                .fill_unless_fresh(&owner, key, first_read.take(), options, context)
                .await?;
            match lease {
                FillLease::Granted(token) => {
                    // Acquiring the lease was a write, which a group accepts only with its current
                    // namespace settings. This node's settings are therefore current now, and may name
                    // another origin than before, or none.
                    let Some(settings) = self.loader_of(key.namespace()) else {
                        let _ = self.node.fill_leases().renew(key, token, Duration::ZERO, context).await;
                        return Ok(LoadedKey::Unchanged);
                    };
                    let loader = self.loaders.with(key.namespace(), settings);

                    let node = self.node.clone();
                    let key = key.clone();
                    // The fetch continues if its reader disconnects, because other readers wait for it.
                    let fetched =
                        tokio::spawn(async move { node.read_through().fill(&loader, &key, token).await });
                    if found.entry.is_some() {
                        // A refresh runs in the background. If it fails, the cached value stays.
                        return Ok(LoadedKey::Unchanged);
                    }

                    let fetched = timeout_at(context.deadline, fetched).await.ok().and_then(Result::ok);
                    return fetched.unwrap_or_else(|| Err(failed("the origin timed out")));
                }
                FillLease::Busy if found.entry.is_none() => {
                    if Instant::now() >= context.deadline {
                        return Err(failed("timed out waiting for another reader's fetch"));
                    }
                    if self.node.fill_leases().is_uncacheable(key, context).await? {
                        return self.fetch_uncached(&loader, key, context.deadline).await;
                    }
                }
                FillLease::NotNeeded | FillLease::Busy => return Ok(LoadedKey::Unchanged),
            }
        }
    }

    /// Fetches a key for one reader, without a fill lease.
    async fn fetch_uncached(&self, loader: &Loader, key: &Key, deadline: Instant) -> Result<LoadedKey> {
        let response = timeout_at(deadline, self.fetch(loader, key)).await;
        let response = response.unwrap_or_else(|_| Err(failed("the origin timed out")))?;
        Ok(LoadedKey::uncached(response.value))
    }

    async fn fetch(&self, loader: &Loader, key: &Key) -> Result<OriginResponse> {
        let Loaders { fetcher, fetch_counts: ended, .. } = self.loaders;
        let until = Instant::now() + loader.settings.timeout();
        let is_queued = loader.permits.available_permits() == 0;
        let fetched = async {
            let _permit = loader.permits.acquire().await.map_err(OriginError::invalid)?;
            fetcher.fetch(&loader.settings, key, self.node.config().value_max).await
        };
        let fetched = timeout_at(until, fetched).await.unwrap_or(Err(OriginError::TimedOut));
        let result = match &fetched {
            Ok(response) if response.value.is_some() => 0,
            Ok(_) => 1,
            Err(_) => 2,
        };
        ended[result].fetch_add(1, Relaxed);

        match &fetched {
            Ok(_) => loader.breaker.lock().record_success(Position::of(key)),
            // A fetch that has waited for its permit has not given the origin the whole timeout.
            Err(OriginError::TimedOut) if is_queued => {}
            Err(error) => {
                loader.breaker.lock().record_failure(Position::of(key), error.fault(), Instant::now())
            }
        }
        fetched.map_err(|error| failed(&error.to_string()))
    }

    /// Returns the expiry of a value whose origin states no freshness. A loaded key can always be fetched
    /// again, so it must not stay forever because the namespace's policy cannot evict it.
    fn default_expiry(&self, namespace: NamespaceId) -> Expiry {
        let needs_ttl = self.node.inner.requests.router.metadata().is_some_and(|metadata| {
            let expires =
                metadata.settings.get(&namespace).is_some_and(NamespaceSettings::expires_by_default);
            !expires && !metadata.eviction_of(namespace).can_evict(false)
        });
        if needs_ttl { Expiry::JitteredMs(LOADED_TTL_MS) } else { Expiry::Default }
    }

    /// Fetches a key under a fill lease, and caches the response if the origin allows it. Renewing the
    /// lease with a TTL of zero releases it.
    async fn fill(&self, loader: &Loader, key: &Key, token: FillToken) -> Result<LoadedKey> {
        let leases = self.node.fill_leases();
        let fetched = self.fetch(loader, key).await;
        let context = RequestContext::internal(Instant::now() + LOAD_WRITE_WITHIN);
        let OriginResponse { value, expiry } = match fetched {
            Ok(response) => response,
            Err(error) => {
                // Let the waiters proceed. If the release fails, they wait until the lease expires.
                let _ = leases.renew(key, token, Duration::ZERO, context).await;
                return Err(error);
            }
        };

        let written = match (value.clone(), expiry) {
            (_, None) => leases.write_uncacheable(key, token, context).await,
            (Some((value, content)), Some(expiry)) => {
                let expiry =
                    if expiry == Expiry::Default { self.default_expiry(key.namespace()) } else { expiry };
                let set = Set { key: key.clone(), value, content, expiry, condition: Condition::None };
                leases.write_filled(set, token, context).await
            }
            (None, Some(_)) => {
                leases
                    .write_absent(key, loader.settings.absent_ms(), Tags::default(), Some(token), context)
                    .await
            }
        };

        if !matches!(written, Ok(WriteOk { reply: Reply::Written(_), .. })) {
            // The write may have left the lease in place, for example if the value does not fit. Release it
            // in the background, so that the reader does not wait for an unavailable group again.
            let node = self.node.clone();
            let key = key.clone();
            let context = RequestContext::internal(Instant::now() + LOAD_WRITE_WITHIN);
            tokio::spawn(async move { node.fill_leases().renew(&key, token, Duration::ZERO, context).await });
        }

        match written {
            Err(error) if is_full(&error) => Ok(LoadedKey::uncached(value)),
            Err(error) if loader.bypasses(&error) => Ok(LoadedKey::Bypassed(value)),
            // After a version mismatch, the next read sees the newer state of the key.
            Err(error) if error.kind != ErrorKind::VersionMismatch => Err(error.without_outcome()),
            _ if expiry.is_none() => Ok(LoadedKey::uncached(value)),
            _ => Ok(LoadedKey::Stored),
        }
    }
}

/// Returns how long before its expiry the value that a read has found is refreshed. That is at most half of
/// its life, because every read of a short-lived value would otherwise fetch it again. After a miss the
/// result is zero, because any value that the reader finds later is new.
fn refresh_window(loader: &LoaderSettings, found: &ReadOk) -> Duration {
    let life_ms = found.entry.as_ref().and_then(|entry| Some(entry.expiry_time?.ms_since(entry.modified_ms)));
    loader.refresh().min(Duration::from_millis(life_ms.unwrap_or(0) / 2))
}

fn failed(why: &str) -> Error {
    Error::of_read(ErrorKind::OriginFailed, format!("the key could not be fetched: {why}"))
}
