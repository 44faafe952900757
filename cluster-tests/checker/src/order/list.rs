//! List-append check, for keys that are only appended to with unique elements.
//!
//! Of any two observed values, one must be a prefix of the other (Kingsbury and Alvaro, "Elle", 2020, section
//! 4.2: lists make the order of writes visible). If no element is a prefix of another, values are also split
//! into their elements.

use std::collections::{BTreeMap, HashSet};

use super::{Kind, Reporter, is_local, may_write};
use crate::history::{Input, Operation, Outcome, Output};

pub(super) fn check<'a>(operations: &[&'a Operation], report: &mut impl Reporter<'a>) {
    let appends = |op: &&&Operation| matches!(op.input, Input::Append { .. });
    let others = operations.iter().any(|op| may_write(op) && !appends(&op));
    if others || !operations.iter().any(|op| appends(&op)) {
        return;
    }
    let mut reads: Vec<(&str, &Operation)> =
        operations.iter().filter_map(|op| Some((observed_value(op)?, *op))).collect();
    reads.sort_by_key(|(value, _)| value.len());
    for pair in reads.windows(2) {
        if !pair[1].0.starts_with(pair[0].0) {
            report(Kind::ListOrder, pair[1].1, Some(pair[0].1));
        }
    }
    if let Some(elements) = Elements::of(operations) {
        for (value, read) in reads.iter() {
            elements.check(value, read, report);
        }
    }
}

fn observed_value(op: &Operation) -> Option<&str> {
    match &op.output {
        Some(Output::Read(seen)) => Some(seen.as_ref().map_or("", |seen| &seen.value)),
        _ => None,
    }
}

/// The append operations, by element.
struct Elements<'a>(BTreeMap<&'a str, &'a Operation>);

impl<'a> Elements<'a> {
    /// Returns `None` if splitting a value could be ambiguous: elements repeat, or one is a prefix of
    /// another.
    fn of(operations: &[&'a Operation]) -> Option<Self> {
        let mut elements = BTreeMap::new();
        for op in operations {
            let Input::Append { value } = &op.input else { continue };
            if value.is_empty() || elements.insert(value.as_str(), *op).is_some() {
                return None;
            }
        }
        // In sorted order, a prefix comes directly before one of its extensions.
        let prefix_free = elements.keys().zip(elements.keys().skip(1)).all(|(a, b)| !b.starts_with(a));
        prefix_free.then_some(Self(elements))
    }

    fn check(&self, mut value: &str, read: &'a Operation, report: &mut impl Reporter<'a>) {
        let mut observed = HashSet::new();
        while !value.is_empty() {
            // No element is a prefix of another, so only the largest one up to `value` can be its prefix.
            let next = self.0.range(..=value).next_back().filter(|(element, _)| value.starts_with(**element));
            let Some((element, append)) = next else { return report(Kind::Phantom, read, None) };
            value = &value[element.len()..];
            if !observed.insert(*element) {
                report(Kind::AppliedTwice, read, Some(append));
            } else if !may_write(append) {
                report(Kind::FailedWriteVisible, read, Some(append));
            } else if append.call_ns > read.return_ns {
                report(Kind::Phantom, read, Some(append));
            }
        }

        // A local read comes from one node's own replica, which may lack recent appends.
        if !is_local(read) {
            self.none_missing(&observed, read, report);
        }
    }

    /// Checks that the read contains every element acknowledged before it started.
    fn none_missing(&self, observed: &HashSet<&str>, read: &'a Operation, report: &mut impl Reporter<'a>) {
        let acknowledged = |append: &Operation| append.outcome == Outcome::Ok && may_write(append);
        let missing = self.0.iter().find(|(element, append)| {
            acknowledged(append) && append.return_ns < read.call_ns && !observed.contains(**element)
        });
        if let Some((_, append)) = missing {
            report(Kind::LostWrite, read, Some(append));
        }
    }
}
