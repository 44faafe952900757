//! A Redis protocol workload of list transactions across all groups, mixing scripts, `MULTI`, `MGET` and
//! single commands. [`quorate_checker::transactions`] checks the history.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::ensure;
use quorate_checker::history::Outcome;
use quorate_checker::transactions::{MicroOp, Transaction};
use quorate_checker::{edn, transactions};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, SeedableRng};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::client::{ListOperation, RespClient, TxnMethod};
use crate::wait;

/// Where a run's history is written.
pub const HISTORY: &str = "lists.edn";
/// Lists in use at once. Their slots are in all groups.
const LISTS: u64 = 6;
/// How long a list stays in use. Limited because reads return whole lists.
const LIST_LIFETIME: Duration = Duration::from_secs(5);
/// Most lists in one transaction.
const LISTS_MAX: usize = 4;
/// Longest pause between two transactions of a client.
const PAUSE_MS_MAX: u64 = 40;
/// The size of each client's range of elements, which keeps elements unique.
const ELEMENTS_STEP: u64 = 1_000_000;

/// Running list clients. They stop on request or when dropped.
#[derive(Debug)]
pub struct ListClients {
    stop: watch::Sender<bool>,
    tasks: JoinSet<Vec<Transaction>>,
    succeeded: Arc<AtomicU64>,
}

impl ListClients {
    /// Starts clients that connect to the standalone ports of these nodes.
    pub fn start(nodes: &[(u64, SocketAddr)], clients: u64, seed: u64) -> Self {
        let (stop, stopped) = watch::channel(false);
        let (succeeded, epoch) = (Arc::<AtomicU64>::default(), Instant::now());
        let mut tasks = JoinSet::new();
        for id in 0..clients {
            let client = ListClient {
                id,
                random: StdRng::seed_from_u64(seed.wrapping_add(id)),
                resp: RespClient::default(),
                nodes: nodes.iter().map(|(_, address)| *address).collect(),
                epoch,
                appended: 0,
                succeeded: succeeded.clone(),
            };
            tasks.spawn(client.run(stopped.clone()));
        }
        Self { stop, tasks, succeeded }
    }

    /// Waits until `count` more transactions have succeeded, each within `pause_max` of the one before.
    pub async fn await_successes(&self, count: u64, pause_max: Duration) -> anyhow::Result<()> {
        wait::grows("another transaction succeeds", &self.succeeded, count, pause_max).await
    }

    /// Stops the clients, writes their history to a directory, and checks it.
    pub async fn stop_and_check(mut self, dir: &Path) -> anyhow::Result<Vec<Transaction>> {
        self.stop.send_replace(true);
        let mut history = Vec::new();
        while let Some(seen) = self.tasks.join_next().await {
            history.extend(seen?);
        }
        history.sort_by_key(|transaction| transaction.call_ns);
        let file = dir.join(HISTORY);
        std::fs::write(&file, edn::transactions_to_text(&history))?;
        let verdict = transactions::check(&history);
        ensure!(verdict.is_ok(), "history {}: {verdict}", file.display());
        Ok(history)
    }
}

struct ListClient {
    id: u64,
    random: StdRng,
    resp: RespClient,
    nodes: Vec<SocketAddr>,
    epoch: Instant,
    appended: u64,
    succeeded: Arc<AtomicU64>,
}

impl ListClient {
    async fn run(mut self, stopped: watch::Receiver<bool>) -> Vec<Transaction> {
        let mut history = Vec::new();
        while !*stopped.borrow() {
            let transaction = self.transact().await;
            self.succeeded.fetch_add(u64::from(transaction.outcome == Outcome::Ok), Ordering::Relaxed);
            history.push(transaction);
            sleep(Duration::from_millis(self.random.random_range(0..=PAUSE_MS_MAX))).await;
        }
        history
    }

    async fn transact(&mut self) -> Transaction {
        let node = self.nodes.choose(&mut self.random).copied().expect("there are nodes");
        let (operations, method) = self.choose();
        let call_ns = self.epoch.elapsed().as_nanos() as u64;
        let (outcome, lists) = self.resp.transact(node, &operations, method).await;
        let return_ns = self.epoch.elapsed().as_nanos() as u64;
        // Without a reply, the read results are unknown.
        let seen = |((key, element), list): (ListOperation, Option<&Vec<u64>>)| match element {
            Some(element) => Some(MicroOp::Append { key, element }),
            None => Some(MicroOp::Read { key, list: list?.clone() }),
        };
        let numbered = operations.into_iter().enumerate();
        let operations = numbered.filter_map(|(at, operation)| seen((operation, lists.get(at)))).collect();
        Transaction { client: self.id, call_ns, return_ns, outcome, operations }
    }

    /// Chooses lists, whether to read each or to append to it, and by which commands.
    fn choose(&mut self) -> (Vec<ListOperation>, TxnMethod) {
        let generation = self.epoch.elapsed().as_secs() / LIST_LIFETIME.as_secs();
        let mut lists: Vec<String> = (0..LISTS).map(|list| format!("list-{list}-{generation}")).collect();
        lists.shuffle(&mut self.random);
        lists.truncate(self.random.random_range(1..=LISTS_MAX));
        let method = [
            TxnMethod::Script,
            TxnMethod::DiscoveringScript,
            TxnMethod::Multi,
            TxnMethod::Single,
            TxnMethod::Read,
        ];
        let method = method.choose(&mut self.random).copied().unwrap_or(TxnMethod::Script);
        if method == TxnMethod::Single {
            lists.truncate(1);
        }
        let mut operation = |list| {
            let appends = method != TxnMethod::Read && self.random.random();
            self.appended += u64::from(appends);
            (list, appends.then_some(self.id * ELEMENTS_STEP + self.appended))
        };
        (lists.into_iter().map(&mut operation).collect(), method)
    }
}
