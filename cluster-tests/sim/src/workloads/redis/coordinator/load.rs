//! The clients of the scenarios that measure cross-group writes, and their requests. A request is a list of
//! Redis commands that are sent at once.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use parking_lot::Mutex;
use quorate_test_resp::Value;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::{Bench, Result, WITHIN_NS};
use crate::workloads::redis::command::words;
use crate::workloads::redis::connection::{Connection, encode};
use crate::world::clock::MS;

/// The starts of busy clients are spread over this time, in ns. Otherwise the coordinator would commit all
/// their requests in one batch (a commit round), and be idle after it.
const START_SPREAD_NS: u64 = 12 * MS;
/// A script that increments its first and its last key. It has no spaces, because spaces separate the
/// arguments of a command.
pub(super) const SCRIPT: &str = "redis.call('INCR',KEYS[1]);return(redis.call('INCR',KEYS[#KEYS]))";

/// Returns the commands of a client's next request.
type Generate = dyn Fn(&mut StdRng) -> Vec<String> + Send + Sync;

/// When a client sends its next request.
#[derive(Debug, Clone, Copy)]
pub(super) enum Pace {
    /// As soon as it has the previous replies.
    Busy,
    /// On a schedule with this interval, in ns. A client that is late catches up.
    Every(u64),
}

/// A request that has received its replies.
#[derive(Debug)]
pub(super) struct Completed {
    /// When the client should have sent the request, in ns.
    pub(super) due_ns: u64,
    /// Measured from `due_ns`, so it includes the client's backlog.
    pub(super) latency_ns: u64,
    pub(super) replies: Vec<Value>,
}

impl Completed {
    /// Returns the replies, with the elements of an array in its place.
    pub(super) fn values(&self) -> impl Iterator<Item = &Value> {
        self.replies.iter().flat_map(|reply| match reply {
            Value::Array(elements) => elements.as_slice(),
            other => std::slice::from_ref(other),
        })
    }

    pub(super) fn error(&self) -> Option<&str> {
        self.values().find_map(|value| match value {
            Value::Error(error) => Some(error.as_str()),
            _ => None,
        })
    }
}

/// Clients that send one kind of request until they are stopped.
#[derive(Default)]
pub(super) struct Load(Arc<Mutex<LoadState>>);

#[derive(Default)]
struct LoadState {
    is_stopped: bool,
    completed: Vec<Completed>,
}

impl Load {
    /// Makes each client end after its current request.
    pub(super) fn stop(&self) {
        self.0.lock().is_stopped = true;
    }

    pub(super) fn count(&self, which: impl Fn(&Completed) -> bool) -> u64 {
        self.0.lock().completed.iter().filter(|request| which(request)).count() as u64
    }
}

impl Bench<'_> {
    /// Starts clients, which are divided evenly among the nodes.
    pub(super) fn start_load(
        &self,
        nodes: &[u64],
        clients: u64,
        pace: Pace,
        generate: impl Fn(&mut StdRng) -> Vec<String> + Send + Sync + 'static,
    ) -> Load {
        let load = Load::default();
        let generate: Arc<Generate> = Arc::new(generate);
        let spread_ns = match pace {
            Pace::Busy => START_SPREAD_NS,
            Pace::Every(interval_ns) => interval_ns,
        };
        let seed = self.sim.cluster.seed.split("load", self.now_ns());

        for (client, &node) in (0..clients).zip(nodes.iter().cycle()) {
            let state = load.0.clone();
            let generate = generate.clone();
            let trace = self.sim.cluster.trace.clone();
            let mut random = seed.split("client", client).stream("requests");
            let mut due_ns = self.now_ns() + spread_ns * client / clients;

            drop(self.spawn(node, |server| async move {
                let mut connection = Connection::open(&server).await.expect("the server accepts the client");
                while !state.lock().is_stopped {
                    if due_ns > trace.now_ns() {
                        sleep(Duration::from_nanos(due_ns - trace.now_ns())).await;
                        continue;
                    }

                    let replies = exchange(&mut connection, &generate(&mut random)).await;
                    let replies = replies.expect("the server keeps the connection open");
                    let latency_ns = trace.now_ns() - due_ns;
                    state.lock().completed.push(Completed { due_ns, latency_ns, replies });
                    due_ns += match pace {
                        Pace::Busy => latency_ns,
                        Pace::Every(interval_ns) => interval_ns,
                    };
                }
            }));
        }

        load
    }

    /// Stops a load, and returns its requests once its clients have ended or crashed.
    pub(super) fn drain(&mut self, load: Load) -> Result<Vec<Completed>> {
        load.stop();
        self.sim.until("the clients get their replies", WITHIN_NS, |_| Arc::strong_count(&load.0) == 1)?;
        Ok(std::mem::take(&mut load.0.lock().completed))
    }

    /// Drains a load, all of whose requests must have succeeded within `limit`.
    pub(super) fn finish(&mut self, what: &str, load: Load, limit: Duration) -> Result<Vec<Completed>> {
        let requests = self.drain(load)?;
        self.require_success(what, &requests, limit);
        Ok(requests)
    }

    pub(super) fn require_success(&mut self, what: &str, requests: &[Completed], limit: Duration) {
        let errors: Vec<&str> = requests.iter().filter_map(Completed::error).collect();
        let example = errors.first().map(|error| format!(" ({error})")).unwrap_or_default();
        let worst_ms = requests.iter().map(|request| request.latency_ns / MS).max().unwrap_or(0);
        self.require(
            !requests.is_empty() && errors.is_empty() && Duration::from_millis(worst_ms) < limit,
            format!(
                "{what}: {} requests, {} errors{example}, worst latency {worst_ms} ms (limit {limit:?})",
                requests.len(),
                errors.len()
            ),
        );
    }

    /// Sends one request on a new connection, and waits for its replies.
    pub(super) fn request(&mut self, node: u64, commands: Vec<String>) -> Result<Completed> {
        let trace = self.sim.cluster.trace.clone();
        let task = self.spawn(node, |server| async move {
            let mut connection = Connection::open(&server).await.context("the connection was refused")?;
            let due_ns = trace.now_ns();
            let replies = exchange(&mut connection, &commands).await.context("the connection was closed")?;
            Ok(Completed { due_ns, latency_ns: trace.now_ns() - due_ns, replies })
        });
        self.join("a request gets its replies", task)
    }
}

async fn exchange(connection: &mut Connection, commands: &[String]) -> Option<Vec<Value>> {
    let commands: Vec<Vec<String>> = commands.iter().map(|command| words(command)).collect();
    connection.send(&encode(&commands)).await?;
    let mut replies = Vec::with_capacity(commands.len());
    for _ in &commands {
        replies.push(connection.receive().await?);
    }
    Some(replies)
}

/// Returns `count` keys, chosen uniformly from a keyspace of this size.
pub(super) fn random_keys(random: &mut StdRng, count: usize, keyspace: u64) -> Vec<String> {
    (0..count).map(|_| format!("key-{}", random.random_range(0..keyspace))).collect()
}

/// Returns the commands of a request for these keys.
pub(super) type Commands = fn(&[String]) -> Vec<String>;

pub(super) fn sets(keys: &[String]) -> Vec<String> {
    keys.iter().map(|key| format!("SET {key} 1")).collect()
}

pub(super) fn increments(keys: &[String], by: u64) -> Vec<String> {
    keys.iter().map(|key| format!("INCRBY {key} {by}")).collect()
}

pub(super) fn mset(keys: &[String]) -> Vec<String> {
    vec![format!("MSET {} 1", keys.join(" 1 "))]
}

pub(super) fn mget(keys: &[String]) -> Vec<String> {
    vec![format!("MGET {}", keys.join(" "))]
}

pub(super) fn multi(commands: Vec<String>) -> Vec<String> {
    [vec!["MULTI".to_owned()], commands, vec!["EXEC".to_owned()]].concat()
}
