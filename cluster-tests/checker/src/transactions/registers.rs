//! Checks transactions over read-write registers.
//!
//! They use the same types as list transactions: a write is an append, and a read returns only the last
//! element. Values written to a register are unique.
//!
//! Reads do not reveal the order of writes here. Only two facts are known: every write follows the empty
//! register, and a transaction's write directly follows the value it read. As in Elle, a value without a
//! writer is not an anomaly; it is assumed to come from outside the history.

use std::collections::{BTreeMap, BTreeSet};

use super::graph::{Dependencies, Relation};
use super::transaction::{MicroOp, Transaction};
use super::verdict::{Anomaly, AnomalyKind, TxnVerdict};
use super::{acknowledged, cycles_of, internal_consistency};
use crate::history::Outcome;

/// All operations on one register, with transactions in history order.
#[derive(Debug, Default)]
struct RegisterHistory {
    /// The writer of each value, and whether the same transaction overwrote it.
    writes: BTreeMap<u64, (usize, bool)>,
    /// The transactions that read each value before writing the register themselves. `None` stands for the
    /// empty register.
    reads: BTreeMap<Option<u64>, Vec<usize>>,
}

/// Checks a history of register transactions.
pub fn check(history: &[Transaction]) -> TxnVerdict {
    let transactions = history.len();
    let history = &with_external_writes(history);
    let mut anomalies = internal_consistency::check(history, internal_consistency::of_register);
    let mut committed = acknowledged(history);
    let registers = by_key(history);
    for (key, register) in &registers {
        anomalies.extend(register.invalid_reads(key, history));
        let written = |value: &Option<u64>| Some(register.writes.get(&(*value)?)?.0);
        for writer in register.reads.keys().filter_map(written) {
            committed[writer] = true;
        }
    }
    let mut graph = Dependencies::new(history.len());
    for (number, register) in registers.values().enumerate() {
        register.add_edges(&committed, number, &mut graph);
    }
    let keys: Vec<&str> = registers.keys().copied().collect();
    anomalies.append(&mut cycles_of(history, &committed, graph, &keys));
    TxnVerdict { transactions, anomalies }
}

/// Adds a write of unknown outcome for each value that was read and not written.
fn with_external_writes(history: &[Transaction]) -> Vec<Transaction> {
    let mut written = BTreeSet::new();
    let mut read = BTreeSet::new();
    for operation in history.iter().flat_map(|transaction| &transaction.operations) {
        match operation {
            MicroOp::Append { key, element } => drop(written.insert((key, *element))),
            MicroOp::Read { key, list } => read.extend(list.iter().map(|element| (key, *element))),
        }
    }
    let other = |(key, element): &(&String, u64)| Transaction {
        client: 0,
        call_ns: 0,
        return_ns: 0,
        outcome: Outcome::Unknown,
        operations: vec![MicroOp::Append { key: (*key).clone(), element: *element }],
        continues_pipeline: false,
    };
    history.iter().cloned().chain(read.difference(&written).map(other)).collect()
}

fn by_key(history: &[Transaction]) -> BTreeMap<&str, RegisterHistory> {
    let mut registers: BTreeMap<&str, RegisterHistory> = BTreeMap::new();
    for (number, transaction) in history.iter().enumerate() {
        let mut last_written: BTreeMap<&str, u64> = BTreeMap::new();
        for operation in &transaction.operations {
            let register = registers.entry(operation.key()).or_default();
            match operation {
                MicroOp::Append { key, element } => {
                    if let Some(write) =
                        last_written.insert(key, *element).and_then(|before| register.writes.get_mut(&before))
                    {
                        write.1 = true;
                    }
                    register.writes.insert(*element, (number, false));
                }
                MicroOp::Read { key, list } => {
                    if transaction.outcome == Outcome::Ok && !last_written.contains_key(key.as_str()) {
                        register.reads.entry(list.last().copied()).or_default().push(number);
                    }
                }
            }
        }
    }
    registers
}

impl RegisterHistory {
    /// Returns the aborted reads (G1a) and intermediate reads (G1b).
    fn invalid_reads(&self, key: &str, history: &[Transaction]) -> Vec<Anomaly> {
        let wrong = |(value, readers): (&Option<u64>, &Vec<usize>)| {
            let (writer, is_overwritten) = *self.writes.get(&(*value)?)?;
            let reader = *readers.iter().find(|reader| **reader != writer)?;
            let (kind, what) = match history[writer].outcome {
                Outcome::Fail => (AnomalyKind::G1a, "a failed transaction"),
                _ if is_overwritten => (AnomalyKind::G1b, "the middle of a transaction"),
                _ => return None,
            };
            let detail =
                format!("{key} was read with a value from {what}\n{}\n{}", history[reader], history[writer]);
            Some(Anomaly { kind, detail })
        };
        self.reads.iter().filter_map(wrong).collect()
    }

    fn add_edges(&self, committed: &[bool], number: usize, graph: &mut Dependencies) {
        let writers: BTreeSet<usize> =
            self.writes.values().map(|(writer, _)| *writer).filter(|writer| committed[*writer]).collect();
        for (value, readers) in &self.reads {
            let mut readers = readers.clone();
            readers.dedup();
            let next: Vec<usize> = match value {
                // The writers known to follow the value: all of them for the empty register, and otherwise
                // those that read the value first.
                None => writers.iter().copied().collect(),
                Some(_) => readers.iter().copied().filter(|reader| writers.contains(reader)).collect(),
            };
            graph.add_all(&readers, Relation::ReadWrite, &next, number);
            if let Some((writer, _)) = value.and_then(|value| self.writes.get(&value)) {
                for &reader in readers.iter() {
                    graph.add(*writer, Relation::WriteRead, reader, number);
                }
            }
        }
    }
}
