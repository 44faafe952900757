//! Clients that watch all keys, at one node after the other: in the end they must know what the store has.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use hyper::Method;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::http::{Http, request};
use crate::wait;

/// Watchers of a round.
const WATCHERS: u64 = 3;
/// How long an answer is waited for; each has the changes of a second at most.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);
/// Between a question without an answer and the next one.
const PAUSE: Duration = Duration::from_millis(50);
/// How long a watcher may need in the end to know everything.
const KNOWS_WITHIN: Duration = Duration::from_secs(60);

/// Watchers at work until told to stop, or dropped.
#[derive(Debug)]
pub(super) struct Watchers {
    stop: tokio::sync::watch::Sender<bool>,
    tasks: JoinSet<anyhow::Result<Watcher>>,
}

impl Watchers {
    /// Starts watchers that go around among these nodes.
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

    /// Stops them once they know what these nodes have. Nobody may write any more.
    ///
    /// # Errors
    /// If a watcher was told of a change twice, too late or never.
    pub(super) async fn judge(mut self, nodes: &[(u64, SocketAddr)]) -> anyhow::Result<()> {
        self.stop.send_replace(true);
        while let Some(watcher) = self.tasks.join_next().await {
            let mut watcher = Watcher { nodes: addresses(nodes), ..watcher?? };
            let mut differs = String::new();
            let knows = wait::until("a watcher knows everything", KNOWS_WITHIN, async || {
                if let Err(wrong) = watcher.listen().await {
                    return Some(Err(wrong));
                }
                let stored = watcher.stored().await?;
                differs = watcher.differs_from(&stored);
                differs.is_empty().then_some(Ok(()))
            });
            knows.await.with_context(|| differs.clone())??;
        }
        Ok(())
    }
}

fn addresses(nodes: &[(u64, SocketAddr)]) -> Vec<SocketAddr> {
    nodes.iter().map(|(_, address)| *address).collect()
}

/// A key that is there.
#[derive(Debug, Clone, Copy)]
struct KnownKey {
    version: u64,
    /// When its time is over. A key that goes just then while its slot changes hands may go without an event.
    ends: Option<Instant>,
}

impl KnownKey {
    fn of(entry: &Value) -> Option<Self> {
        let left = entry["expires_in_ms"].as_u64().map(Duration::from_millis);
        Some(Self { version: entry["version"].as_u64()?, ends: left.map(|left| Instant::now() + left) })
    }
}

struct Watcher {
    nodes: Vec<SocketAddr>,
    random: StdRng,
    http: Http,
    /// The id of the last event.
    last: String,
    /// Whether all keys have to be read, because changes were missed.
    reads_all: bool,
    copy: BTreeMap<String, KnownKey>,
    /// The version of which the watcher was told last, of each key.
    told: BTreeMap<String, u64>,
}

impl Watcher {
    fn new(nodes: &[(u64, SocketAddr)]) -> Self {
        let (http, last, copy, told) = Default::default();
        Self {
            nodes: addresses(nodes),
            random: StdRng::seed_from_u64(0),
            http,
            last,
            reads_all: true,
            copy,
            told,
        }
    }

    async fn run(mut self, stopped: tokio::sync::watch::Receiver<bool>) -> anyhow::Result<Self> {
        while !*stopped.borrow() {
            self.listen().await?;
        }
        Ok(self)
    }

    /// Hears what has changed since the last event, at any node.
    async fn listen(&mut self) -> anyhow::Result<()> {
        let path = format!("/v1/watch/default?for=1s&progress=200ms&after={}", self.last);
        let Some(text) = self.ask(&path).await else {
            sleep(PAUSE).await;
            return Ok(());
        };
        for event in text.split_terminator("\n\n") {
            self.hear(event)?;
        }
        if self.reads_all
            && let Some(stored) = self.stored().await
        {
            (self.copy, self.reads_all) = (stored, false);
        }
        Ok(())
    }

    fn hear(&mut self, event: &str) -> anyhow::Result<()> {
        let field = |name| event.lines().find_map(|line| line.strip_prefix(name)).context("half an event");
        let (name, id, data) = (field("event: ")?, field("id: ")?, field("data: ")?);
        let data: Value = serde_json::from_str(data)?;
        self.last = id.to_owned();
        if matches!(name, "reset" | "invalidate") {
            self.reads_all = true;
        }
        let Some(key) = data["key"].as_str().map(str::to_owned) else { return Ok(()) };
        let now = KnownKey::of(&data).context("no version")?;
        let (version, known) = (now.version, self.copy.get(&key).map(|known| known.version));
        if name == "put" {
            let before = self.told.insert(key.clone(), version);
            ensure!(before < Some(version), "{key} was told at version {version} after {before:?}");
            if known < Some(version) {
                self.copy.insert(key, now);
            }
        } else if known <= Some(version) {
            self.copy.remove(&key);
        }
        Ok(())
    }

    /// Returns how the copy differs from what is stored, or an empty text.
    fn differs_from(&self, stored: &BTreeMap<String, KnownKey>) -> String {
        let (now, version) = (Instant::now(), |known: Option<&KnownKey>| known.map(|known| known.version));
        let is_over = |known: &KnownKey| known.ends.is_some_and(|ends| ends <= now);
        let keys = self.copy.iter().chain(stored).filter(|(_, known)| !is_over(known)).map(|(key, _)| key);
        let differing = keys.filter(|key| version(self.copy.get(*key)) != version(stored.get(*key)));
        let told = differing.take(5).map(|key| {
            format!(
                "{key}: known {:?}, stored {:?}, told {:?}",
                self.copy.get(key),
                stored.get(key),
                self.told.get(key)
            )
        });
        told.collect::<Vec<_>>().join("; ")
    }

    /// Returns the keys in the store.
    async fn stored(&mut self) -> Option<BTreeMap<String, KnownKey>> {
        let (mut all, mut cursor) = (BTreeMap::new(), String::new());
        loop {
            let text = self.ask(&format!("/v1/kv/default?limit=1000{cursor}")).await?;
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

    /// Asks a node. Returns `None` without a whole answer.
    async fn ask(&mut self, path: &str) -> Option<String> {
        let node = self.nodes[self.random.random_range(0..self.nodes.len())];
        let answer =
            self.http.send(node, request(Method::GET, path, &Value::Null), ANSWER_TIMEOUT).await.ok()?;
        answer.status.is_success().then(|| String::from_utf8_lossy(&answer.body).into_owned())
    }
}
