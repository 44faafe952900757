//! Histories of transactions that are right by construction, from one seed.
//!
//! Virtual clients ask one store that carries out one transaction at a time, at a moment between its call and its
//! return. Some answers are lost. Such a transaction takes effect late or never.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::{MicroOp, Transaction};
use crate::history::Outcome;

/// Most operations of one transaction.
const OPERATIONS_MAX: usize = 4;
/// Appends to a list until another one takes its place. Reads show whole lists, so these must stay short.
const APPENDS_MAX: usize = 100;
/// Longest time from a call to its return, ns. Ten times that for a transaction that takes effect late.
const LATENCY_NS_MAX: u64 = 1000;
/// Longest pause of a client, ns.
const PAUSE_NS_MAX: u64 = 300;

/// What a generated history is like.
#[derive(Debug, Clone, Copy)]
pub struct TxnShape {
    /// The number of transactions.
    pub transactions: usize,
    /// The number of lists in use at a time.
    pub lists: usize,
    /// The number of clients. Each has one transaction at a time.
    pub clients: usize,
    /// The share of transactions without a certain `ok`. Half of them fail.
    pub lost: f64,
    /// Where every choice comes from.
    pub seed: u64,
}

/// Returns a right history.
pub fn generate(shape: &TxnShape) -> Vec<Transaction> {
    let mut random = StdRng::seed_from_u64(shape.seed);
    let mut planned = plan(shape, &mut random);
    planned.sort_by_key(|(at_ns, _)| *at_ns);
    let mut store = ListStore { lists: vec![(0, Vec::new()); shape.lists], elements: 0 };
    let mut history = Vec::with_capacity(planned.len());
    for (at_ns, mut transaction) in planned {
        for _ in 0..random.random_range(1..=OPERATIONS_MAX) {
            let operation = store.carry_out(at_ns.is_some(), &mut random);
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
fn plan(shape: &TxnShape, random: &mut StdRng) -> Vec<(Option<u64>, Transaction)> {
    let mut free: BTreeSet<(u64, u64)> = (0..shape.clients as u64).map(|client| (0, client)).collect();
    let mut one = || {
        let (free_ns, client) = free.pop_first()?;
        let call_ns = free_ns + random.random_range(1..PAUSE_NS_MAX);
        let took_ns = random.random_range(2..LATENCY_NS_MAX);
        let return_ns = call_ns + took_ns;
        let (outcome, at_ns) = match random.random_bool(shape.lost) {
            false => (Outcome::Ok, Some(call_ns + random.random_range(1..took_ns))),
            true => match random.random_range(0..4) {
                0 => (Outcome::Unknown, Some(call_ns + random.random_range(1..took_ns * 10))),
                1 => (Outcome::Unknown, None),
                _ => (Outcome::Fail, None),
            },
        };
        free.insert((return_ns, client));
        Some((at_ns, Transaction { client, call_ns, return_ns, outcome, operations: Vec::new() }))
    };
    (0..shape.transactions).map_while(|_| one()).collect()
}

/// Lists, each with the number of those that it took the place of.
struct ListStore {
    lists: Vec<(usize, Vec<u64>)>,
    /// The number of elements so far.
    elements: u64,
}

impl ListStore {
    /// Draws an operation. Also carries it out, if `happens`.
    fn carry_out(&mut self, happens: bool, random: &mut StdRng) -> MicroOp {
        let number = random.random_range(0..self.lists.len());
        let (replaced, list) = &mut self.lists[number];
        let key = format!("list-{number}-{replaced}");
        if random.random() {
            return MicroOp::Read { key, list: list.clone() };
        }
        self.elements += 1;
        if happens {
            list.push(self.elements);
        }
        if list.len() >= APPENDS_MAX {
            (*replaced, *list) = (*replaced + 1, Vec::new());
        }
        MicroOp::Append { key, element: self.elements }
    }
}
