//! Generates transaction histories that are valid by construction from a seed.
//!
//! Virtual clients send transactions to one store, which executes each atomically between its call and
//! return. Some responses are lost; such a transaction takes effect late or never.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{MicroOp, Transaction};
use crate::history::Outcome;

/// Maximum number of operations per transaction.
const OPERATIONS_MAX: usize = 4;
/// Number of appends after which a list is replaced by a new key. Reads return whole lists, so lists must
/// stay short.
const APPENDS_MAX: usize = 100;
/// Longest time from a call to its return, ns. Ten times that for a transaction that takes effect late.
const LATENCY_NS_MAX: u64 = 1000;
/// Longest pause of a client, ns.
const PAUSE_NS_MAX: u64 = 300;

/// Parameters of a generated transaction history.
#[derive(Debug, Clone, Copy)]
pub struct TxnHistoryOptions {
    /// The number of transactions.
    pub transactions: usize,
    /// The number of lists in use at a time.
    pub lists: usize,
    /// The number of clients. Each has one transaction in flight at a time.
    pub clients: usize,
    /// The fraction of transactions that are not acknowledged. Half of them fail; the rest have an unknown
    /// outcome.
    pub lost: f64,
    /// The random seed.
    pub seed: u64,
}

/// Generates a valid history.
pub fn generate(options: &TxnHistoryOptions) -> Vec<Transaction> {
    let mut random = StdRng::seed_from_u64(options.seed);
    let mut planned = plan(options, &mut random);
    planned.sort_by_key(|(at_ns, _)| *at_ns);
    let mut store = ListStore { lists: vec![(0, Vec::new()); options.lists], elements: 0 };
    let mut history = Vec::with_capacity(planned.len());
    for (at_ns, mut transaction) in planned {
        for _ in 0..random.random_range(1..=OPERATIONS_MAX) {
            let operation = store.random_operation(at_ns.is_some(), &mut random);

            // A read has a result only if the transaction got a response.
            if transaction.outcome == Outcome::Ok || matches!(operation, MicroOp::Append { .. }) {
                transaction.operations.push(operation);
            }
        }
        history.push(transaction);
    }
    history.sort_by_key(|transaction| transaction.call_ns);
    history
}

/// Returns transactions without operations, and when each takes effect, if it does.
fn plan(options: &TxnHistoryOptions, random: &mut StdRng) -> Vec<(Option<u64>, Transaction)> {
    // When each client is free for its next transaction, in ns, and its id.
    let mut free: BTreeSet<(u64, u64)> = (0..options.clients as u64).map(|client| (0, client)).collect();
    let mut one = || {
        let (free_ns, client) = free.pop_first()?;
        let call_ns = free_ns + random.random_range(1..PAUSE_NS_MAX);
        let took_ns = random.random_range(2..LATENCY_NS_MAX);
        let return_ns = call_ns + took_ns;
        let (outcome, at_ns) = match random.random_bool(options.lost) {
            false => (Outcome::Ok, Some(call_ns + random.random_range(1..took_ns))),
            true => match random.random_range(0..4) {
                0 => (Outcome::Unknown, Some(call_ns + random.random_range(1..took_ns * 10))),
                1 => (Outcome::Unknown, None),
                _ => (Outcome::Fail, None),
            },
        };
        free.insert((return_ns, client));
        let operations = Vec::new();
        Some((
            at_ns,
            Transaction { client, call_ns, return_ns, outcome, operations, continues_pipeline: false },
        ))
    };
    (0..options.transactions).map_while(|_| one()).collect()
}

/// The current lists, each with its generation: how many lists it has replaced.
struct ListStore {
    lists: Vec<(usize, Vec<u64>)>,
    /// The number of elements so far.
    elements: u64,
}

impl ListStore {
    /// Picks a random operation, and applies it if `takes_effect`.
    fn random_operation(&mut self, takes_effect: bool, random: &mut StdRng) -> MicroOp {
        let number = random.random_range(0..self.lists.len());
        let (replaced, list) = &mut self.lists[number];
        let key = format!("list-{number}-{replaced}");
        if random.random() {
            return MicroOp::Read { key, list: list.clone() };
        }
        self.elements += 1;
        if takes_effect {
            list.push(self.elements);
        }
        if list.len() >= APPENDS_MAX {
            (*replaced, *list) = (*replaced + 1, Vec::new());
        }
        MicroOp::Append { key, element: self.elements }
    }
}
