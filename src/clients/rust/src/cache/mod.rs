//! Cache-aside with stampede protection: of all callers that miss a key, one loads it from the origin (the
//! application's own data source) and the others wait.
//!
//! The cluster selects that caller by granting it a *fill lease*, the exclusive right to load the key.
//! Within this process, the waiting callers share a *flight*, so that they need no requests of their own.
//! The packages for Python and Node.js follow the same steps.

mod circuit_breaker;
mod fill_lease;
mod fill_requests;
mod flights;
mod serializer;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, timeout_at};

use self::circuit_breaker::CircuitBreaker;
use self::fill_lease::{Fill, FillLease, Lookup};
use self::fill_requests::FillAction;
use self::flights::{FlightResult, Flights, Role};
pub use self::serializer::{Json, Serializer, SerializerError};
use crate::{Client, ClientError, EntryValue, NODE_WAIT_MAX, Put, after};

/// The number of requests that one batch has in flight.
const BATCH_REQUESTS_MAX: usize = 32;
/// The number of keys in one call of a loader. Acquiring more leases could take longer than they last.
const BATCH_KEYS_MAX: usize = 500;
/// How long an absence is cached if neither its TTL nor that of values is set.
const ABSENT_TTL: Duration = Duration::from_secs(60);

/// Why [`Cache::get_or_load`] failed. `E` is the loader's error.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LoadError<E> {
    /// The cache cannot serve requests at present, and [`Cache::fail_open`] is off.
    #[error("the cache is unavailable")]
    Unavailable(#[source] ClientError),
    /// The cache rejected a request, for example for lack of permission.
    #[error(transparent)]
    Client(ClientError),
    /// This caller's loader failed.
    #[error("the loader failed")]
    Load(#[source] E),
    /// This caller waited for another one in the same process, whose load failed with this message.
    #[error("the load of another caller failed: {0}")]
    SharedLoad(String),
    /// Another caller was still loading the key at the end of [`Cache::wait`].
    #[error("another caller was still loading {key:?} after {wait:?}; raise `wait` if loads take longer")]
    WaitTimeout {
        /// The key that was being loaded.
        key: String,
        /// How long this caller waited.
        wait: Duration,
    },
    /// The loader has returned a key that it was not given. This is an error because a loader that returns,
    /// say, database ids instead of cache keys would otherwise get every key cached as absent.
    #[error("the loader returned the key {0:?}, which it was not given")]
    UnrequestedKey(String),
    /// A cached value could not be deserialised, or a loaded one could not be serialised and deserialised
    /// again. The key is left unchanged.
    #[error("the serializer failed")]
    Serializer(#[source] SerializerError),
}

impl<E> LoadError<E> {
    /// Returns whether the cache cannot serve requests at present. See [`ClientError::is_unavailable`].
    pub fn is_unavailable(&self) -> bool {
        matches!(self, Self::Unavailable(_))
    }
}

/// Reads values, and loads missing ones once for all callers in the cluster.
///
/// Create one for each process and clone it, because only clones share their loads. Each option returns a
/// changed clone, so it can also be set for one call:
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
///
/// let cache = quorate_client::Cache::new(client).ttl(Duration::from_secs(600));
/// let query = async || std::io::Result::Ok(Some("Ann".to_owned()));
/// let name = cache.tags(["user:42"]).get_or_load("name:42", query).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Cache<S = Json> {
    client: Client,
    flights: Arc<Flights>,
    breaker: Arc<CircuitBreaker>,
    serializer: S,
    options: Options,
}

#[derive(Debug, Clone)]
struct Options {
    ttl: Option<Duration>,
    absent_ttl: Option<Duration>,
    tags: Option<TagsOf>,
    refresh: Duration,
    wait: Duration,
    lease: Duration,
    load_max: Duration,
    fail_open: bool,
}

#[derive(Clone)]
struct TagsOf(Arc<TagsFn>);

type TagsFn = dyn Fn(&str) -> Vec<String> + Send + Sync;

impl fmt::Debug for TagsOf {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("TagsOf")
    }
}

/// A key that this caller loads.
struct Load {
    key: String,
    /// `None` if the loaded value is not to be stored, because the cache is full or unavailable.
    lease: Option<FillLease>,
    /// The value that is being refreshed.
    cached: Option<Bytes>,
}

impl Cache {
    /// Creates a cache of JSON values in the client's namespace.
    pub fn new(client: Client) -> Self {
        let options = Options {
            ttl: None,
            absent_ttl: None,
            tags: None,
            refresh: Duration::ZERO,
            wait: Duration::from_secs(10),
            lease: Duration::from_secs(5),
            load_max: Duration::from_secs(300),
            fail_open: false,
        };
        Self { client, flights: Arc::default(), breaker: Arc::default(), serializer: Json, options }
    }
}

impl<S: Clone> Cache<S> {
    /// Sets the TTL of loaded values. By default, the namespace's TTL policy applies.
    pub fn ttl(&self, ttl: Duration) -> Self {
        self.with(|options| options.ttl = Some(ttl))
    }

    /// Sets how long it is cached that the origin has no such key. Zero disables this. The default is the TTL
    /// of values, or one minute without one.
    pub fn absent_ttl(&self, ttl: Duration) -> Self {
        self.with(|options| options.absent_ttl = Some(ttl))
    }

    /// Tags the loaded values and absences, for [`Client::invalidate_tags`].
    pub fn tags<T: Into<String>>(&self, tags: impl IntoIterator<Item = T>) -> Self {
        let tags: Vec<String> = tags.into_iter().map(Into::into).collect();
        self.tags_of(move |_| tags.clone())
    }

    /// Like [`Self::tags`], with a function from a key to its tags.
    pub fn tags_of(&self, tags: impl Fn(&str) -> Vec<String> + Send + Sync + 'static) -> Self {
        self.with(|options| options.tags = Some(TagsOf(Arc::new(tags))))
    }

    /// Enables refresh-ahead: during the last `window` of a value's TTL, one caller loads the value again,
    /// while the others get the cached value. If that load fails, its caller gets the cached value too.
    pub fn refresh(&self, window: Duration) -> Self {
        self.with(|options| options.refresh = window)
    }

    /// Sets how long a caller waits for another's load. The default is 10 s.
    pub fn wait(&self, wait: Duration) -> Self {
        self.with(|options| options.wait = wait)
    }

    /// Sets the TTL of a fill lease, at most 60 s: how long others wait for a process that crashed while
    /// loading. The default is 5 s.
    pub fn lease(&self, lease: Duration) -> Self {
        self.with(|options| options.lease = lease)
    }

    /// Sets for how long a load renews its lease, so that a hung loader does not block its key. The default
    /// is 5 minutes.
    pub fn load_max(&self, load_max: Duration) -> Self {
        self.with(|options| options.load_max = load_max)
    }

    /// Chooses whether a caller runs its loader if the cache is unavailable, without storing the result. By
    /// default, the call fails instead. With this option, after three failures in a row, callers run their
    /// loaders without waiting for the cache, until a background probe succeeds.
    pub fn fail_open(&self, fail_open: bool) -> Self {
        self.with(|options| options.fail_open = fail_open)
    }

    /// Sets the time for each call to the cluster, as [`Client::timeout`] does. It limits neither the loader
    /// nor the [wait](Self::wait) for another caller's load.
    pub fn timeout(&self, timeout: Duration) -> Self {
        Self { client: self.client.clone().timeout(timeout), ..self.clone() }
    }

    /// Replaces the format of the values.
    pub fn serializer<N>(&self, serializer: N) -> Cache<N> {
        let Self { client, flights, breaker, options, .. } = self.clone();
        Cache { client, flights, breaker, serializer, options }
    }

    fn with(&self, change: impl FnOnce(&mut Options)) -> Self {
        let mut cache = self.clone();
        change(&mut cache.options);
        cache
    }
}

impl<S> Cache<S> {
    /// Reads a key, and calls `load` if it is missing and no other caller is loading it. `None` means that
    /// the origin has no such key. A loaded value passes through the serializer, so it equals what a later
    /// hit returns. If the cache is full, each caller loads the key, and gets a value that is not stored.
    ///
    /// The result is never older than an invalidation that returned before the call.
    ///
    /// # Errors
    /// See [`LoadError`].
    pub async fn get_or_load<T, E, F>(
        &self,
        key: &str,
        load: impl FnOnce() -> F,
    ) -> Result<Option<T>, LoadError<E>>
    where
        S: Serializer<T>,
        E: fmt::Display,
        F: Future<Output = Result<Option<T>, E>>,
    {
        let mut load = Some(load);
        let load_one = |keys: Vec<String>| {
            let loading = load.take().expect("a call loads each key at most once")();
            async move { Ok(keys.into_iter().zip(loading.await?).collect()) }
        };
        Ok(self.get_or_load_many([key], load_one).await?.into_values().next())
    }

    /// Like [`Self::get_or_load`] for several keys. `load` receives the missing keys. Its result, and the
    /// result of this method, leave out the keys that the origin does not have. `load` is called once for
    /// every 500 keys, and again for keys whose load another caller has abandoned.
    ///
    /// # Errors
    /// See [`LoadError`].
    pub async fn get_or_load_many<K: Into<String>, T, E, F>(
        &self,
        keys: impl IntoIterator<Item = K>,
        mut load: impl FnMut(Vec<String>) -> F,
    ) -> Result<BTreeMap<String, T>, LoadError<E>>
    where
        S: Serializer<T>,
        E: fmt::Display,
        F: Future<Output = Result<BTreeMap<String, T>, E>>,
    {
        let mut unread: BTreeSet<String> = keys.into_iter().map(Into::into).collect();
        let mut found = BTreeMap::new();

        // The keys that other callers are loading.
        let mut busy = BTreeSet::new();

        // The key that the last iteration has waited for, with the result of that wait.
        let mut awaited = None;

        // The end of all waits. It is set when the first wait begins.
        let mut until = None;

        loop {
            // Look up the next batch of keys. The key that the last iteration waited for is part of that
            // batch.
            let read = |key: String| async move {
                let lookup = self.look_up(&key, Duration::ZERO).await;
                (key, lookup)
            };
            let keys: Vec<_> = std::iter::from_fn(|| unread.pop_first())
                .take(BATCH_KEYS_MAX - usize::from(awaited.is_some()))
                .collect();
            let (mut lookups, others) = self.look_up_in_batches(keys).await;
            let reads = stream::iter(others).map(read);
            lookups.extend(reads.buffer_unordered(BATCH_REQUESTS_MAX).collect::<Vec<_>>().await);

            // Sort the results into hits, keys that this caller must load, and keys that another caller is
            // loading.
            let mut loads = Vec::new();
            for (key, lookup) in lookups.into_iter().chain(awaited.take()) {
                match lookup {
                    Ok(Lookup::Found(None)) => {}
                    Ok(Lookup::Found(Some(value))) => {
                        let bytes = value.into_serialized(self.serializer.is_json());
                        let value = self.deserialize::<T, E>(&key, &bytes)?;
                        found.insert(key, value);
                    }
                    Ok(Lookup::Granted(lease, cached)) => {
                        // A refresh must not replace a value of another type, which may be another
                        // application's data.
                        let cached = cached.map(|value| value.into_serialized(self.serializer.is_json()));
                        if let Some(bytes) = &cached {
                            self.deserialize::<T, E>(&key, bytes)?;
                        }
                        loads.push(Load { key, lease: Some(lease), cached })
                    }
                    Ok(Lookup::Busy) => drop(busy.insert(key)),
                    Ok(Lookup::Bypassed) => loads.push(Load { key, lease: None, cached: None }),
                    Err(error) if !error.is_unavailable() => return Err(LoadError::Client(error)),
                    Err(_) if self.options.fail_open => loads.push(Load { key, lease: None, cached: None }),
                    Err(error) => return Err(LoadError::Unavailable(error)),
                }
            }

            // Finish this caller's loads before waiting for others. It then has no lease while it waits, so
            // overlapping batches cannot deadlock.
            if !loads.is_empty() {
                let loaded = load(loads.iter().map(|load| load.key.clone()).collect()).await;
                let loaded =
                    loaded.map_err(LoadError::Load).and_then(|values| self.serialize(values, &loads));
                for (key, bytes) in self.finish::<T, E>(loads, loaded).await? {
                    found.insert(key, self.serializer.deserialize(&bytes).map_err(LoadError::Serializer)?);
                }
            }

            if !unread.is_empty() {
                continue;
            }

            // Only keys that other callers are loading remain. Wait for the first, and then look up the
            // others again.
            let Some(key) = busy.pop_first() else { break };
            unread.append(&mut busy);
            let until = *until.get_or_insert_with(|| after(self.options.wait));
            let lookup = self.await_load(&key, until).await?;
            awaited = Some((key, lookup));
        }
        Ok(found)
    }

    fn deserialize<T, E>(&self, key: &str, bytes: &[u8]) -> Result<T, LoadError<E>>
    where
        S: Serializer<T>,
    {
        self.serializer.deserialize(bytes).map_err(|error| {
            LoadError::Serializer(format!("the value of {key:?} cannot be deserialized: {error}").into())
        })
    }

    fn serialize<T, E>(
        &self,
        values: BTreeMap<String, T>,
        loads: &[Load],
    ) -> Result<BTreeMap<String, Bytes>, LoadError<E>>
    where
        S: Serializer<T>,
    {
        let requested: BTreeSet<&String> = loads.iter().map(|load| &load.key).collect();
        let mut all = BTreeMap::new();
        for (key, value) in values {
            if !requested.contains(&key) {
                return Err(LoadError::UnrequestedKey(key));
            }

            // A value that cannot be deserialized again must not be stored, because every hit would fail.
            let bytes = self.serializer.serialize(&value).map_err(LoadError::Serializer)?;
            self.deserialize::<T, E>(&key, &bytes)?;
            all.insert(key, bytes.into());
        }
        Ok(all)
    }

    /// Stores the result of a load, or releases its leases if it failed. Returns the values of its keys.
    async fn finish<T, E: fmt::Display>(
        &self,
        loads: Vec<Load>,
        loaded: Result<BTreeMap<String, Bytes>, LoadError<E>>,
    ) -> Result<BTreeMap<String, Bytes>, LoadError<E>>
    where
        S: Serializer<T>,
    {
        let mut loaded = match loaded {
            Ok(loaded) => loaded,
            Err(error) => {
                // If every load was the refresh of a cached value, return those values instead of the
                // error.
                let cached: Option<_> =
                    loads.iter().map(|load| Some((load.key.clone(), load.cached.clone()?))).collect();
                let message =
                    if let LoadError::Load(cause) = &error { cause.to_string() } else { error.to_string() };
                let leases = loads.into_iter().filter_map(|load| load.lease).collect();
                fill_lease::fail_all(&self.client, leases, &message).await;
                return cached.ok_or(error);
            }
        };

        let mut values = BTreeMap::new();
        let mut fills = Vec::new();
        for Load { key, lease, .. } in loads {
            let value = loaded.remove(&key);
            if let Some(lease) = lease {
                fills.push(Fill {
                    lease,
                    action: self.fill_action::<T>(&key, value.clone()),
                    value: value.clone(),
                });
            }
            values.extend(value.map(|value| (key, value)));
        }
        fill_lease::fill_all(&self.client, fills).await.map_err(LoadError::Client)?;
        Ok(values)
    }

    fn fill_action<T>(&self, key: &str, value: Option<Bytes>) -> FillAction
    where
        S: Serializer<T>,
    {
        let Options { ttl, absent_ttl, tags, .. } = &self.options;
        let tags = tags.as_ref().map(|tags| tags.0(key)).unwrap_or_default();
        let Some(value) = value else {
            let ttl = absent_ttl.or(*ttl).unwrap_or(ABSENT_TTL);
            return if ttl.is_zero() { FillAction::Release } else { FillAction::Absent { ttl, tags } };
        };

        let put = Put::new(EntryValue::from_serialized(value, self.serializer.is_json())).tags(tags);
        FillAction::Set(Box::new(if let Some(ttl) = ttl { put.expires_in(*ttl) } else { put }))
    }

    /// Waits for another caller's load of a key. The result is never [`Lookup::Busy`]. The first caller in
    /// this process (the watcher) waits at the server, and the later ones (the joiners) wait for its
    /// flight.
    async fn await_load<E>(
        &self,
        key: &str,
        until: Instant,
    ) -> Result<Result<Lookup, ClientError>, LoadError<E>> {
        while Instant::now() < until {
            let lookup = match self.flights.join(key) {
                Role::Joiner(flight) => match timeout_at(until, flight.result()).await {
                    Ok(Some(FlightResult::Filled(value))) => Ok(Lookup::Found(value.map(EntryValue::from))),
                    Ok(Some(FlightResult::Failed(message))) => return Err(LoadError::SharedLoad(message)),
                    Ok(None) => self.look_up(key, Duration::ZERO).await,
                    Err(_) => break,
                },
                Role::Watcher(flight) => loop {
                    let left = until.saturating_duration_since(Instant::now());
                    let lookup = self.look_up(key, left.min(NODE_WAIT_MAX)).await;
                    if let Some(message) = flight.failure() {
                        return Err(LoadError::SharedLoad(message));
                    }
                    if !matches!(lookup, Ok(Lookup::Busy)) || Instant::now() >= until {
                        break lookup;
                    }
                },
            };

            if !matches!(lookup, Ok(Lookup::Busy)) {
                return Ok(lookup);
            }
        }

        Err(LoadError::WaitTimeout { key: key.to_owned(), wait: self.options.wait })
    }

    /// Reads keys in batches, and requests the leases of those that are missing or due for a refresh. Returns
    /// the results, and separately the keys that need a lookup of their own.
    async fn look_up_in_batches(
        &self,
        keys: Vec<String>,
    ) -> (Vec<(String, Result<Lookup, ClientError>)>, Vec<String>) {
        // A lookup begins with a read too, so a batch of one key would save nothing.
        if keys.len() < 2 || (self.options.fail_open && self.breaker.is_open(&self.client)) {
            return (Vec::new(), keys);
        }

        let (results, responder) = self.client.get_each(&keys).await;
        let (mut lookups, mut wanted) = (Vec::new(), Vec::new());
        for (key, result) in keys.into_iter().zip(results) {
            self.breaker.record(&result);
            match result {
                Ok(Some(entry)) if fill_lease::is_fresh(&entry, self.options.refresh) => {
                    lookups.push((key, Ok(Lookup::Found(Some(entry.value)))));
                }
                Ok(entry) => wanted.push((key, entry.map(|entry| entry.value))),
                Err(error) => lookups.push((key, Err(error))),
            }
        }

        let Some(responder) = responder.filter(|_| !wanted.is_empty()) else {
            return (lookups, wanted.into_iter().map(|(key, _)| key).collect());
        };
        let times = self.times(Duration::ZERO);
        let (acquired, others) =
            fill_lease::acquire_many(&self.client, &self.flights, responder, wanted, times).await;
        lookups.extend(acquired.into_iter().map(|(key, lookup)| (key, Ok(lookup))));
        (lookups, others)
    }

    async fn look_up(&self, key: &str, wait: Duration) -> Result<Lookup, ClientError> {
        if self.options.fail_open && self.breaker.is_open(&self.client) {
            return Ok(Lookup::Bypassed);
        }
        let lookup = fill_lease::look_up(&self.client, &self.flights, key, self.times(wait)).await;
        self.breaker.record(&lookup);
        lookup
    }

    fn times(&self, wait: Duration) -> fill_lease::Times {
        let Options { lease, load_max, refresh, .. } = self.options;
        fill_lease::Times { lease, load_max, refresh, wait }
    }
}
