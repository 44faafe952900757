//! Read-only clients, each pinned to one node, with short timeouts. Without them, stale reads from a
//! partitioned node could go unnoticed while all other clients are stuck on writes to it.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use quorate_checker::history::{Consistency, Input, Operation, Outcome};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::near_cache::NearReader;
use super::plan::SEED_STEP;
use crate::client::Client;
use crate::workload;

/// Readers per node.
const READERS: u64 = 2;
/// How long to wait for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(400);
/// The pause between two reads of one reader.
const PAUSE: Duration = Duration::from_millis(8);
/// The first client id reserved for readers.
const FIRST_CLIENT: u64 = 1_000_000;

/// Running readers. They stop on request or when dropped.
#[derive(Debug)]
pub(super) struct Readers {
    stop: tokio::sync::watch::Sender<bool>,
    tasks: JoinSet<Vec<Operation>>,
}

impl Readers {
    /// Starts readers of keys `0..keys` at these nodes, plus one with a near cache per node. Times are
    /// relative to `epoch`.
    pub(super) fn start(nodes: &[(u64, SocketAddr)], keys: u64, seed: u64, epoch: Instant) -> Self {
        let (stop, stopped) = tokio::sync::watch::channel(false);
        let mut tasks = JoinSet::new();
        for (index, &(node, address)) in nodes.iter().enumerate() {
            let near = NearReader::new(nodes, index, (keys, seed), epoch);
            tasks.spawn(near.run(stopped.clone()));
            for number in 0..READERS {
                let client = FIRST_CLIENT + node * READERS + number;
                let random = StdRng::seed_from_u64(seed ^ client.wrapping_mul(SEED_STEP));
                let reader = Reader { client, node, address, keys, random, epoch, http: Client::default() };
                tasks.spawn(reader.run(stopped.clone()));
            }
        }
        Self { stop, tasks }
    }

    /// Stops the readers and returns their history.
    pub(super) async fn finish(mut self) -> anyhow::Result<Vec<Operation>> {
        self.stop.send_replace(true);
        let mut all = Vec::new();
        while let Some(read) = self.tasks.join_next().await {
            all.extend(read?);
        }
        Ok(all)
    }
}

struct Reader {
    client: u64,
    node: u64,
    address: SocketAddr,
    keys: u64,
    random: StdRng,
    epoch: Instant,
    http: Client,
}

impl Reader {
    async fn run(mut self, stopped: tokio::sync::watch::Receiver<bool>) -> Vec<Operation> {
        let mut history = Vec::new();
        while !*stopped.borrow() {
            // A read without a response has no effect, so it is not recorded.
            history.extend(self.read().await);
            sleep(PAUSE).await;
        }
        history
    }

    async fn read(&mut self) -> Option<Operation> {
        let key = workload::name(self.random.random_range(0..self.keys));
        let level = if self.random.random() { Consistency::Lease } else { Consistency::Linearizable };
        let input = Input::Get(level);
        let call_ns = self.epoch.elapsed().as_nanos() as u64;
        let result = timeout(RESPONSE_TIMEOUT, self.http.execute(self.address, &key, &input)).await.ok()?;
        let return_ns = self.epoch.elapsed().as_nanos() as u64;
        (result.outcome == Outcome::Ok).then_some(Operation {
            client: self.client,
            process: self.client,
            node: self.node,
            key,
            call_ns,
            return_ns,
            input,
            output: result.output,
            outcome: result.outcome,
            time_ms: result.time_ms,
            age_ms: result.age_ms,
            expires: result.expires,
            connection: self.http.connections(self.address),
            error: result.error,
        })
    }
}
