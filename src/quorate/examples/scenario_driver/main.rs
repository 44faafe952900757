//! A driver that runs the Rust client in the test scenarios that the clients for all languages share.
//!
//! The test suite in `cluster-tests/python/compat/packages` starts this program, sends it one JSON request
//! per line, and reads one JSON reply for each. The suite also acts as the origin, the service from which
//! the cache loads missing values.

#![expect(clippy::print_stdout, reason = "the replies are the output of this program")]

mod kv;
mod locks;

use std::collections::BTreeMap;
use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use hyper::Method;
use parking_lot::Mutex;
use quorate_client::{
    ApiRequest, Cache, Client, ClientError, ClientOptions, LoadError, LockError, LockGuard, Outcome, Put,
    Serializer, SerializerError, Watch, tls_from_files,
};
use quorate_embed::{Builder, NodeError};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::{Notify, RwLock};

/// The timeout of a request to the origin. It is longer than any scenario blocks a load.
const ORIGIN_TIMEOUT: Duration = Duration::from_secs(120);
/// The most loads that reach the origin at once. It is more than any scenario blocks.
const ORIGIN_CONNECTIONS_MAX: usize = 256;
/// `hit_cost` rounds its number of measurements up to a multiple of this.
const HIT_COST_ROUNDS: usize = 10;
const EMBEDDED_MEMORY_BYTES: u64 = 256 << 20;

/// The program's only argument, as JSON.
#[derive(Deserialize)]
struct Config {
    endpoints: Vec<String>,
    namespace: Option<String>,
    token: Option<String>,
    ca_file: Option<PathBuf>,
    cert_file: Option<PathBuf>,
    key_file: Option<PathBuf>,
    #[serde(default)]
    discovery: bool,
    hedge_delay_ms: Option<u64>,
    max_connections: Option<usize>,
    share_reads: Option<bool>,
    /// Whether the client records its attempts, for the request `attempts`.
    #[serde(default)]
    attempt_hook: bool,
    /// The URL of the origin.
    origin: String,
    /// The duration of a fill lease, which is the exclusive right to load one missing key.
    lease_ms: Option<u64>,
    /// The time after which a load stops renewing its lease.
    load_max_ms: Option<u64>,
    timeout_ms: Option<u64>,
    /// With `reversed`, loaded values are stored in a format that is not JSON.
    serializer: Option<String>,
    /// If it is set, the client is that of a node in this process, and `endpoints` are not used.
    embedded: Option<EmbeddedNode>,
}

/// The settings of a node that joins the suite's cluster.
#[derive(Deserialize)]
struct EmbeddedNode {
    data_dir: PathBuf,
    seeds: String,
}

impl EmbeddedNode {
    /// Starts the node, and returns the client that keeps it running.
    async fn start(self) -> Result<Client, NodeError> {
        let builder = Builder::new(self.data_dir, EMBEDDED_MEMORY_BYTES).set("log-segment", "1MiB");
        let builder = builder.set("auto-id", "yes").set("peer", "127.0.0.1:0").set("seeds", self.seeds);

        let node = builder.start().await?;
        node.ready().await?;
        Ok(node.client())
    }
}

/// A request, or an operation or a comparison within one.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Request {
    /// The reply has the same id, because requests are executed concurrently.
    id: u64,
    op: String,
    key: Value,
    keys: Vec<String>,
    /// The name of a lock.
    name: String,
    label: Option<String>,
    /// The namespace of a lock, if it is not the driver's.
    namespace: Option<String>,
    /// The handle of the lock that fences a write.
    lock: Option<u64>,
    /// The id of the earlier request that has acquired the lock or opened the watch.
    handle: u64,
    value: Value,
    tags: Value,
    ttl_ms: Option<u64>,
    refresh_ms: Option<u64>,
    absent_ttl_ms: Option<u64>,
    wait_ms: Option<u64>,
    /// The timeout of this one call.
    timeout_ms: Option<u64>,
    consistency: Option<String>,
    /// Whether `cancel_lock` may cancel this read.
    cancellable: bool,
    fail_open: bool,
    /// Whether `get` returns the value as Rust prints it, so that a scenario can compare a miss with a hit
    /// without the loss of detail in a JSON reply.
    lossy: bool,
    /// The number of measurements of `hit_cost`, or of events for `watch_next`.
    count: usize,
    /// If it is not 0, the request is executed this many times concurrently, and the result is a list.
    copies: usize,
    prefix: Value,
    version: Option<Value>,
    by: Option<Value>,
    if_version: Option<Value>,
    if_absent: bool,
    if_present: bool,
    keep_ttl: bool,
    present: Option<bool>,
    operations: Vec<Request>,
    compare: Vec<Request>,
    then: Vec<Request>,
    r#else: Vec<Request>,
    page_size: Option<usize>,
    group: u32,
    node: u64,
}

/// The requests that the drivers of Redis clients execute too. Their errors have coarser names.
const SHARED_OPS: [&str; 11] = [
    "get",
    "get_many",
    "plain_get",
    "hit_cost",
    "invalidate",
    "delete",
    "lock",
    "lock_holder",
    "lock_set",
    "await_lost",
    "unlock",
];
/// The read requests and operations. Their errors have no outcome, which states whether a write may have
/// happened.
const READ_OPS: [&str; 7] = ["get", "lock_holder", "kv_get", "kv_scan", "watch", "watch_next", "voters"];

/// An error in the driver's protocol.
struct Failure {
    name: String,
    message: String,
    /// The client's error, if it is the cause.
    cause: Option<ClientError>,
}

impl Failure {
    fn new(name: &str, message: String) -> Self {
        Self { name: name.to_owned(), message, cause: None }
    }

    /// Gives an error of the client the name that the drivers of Redis clients use.
    fn coarse(self) -> Self {
        let Some(cause) = &self.cause else { return self };
        Self { name: if cause.is_unavailable() { "unavailable" } else { "other" }.to_owned(), ..self }
    }

    fn reply(&self, request: &Request) -> Value {
        let mut reply = json!({ "error": self.name, "message": self.message });
        if !READ_OPS.contains(&request.op.as_str()) {
            reply["outcome"] = json!(self.cause.as_ref().map_or(Outcome::NotApplied, ClientError::outcome));
        }
        reply
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let name = match &error {
            ClientError::Invalid(_) => "invalid".to_owned(),
            ClientError::Unreachable { .. } => "unreachable".to_owned(),
            ClientError::NoResponse { .. } => "timeout".to_owned(),
            ClientError::Rejected(problem) if problem.kind().is_empty() => format!("http-{}", problem.status),
            ClientError::Rejected(problem) => problem.kind().to_owned(),
            _ => "other".to_owned(),
        };
        Self { name, message: error.to_string(), cause: Some(error) }
    }
}

impl From<LoadError<ClientError>> for Failure {
    fn from(error: LoadError<ClientError>) -> Self {
        match error {
            LoadError::Unavailable(error) | LoadError::Client(error) => error.into(),
            LoadError::Load(_) | LoadError::SharedLoad(_) => Self::new("load", error.to_string()),
            LoadError::WaitTimeout { .. } => Self::new("wait-timeout", error.to_string()),
            _ => Self::new("other", error.to_string()),
        }
    }
}

impl From<LockError> for Failure {
    fn from(error: LockError) -> Self {
        match error {
            LockError::Client(error) => error.into(),
            LockError::Timeout { .. } => Self::new("lock-timeout", error.to_string()),
            LockError::Lost(_) => Self::new("lock-lost", error.to_string()),
            _ => Self::new("other", error.to_string()),
        }
    }
}

/// JSON, with its bytes in reverse order if `is_reversed`.
#[derive(Debug, Clone)]
struct Format {
    is_reversed: bool,
}

impl Format {
    fn order(&self, mut bytes: Vec<u8>) -> Vec<u8> {
        if self.is_reversed {
            bytes.reverse();
        }
        bytes
    }
}

impl Serializer<Value> for Format {
    fn serialize(&self, value: &Value) -> Result<Vec<u8>, SerializerError> {
        Ok(self.order(serde_json::to_vec(value)?))
    }

    fn deserialize(&self, bytes: &[u8]) -> Result<Value, SerializerError> {
        Ok(serde_json::from_slice(&self.order(bytes.to_vec()))?)
    }

    fn is_json(&self) -> bool {
        !self.is_reversed
    }
}

/// A lock that several requests use, until one of them takes it out to release it.
type SharedGuard = Arc<RwLock<Option<LockGuard>>>;

struct Driver {
    options: ClientOptions,
    client: Client,
    cache: Cache<Format>,
    origin: Client,
    locks: Mutex<BTreeMap<u64, SharedGuard>>,
    cancellations: Mutex<BTreeMap<u64, Arc<Notify>>>,
    watches: Mutex<BTreeMap<u64, Arc<tokio::sync::Mutex<Watch>>>>,
    attempts: Arc<Mutex<Vec<Value>>>,
}

impl Driver {
    async fn new(config: Config) -> Result<Self, Box<dyn Error>> {
        let mut options = ClientOptions::default();
        options.endpoints = config.endpoints;
        options.token = config.token;
        options.ca_file = config.ca_file;
        options.timeout = config.timeout_ms.map_or(options.timeout, Duration::from_millis);
        options.hedge_delay = config.hedge_delay_ms.map(Duration::from_millis);
        options.max_connections = config.max_connections.unwrap_or(options.max_connections);
        options.discovery = config.discovery;
        if let Some(cert_and_key) = config.cert_file.as_deref().zip(config.key_file.as_deref()) {
            options.tls = Some(tls_from_files(options.ca_file.take().as_deref(), Some(cert_and_key))?);
        }

        let client = match config.embedded {
            Some(embedded) => embedded.start().await?.timeout(options.timeout),
            None => Client::new(options.clone())?,
        };
        let client = client.namespace(config.namespace.as_deref().unwrap_or("default"));
        let mut client = config.share_reads.into_iter().fold(client, Client::share_reads);

        let attempts = Arc::new(Mutex::new(Vec::new()));
        if config.attempt_hook {
            let recorded = attempts.clone();
            client = client.on_attempt(move |report| recorded.lock().push(kv::attempt(report)));
        }

        let is_reversed = config.serializer.is_some_and(|name| name == "reversed");
        let mut cache = Cache::new(client.clone()).serializer(Format { is_reversed });
        cache = with(cache, config.lease_ms, Cache::lease);
        cache = with(cache, config.load_max_ms, Cache::load_max);

        let mut origin_options = ClientOptions::default();
        origin_options.endpoints = vec![config.origin];
        origin_options.max_connections = ORIGIN_CONNECTIONS_MAX;
        let origin = Client::new(origin_options)?.timeout(ORIGIN_TIMEOUT);
        Ok(Self {
            options,
            client,
            cache,
            origin,
            locks: Mutex::default(),
            cancellations: Mutex::default(),
            watches: Mutex::default(),
            attempts,
        })
    }

    /// Executes a request, or its copies concurrently. The first error is the result of all copies.
    async fn execute_copies(&self, request: &Request) -> Result<Value, Failure> {
        if request.copies == 0 {
            return self.execute(request).await;
        }
        let results = join_all((0..request.copies).map(|_| self.execute(request))).await;
        results.into_iter().collect()
    }

    async fn execute(&self, request: &Request) -> Result<Value, Failure> {
        if SHARED_OPS.contains(&request.op.as_str()) {
            self.execute_shared(request).await.map_err(Failure::coarse)
        } else {
            self.execute_http(request).await
        }
    }

    async fn execute_shared(&self, request: &Request) -> Result<Value, Failure> {
        let client = self.client_for(request);
        let key = request.key.as_str().unwrap_or_default();
        let ttl = request.ttl();
        let put = |value: String| ttl.into_iter().fold(Put::new(value.into_bytes()), Put::expires_in);
        let load_one =
            async || Ok::<_, ClientError>(self.load(request.id, vec![key.to_owned()]).await?.remove(key));
        let guard = self.locks.lock().get(&request.handle).cloned().unwrap_or_default();
        let no_lock = || Failure::new("other", format!("no lock has the handle {}", request.handle));

        match request.op.as_str() {
            "get" => {
                let value = self.cache_for(request).get_or_load(key, load_one).await?;
                return Ok(if request.lossy { json!(format!("{value:?}")) } else { json!(value) });
            }
            "get_many" => {
                let cache = self.cache_for(request);
                let load = |keys| self.load(request.id, keys);
                return Ok(json!(cache.get_or_load_many(request.keys.clone(), load).await?));
            }
            "plain_get" => {
                if let Some(entry) = client.get(key).await? {
                    return Ok(entry.value.json().unwrap_or_default());
                }
                let value = json!(load_one().await?);
                client.put(key, put(value.to_string())).await?;
                return Ok(value);
            }
            "hit_cost" => return self.hit_cost(key, request.count).await,
            "invalidate" => client.invalidate_tags(tags(request)).await?,
            "delete" => {
                for key in &request.keys {
                    client.delete(key).await?;
                }
            }

            "lock" => return self.lock(request).await,
            "lock_holder" => return self.lock_holder(request).await,
            "lock_set" => {
                let guard = guard.read().await;
                guard.as_ref().ok_or_else(no_lock)?.put(key, put(request.value.to_string())).await?;
            }
            "await_lost" => guard.read().await.as_ref().ok_or_else(no_lock)?.lost().await,
            "unlock" => guard.write().await.take().ok_or_else(no_lock)?.release().await?,
            other => return Err(Failure::new("other", format!("unknown op {other:?}"))),
        }

        Ok(json!(true))
    }

    fn client_for(&self, request: &Request) -> Client {
        self.client.clone().timeout(request.timeout_ms.map_or(self.options.timeout, Duration::from_millis))
    }

    fn cache_for(&self, request: &Request) -> Cache<Format> {
        let mut cache = self.cache.tags(tags(request)).fail_open(request.fail_open);
        cache = with(cache, request.timeout_ms, Cache::timeout);
        cache = with(cache, request.ttl_ms, Cache::ttl);
        cache = with(cache, request.refresh_ms, Cache::refresh);
        cache = with(cache, request.absent_ttl_ms, Cache::absent_ttl);
        with(cache, request.wait_ms, Cache::wait)
    }

    /// Fetches keys from the origin, and leaves out the absent ones. `id` identifies the request that is
    /// loading.
    async fn load(&self, id: u64, keys: Vec<String>) -> Result<BTreeMap<String, Value>, ClientError> {
        let request = ApiRequest::new(Method::POST, "/load").json(&json!({ "id": id, "keys": keys }));
        let mut values: BTreeMap<String, Value> = self.origin.call(&request).await?.parse()?;
        values.retain(|_, value| !value.is_null());
        Ok(values)
    }

    /// Returns the median microseconds of a plain read and of a hit of `get_or_load`, for a key that is
    /// cached.
    async fn hit_cost(&self, key: &str, count: usize) -> Result<Value, Failure> {
        let mut gets = Vec::new();
        let mut hits = Vec::new();
        for _ in 0..HIT_COST_ROUNDS {
            for _ in 0..count.div_ceil(HIT_COST_ROUNDS).max(1) {
                let started = Instant::now();
                let _ = self.client.get(key).await?.map(|entry| entry.value.json::<Value>());
                gets.push(started.elapsed());
                let started = Instant::now();
                self.cache.get_or_load(key, async || Ok::<_, ClientError>(None::<Value>)).await?;
                hits.push(started.elapsed());
            }
        }
        let [get_us, hit_us] = [gets, hits].map(|mut times| {
            times.sort();
            times[times.len() / 2].as_secs_f64() * 1e6
        });
        Ok(json!({ "get_us": get_us, "hit_us": hit_us }))
    }
}

/// Applies an option in milliseconds to the cache, if it is present.
fn with(
    cache: Cache<Format>,
    ms: Option<u64>,
    option: fn(&Cache<Format>, Duration) -> Cache<Format>,
) -> Cache<Format> {
    match ms {
        Some(ms) => option(&cache, Duration::from_millis(ms)),
        None => cache,
    }
}

/// Returns the tags of a request. In Rust, the types already rule out that a string is taken for a list.
fn tags(request: &Request) -> Vec<String> {
    match &request.tags {
        Value::String(tag) => vec![tag.clone()],
        list => serde_json::from_value(list.clone()).unwrap_or_default(),
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let config = std::env::args().nth(1).ok_or("usage: scenario_driver JSON")?;
    let runtime = tokio::runtime::Runtime::new()?;
    let _entered = runtime.enter();
    let driver = Arc::new(runtime.block_on(Driver::new(serde_json::from_str(&config)?))?);
    println!("{}", json!({ "ready": true }));
    for line in std::io::stdin().lines() {
        let driver = driver.clone();
        let request = serde_json::from_str::<Request>(&line?)?;
        runtime.spawn(async move {
            let mut reply = match driver.execute_copies(&request).await {
                Ok(result) => json!({ "ok": result }),
                Err(failure) => failure.reply(&request),
            };
            reply["id"] = json!(request.id);
            println!("{reply}");
        });
    }
    Ok(())
}
