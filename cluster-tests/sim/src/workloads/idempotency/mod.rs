//! A workload for idempotent writes (`docs/design/retries.md#idempotent-writes`). It sends several delayed
//! copies of each request to different nodes, and pauses the coordinators of transactions between their
//! steps. Some callers hang up before their response, and some plans run `FLUSHALL` between the copies.
//!
//! [`checks`] compares the results of all copies with each other and with the final state. A request may
//! state until when it is valid, and groups refuse copies that arrive later. After the faults, every node
//! must accept new requests of that kind, whatever the wall clocks have done.

mod batch;
mod checks;
mod flush;
mod generator;
mod request;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_primitives::key::Key;
use quorate_state::command::Reply;
use quorate_state::map::ValuePart;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use self::batch::Batch;
use self::checks::FinalState;
use self::flush::Flushes;
use self::generator::VALIDITY_MS_MAX;
use self::request::{Deviation, Kind, Request};
use super::final_read::{READ_WITHIN_NS, read_keys};
use super::keys::operation_generator;
use crate::cluster::Cluster;
use crate::outcome::Violation;
use crate::plan::{Fault, Plan};
use crate::simulation::{Simulation, Workload};
use crate::world::clock::{MS, SECOND};
use crate::world::seed::Seed;

/// The longest time between two new requests, in ns.
const REQUEST_INTERVAL_NS_MAX: u64 = 80 * MS;
/// The most copies of one request.
const COPIES_MAX: u64 = 5;
/// The fraction of the copies whose caller hangs up.
const CANCELLED_FRACTION: f64 = 0.2;
/// Some copies stall between their acceptance and their proposal. This is how long such a stall may last
/// beyond the time for which the request is valid, in ms.
const STALL_MARGIN_MS_MAX: u64 = 1000;
/// The largest of the small budgets for records, in bytes. A record may take a quarter of its budget, and
/// the logs that requests read grow to a few hundred bytes.
const SMALL_BUDGET_BYTES_MAX: u64 = 1000;
/// The longest time from the end of one pause of a coordinator until the next may be planned, in ns.
const PAUSE_INTERVAL_NS_MAX: u64 = 3 * SECOND;
/// About how many replication round trips a coordinator needs for a transaction, including its reads.
const COMMIT_ROUNDS: u64 = 5;
/// How long a node of the healed cluster may refuse new requests, in ns.
const ACCEPTS_WITHIN_NS: u64 = 10 * SECOND;
/// The time in which the records of all requests that state a validity expire and are removed, in ns.
const RECORDS_EXPIRE_NS: u64 = VALIDITY_MS_MAX * MS + SECOND;
/// How far the wall clocks are ahead in the final outage, in ms.
const CLOCKS_AHEAD_MS: i64 = 86_400_000;
/// How long the cluster may take to serve after an outage of all nodes, in ns.
const RESTART_WITHIN_NS: u64 = 30 * SECOND;
/// The most keys of one final read.
const READ_KEYS_MAX: usize = 128;

/// The state of the workload.
pub(crate) struct IdempotencyWorkload {
    random: StdRng,
    is_enabled: bool,
    /// All requests, by their number. Each running copy holds a reference.
    requests: Vec<Arc<Request>>,
    /// All batches, by their number. Each running copy holds a reference.
    batches: Vec<Arc<Batch>>,
    next_request_ns: u64,
    /// The copies that are due at each time, in ns.
    delayed: BTreeMap<u64, Vec<CopyOf>>,
    flushes: Flushes,
    /// The number of requests that were added before the last flush had finished.
    flushed_requests: usize,
    /// The number of batches that were added before the last flush had finished.
    flushed_batches: usize,
    pause: Option<CoordinatorPause>,
    next_pause_ns: u64,
}

/// The request or batch, by its number, of which a copy is due.
#[derive(Debug, Clone, Copy)]
enum CopyOf {
    Request(usize),
    Batch(usize),
}

/// A pause of a node that has just received a transaction.
#[derive(Debug, Clone, Copy)]
struct CoordinatorPause {
    node: u64,
    from_ns: u64,
    until_ns: u64,
}

impl IdempotencyWorkload {
    pub(crate) fn new(seed: Seed, plan: &Plan) -> Self {
        Self {
            random: seed.stream("idempotency"),
            is_enabled: plan.has_idempotent_requests,
            requests: Vec::new(),
            batches: Vec::new(),
            next_request_ns: 0,
            delayed: BTreeMap::new(),
            flushes: Flushes::default(),
            flushed_requests: 0,
            flushed_batches: 0,
            pause: None,
            next_pause_ns: 0,
        }
    }

    /// Adds a request or a batch, and schedules its copies.
    fn add_request(&mut self, cluster: &Cluster) {
        let now_ns = cluster.now_ns;
        let (copy, validity_ms) = if self.random.random_bool(0.2) {
            let number = self.batches.len();
            self.batches.push(Arc::new(Batch::generate(&mut self.random, number)));
            (CopyOf::Batch(number), self.batches[number].validity_ms)
        } else {
            let number = self.requests.len();
            self.requests.push(Arc::new(generator::request(&mut self.random, &self.requests)));
            (CopyOf::Request(number), self.requests[number].validity_ms)
        };
        let validity_ns = validity_ms.unwrap_or(VALIDITY_MS_MAX) * MS;

        // Copies of a request race with the original, find its idempotency record (its stored result), or
        // arrive when that record is about to expire or is gone.
        self.delayed.entry(now_ns).or_default().push(copy);
        for _ in 1..self.random.random_range(2..=COPIES_MAX) {
            let delay_ns_max = [10 * MS, validity_ns, 2 * validity_ns][self.random.random_range(0..3)];
            let due_ns = now_ns + self.random.random_range(0..=delay_ns_max);
            self.delayed.entry(due_ns).or_default().push(copy);
        }
    }

    /// Sends one copy of a request to a random node.
    fn send_copy(&mut self, cluster: &Cluster, number: usize) {
        let Some(&machine) = cluster.reachable().choose(&mut self.random) else { return };
        let request = self.requests[number].clone();
        let is_transaction = request.kind == Kind::Transaction;

        let mut deviation = Deviation::default();
        if let Some(validity_ms) = request.validity_ms
            && self.random.random_bool(0.2)
        {
            deviation.stall_ms =
                self.random.random_range(validity_ms / 2..=validity_ms + STALL_MARGIN_MS_MAX);
        }
        if request.kind.is_sent_in_steps() && self.random.random_bool(0.5) {
            deviation.budget_bytes = Some(self.random.random_range(0..=SMALL_BUDGET_BYTES_MAX));
        }
        if deviation.stall_ms > 0 || request.kind.is_sent_in_steps() {
            return machine.spawn(move |node| async move { request.send_in_steps(&node, deviation).await });
        }

        let patience = self.patience(&cluster.plan);
        machine.spawn(move |node| async move { cancel_after(patience, request.send(&node)).await });
        if is_transaction {
            self.plan_pause(cluster, machine.number);
        }
    }

    /// Sends one copy of a batch to a random node.
    fn send_batch_copy(&mut self, cluster: &Cluster, number: usize) {
        let Some(&machine) = cluster.reachable().choose(&mut self.random) else { return };
        let Some(http) = machine.http() else { return };

        let batch = self.batches[number].clone();
        let patience = self.patience(&cluster.plan);
        machine.spawn(move |_| async move { cancel_after(patience, batch.send(&http)).await });
    }

    /// Returns the time after which the caller of a copy hangs up, or `None` if it waits for the response.
    /// That time falls on a random step of a transaction.
    fn patience(&mut self, plan: &Plan) -> Option<Duration> {
        let hangs_up = self.random.random_bool(CANCELLED_FRACTION);
        hangs_up.then(|| Duration::from_nanos(self.random.random_range(0..=commit_ns(plan))))
    }

    /// Plans to pause a node at a random step of the transaction that it has just received. The nemesis
    /// pauses nodes too, but seldom at such a moment.
    fn plan_pause(&mut self, cluster: &Cluster, node: u64) {
        // Do not pause if the plan checks majority liveness, because the pause could hit the majority that
        // must serve while the other faults remain.
        let plan = &cluster.plan;
        let may_pause = plan.faults.contains(&Fault::Pause) && !plan.checks_majority_liveness;
        if !may_pause || self.pause.is_some() || cluster.now_ns < self.next_pause_ns {
            return;
        }

        let from_ns = cluster.now_ns + MS + self.random.random_range(0..=commit_ns(plan));
        let until_ns = from_ns + self.random.random_range(MS..=plan.fault_duration_ns);
        self.pause = Some(CoordinatorPause { node, from_ns, until_ns });
        self.next_pause_ns = until_ns + self.random.random_range(0..=PAUSE_INTERVAL_NS_MAX);
    }

    /// Begins or ends the planned pause, if that is due.
    fn continue_pause(&mut self, cluster: &mut Cluster) {
        let Some(CoordinatorPause { node, from_ns, until_ns }) = self.pause else { return };
        let Some(machine) = cluster.machines.get_mut(&node) else { return };

        if cluster.now_ns >= until_ns || !cluster.clients_active {
            cluster.trace.event(format!("coordinator {node} resumes"));
            machine.resume();
            self.pause = None;
        } else if cluster.now_ns >= from_ns && machine.is_running() {
            cluster.trace.event(format!("coordinator {node} pauses"));
            machine.pause();
        }
    }

    /// Reads every key that a request may have written.
    fn read_final_state(&self, sim: &mut Simulation) -> Result<FinalState, Violation> {
        let mut unread: Vec<Key> = batch::logs().collect();
        for request in &self.requests {
            unread.extend(request.write.command.keys().cloned());
        }
        unread.sort_unstable();
        unread.dedup();

        let mut state = FinalState::default();
        let until_ns = sim.cluster.now_ns + READ_WITHIN_NS;
        while !unread.is_empty() {
            if sim.cluster.now_ns >= until_ns {
                let detail = format!("{:?} cannot be read; {}", unread[0], sim.cluster.describe());
                return Err(Violation::new("liveness", detail));
            }

            // A disk fault from before the healing can still stop a node, so each read chooses one again.
            let node = sim.cluster.reachable().first().map_or(0, |machine| machine.number);
            let keys = unread.split_off(unread.len().saturating_sub(READ_KEYS_MAX));
            for (key, found) in keys.iter().zip(read_keys(sim, node, keys.clone(), &ValuePart::Full)?) {
                match found {
                    Ok(found) => state.add(key.clone(), found),
                    Err(_) => unread.push(key.clone()),
                }
            }
        }
        Ok(state)
    }

    /// Restarts the quiet cluster with wall clocks that are ahead, writes once, and restarts it with the
    /// clocks corrected. Only the data group of that write then remembers the wrong time. During the random
    /// faults this is rare, because the meta group usually logs an entry while the clocks are wrong.
    fn write_once_with_clocks_ahead(&mut self, sim: &mut Simulation, node: u64) -> Result<(), Violation> {
        sim.pass(RECORDS_EXPIRE_NS)?;

        restart_all(sim, CLOCKS_AHEAD_MS)?;
        self.check_accepts(sim, node, "ahead")?;

        restart_all(sim, -CLOCKS_AHEAD_MS)?;
        sim.pass(RECORDS_EXPIRE_NS)
    }

    /// Checks that every node executes new requests in every group.
    fn check_all_accept(&mut self, sim: &mut Simulation) -> Result<(), Violation> {
        for node in sim.cluster.numbers(|machine| machine.node().is_some()) {
            for name in operation_generator::for_each_group(sim.cluster.plan.groups) {
                self.check_accepts(sim, node, &name)?;
            }
        }
        Ok(())
    }

    /// Checks that a node executes a new request in the slot of the key `name`. The request is valid until
    /// shortly after the node's cluster time.
    fn check_accepts(&mut self, sim: &mut Simulation, node: u64, name: &str) -> Result<(), Violation> {
        let until_ns = sim.cluster.now_ns + ACCEPTS_WITHIN_NS;
        loop {
            let request = Arc::new(generator::probe(self.requests.len(), name));
            if let Some(machine) = sim.cluster.machines.get(&node) {
                let request = request.clone();
                machine.spawn(move |node| async move { request.send(&node).await });
            }
            sim.until("a new idempotent request ends", READ_WITHIN_NS, |_| Arc::strong_count(&request) == 1)?;
            self.requests.push(request.clone());

            let until_ms = request.valid_until_ms.get();
            sim.cluster.trace.event(format!("node {node} ran a new request, valid until {until_ms:?}"));

            let results = request.write.results.lock().clone();
            if results.stored.iter().any(|written| matches!(written.reply, Reply::Written(_))) {
                return Ok(());
            }
            if sim.cluster.now_ns >= until_ns {
                let detail = format!("node {node} refuses a new request until {until_ms:?}: {results:?}");
                return Err(Violation::new("idempotency-blocked", detail));
            }
            sim.pass(SECOND / 2)?;
        }
    }
}

impl Workload for IdempotencyWorkload {
    fn tick(&mut self, cluster: &mut Cluster) {
        self.continue_pause(cluster);
        if !self.is_enabled || !cluster.clients_active {
            return;
        }

        if cluster.now_ns >= self.next_request_ns {
            self.next_request_ns = cluster.now_ns + self.random.random_range(0..=REQUEST_INTERVAL_NS_MAX);
            self.add_request(cluster);
        }

        self.flushes.tick(cluster, &mut self.random);
        if self.flushes.is_unfinished() {
            (self.flushed_requests, self.flushed_batches) = (self.requests.len(), self.batches.len());
        }

        while let Some(due) = self.delayed.first_entry()
            && *due.key() <= cluster.now_ns
        {
            for copy in due.remove() {
                match copy {
                    CopyOf::Request(number) => self.send_copy(cluster, number),
                    CopyOf::Batch(number) => self.send_batch_copy(cluster, number),
                }
            }
        }
    }

    fn is_waiting(&self) -> bool {
        self.pause.is_some()
            || self.requests.iter().any(|request| Arc::strong_count(request) > 1)
            || self.batches.iter().any(|batch| Arc::strong_count(batch) > 1)
            || self.flushes.is_running()
    }

    fn check_final_state(&mut self, sim: &mut Simulation, node: u64) -> Result<(), Violation> {
        if !self.is_enabled {
            return Ok(());
        }

        let state = self.read_final_state(sim)?;
        sim.cluster.trace.event(checks::summary(&self.requests));
        sim.cluster.trace.event(batch::summary(&self.batches));
        checks::check(&self.requests, self.flushed_requests, &state)
            .map_err(|detail| Violation::new("idempotency", detail))?;
        batch::check(&self.batches, self.flushed_batches, &state)
            .map_err(|detail| Violation::new("idempotency", detail))?;

        self.check_all_accept(sim)?;
        if sim.cluster.plan.faults.contains(&Fault::WrongClockOutage) {
            self.write_once_with_clocks_ahead(sim, node)?;
            self.check_all_accept(sim)?;
        }
        Ok(())
    }
}

/// Restarts all nodes with their wall clocks set ahead by `step_ms`, and waits until they serve.
fn restart_all(sim: &mut Simulation, step_ms: i64) -> Result<(), Violation> {
    sim.nemesis.restart_all_with_clock_step(&mut sim.cluster, step_ms);
    sim.nemesis.heal(&mut sim.cluster);
    sim.until("all nodes serve after an outage", RESTART_WITHIN_NS, |cluster| cluster.all_ready())
}

/// Returns about how long a coordinator needs for a transaction, in ns.
fn commit_ns(plan: &Plan) -> u64 {
    COMMIT_ROUNDS * (2 * (plan.link.latency_ns + MS) + plan.link.jitter_ns + plan.sync_ns.1)
}

/// Runs a copy, and drops it once the caller's `patience` has ended, as the server does when a connection
/// closes.
async fn cancel_after(patience: Option<Duration>, copy: impl Future<Output = ()>) {
    match patience {
        Some(patience) => tokio::time::timeout(patience, copy).await.unwrap_or_default(),
        None => copy.await,
    }
}
