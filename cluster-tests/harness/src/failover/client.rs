//! The clients of the failover test, which kills and pauses leaders and allows no client to see an error.
//! Each client repeats one kind of operation, in one group after another, and knows the reply that it must
//! get.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use hyper::Method;
use quorate_primitives::slot::slot_of;
use quorate_test_resp::{Connection, Value, push_command};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::sync::RwLock;
use tokio::time::{Instant, sleep, timeout};

use super::report::Ledger;
use crate::admin;
use crate::cluster::Cluster;
use crate::http::{HttpClient, request};
use crate::workload::Protocol;

/// The longest pause between two operations of a client, in ms. All clients send about 600 per second.
const PAUSE_MS_MAX: u64 = 60;
/// How long a client waits for a reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout of `BLPOP`, in seconds. A fault begins only when no operation is in flight at its node, so
/// this also limits how long a blocked consumer delays the fault.
const POP_TIMEOUT: &str = "0.2";
/// Increments the client's own counter (`KEYS[1]`), and one that all script clients compete for
/// (`KEYS[2]`).
const SCRIPT: &str = "redis.call('INCR', KEYS[2]) return redis.call('INCR', KEYS[1])";

/// The operation that a client repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Incr,
    Pipeline,
    Multi,
    Script,
    Push,
    Pop,
    Http,
}

impl Kind {
    pub(super) const ALL: [Self; 7] =
        [Self::Incr, Self::Pipeline, Self::Multi, Self::Script, Self::Push, Self::Pop, Self::Http];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Incr => "INCR",
            Self::Pipeline => "pipelines",
            Self::Multi => "MULTI",
            Self::Script => "EVAL",
            Self::Push => "RPUSH",
            Self::Pop => "BLPOP",
            Self::Http => "HTTP",
        }
    }
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) id: u64,
    resp: SocketAddr,
    http: SocketAddr,
    /// Keeps clients away from the node during a fault: each operation holds a read lock, and a fault holds
    /// the write lock. The value counts the node's faults, so that clients know when to reconnect.
    pub(super) gate: RwLock<u64>,
}

/// The state that the clients share with the fault injector.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) nodes: Vec<Node>,
    /// The slot ranges of the groups.
    pub(super) ranges: Vec<RangeInclusive<u16>>,
    /// The key of a job queue in each range.
    pub(super) queues: Vec<String>,
    /// The number of operations that each client has completed.
    pub(super) completed: Vec<AtomicU64>,
    /// The longest operation since the last fault began, in µs.
    pub(super) longest_us: AtomicU64,
    pub(super) stop: AtomicBool,
}

impl Shared {
    pub(super) async fn new(cluster: &Cluster, clients: usize) -> anyhow::Result<Self> {
        let mut nodes = Vec::new();
        for (id, resp) in cluster.endpoints_for(Protocol::Resp) {
            nodes.push(Node { id, resp, http: cluster.http(id)?, gate: RwLock::new(0) });
        }
        let view = admin::cluster(nodes.first().context("no node runs")?.http).await?;
        let ranges: Vec<_> = view.slots.iter().map(|range| range.first..=range.last).collect();
        ensure!(!ranges.is_empty(), "the cluster reports no slots");
        Ok(Self {
            nodes,
            queues: keys("queue", &ranges),
            ranges,
            completed: (0..clients).map(|_| AtomicU64::new(0)).collect(),
            longest_us: AtomicU64::new(0),
            stop: AtomicBool::new(false),
        })
    }
}

/// Returns a key with this prefix in each range.
fn keys(prefix: &str, ranges: &[RangeInclusive<u16>]) -> Vec<String> {
    let key_in = |range: &RangeInclusive<u16>| {
        (0..u32::MAX)
            .map(|number| format!("{prefix}-{number}"))
            .find(|key| range.contains(&slot_of(key.as_bytes())))
    };
    ranges.iter().filter_map(key_in).collect()
}

pub(super) struct Client {
    id: usize,
    kind: Kind,
    /// The index of the node that the client uses unless a fault affects it.
    home: usize,
    random: StdRng,
    shared: Arc<Shared>,
    /// The index of the connected node, and the value of its gate when the client connected.
    connected_to: Option<(usize, u64)>,
    resp: Option<Connection>,
    http: HttpClient,
    /// The client's acknowledged operations and errors, from which it knows the replies to expect.
    ledger: Ledger,
}

impl Client {
    pub(super) fn new(id: usize, kind: Kind, home: usize, seed: u64, shared: Arc<Shared>) -> Self {
        Self {
            id,
            kind,
            home,
            random: StdRng::seed_from_u64(seed),
            shared,
            connected_to: None,
            resp: None,
            http: HttpClient::default(),
            ledger: Ledger::default(),
        }
    }

    /// Repeats the operation until the test stops. An error stops the whole test, because the expected
    /// replies are unknown after it.
    pub(super) async fn run(mut self) -> Ledger {
        let shared = self.shared.clone();
        let own = keys(&format!("counter-{}", self.id), &shared.ranges);
        // All script clients use the same second key.
        let second_prefix =
            if self.kind == Kind::Script { "shared".to_owned() } else { format!("second-{}", self.id) };
        let second = keys(&second_prefix, &shared.ranges);

        let mut sequence = 0;
        loop {
            // A consumer needs no pause, because it waits for the jobs of the producers.
            if self.kind != Kind::Pop {
                let pause_ms = self.random.random_range(0..=PAUSE_MS_MAX);
                sleep(Duration::from_millis(pause_ms)).await;
            }

            let mut candidates =
                (0..shared.nodes.len()).map(|offset| (self.home + offset) % shared.nodes.len());
            let open = candidates.find_map(|index| Some((index, shared.nodes[index].gate.try_read().ok()?)));
            let Some((index, gate)) = open else { continue };
            // Check for the stop only now. If the test stops during a fault, it releases the gate of a node
            // that is still down, and the client must not use that node.
            if shared.stop.load(Ordering::Relaxed) {
                break;
            }

            if self.connected_to.replace((index, *gate)) != Some((index, *gate)) {
                self.resp = None;
                self.http = HttpClient::default();
            }

            let node = &shared.nodes[index];
            let started = Instant::now();
            let pair = [own[sequence % own.len()].as_str(), second[(sequence + 1) % second.len()].as_str()];
            if let Err(error) = self.execute(node, sequence, pair).await {
                let elapsed = started.elapsed();
                let detail =
                    format!("{} at node {} after {elapsed:.1?}: {error:#}", self.kind.name(), node.id);
                self.ledger.errors.push(detail);
                shared.stop.store(true, Ordering::Relaxed);
                break;
            }

            // Two kinds of latency are not recorded. A consumer's latency includes its wait for a job. A
            // client that has moved to another node may wait for the locks of its last transaction, whose
            // coordinator has failed.
            if self.kind != Kind::Pop && index == self.home {
                shared.longest_us.fetch_max(started.elapsed().as_micros() as u64, Ordering::Relaxed);
            }

            *self.ledger.operations.entry(self.kind).or_default() += 1;
            shared.completed[self.id].fetch_add(1, Ordering::Relaxed);
            sequence += 1;
        }
        self.ledger
    }

    /// Executes one operation. With several groups, the two counters are in different ones.
    async fn execute(
        &mut self,
        node: &Node,
        sequence: usize,
        [own, second]: [&str; 2],
    ) -> anyhow::Result<()> {
        let queue = self.shared.queues[sequence % self.shared.queues.len()].clone();
        match self.kind {
            Kind::Incr => {
                let expected = [self.increment(own)];
                self.expect(node, &[&["INCR", own]], &expected).await
            }

            Kind::Pipeline => {
                let commands: [&[&str]; 6] = [
                    &["INCR", own],
                    &["INCR", second],
                    &["INCR", own],
                    &["GET", own],
                    &["INCR", own],
                    &["INCR", second],
                ];
                let expected = [
                    self.increment(own),
                    self.increment(second),
                    self.increment(own),
                    Value::Bulk(self.ledger.counters[own].to_string().into_bytes()),
                    self.increment(own),
                    self.increment(second),
                ];
                self.expect(node, &commands, &expected).await
            }

            Kind::Multi => {
                let commands: [&[&str]; 4] = [&["MULTI"], &["INCR", own], &["INCR", second], &["EXEC"]];
                let status = |text: &str| Value::Simple(text.to_owned());
                let results = Value::Array(vec![self.increment(own), self.increment(second)]);
                self.expect(node, &commands, &[status("OK"), status("QUEUED"), status("QUEUED"), results])
                    .await
            }

            Kind::Script => {
                self.increment(second);
                let expected = [self.increment(own)];
                self.expect(node, &[&["EVAL", SCRIPT, "2", own, second]], &expected).await
            }

            Kind::Push => {
                let job = format!("{}-{sequence}", self.id);
                self.send(node, &[&["RPUSH", queue.as_str(), job.as_str()]]).await?;
                self.ledger.pushed.push(job);
                Ok(())
            }

            Kind::Pop => {
                let replies = self.send(node, &[&["BLPOP", queue.as_str(), POP_TIMEOUT]]).await?;
                match &replies[..] {
                    [Value::Null] => {}
                    [Value::Array(popped)] => {
                        let job =
                            popped.last().and_then(Value::bulk_text).context("the reply contains no job")?;
                        self.ledger.popped.push(job.to_owned());
                    }
                    _ => bail!("unexpected reply {replies:?}"),
                }
                Ok(())
            }

            Kind::Http => self.increment_over_http(node, own).await,
        }
    }

    /// Counts an increment, and returns the reply to it if no other client uses the key.
    fn increment(&mut self, key: &str) -> Value {
        let count = self.ledger.counters.entry(key.to_owned()).or_default();
        *count += 1;
        Value::Integer(*count)
    }

    async fn expect(&mut self, node: &Node, commands: &[&[&str]], expected: &[Value]) -> anyhow::Result<()> {
        let replies = self.send(node, commands).await?;
        ensure!(replies == expected, "{commands:?} returned {replies:?}, expected {expected:?}");
        Ok(())
    }

    /// Sends a pipeline and returns its replies, none of which is an error.
    async fn send(&mut self, node: &Node, commands: &[&[&str]]) -> anyhow::Result<Vec<Value>> {
        let result = timeout(REPLY_TIMEOUT, exchange(&mut self.resp, node.resp, commands)).await;
        result.context("no reply")?
    }

    async fn increment_over_http(&mut self, node: &Node, key: &str) -> anyhow::Result<()> {
        let expected = self.increment(key);
        let body = json!({"op": "incr", "by": 1, "init": 0});
        let patch = request(Method::PATCH, &format!("/v1/kv/default/{key}"), &body);
        let sent = self.http.send(node.http, patch, REPLY_TIMEOUT).await;
        let response: serde_json::Value = sent?.parse()?;
        let value = response["value"].as_i64().map(Value::Integer);
        ensure!(
            value.as_ref() == Some(&expected),
            "incrementing {key} returned {response}, expected {expected}"
        );
        Ok(())
    }
}

async fn exchange(
    open: &mut Option<Connection>,
    address: SocketAddr,
    commands: &[&[&str]],
) -> anyhow::Result<Vec<Value>> {
    let mut connection = match open.take() {
        Some(connection) => connection,
        None => Connection::connect(address).await?,
    };
    let mut bytes = Vec::new();
    for &command in commands {
        push_command(command, &mut bytes);
    }
    connection.send(&bytes).await?;
    let mut replies = Vec::new();
    for command in commands {
        match connection.read_reply().await.with_context(|| format!("no reply to {command:?}"))? {
            Value::Error(text) => bail!("{command:?} returned {text}"),
            reply => replies.push(reply),
        }
    }
    *open = Some(connection);
    Ok(replies)
}
