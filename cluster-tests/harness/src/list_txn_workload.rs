//! A Redis protocol workload that tests whether transactions across groups are strictly serialisable. Its
//! clients append unique numbers to lists, which are stored as strings, and read whole lists. They mix
//! scripts, `MULTI`, `MGET` and single commands, and their pipelines also contain `SET` and `MSET`.
//! [`quorate_checker::transactions`] checks the history.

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
use rand::{RngExt, SeedableRng};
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
/// The methods of transactions that are sent alone, outside a pipeline. `DiscoveringScript` is an `EVAL`
/// that declares only its first key, so the node discovers the others while the script runs.
const METHODS: [TxnMethod; 5] =
    [TxnMethod::Script, TxnMethod::DiscoveringScript, TxnMethod::Multi, TxnMethod::Single, TxnMethod::Read];
/// The fraction of requests that are pipelines.
const PIPELINE_SHARE: f64 = 0.4;
/// The range of the number of transactions in a pipeline.
const PIPELINE_TRANSACTIONS: std::ops::RangeInclusive<usize> = 2..=4;
/// Most lists in one transaction of a pipeline.
const PIPELINED_LISTS_MAX: usize = 2;
/// The methods of transactions in a pipeline, repeated by weight. Scripts are rare, because a script ends
/// the node's current batch of pipelined commands.
const PIPELINED_METHODS: [TxnMethod; 8] = [
    TxnMethod::Single,
    TxnMethod::Single,
    TxnMethod::Single,
    TxnMethod::Set,
    TxnMethod::Set,
    TxnMethod::Multi,
    TxnMethod::Multi,
    TxnMethod::Script,
];
/// How many of the lists most recently created by `SET` and `MSET` are read. The writes of these lists are
/// often still in flight.
const RECENT_SET_LISTS: u64 = 3;
/// Longest pause between two requests of a client.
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
    /// Starts clients that connect to these nodes' standalone Redis ports, which serve keys of all groups.
    pub fn start(nodes: &[(u64, SocketAddr)], clients: u64, seed: u64) -> Self {
        let (stop, stopped) = watch::channel(false);
        let succeeded = Arc::<AtomicU64>::default();
        let epoch = Instant::now();

        // Starting above 0 gives the first reads recent lists to choose from, which are empty.
        let next_set_list = Arc::new(AtomicU64::new(RECENT_SET_LISTS));
        let mut tasks = JoinSet::new();
        for id in 0..clients {
            let client = ListClient {
                id,
                random: StdRng::seed_from_u64(seed.wrapping_add(id)),
                resp: RespClient::default(),
                nodes: nodes.iter().map(|(_, address)| *address).collect(),
                epoch,
                appended: 0,
                next_set_list: next_set_list.clone(),
                succeeded: succeeded.clone(),
            };
            tasks.spawn(client.run(stopped.clone()));
        }
        Self { stop, tasks, succeeded }
    }

    /// Waits until `count` more transactions have succeeded, each within `pause_max` of the one before.
    ///
    /// # Errors
    /// No transaction succeeds for `pause_max`.
    pub async fn await_successes(&self, count: u64, pause_max: Duration) -> anyhow::Result<()> {
        wait::grows("another transaction succeeds", &self.succeeded, count, pause_max).await
    }

    /// Stops the clients, writes their history to a directory, and checks it.
    ///
    /// # Errors
    /// A client has panicked, the history cannot be written, or it does not pass the check.
    pub async fn stop_and_check(mut self, dir: &Path) -> anyhow::Result<Vec<Transaction>> {
        self.stop.send_replace(true);
        let mut history = Vec::new();
        while let Some(seen) = self.tasks.join_next().await {
            history.extend(seen?);
        }
        // The sort is stable, so the transactions of a pipeline stay adjacent.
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
    /// The zero of the history's clock, which all clients share.
    epoch: Instant,
    /// The number of elements that this client has used.
    appended: u64,
    /// The number of the next list that any client writes with `SET` or `MSET`.
    next_set_list: Arc<AtomicU64>,
    succeeded: Arc<AtomicU64>,
}

impl ListClient {
    async fn run(mut self, stopped: watch::Receiver<bool>) -> Vec<Transaction> {
        let mut history = Vec::new();
        while !*stopped.borrow() {
            for transaction in self.request().await {
                self.succeeded.fetch_add(u64::from(transaction.outcome == Outcome::Ok), Ordering::Relaxed);
                history.push(transaction);
            }
            sleep(Duration::from_millis(self.random.random_range(0..=PAUSE_MS_MAX))).await;
        }
        history
    }

    /// Sends one transaction or a pipeline of them to a random node.
    async fn request(&mut self) -> Vec<Transaction> {
        let node = self.nodes.choose(&mut self.random).copied().expect("there are nodes");
        let is_pipeline = self.random.random_bool(PIPELINE_SHARE);
        let sent = if is_pipeline { self.choose_pipeline() } else { vec![self.choose(&METHODS, LISTS_MAX)] };
        let call_ns = self.epoch.elapsed().as_nanos() as u64;
        let results = match &sent[..] {
            [(operations, method)] => vec![self.resp.transact(node, operations, *method).await],
            all => self.resp.pipeline(node, all).await,
        };
        let return_ns = self.epoch.elapsed().as_nanos() as u64;
        let mut transactions = Vec::new();
        for (position, ((operations, _), (outcome, lists))) in sent.into_iter().zip(results).enumerate() {
            transactions.push(Transaction {
                client: self.id,
                call_ns,
                return_ns,
                outcome,
                operations: observed(operations, &lists),
                continues_pipeline: position > 0,
            });
        }
        transactions
    }

    /// A third of the pipelines only read, since a node executes those differently.
    fn choose_pipeline(&mut self) -> Vec<(Vec<ListOperation>, TxnMethod)> {
        let only_reads = self.random.random_ratio(1, 3);
        let mut pipeline = Vec::new();
        for _ in 0..self.random.random_range(PIPELINE_TRANSACTIONS) {
            pipeline.push(if only_reads || self.random.random_ratio(1, 4) {
                self.choose_read()
            } else {
                self.choose(&PIPELINED_METHODS, PIPELINED_LISTS_MAX)
            });
        }
        pipeline
    }

    /// Chooses a `GET` or an `MGET`. Half of them read the lists that `SET` and `MSET` wrote last.
    fn choose_read(&mut self) -> (Vec<ListOperation>, TxnMethod) {
        let mut lists: Vec<String> = if self.random.random() {
            let next = self.next_set_list.load(Ordering::Relaxed);
            (next - RECENT_SET_LISTS..next).map(set_list).collect()
        } else {
            self.shared_lists()
        };
        lists.shuffle(&mut self.random);
        let method = if self.random.random_ratio(1, 4) { TxnMethod::Read } else { TxnMethod::Single };
        lists.truncate(if method == TxnMethod::Read { PIPELINED_LISTS_MAX } else { 1 });
        (lists.into_iter().map(|list| (list, None)).collect(), method)
    }

    /// Chooses one of the methods, lists, and whether to read each list or to append to it.
    fn choose(&mut self, methods: &[TxnMethod], lists_max: usize) -> (Vec<ListOperation>, TxnMethod) {
        let method = methods.choose(&mut self.random).copied().expect("there are methods");
        let count = if method == TxnMethod::Single { 1 } else { self.random.random_range(1..=lists_max) };
        let lists: Vec<String> = if method == TxnMethod::Set {
            (0..count).map(|_| set_list(self.next_set_list.fetch_add(1, Ordering::Relaxed))).collect()
        } else {
            let mut lists = self.shared_lists();
            lists.shuffle(&mut self.random);
            lists.truncate(count);
            lists
        };
        let mut operation = |list| {
            let appends = method == TxnMethod::Set || (method != TxnMethod::Read && self.random.random());
            self.appended += u64::from(appends);
            (list, appends.then_some(self.id * ELEMENTS_STEP + self.appended))
        };
        (lists.into_iter().map(&mut operation).collect(), method)
    }

    /// The lists that all clients currently append to.
    fn shared_lists(&self) -> Vec<String> {
        let generation = self.epoch.elapsed().as_secs() / LIST_LIFETIME.as_secs();
        (0..LISTS).map(|list| format!("list-{list}-{generation}")).collect()
    }
}

/// The key of a list that is written only once, so that setting it is equivalent to appending to it.
fn set_list(number: u64) -> String {
    format!("list-set-{number}")
}

/// Pairs operations with the lists in their reply. Reads without a reply are omitted.
fn observed(operations: Vec<ListOperation>, lists: &[Vec<u64>]) -> Vec<MicroOp> {
    let seen = |(at, (key, element)): (usize, ListOperation)| match element {
        Some(element) => Some(MicroOp::Append { key, element }),
        None => Some(MicroOp::Read { key, list: lists.get(at)?.clone() }),
    };
    operations.into_iter().enumerate().filter_map(seen).collect()
}
