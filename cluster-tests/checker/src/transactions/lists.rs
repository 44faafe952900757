//! The part of the transaction checker that analyses one list: it infers the order of the list's appends,
//! reports anomalies in its reads, and adds the dependencies between transactions that follow from them.
//!
//! The longest read gives the order of the appends, and every other read must be a prefix of it. Appends
//! that no read observed come after all elements of the longest read, in an unknown order.

use std::collections::BTreeMap;

use super::graph::{Dependencies, Relation};
use super::transaction::{MicroOp, Transaction};
use super::verdict::{Anomaly, AnomalyKind};
use crate::history::Outcome;

/// An append to a list.
#[derive(Debug)]
struct AppendedElement {
    element: u64,
    transaction: usize,
    /// The element that the same transaction appended to this list just before.
    previous: Option<u64>,
    /// Whether the same transaction appends nothing more to this list.
    is_last: bool,
    /// The index of the most recent read found to contain the element.
    observed_by: Option<usize>,
    /// The element's position in the longest read.
    position: Option<usize>,
}

/// A read of a list.
#[derive(Debug)]
struct ListRead<'a> {
    transaction: usize,
    elements: &'a [u64],
    /// Whether the read is a prefix of the longest read.
    is_prefix: bool,
}

/// All operations on one list.
#[derive(Debug)]
pub(super) struct ListHistory<'a> {
    key: &'a str,
    history: &'a [Transaction],
    /// Sorted by element once all are collected.
    appends: Vec<AppendedElement>,
    reads: Vec<ListRead<'a>>,
    /// The elements of the longest read.
    order: &'a [u64],
    /// At most one per kind, since further examples add little.
    anomalies: Vec<Anomaly>,
}

/// Splits a history by list.
pub(super) fn by_key(history: &[Transaction]) -> Vec<ListHistory<'_>> {
    let mut lists: BTreeMap<&str, ListHistory<'_>> = BTreeMap::new();
    for (number, transaction) in history.iter().enumerate() {
        for operation in &transaction.operations {
            let key = operation.key();
            let list = lists.entry(key).or_insert_with(|| ListHistory::new(key, history));
            match operation {
                MicroOp::Append { element, .. } => list.append(number, *element),
                MicroOp::Read { list: elements, .. } if transaction.outcome == Outcome::Ok => {
                    list.reads.push(ListRead { transaction: number, elements, is_prefix: true });
                }
                MicroOp::Read { .. } => {}
            }
        }
    }
    lists.into_values().collect()
}

impl<'a> ListHistory<'a> {
    fn new(key: &'a str, history: &'a [Transaction]) -> Self {
        let appends = Vec::new();
        let reads = Vec::new();
        let anomalies = Vec::new();
        Self { key, history, appends, reads, order: &[], anomalies }
    }

    fn append(&mut self, transaction: usize, element: u64) {
        let before = self.appends.last_mut().filter(|before| before.transaction == transaction);
        let previous = before.map(|before| {
            before.is_last = false;
            before.element
        });
        let append = AppendedElement {
            element,
            transaction,
            previous,
            is_last: true,
            observed_by: None,
            position: None,
        };
        self.appends.push(append);
    }

    /// Infers the order of the list and records anomalies in its elements. `committed` has a flag for each
    /// transaction of the history, which this sets if a read observed one of its appends and it did not
    /// fail.
    pub(super) fn find_order(&mut self, committed: &mut [bool]) {
        self.appends.sort_by_key(|append| append.element);
        if let Some(twice) = self.appends.windows(2).find(|pair| pair[0].element == pair[1].element) {
            let element = twice[0].element;
            let both = [twice[0].transaction, twice[1].transaction];
            self.record(AnomalyKind::Duplicate, format!("had {element} appended twice"), &both);
        }
        let Some(longest) = (0..self.reads.len()).max_by_key(|read| self.reads[*read].elements.len()) else {
            return;
        };
        self.order = self.reads[longest].elements;
        self.check_elements(longest, committed);
        for (position, element) in self.order.iter().enumerate() {
            if let Some(append) = self.find(*element) {
                self.appends[append].position.get_or_insert(position);
            }
        }
        self.compare_reads(longest, committed);
        self.compare_with_transactions();
        self.find_lost();
    }

    /// Checks that every read is a prefix of the longest one.
    fn compare_reads(&mut self, longest: usize, committed: &mut [bool]) {
        for read in 0..self.reads.len() {
            if self.order.starts_with(self.reads[read].elements) {
                continue;
            }
            self.reads[read].is_prefix = false;
            let both = [self.reads[longest].transaction, self.reads[read].transaction];
            self.record(
                AnomalyKind::IncompatibleOrder,
                "was read in two incompatible orders".to_owned(),
                &both,
            );
            self.check_elements(read, committed);
        }
    }

    /// Returns the index of the append of an element.
    fn find(&self, element: u64) -> Option<usize> {
        self.appends.binary_search_by_key(&element, |append| append.element).ok()
    }

    /// Checks that each element of a read was appended once, by a transaction that did not fail.
    fn check_elements(&mut self, read: usize, committed: &mut [bool]) {
        let reader = self.reads[read].transaction;
        let elements = self.reads[read].elements;
        for &element in elements {
            let Some(append) = self.find(element) else {
                self.record(
                    AnomalyKind::Phantom,
                    format!("contains {element}, which was never appended"),
                    &[reader],
                );
                continue;
            };

            let writer = self.appends[append].transaction;
            if self.appends[append].observed_by.replace(read) == Some(read) {
                self.record(AnomalyKind::Duplicate, format!("contains {element} twice"), &[reader, writer]);
            }

            if self.history[writer].outcome == Outcome::Fail {
                self.record(
                    AnomalyKind::G1a,
                    format!("contains {element} from a failed append"),
                    &[reader, writer],
                );
            } else {
                committed[writer] = true;
            }
        }
    }

    /// Checks that each transaction's appends appear in order, and that no read ends in the middle of them.
    fn compare_with_transactions(&mut self) {
        let position_of = |element| self.appends[self.find(element)?].position;
        let is_out_of_order = |append: &&AppendedElement| match (append.position, append.previous) {
            (Some(position), Some(previous)) => position_of(previous).is_none_or(|before| before > position),
            _ => false,
        };
        if let Some(append) = self.appends.iter().find(is_out_of_order) {
            let element = append.element;
            let writer = append.transaction;
            let description =
                format!("contains {element} without the same transaction's previous append before it");
            self.record(AnomalyKind::IncompatibleOrder, description, &[writer]);
        }
        let half_done = self.reads.iter().find_map(|read| {
            let last = &self.appends[self.find(*read.elements.last()?)?];
            let is_half = !last.is_last && last.transaction != read.transaction;
            is_half.then_some((last.element, [read.transaction, last.transaction]))
        });
        if let Some((element, both)) = half_done {
            let description = format!("ends with {element}, in the middle of a transaction");
            self.record(AnomalyKind::G1b, description, &both);
        }
    }

    /// Returns the read whose transaction was called last.
    fn last_read(&self) -> Option<&ListRead<'a>> {
        self.reads.iter().max_by_key(|read| self.history[read.transaction].call_ns)
    }

    /// Returns whether no read contains the append, although a read started after it was acknowledged.
    fn is_lost(&self, append: &AppendedElement, last_call_ns: u64) -> bool {
        let writer = &self.history[append.transaction];
        append.observed_by.is_none() && writer.outcome == Outcome::Ok && writer.return_ns < last_call_ns
    }

    fn find_lost(&mut self) {
        let Some(reader) = self.last_read().map(|read| read.transaction) else { return };
        let last_call_ns = self.history[reader].call_ns;
        if let Some(lost) = self.appends.iter().find(|append| self.is_lost(append, last_call_ns)) {
            let element = lost.element;
            let writer = lost.transaction;
            self.record(AnomalyKind::LostAppend, format!("lacks {element}"), &[reader, writer]);
        }
    }

    /// Records an anomaly with the transactions involved.
    fn record(&mut self, kind: AnomalyKind, description: String, involved: &[usize]) {
        if self.anomalies.iter().any(|known| known.kind == kind) {
            return;
        }
        let lines: Vec<String> = involved.iter().map(|one| format!("\n{}", self.history[*one])).collect();
        self.anomalies
            .push(Anomaly { kind, detail: format!("{} {description}{}", self.key, lines.concat()) });
    }

    /// Takes the recorded anomalies.
    pub(super) fn take_anomalies(&mut self) -> Vec<Anomaly> {
        std::mem::take(&mut self.anomalies)
    }

    /// Returns the key.
    pub(super) fn key(&self) -> &'a str {
        self.key
    }

    /// Adds the dependencies that this list implies. `number` identifies the list.
    pub(super) fn add_edges(&self, committed: &[bool], number: usize, graph: &mut Dependencies) {
        let mut writers: Vec<(usize, usize)> = self
            .appends
            .iter()
            .filter(|append| committed[append.transaction])
            .filter_map(|append| Some((append.position?, append.transaction)))
            .collect();
        writers.sort_unstable();
        for pair in writers.windows(2) {
            graph.add(pair[0].1, Relation::WriteWrite, pair[1].1, number);
        }

        let mut read_all = Vec::new();
        for read in self.reads.iter().filter(|read| read.is_prefix) {
            let next = writers.partition_point(|(position, _)| *position < read.elements.len());
            if let Some((_, before)) = next.checked_sub(1).map(|last| writers[last]) {
                graph.add(before, Relation::WriteRead, read.transaction, number);
            }
            match writers.get(next) {
                Some((_, after)) => graph.add(read.transaction, Relation::ReadWrite, *after, number),
                None => read_all.push(read.transaction),
            }
        }

        // An append that no read observed comes after every read that saw all observed appends, and after the
        // last observed append.
        let unobserved = self.unobserved_writers(committed);
        read_all.dedup();
        graph.add_all(&read_all, Relation::ReadWrite, &unobserved, number);
        let last: Vec<usize> = writers.last().map(|(_, writer)| *writer).into_iter().collect();
        graph.add_all(&last, Relation::WriteWrite, &unobserved, number);
    }

    /// Returns the committed transactions whose appends come after everything that was read.
    fn unobserved_writers(&self, committed: &[bool]) -> Vec<usize> {
        let last_call_ns = self.last_read().map_or(0, |read| self.history[read.transaction].call_ns);
        let is_behind = |append: &&AppendedElement| {
            committed[append.transaction]
                && append.observed_by.is_none()
                && !self.is_lost(append, last_call_ns)
        };
        let mut writers: Vec<usize> =
            self.appends.iter().filter(is_behind).map(|append| append.transaction).collect();
        writers.sort_unstable();
        writers.dedup();
        writers
    }
}
