//! Workloads: concurrent clients that send operations to a cluster and record them in a history for the
//! checker, until they are stopped.
//!
//! A workload is a mix of kinds ([`Kind`]). Each kind has a *script*, which chooses a client's next
//! operation. All choices derive from one seed, which is printed on failure; the interleaving is not
//! deterministic. Values are unique: the client id followed by a counter.

mod client_loop;
mod clients;
mod final_read;
mod kind;
mod large_values;
mod protocol;
mod random;
mod script;
mod shared_state;
#[cfg(test)]
mod stub;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use quorate_checker::history::Operation;
use quorate_checker::{self, history};
use tokio::task::JoinSet;

pub use self::kind::{Kind, Mix, MixError};
pub use self::protocol::Protocol;
use self::shared_state::Shared;
use crate::client::OPERATION_TIMEOUT;
use crate::cluster::Cluster;
use crate::wait;

/// The number of client and process ids that are reserved for each of several concurrent workloads.
const CLIENT_IDS: u64 = 10_000;

/// The parameters of a workload.
#[derive(Debug, Clone)]
pub struct Workload {
    /// Number of clients.
    pub clients: u64,
    /// How many of the clients always use the same node. They make progress while others are stuck on a
    /// partitioned node.
    pub pinned: u64,
    /// The weighted mix of operation kinds.
    pub mix: Mix,
    /// The client protocol.
    pub protocol: Protocol,
    /// The open-loop arrival rate, in operations (or batches) per second. `None` means closed loop: each
    /// client waits for its previous response.
    pub rate: Option<f64>,
    /// Number of keys that registers share.
    pub keys: u64,
    /// The number of the first register key. Workloads with different values share no key of any kind.
    pub first_key: u64,
    /// The size to which values are padded, in bytes.
    pub value_bytes: usize,
    /// How long an HTTP client waits for a response.
    pub http_timeout: Duration,
    /// The random seed.
    pub seed: u64,
}

impl Default for Workload {
    fn default() -> Self {
        Self {
            clients: 16,
            pinned: 0,
            mix: Mix::default(),
            protocol: Protocol::default(),
            rate: None,
            keys: 24,
            first_key: 0,
            value_bytes: 16,
            http_timeout: OPERATION_TIMEOUT,
            seed: crate::seed::from_env_or_random(),
        }
    }
}

/// A running workload.
#[derive(Debug)]
pub struct RunningWorkload {
    shared: Arc<Shared>,
    clients: JoinSet<anyhow::Result<Vec<Operation>>>,
    seed: u64,
    first_key: u64,
}

impl Workload {
    /// Starts the clients against these nodes.
    pub fn start(self, endpoints: Vec<(u64, SocketAddr)>) -> RunningWorkload {
        let shared = Shared::new(self.clients, self.protocol, endpoints);
        self.spawn(shared)
    }

    /// Starts clients whose history can be merged with that of `other`: they use the same clock, but
    /// different ids and values.
    pub fn start_beside(self, other: &RunningWorkload, endpoints: Vec<(u64, SocketAddr)>) -> RunningWorkload {
        let first_client = other.shared.first_client + CLIENT_IDS;
        let shared = Shared::new(first_client + self.clients, self.protocol, endpoints);
        self.spawn(Shared { epoch: other.epoch(), first_client, ..shared })
    }

    fn spawn(self, shared: Shared) -> RunningWorkload {
        let shared = Arc::new(Shared { http_timeout: self.http_timeout, ..shared });
        let seed = self.seed;
        let first_key = self.first_key;
        let mut clients = JoinSet::new();
        clients.spawn(clients::run(self, shared.clone()));
        RunningWorkload { shared, clients, seed, first_key }
    }
}

impl RunningWorkload {
    /// Waits until `count` more writes have been acknowledged, each within `pause_max` of the one before.
    ///
    /// # Errors
    /// No write is acknowledged for `pause_max`.
    pub async fn await_writes(&self, count: u64, pause_max: Duration) -> anyhow::Result<()> {
        wait::grows("another write is acknowledged", &self.shared.acknowledged, count, pause_max).await
    }

    /// Switches the clients to these nodes. While the list is empty, they wait.
    pub fn use_nodes(&self, endpoints: Vec<(u64, SocketAddr)>) {
        self.shared.endpoints.send_replace(endpoints);
    }

    /// The clients' protocol.
    pub fn protocol(&self) -> Protocol {
        self.shared.protocol
    }

    /// The zero of the history's clock.
    pub fn epoch(&self) -> Instant {
        self.shared.epoch
    }

    /// Stops the clients, reads every key once more at every running node, and checks the history. The
    /// history is saved in the cluster's directory.
    ///
    /// # Errors
    /// [`Self::finish`] fails, or the history cannot be saved or does not pass the check.
    pub async fn stop_and_check(self, cluster: &Cluster, keys: u64) -> anyhow::Result<Vec<Operation>> {
        let seed = self.seed;
        let nodes = cluster.endpoints_for(self.shared.protocol);
        Self::check(cluster, seed, self.finish(&nodes, keys).await?).await
    }

    /// Like [`Self::stop_and_check`], for a run in which keys have migrated. Each group has its own time, so
    /// the times that the operations on a key report cannot be compared.
    ///
    /// # Errors
    /// As for [`Self::stop_and_check`].
    pub async fn stop_and_check_after_migration(
        self,
        cluster: &Cluster,
        keys: u64,
    ) -> anyhow::Result<Vec<Operation>> {
        let seed = self.seed;
        let nodes = cluster.endpoints_for(self.shared.protocol);
        let mut history = self.finish(&nodes, keys).await?;
        for operation in &mut history {
            operation.time_ms = None;
        }
        Self::check(cluster, seed, history).await
    }

    async fn check(cluster: &Cluster, seed: u64, history: Vec<Operation>) -> anyhow::Result<Vec<Operation>> {
        let file = cluster.dir().join("history.jsonl");
        history::write(&file, &history)?;
        let checking = tokio::task::spawn_blocking(move || (quorate_checker::check(&history), history));
        let (verdict, history) = checking.await?;
        ensure!(verdict.is_ok(), "seed {seed}, history {}: {verdict}", file.display());
        Ok(history)
    }

    /// Stops the clients and reads every key once more at these nodes, including the `keys` registers even if
    /// unused. Returns the complete history, sorted by call time.
    ///
    /// # Errors
    /// A client has failed, or a final read does not succeed.
    pub async fn finish(mut self, nodes: &[(u64, SocketAddr)], keys: u64) -> anyhow::Result<Vec<Operation>> {
        self.shared.stop.store(true, Ordering::Relaxed);
        let mut history = self.clients.join_next().await.context("the client task is missing")???;
        let registers = (self.first_key..self.first_key + keys).map(name);
        let used: BTreeSet<String> = registers.chain(history.iter().map(|op| op.key.clone())).collect();
        for node in nodes {
            history.extend(final_read::read_all(&self.shared, *node, &used).await?);
        }
        history.sort_by_key(|op| op.call_ns);
        Ok(history)
    }
}

/// The name of a register's key.
pub fn name(key: u64) -> String {
    format!("{}-{key}", Kind::Register.prefix())
}
