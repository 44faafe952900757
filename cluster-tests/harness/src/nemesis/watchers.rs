//! Nemesis clients that test the watch API. Each follows the changes to all keys, through varying nodes,
//! and maintains its own copy of the keys' versions. At the end, every copy must match the store.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use hyper::Method;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::http::{HttpClient, request};
use crate::wait;

/// Watchers of a round.
const WATCHERS: u64 = 3;
/// How long to wait for a response. Each covers at most one second of changes.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);
/// The pause after a failed request.
const PAUSE: Duration = Duration::from_millis(50);
/// How long a watcher may take to catch up at the end.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// Running watchers. They stop on request or when dropped.
#[derive(Debug)]
pub(super) struct Watchers {
    stop: tokio::sync::watch::Sender<bool>,
    tasks: JoinSet<anyhow::Result<Watcher>>,
}

impl Watchers {
    /// Starts watchers that pick among these nodes at random.
    pub(super) fn start(nodes: &[(u64, SocketAddr)], seed: u64) -> Self {
        let (stop, stopped) = tokio::sync::watch::channel(false);
        let mut tasks = JoinSet::new();
        for number in 0..WATCHERS {
            let random = StdRng::seed_from_u64(seed ^ number);
            let watcher = Watcher { random, ..Watcher::new(nodes) };
            tasks.spawn(watcher.run(stopped.clone()));
        }
        Self { stop, tasks }
    }

    /// Stops the watchers and waits until their copies match the store on these nodes. All writes must have
    /// stopped.
    ///
    /// # Errors
    /// If a watcher received a change twice, out of order or never.
    pub(super) async fn stop_and_check(mut self, nodes: &[(u64, SocketAddr)]) -> anyhow::Result<()> {
        self.stop.send_replace(true);
        while let Some(watcher) = self.tasks.join_next().await {
            let mut watcher = Watcher { nodes: addresses(nodes), ..watcher?? };
            let mut differs = String::new();
            let caught_up = wait::until("a watcher has caught up", CATCH_UP_TIMEOUT, async || {
                if let Err(error) = watcher.listen().await {
                    return Some(Err(error));
                }
                let stored = watcher.stored().await?;
                differs = watcher.differs_from(&stored);
                differs.is_empty().then_some(Ok(()))
            });
            caught_up.await.with_context(|| differs.clone())??;
        }
        Ok(())
    }
}

fn addresses(nodes: &[(u64, SocketAddr)]) -> Vec<SocketAddr> {
    nodes.iter().map(|(_, address)| *address).collect()
}

/// An existing key, as a watcher knows it.
#[derive(Debug, Clone, Copy)]
struct KnownKey {
    version: u64,
    /// When the key expires. A key that expires while its slot is migrating may disappear without an event.
    expiry_time: Option<Instant>,
}

impl KnownKey {
    fn of(entry: &Value) -> Option<Self> {
        let left = entry["expires_in_ms"].as_u64().map(Duration::from_millis);
        Some(Self {
            version: entry["version"].as_u64()?,
            expiry_time: left.map(|left| Instant::now() + left),
        })
    }
}

struct Watcher {
    nodes: Vec<SocketAddr>,
    random: StdRng,
    http: HttpClient,
    /// The id of the last event.
    last: String,
    /// Whether all keys have to be read, because changes were missed.
    reads_all: bool,
    copy: BTreeMap<String, KnownKey>,
    /// The last version received for each key.
    received: BTreeMap<String, u64>,
}

impl Watcher {
    fn new(nodes: &[(u64, SocketAddr)]) -> Self {
        let (http, last, copy, received) = Default::default();
        Self {
            nodes: addresses(nodes),
            random: StdRng::seed_from_u64(0),
            http,
            last,
            reads_all: true,
            copy,
            received,
        }
    }

    async fn run(mut self, stopped: tokio::sync::watch::Receiver<bool>) -> anyhow::Result<Self> {
        while !*stopped.borrow() {
            self.listen().await?;
        }
        Ok(self)
    }

    /// Receives the changes since the last event from a random node.
    async fn listen(&mut self) -> anyhow::Result<()> {
        let path = format!("/v1/watch/default?for=1s&progress=200ms&after={}", self.last);
        let Some(text) = self.get(&path).await else {
            sleep(PAUSE).await;
            return Ok(());
        };
        for event in text.split_terminator("\n\n") {
            self.apply_event(event)?;
        }
        if self.reads_all
            && let Some(stored) = self.stored().await
        {
            (self.copy, self.reads_all) = (stored, false);
        }
        Ok(())
    }

    fn apply_event(&mut self, event: &str) -> anyhow::Result<()> {
        let field = |name| event.lines().find_map(|line| line.strip_prefix(name)).context("incomplete event");
        let name = field("event: ")?;
        if name == "end" {
            return Ok(());
        }

        let id = field("id: ")?;
        let data = field("data: ")?;
        let data: Value = serde_json::from_str(data)?;
        self.last = id.to_owned();
        if matches!(name, "reset" | "invalidate") {
            self.reads_all = true;
        }

        let Some(key) = data["key"].as_str().map(str::to_owned) else { return Ok(()) };
        let now = KnownKey::of(&data).context("no version")?;
        let version = now.version;
        let known = self.copy.get(&key).map(|known| known.version);

        // A read of all keys may have put a newer version into the copy, which an older event must not
        // undo.
        if name == "put" {
            let before = self.received.insert(key.clone(), version);
            ensure!(before < Some(version), "received {key} at version {version} after {before:?}");
            if known < Some(version) {
                self.copy.insert(key, now);
            }
        } else if known <= Some(version) {
            self.copy.remove(&key);
        }
        Ok(())
    }

    /// Describes how the copy differs from the store. Empty if they match.
    fn differs_from(&self, stored: &BTreeMap<String, KnownKey>) -> String {
        let now = Instant::now();
        let version = |known: Option<&KnownKey>| known.map(|known| known.version);
        let is_expired = |known: &KnownKey| known.expiry_time.is_some_and(|ends| ends <= now);
        let keys = self.copy.iter().chain(stored).filter(|(_, known)| !is_expired(known)).map(|(key, _)| key);
        let differing = keys.filter(|key| version(self.copy.get(*key)) != version(stored.get(*key)));
        let lines = differing.take(5).map(|key| {
            format!(
                "{key}: known {:?}, stored {:?}, received {:?}",
                self.copy.get(key),
                stored.get(key),
                self.received.get(key)
            )
        });
        lines.collect::<Vec<_>>().join("; ")
    }

    /// Returns the keys in the store.
    async fn stored(&mut self) -> Option<BTreeMap<String, KnownKey>> {
        let mut all = BTreeMap::new();
        let mut cursor = String::new();
        loop {
            let text = self.get(&format!("/v1/kv/default?limit=1000{cursor}")).await?;
            let page: Value = serde_json::from_str(&text).ok()?;
            for entry in page["entries"].as_array()? {
                all.insert(entry["key"].as_str()?.to_owned(), KnownKey::of(entry)?);
            }
            match page["cursor"].as_str() {
                Some(next) => cursor = format!("&cursor={next}"),
                None => return Some(all),
            }
        }
    }

    /// Sends a GET request to a random node. Returns `None` without a complete, successful response.
    async fn get(&mut self, path: &str) -> Option<String> {
        let node = self.nodes[self.random.random_range(0..self.nodes.len())];
        let response =
            self.http.send(node, request(Method::GET, path, &Value::Null), RESPONSE_TIMEOUT).await.ok()?;
        response.status.is_success().then(|| String::from_utf8_lossy(&response.body).into_owned())
    }
}
