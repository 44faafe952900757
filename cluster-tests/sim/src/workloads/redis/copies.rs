//! Simulated applications that keep copies of keys, each as the documentation describes: with
//! `CLIENT TRACKING`, in a near cache, and from the change feed. Once writes stop, every copy must equal
//! the store. Each application returns when its connection ends, and is then started again at any node.
//!
//! A *round* is a test round of the Redis workload: a few pipelines on keys that no other round uses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::{ChangeEvent, FetchedEntry, NearCache, NearCacheOptions, WatchOptions};
use quorate_test_resp::Value;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::time::{sleep, timeout};

use super::Shared;
use super::command::{Command, KEYS, KeyId, STRINGS, key_name};
use super::connection::{Connection, encode};
use super::model::{bulk, elements};
use crate::cluster::redis_server::Server;

/// How often an application uses its cache.
const READ_INTERVAL: Duration = Duration::from_millis(5);
/// The prefix of the keys that are copied over HTTP.
const PREFIX: &str = "string:";

/// How a copy is kept up to date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// By the invalidation messages of `CLIENT TRACKING` for the keys that it has read.
    Tracking,
    /// By those of `CLIENT TRACKING` with `BCAST`, for all keys.
    Broadcast,
    /// By the Rust client's near cache, a cache in the application's process that follows the change feed.
    NearCache,
    /// By applying the change feed, a resumable HTTP stream of the changes to keys.
    ChangeFeed,
}

#[derive(Debug, Default)]
struct Contents {
    values: BTreeMap<String, Value>,
    /// The version of each key, in a copy of the change feed.
    versions: BTreeMap<String, u64>,
    /// The position at which a copy of the change feed resumes.
    cursor: Option<String>,
}

impl Contents {
    /// Applies a state of a key, unless its version is lower than the one that the copy has.
    fn update(&mut self, name: &[u8], version: u64, entry: Option<&FetchedEntry>) {
        let name = String::from_utf8_lossy(name).into_owned();
        let known = self.versions.entry(name.clone()).or_default();
        if version >= *known {
            *known = version;
            self.values.insert(name, value_of(entry));
        }
    }
}

/// An application's copy of keys.
#[derive(Debug, Clone)]
pub(super) struct LocalCopy {
    kind: Kind,
    contents: Arc<Mutex<Contents>>,
}

impl LocalCopy {
    pub(super) fn new(kind: Kind) -> Self {
        Self { kind, contents: Arc::default() }
    }

    /// Describes how the copy differs from the `stored` values of a test round. A cache must have loaded
    /// all of them, whereas a key that the change feed has never mentioned counts as absent. The copies
    /// over HTTP have only the strings.
    pub(super) fn difference(&self, round: usize, stored: &[Value]) -> Option<String> {
        let contents = self.contents.lock();
        let keys = if matches!(self.kind, Kind::Tracking | Kind::Broadcast) { 0..KEYS } else { STRINGS };
        for key in keys {
            let name = key_name(round, key);
            let own = contents.values.get(&name).or((self.kind == Kind::ChangeFeed).then_some(&Value::Null));
            if own != Some(&stored[key]) {
                let own = own.map_or("not loaded".to_owned(), Value::to_string);
                return Some(format!(
                    "{name} is {} in the store, but {own} in the {:?} copy",
                    stored[key], self.kind
                ));
            }
        }
        None
    }

    /// Keeps the copy up to date until its connection ends. A cache starts empty, because it may have
    /// missed invalidations, whereas the change feed resumes at its cursor.
    pub(super) async fn maintain(self, server: Server, shared: Shared, random: StdRng) -> Option<()> {
        if self.kind != Kind::ChangeFeed {
            self.contents.lock().values.clear();
        }
        match self.kind {
            Kind::Tracking => self.track(&server, &shared, "CLIENT TRACKING ON", random).await,
            Kind::Broadcast => self.track(&server, &shared, "CLIENT TRACKING ON BCAST", random).await,
            Kind::NearCache => self.read_near_cache(&server, &shared).await,
            Kind::ChangeFeed => self.follow_feed(&server, &shared).await,
        }
    }

    async fn track(&self, server: &Server, shared: &Shared, enable: &str, mut random: StdRng) -> Option<()> {
        let mut connection = Connection::open(server).await?;
        let Value::Simple(_) = connection.request(enable).await? else { return None };

        loop {
            let Some(&(round, key)) = self.missing(shared).choose(&mut random) else {
                if let Ok(push) = timeout(READ_INTERVAL, connection.receive()).await {
                    self.invalidate(&push?);
                }
                continue;
            };

            let command = match random.random_range(0..10) {
                0 => Command::Exec(vec![Command::read(key)]),
                1 => Command::Script { calls: vec![Command::read(key)], is_read_only: true },
                _ => Command::read(key),
            };
            let requests = command.requests(round);
            connection.send(&encode(&requests)).await?;

            let mut replies = Vec::new();
            let name = key_name(round, key);
            while replies.len() < requests.len() {
                match connection.receive().await? {
                    push @ Value::Push(_) => self.invalidate(&push),
                    Value::Error(_) => return None,
                    reply => replies.push(reply),
                }
            }

            let reply = replies.pop()?;
            let value = if command.nested().is_empty() { reply } else { elements(&reply)[0].clone() };
            shared.lock().trace.event(format!(
                "round {round} {:?} copy at node {}: {command:?} → {value}",
                self.kind,
                server.node.id()
            ));
            self.contents.lock().values.insert(name, value);
        }
    }

    /// Returns the keys in use that are not cached.
    fn missing(&self, shared: &Shared) -> Vec<(usize, KeyId)> {
        let rounds = shared.lock().active.clone();
        let contents = self.contents.lock();
        let keys = rounds.flat_map(|round| (0..KEYS).map(move |key| (round, key)));
        keys.filter(|&(round, key)| !contents.values.contains_key(&key_name(round, key))).collect()
    }

    /// Applies an invalidation message. Its second part lists the keys, or is null for all keys.
    fn invalidate(&self, push: &Value) {
        let Value::Push(parts) = push else { panic!("{push} is a reply without a request") };
        let values = &mut self.contents.lock().values;
        if parts[1] == Value::Null {
            values.clear();
        }
        for name in elements(&parts[1]).iter().filter_map(Value::bulk_text) {
            values.remove(name);
        }
    }

    async fn read_near_cache(&self, server: &Server, shared: &Shared) -> Option<()> {
        // No entry gets this old, so only the change feed can remove a stale one.
        let max_age = Duration::from_secs(3600);
        let mut options = NearCacheOptions::default();
        options.prefix = PREFIX.to_owned();
        options.max_age = max_age;
        options.max_bytes = 1 << 20;
        let cache = NearCache::new(server.http_client(), options);
        loop {
            let rounds = shared.lock().active.clone();
            for name in string_names(rounds) {
                if let Ok(read) = cache.get(&name).await {
                    self.contents.lock().values.insert(name, value_of(read.entry.as_deref()));
                }
            }
            sleep(READ_INTERVAL).await;
        }
    }

    async fn follow_feed(&self, server: &Server, shared: &Shared) -> Option<()> {
        let client = server.http_client();
        let after = self.contents.lock().cursor.clone();
        let mut options = WatchOptions::with_prefix(PREFIX);
        options.after = after;
        let mut changes = client.changes(options);

        loop {
            let event = changes.next().await.ok()?;
            shared.lock().trace.event(format!("change feed at node {}: {event:?}", server.node.id()));
            match event {
                ChangeEvent::Put { key, version, entry: Some(entry), .. } => {
                    self.contents.lock().update(&key, version, Some(&entry));
                }
                ChangeEvent::Removed { key, version, .. } => self.contents.lock().update(&key, version, None),
                ChangeEvent::Put { entry: None, .. } | ChangeEvent::Progress => {}
                // A reset, a flush or an invalidation does not name its keys.
                _ => {
                    let names = string_names(shared.lock().unchecked());
                    let entries =
                        futures_util::future::join_all(names.iter().map(|name| client.get(name))).await;
                    let mut contents = self.contents.lock();
                    for (name, entry) in names.into_iter().zip(entries) {
                        match entry.ok()? {
                            Some(entry) => contents.update(name.as_bytes(), entry.version, Some(&entry)),
                            None => drop(contents.values.remove(&name)),
                        }
                    }
                }
            }

            self.contents.lock().cursor = changes.cursor().map(str::to_owned);
        }
    }
}

fn string_names(rounds: std::ops::Range<usize>) -> Vec<String> {
    rounds.flat_map(|round| STRINGS.map(move |key| key_name(round, key))).collect()
}

fn value_of(entry: Option<&FetchedEntry>) -> Value {
    entry.map_or(Value::Null, |entry| bulk(entry.value.bytes()))
}
