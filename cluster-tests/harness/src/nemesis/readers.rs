//! The read-only clients of the nemesis (the test under random faults), each of which always uses the same
//! node, with short timeouts. Without them, stale reads from a partitioned node could go unnoticed while
//! all other clients are stuck on writes to it. In a stress round (the `nemesis` command) they read single
//! keys, and in a round of the `verify` command all keys in one batch.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use quorate_checker::history::{Consistency, Input, Operation, Outcome};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::near_cache::NearReader;
use super::plan::{Plan, Profile, SEED_STEP};
use crate::client::{Client, OperationResult};
use crate::workload;

/// Readers per node in a stress round.
const READERS: u64 = 2;
/// How long to wait for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(400);
/// The pause between two reads of one reader.
const PAUSE: Duration = Duration::from_millis(8);
/// How long to wait for the response to a batch. It is shorter than a fault, so that a paused node finds a
/// recent request waiting when it resumes.
const BATCH_TIMEOUT: Duration = Duration::from_secs(1);
/// The least time between the starts of two batches, which limits the size of the history.
const BATCH_INTERVAL: Duration = Duration::from_millis(250);
/// The first client id reserved for readers.
const FIRST_CLIENT: u64 = 1_000_000;

/// Running readers. They stop on request or when dropped.
#[derive(Debug)]
pub(super) struct Readers {
    stop: tokio::sync::watch::Sender<bool>,
    tasks: JoinSet<Vec<Operation>>,
}

impl Readers {
    /// Starts readers of keys `0..keys` at these nodes. In a stress round, each node also gets a reader that
    /// reads through a near cache (a cache inside the client's process). Times are relative to `epoch`.
    pub(super) fn start(nodes: &[(u64, SocketAddr)], keys: u64, plan: &Plan, epoch: Instant) -> Self {
        let seed = plan.seed;
        let (stop, stopped) = tokio::sync::watch::channel(false);
        let mut tasks = JoinSet::new();

        for (index, &(node, address)) in nodes.iter().enumerate() {
            if plan.profile == Profile::Stress {
                let near = NearReader::new(nodes, index, (keys, seed), epoch);
                tasks.spawn(near.run(stopped.clone()));
            }

            let readers = if plan.profile == Profile::Stress { READERS } else { 1 };
            for number in 0..readers {
                let client = FIRST_CLIENT + node * READERS + number;
                let random = StdRng::seed_from_u64(seed ^ client.wrapping_mul(SEED_STEP));
                let reader = ReadingClient {
                    client,
                    node,
                    address,
                    keys,
                    random,
                    epoch,
                    profile: plan.profile,
                    http: Client::default(),
                };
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

struct ReadingClient {
    client: u64,
    node: u64,
    address: SocketAddr,
    keys: u64,
    random: StdRng,
    epoch: Instant,
    profile: Profile,
    http: Client,
}

impl ReadingClient {
    async fn run(mut self, stopped: tokio::sync::watch::Receiver<bool>) -> Vec<Operation> {
        let mut history = Vec::new();
        while !*stopped.borrow() {
            // A read without a response has no effect, so it is not recorded.
            if let Profile::Verify { local_reads } = self.profile {
                let interval = sleep(BATCH_INTERVAL);
                history.extend(self.read_all(local_reads).await);
                interval.await;
            } else {
                history.extend(self.read().await);
                sleep(PAUSE).await;
            }
        }
        history
    }

    async fn read(&mut self) -> Option<Operation> {
        let key = workload::name(self.random.random_range(0..self.keys));
        let level = if self.random.random() { Consistency::Lease } else { Consistency::Linearizable };
        let input = Input::Get(level);
        let call_ns = self.epoch.elapsed().as_nanos() as u64;
        let result = timeout(RESPONSE_TIMEOUT, self.http.execute(self.address, &key, &input)).await.ok()?;
        self.record(key, input, call_ns, result)
    }

    /// Reads every key in one request, so that even a brief lag shows on a slow machine.
    ///
    /// `local_reads` tests the checker itself: the reads are sent as `local` ones, which may be stale, but
    /// are deliberately recorded as linearizable. The round should then fail, which shows that the checker
    /// detects stale reads.
    async fn read_all(&mut self, local_reads: bool) -> Vec<Operation> {
        let level = if local_reads { Consistency::Local } else { Consistency::Linearizable };
        let reads: Vec<_> = (0..self.keys).map(|key| (workload::name(key), Input::Get(level))).collect();
        let call_ns = self.epoch.elapsed().as_nanos() as u64;
        let results = timeout(BATCH_TIMEOUT, self.http.batch(self.address, &reads)).await.unwrap_or_default();
        let mut history = Vec::new();
        for ((key, _), mut result) in reads.into_iter().zip(results) {
            if local_reads {
                // The group time that a replica reports lags too. Omit it, so that only stale values count as
                // violations.
                result.time_ms = None;
            }
            history.extend(self.record(key, Input::Get(Consistency::Linearizable), call_ns, result));
        }
        history
    }

    fn record(&self, key: String, input: Input, call_ns: u64, result: OperationResult) -> Option<Operation> {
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
