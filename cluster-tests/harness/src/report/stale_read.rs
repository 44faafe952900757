//! Selects a stale read for a test report, as evidence that a person can confirm without trusting the
//! checker: two writes and a read, each of which began after the previous one had returned, where the read
//! returned the value of the first write.

use std::collections::{BTreeMap, HashMap};
use std::fmt;

use quorate_checker::Verdict;
use quorate_checker::history::{Operation, Output};
use serde::Serialize;

/// The longest value that is shown in full.
const VALUE_CHARS_MAX: usize = 16;

/// A read that returned a value which had already been overwritten.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct StaleRead {
    /// The only write of the value that the read returned.
    pub old_write: Operation,
    /// A later write, which was acknowledged before the read began.
    pub new_write: Operation,
    /// The read.
    pub read: Operation,
}

impl StaleRead {
    /// Finds the stalest such read on the keys that the checker rejected.
    pub fn find(history: &[Operation], verdict: &Verdict) -> Option<Self> {
        let mut keys: BTreeMap<&str, Vec<&Operation>> =
            verdict.violations.iter().map(|violation| (violation.key.as_str(), Vec::new())).collect();
        for operation in history {
            if let Some(operations) = keys.get_mut(operation.key.as_str()) {
                operations.push(operation);
            }
        }
        keys.values().flat_map(|operations| Self::of_key(operations)).max_by_key(Self::staleness_ns)
    }

    /// Finds the stale reads among the operations of one key. The workloads write each value only once, so
    /// a value identifies its write.
    fn of_key(operations: &[&Operation]) -> Vec<Self> {
        let mut writes = operations.to_vec();
        writes.retain(|op| op.input.value().is_some() && matches!(op.output, Some(Output::Written { .. })));
        writes.sort_by_key(|op| op.call_ns);
        let by_value: HashMap<_, _> = writes.iter().map(|op| (op.input.value(), *op)).collect();
        let mut found = Vec::new();
        for &read in operations.iter().filter(|op| op.input.is_linearizable_read()) {
            let Some(Output::Read(Some(seen))) = &read.output else { continue };
            let Some(&old_write) = by_value.get(&Some(seen.value.as_str())) else { continue };
            let next = writes.partition_point(|op| op.call_ns <= old_write.return_ns);
            if let Some(&new_write) = writes.get(next)
                && new_write.return_ns < read.call_ns
            {
                found.push(Self {
                    old_write: old_write.clone(),
                    new_write: new_write.clone(),
                    read: read.clone(),
                });
            }
        }
        found
    }

    fn staleness_ns(&self) -> u64 {
        self.read.call_ns - self.new_write.return_ns
    }

    /// The three operations in time order, each with a label.
    pub(super) fn labelled(&self) -> [(&Operation, String); 3] {
        let key = &self.read.key;
        [
            (&self.old_write, format!("set {key} {} → OK", value(&self.old_write))),
            (&self.new_write, format!("set {key} {} → OK", value(&self.new_write))),
            (&self.read, format!("get {key} → {}", value(&self.old_write))),
        ]
    }

    /// One sentence that states the contradiction.
    pub(super) fn explanation(&self) -> String {
        format!(
            "Node {} returned {}, although the write of {} was acknowledged {:.1} ms before the read began.",
            self.read.node,
            value(&self.old_write),
            value(&self.new_write),
            self.staleness_ns() as f64 / 1e6
        )
    }
}

impl fmt::Display for StaleRead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Stale read:")?;
        for (operation, label) in self.labelled() {
            writeln!(f, "  {:>20}  node {}  {label}", period(operation), operation.node)?;
        }
        writeln!(f, "  {}", self.explanation())
    }
}

/// The times of an operation's call and return.
pub(super) fn period(operation: &Operation) -> String {
    format!("{:.3} s to {:.3} s", operation.call_ns as f64 / 1e9, operation.return_ns as f64 / 1e9)
}

/// The value of a write, in quotes and without its padding.
fn value(write: &Operation) -> String {
    format!("\"{:.VALUE_CHARS_MAX$}\"", write.input.value().unwrap_or_default().trim_end_matches('.'))
}
