//! What reads and appends say of one list: its order, what is wrong with it, and who came before whom.
//!
//! The longest read shows the order of the appends. Every other read must be a beginning of it. Appends that no
//! read shows come after everything that the longest read shows, in an order that nobody knows.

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
    /// The read that showed the element last, by its number.
    shown_by: Option<usize>,
    /// The place of the element in the longest read.
    place: Option<usize>,
}

/// A read of a list.
#[derive(Debug)]
struct ListRead<'a> {
    transaction: usize,
    elements: &'a [u64],
    /// Whether it is a beginning of the longest read.
    fits: bool,
}

/// Everything that happened to one list.
#[derive(Debug)]
pub(super) struct ListHistory<'a> {
    key: &'a str,
    history: &'a [Transaction],
    /// By element, once all are known.
    appends: Vec<AppendedElement>,
    reads: Vec<ListRead<'a>>,
    /// The elements of the longest read.
    order: &'a [u64],
    /// One for each kind at the most: the first of many says enough.
    anomalies: Vec<Anomaly>,
}

/// Divides a history by lists.
pub(super) fn by_key(history: &[Transaction]) -> Vec<ListHistory<'_>> {
    let mut lists: BTreeMap<&str, ListHistory<'_>> = BTreeMap::new();
    for (number, transaction) in history.iter().enumerate() {
        for operation in &transaction.operations {
            let key = operation.key();
            let list = lists.entry(key).or_insert_with(|| ListHistory::new(key, history));
            match operation {
                MicroOp::Append { element, .. } => list.append(number, *element),
                MicroOp::Read { list: elements, .. } if transaction.outcome == Outcome::Ok => {
                    list.reads.push(ListRead { transaction: number, elements, fits: true });
                }
                MicroOp::Read { .. } => {}
            }
        }
    }
    lists.into_values().collect()
}

impl<'a> ListHistory<'a> {
    fn new(key: &'a str, history: &'a [Transaction]) -> Self {
        let (appends, reads, anomalies) = (Vec::new(), Vec::new(), Vec::new());
        Self { key, history, appends, reads, order: &[], anomalies }
    }

    fn append(&mut self, transaction: usize, element: u64) {
        let before = self.appends.last_mut().filter(|before| before.transaction == transaction);
        let previous = before.map(|before| {
            before.is_last = false;
            before.element
        });
        let append =
            AppendedElement { element, transaction, previous, is_last: true, shown_by: None, place: None };
        self.appends.push(append);
    }

    /// Finds the order of the list, and what is wrong with its elements. Also marks every transaction that
    /// somebody saw in `happened`.
    pub(super) fn find_order(&mut self, happened: &mut [bool]) {
        self.appends.sort_by_key(|append| append.element);
        if let Some(twice) = self.appends.windows(2).find(|pair| pair[0].element == pair[1].element) {
            let (element, both) = (twice[0].element, [twice[0].transaction, twice[1].transaction]);
            self.note(AnomalyKind::Duplicate, format!("was given {element} twice"), &both);
        }
        let Some(longest) = (0..self.reads.len()).max_by_key(|read| self.reads[*read].elements.len()) else {
            return;
        };
        self.order = self.reads[longest].elements;
        self.look_at_elements(longest, happened);
        for (place, element) in self.order.iter().enumerate() {
            if let Some(append) = self.find(*element) {
                self.appends[append].place.get_or_insert(place);
            }
        }
        self.compare_reads(longest, happened);
        self.compare_with_transactions();
        self.find_lost();
    }

    /// Checks that every read is a beginning of the longest one.
    fn compare_reads(&mut self, longest: usize, happened: &mut [bool]) {
        for read in 0..self.reads.len() {
            if self.order.starts_with(self.reads[read].elements) {
                continue;
            }
            self.reads[read].fits = false;
            let both = [self.reads[longest].transaction, self.reads[read].transaction];
            self.note(AnomalyKind::IncompatibleOrder, "was shown in two orders".to_owned(), &both);
            self.look_at_elements(read, happened);
        }
    }

    /// Returns the number of the append of an element.
    fn find(&self, element: u64) -> Option<usize> {
        self.appends.binary_search_by_key(&element, |append| append.element).ok()
    }

    /// Checks that each element of a read was appended once, by a transaction that did not fail.
    fn look_at_elements(&mut self, read: usize, happened: &mut [bool]) {
        let (reader, elements) = (self.reads[read].transaction, self.reads[read].elements);
        for &element in elements {
            let Some(append) = self.find(element) else {
                self.note(AnomalyKind::Phantom, format!("shows {element}, which nobody appended"), &[reader]);
                continue;
            };
            let writer = self.appends[append].transaction;
            if self.appends[append].shown_by.replace(read) == Some(read) {
                self.note(AnomalyKind::Duplicate, format!("shows {element} twice"), &[reader, writer]);
            }
            if self.history[writer].outcome == Outcome::Fail {
                self.note(AnomalyKind::G1a, format!("shows {element} of a failed append"), &[reader, writer]);
            } else {
                happened[writer] = true;
            }
        }
    }

    /// Checks that the list shows each transaction's appends in their order, and that no read ends among them.
    fn compare_with_transactions(&mut self) {
        let place_of = |element| self.appends[self.find(element)?].place;
        let is_out_of_order = |append: &&AppendedElement| match (append.place, append.previous) {
            (Some(place), Some(previous)) => place_of(previous).is_none_or(|before| before > place),
            _ => false,
        };
        if let Some(append) = self.appends.iter().find(is_out_of_order) {
            let (element, writer) = (append.element, append.transaction);
            let what = format!("shows {element} without what the same transaction appended before");
            self.note(AnomalyKind::IncompatibleOrder, what, &[writer]);
        }
        let half_done = self.reads.iter().find_map(|read| {
            let last = &self.appends[self.find(*read.elements.last()?)?];
            let is_half = !last.is_last && last.transaction != read.transaction;
            is_half.then_some((last.element, [read.transaction, last.transaction]))
        });
        if let Some((element, both)) = half_done {
            let what = format!("ends with {element}, in the middle of a transaction");
            self.note(AnomalyKind::G1b, what, &both);
        }
    }

    /// Returns the last call of a transaction that read the list.
    fn last_read(&self) -> Option<&ListRead<'a>> {
        self.reads.iter().max_by_key(|read| self.history[read.transaction].call_ns)
    }

    /// Returns whether no read shows an append, although one began after it was acknowledged.
    fn is_lost(&self, append: &AppendedElement, last_call_ns: u64) -> bool {
        let writer = &self.history[append.transaction];
        append.shown_by.is_none() && writer.outcome == Outcome::Ok && writer.return_ns < last_call_ns
    }

    fn find_lost(&mut self) {
        let Some(reader) = self.last_read().map(|read| read.transaction) else { return };
        let last_call_ns = self.history[reader].call_ns;
        if let Some(lost) = self.appends.iter().find(|append| self.is_lost(append, last_call_ns)) {
            let (element, writer) = (lost.element, lost.transaction);
            self.note(AnomalyKind::LostAppend, format!("lacks {element}"), &[reader, writer]);
        }
    }

    /// Notes an anomaly, with the transactions that show it.
    fn note(&mut self, kind: AnomalyKind, what: String, shown_by: &[usize]) {
        if self.anomalies.iter().any(|known| known.kind == kind) {
            return;
        }
        let lines: Vec<String> = shown_by.iter().map(|one| format!("\n{}", self.history[*one])).collect();
        self.anomalies.push(Anomaly { kind, detail: format!("{} {what}{}", self.key, lines.concat()) });
    }

    /// Returns what is wrong with the elements.
    pub(super) fn take_anomalies(&mut self) -> Vec<Anomaly> {
        std::mem::take(&mut self.anomalies)
    }

    /// Returns the key.
    pub(super) fn key(&self) -> &'a str {
        self.key
    }

    /// Adds who came before whom. `number` is that of the list.
    pub(super) fn add_edges(&self, happened: &[bool], number: usize, graph: &mut Dependencies) {
        let mut writers: Vec<(usize, usize)> = self
            .appends
            .iter()
            .filter(|append| happened[append.transaction])
            .filter_map(|append| Some((append.place?, append.transaction)))
            .collect();
        writers.sort_unstable();
        for pair in writers.windows(2) {
            graph.add(pair[0].1, Relation::WriteWrite, pair[1].1, number);
        }
        let mut read_all = Vec::new();
        for read in self.reads.iter().filter(|read| read.fits) {
            let next = writers.partition_point(|(place, _)| *place < read.elements.len());
            if let Some((_, before)) = next.checked_sub(1).map(|last| writers[last]) {
                graph.add(before, Relation::WriteRead, read.transaction, number);
            }
            match writers.get(next) {
                Some((_, after)) => graph.add(read.transaction, Relation::ReadWrite, *after, number),
                None => read_all.push(read.transaction),
            }
        }
        let not_shown = self.not_shown(happened);
        read_all.dedup();
        graph.add_all(&read_all, Relation::ReadWrite, &not_shown, number);
        let last: Vec<usize> = writers.last().map(|(_, writer)| *writer).into_iter().collect();
        graph.add_all(&last, Relation::WriteWrite, &not_shown, number);
    }

    /// Returns the transactions with appends that are in the list, behind everything that was read.
    fn not_shown(&self, happened: &[bool]) -> Vec<usize> {
        let last_call_ns = self.last_read().map_or(0, |read| self.history[read.transaction].call_ns);
        let is_behind = |append: &&AppendedElement| {
            happened[append.transaction] && append.shown_by.is_none() && !self.is_lost(append, last_call_ns)
        };
        let mut writers: Vec<usize> =
            self.appends.iter().filter(is_behind).map(|append| append.transaction).collect();
        writers.sort_unstable();
        writers.dedup();
        writers
    }
}
