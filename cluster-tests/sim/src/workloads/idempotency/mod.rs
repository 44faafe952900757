//! A workload for idempotent writes (`docs/design/idempotency.md`). It sends several delayed copies of each
//! request to different nodes, and pauses the coordinators of transactions between their steps.
//!
//! [`checks`] compares the results of all copies with each other and with the final state. A request may
//! state until when it is valid, and groups refuse copies that arrive later. After the faults, every node
//! must accept new requests of that kind, whatever the wall clocks have done.

mod checks;
mod generator;
mod request;

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_primitives::key::Key;
use quorate_state::command::Reply;
use quorate_state::map::ValuePart;
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use self::checks::FinalState;
use self::generator::VALIDITY_MS_MAX;
use self::request::{Kind, Request};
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
/// Some copies stall between their acceptance and their proposal. This is how long such a stall may last
/// beyond the time for which the request is valid, in ms.
const STALL_MARGIN_MS_MAX: u64 = 1000;
/// The longest time from the end of one pause of a coordinator until the next may be planned, in ns.
const PAUSE_INTERVAL_NS_MAX: u64 = 3 * SECOND;
/// About how many replication round trips a coordinator needs for a transaction, including its reads.
const COMMIT_ROUNDS: u64 = 5;
/// How long a node of the healed cluster may refuse new requests, in ns.
const ACCEPTS_WITHIN_NS: u64 = 10 * SECOND;
/// The most keys of one final read.
const READ_KEYS_MAX: usize = 128;

/// The state of the workload.
pub(crate) struct IdempotencyWorkload {
    random: StdRng,
    is_enabled: bool,
    /// All requests, by their number. Each running copy holds a reference.
    requests: Vec<Arc<Request>>,
    next_request_ns: u64,
    /// The numbers of the requests of which a copy is due at each time, in ns.
    delayed: BTreeMap<u64, Vec<usize>>,
    pause: Option<CoordinatorPause>,
    next_pause_ns: u64,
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
            next_request_ns: 0,
            delayed: BTreeMap::new(),
            pause: None,
            next_pause_ns: 0,
        }
    }

    /// Adds a request, and schedules its copies.
    fn add_request(&mut self, now_ns: u64) {
        let request = generator::request(&mut self.random, &self.requests);
        let validity_ns = request.validity_ms.unwrap_or(VALIDITY_MS_MAX) * MS;

        // Copies of a request race with the original, find its idempotency record (its stored result), or
        // arrive when that record is about to expire or is gone.
        self.delayed.entry(now_ns).or_default().push(request.number);
        for _ in 1..self.random.random_range(2..=COPIES_MAX) {
            let delay_ns_max = [10 * MS, validity_ns, 2 * validity_ns][self.random.random_range(0..3)];
            let due_ns = now_ns + self.random.random_range(0..=delay_ns_max);
            self.delayed.entry(due_ns).or_default().push(request.number);
        }

        self.requests.push(Arc::new(request));
    }

    /// Sends one copy of a request to a random node.
    fn send_copy(&mut self, cluster: &Cluster, number: usize) {
        let Some(&machine) = cluster.reachable().choose(&mut self.random) else { return };
        let request = self.requests[number].clone();
        let is_transaction = request.kind == Kind::Transaction;

        if let Some(validity_ms) = request.validity_ms
            && request.kind != Kind::Batch
            && self.random.random_bool(0.2)
        {
            let stall_ms = self.random.random_range(validity_ms / 2..=validity_ms + STALL_MARGIN_MS_MAX);
            return machine.spawn(move |node| async move { request.send_stalled(&node, stall_ms).await });
        }

        machine.spawn(move |node| async move { request.send(&node).await });
        if is_transaction {
            self.plan_pause(cluster, machine.number);
        }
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

        let round_ns = 2 * (plan.link.latency_ns + MS) + plan.link.jitter_ns + plan.sync_ns.1;
        let from_ns = cluster.now_ns + MS + self.random.random_range(0..=COMMIT_ROUNDS * round_ns);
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
        let mut unread: Vec<Key> = Vec::new();
        for write in self.requests.iter().flat_map(|request| &request.writes) {
            unread.extend(write.command.keys().cloned());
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

    /// Checks that a node executes a new request in the slot of the key `name`. The request is valid until
    /// shortly after the node's cluster time, which is the replicated clock of the meta group.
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

            let results = request.writes[0].results.lock().clone();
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
            self.add_request(cluster.now_ns);
        }

        while let Some(due) = self.delayed.first_entry()
            && *due.key() <= cluster.now_ns
        {
            for number in due.remove() {
                self.send_copy(cluster, number);
            }
        }
    }

    fn is_waiting(&self) -> bool {
        self.pause.is_some() || self.requests.iter().any(|request| Arc::strong_count(request) > 1)
    }

    fn check_final_state(&mut self, sim: &mut Simulation, _node: u64) -> Result<(), Violation> {
        if !self.is_enabled {
            return Ok(());
        }

        let state = self.read_final_state(sim)?;
        sim.cluster.trace.event(checks::summary(&self.requests));
        checks::check(&self.requests, &state).map_err(|detail| Violation::new("idempotency", detail))?;

        for node in sim.cluster.numbers(|machine| machine.node().is_some()) {
            for name in operation_generator::for_each_group(sim.cluster.plan.groups) {
                self.check_accepts(sim, node, &name)?;
            }
        }
        Ok(())
    }
}
