//! Nemesis clients that read through a near cache, a cache inside the application's process. Their reads
//! are recorded as local reads, so the checker verifies that no result is older than the age that the cache
//! reports.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_checker::history::{Consistency, Input, Operation, Outcome, Output, Seen};
use quorate_client::{Client, HttpPeers, NearCache, NearCacheOptions, NearRead};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{sleep, timeout};

use super::plan::SEED_STEP;
use crate::workload;

/// The maximum age of the results of these caches.
const AGE_MAX: Duration = Duration::from_secs(2);
/// How long to wait for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1500);
/// The pause between two reads of one reader.
const PAUSE: Duration = Duration::from_millis(5);
/// The first client id reserved for these readers.
const FIRST_CLIENT: u64 = 2_000_000;

/// An application that reads through a cache of its own.
pub(super) struct NearReader {
    client: u64,
    /// The node that this reader tries first. The history attributes all its reads to that node.
    node: u64,
    keys: u64,
    random: StdRng,
    epoch: Instant,
    cache: NearCache,
}

impl NearReader {
    /// Creates a reader of keys `0..keys` that tries the node at `index` first. Times are relative to
    /// `epoch`.
    pub(super) fn new(
        nodes: &[(u64, SocketAddr)],
        index: usize,
        (keys, seed): (u64, u64),
        epoch: Instant,
    ) -> Self {
        let mut endpoints: Vec<String> =
            nodes.iter().map(|(_, address)| format!("http://{address}")).collect();
        endpoints.rotate_left(index);
        let client = Client::from_parts(endpoints, Arc::new(HttpPeers::new(None))).timeout(RESPONSE_TIMEOUT);
        let mut options = NearCacheOptions::default();
        options.max_age = AGE_MAX;
        let node = nodes[index].0;
        let cache = NearCache::new(client, options);
        let client = FIRST_CLIENT + node;
        let random = StdRng::seed_from_u64(seed ^ client.wrapping_mul(SEED_STEP));
        Self { client, node, keys, random, epoch, cache }
    }

    pub(super) async fn run(mut self, stopped: tokio::sync::watch::Receiver<bool>) -> Vec<Operation> {
        let mut history = Vec::new();
        while !*stopped.borrow() {
            history.extend(self.read().await);
            sleep(PAUSE).await;
        }
        history
    }

    async fn read(&mut self) -> Option<Operation> {
        let key = workload::name(self.random.random_range(0..self.keys));
        let call_ns = self.epoch.elapsed().as_nanos() as u64;
        let NearRead { entry, age, .. } = timeout(RESPONSE_TIMEOUT, self.cache.get(&key)).await.ok()?.ok()?;
        let return_ns = self.epoch.elapsed().as_nanos() as u64;
        let seen = entry.map(|entry| Seen {
            value: String::from_utf8_lossy(entry.value.bytes()).into_owned(),
            version: Some(entry.version),
        });
        // The cache measures an entry's age at the time of the response, whereas a history measures it at
        // the time of the call. The cache's value is therefore an upper bound, once it is rounded up.
        let age_ms = age.as_millis() as u64 + 1;
        Some(Operation {
            client: self.client,
            process: self.client,
            node: self.node,
            key,
            call_ns,
            return_ns,
            input: Input::Get(Consistency::Local),
            output: Some(Output::Read(seen)),
            outcome: Outcome::Ok,
            age_ms: Some(age_ms),
            ..Operation::default()
        })
    }
}
