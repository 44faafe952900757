//! Version checks: a version identifies exactly one value and one write, and versions increase in real time.
//!
//! All keys of a Raft group take their versions from one counter. A delete reports that counter, which it
//! increases only if it removed the key. Local reads may be stale, so they are exempt from the real-time
//! order.

use std::collections::{BTreeMap, HashMap};

use super::real_time_predecessors::largest_before;
use super::{Kind, Reporter, is_local, observes_absent, version};
use crate::history::{Expect, Input, Operation, Output};

pub(super) fn check<'a>(operations: &[&'a Operation], report: &mut impl Reporter<'a>) {
    one_value_per_version(operations, report);
    one_write_per_version(operations, report);
    versions_are_monotonic(operations, report);
    no_resurrection(operations, report);
    absent_since_holds(operations, report);
}

fn one_value_per_version<'a>(operations: &[&'a Operation], report: &mut impl Reporter<'a>) {
    let mut values: HashMap<u64, (&str, &Operation)> = HashMap::new();
    for op in operations {
        let (version, value) = match &op.output {
            Some(Output::Read(Some(seen))) => (seen.version, Some(seen.value.as_str())),
            Some(Output::Written { version, value, .. }) => (*version, value.as_deref().or(op.input.value())),
            _ => continue,
        };
        let (Some(version), Some(value)) = (version, value) else { continue };
        let (first, by) = *values.entry(version).or_insert((value, op));
        if first != value {
            report(Kind::VersionReused, op, Some(by));
        }
    }
}

fn one_write_per_version<'a>(operations: &[&'a Operation], report: &mut impl Reporter<'a>) {
    let mut writes: HashMap<u64, &Operation> = HashMap::new();
    for op in operations {
        let Some(Output::Written { version: Some(version), .. }) = op.output else { continue };
        if let Some(by) = writes.insert(version, op) {
            report(Kind::VersionReused, op, Some(by));
        }
    }
}

/// An operation called after another returned must not report a smaller version, and a write must report a
/// larger one.
fn versions_are_monotonic<'a>(operations: &[&'a Operation], report: &mut impl Reporter<'a>) {
    let has_version = |op: &&&Operation| !is_local(op) && version(op).is_some();
    let versioned: Vec<&Operation> = operations.iter().filter(has_version).copied().collect();
    let rank = |op: &Operation| version(op).unwrap_or_default();
    largest_before(
        &versioned,
        &versioned,
        |op| op.call_ns,
        rank,
        |op, largest| {
            if let Some(kind) = order_violation(op, largest) {
                report(kind, op, Some(largest));
            }
        },
    );
}

/// The violation, if any, shown by `op`, which was called after `before` returned.
fn order_violation(op: &Operation, before: &Operation) -> Option<Kind> {
    let now = version(op)?;
    let old = version(before)?;
    match (&op.output, &before.output) {
        (Some(Output::Written { .. }), _) => (now <= old).then_some(Kind::VersionOrder),
        (Some(Output::Deleted { deleted: true, .. }), _) => (now <= old).then_some(Kind::VersionOrder),
        (Some(Output::Deleted { .. }), _) => (now < old).then_some(Kind::VersionOrder),
        (Some(_), Some(Output::Deleted { .. })) => (now <= old).then_some(Kind::Resurrected),
        (Some(_), _) => (now < old).then_some(Kind::StaleRead),
        (None, _) => None,
    }
}

/// A key that was observed present and then absent (typically by expiry) must not reappear with the same
/// version.
fn no_resurrection<'a>(operations: &[&'a Operation], report: &mut impl Reporter<'a>) {
    let mut first_seen_ns: HashMap<u64, u64> = HashMap::new();
    for op in operations {
        let Some(version) = present_version(op) else { continue };
        let since = first_seen_ns.entry(version).or_insert(op.return_ns);
        *since = op.return_ns.min(*since);
    }

    let absent: Vec<&Operation> = operations.iter().filter(|op| observes_absent(op)).copied().collect();
    let seen_again: Vec<&Operation> = operations
        .iter()
        .filter(|op| !is_local(op) && matches!(op.output, Some(Output::Read(_) | Output::Mismatch { .. })))
        .filter(|op| version(op).is_some())
        .copied()
        .collect();

    // Of the operations that found the key absent, the one that was called last is the strongest evidence:
    // it is the most likely to have begun after the version was first seen.
    largest_before(
        &absent,
        &seen_again,
        |op| op.call_ns,
        |op| op.call_ns,
        |op, absent| {
            let since = version(op).and_then(|version| first_seen_ns.get(&version));
            if since.is_some_and(|since| *since < absent.call_ns) {
                report(Kind::Resurrected, op, Some(absent));
            }
        },
    );
}

/// A write conditional on the key being absent since a version must be the first write after that version.
fn absent_since_holds<'a>(operations: &[&'a Operation], report: &mut impl Reporter<'a>) {
    let written = |op: &&'a Operation| match op.output {
        Some(Output::Written { version, .. }) => Some((version?, *op)),
        _ => None,
    };
    let writes: BTreeMap<u64, &Operation> = operations.iter().filter_map(written).collect();
    for (&version, op) in &writes {
        let Input::Cas { expect: Expect::AbsentSince(since), .. } = op.input else { continue };
        if let Some((_, between)) = writes.range(since + 1..version.max(since + 1)).next() {
            report(Kind::NotLinearizable, op, Some(between));
        }
    }
}

/// The version of the existing key, as reported by the operation.
fn present_version(op: &Operation) -> Option<u64> {
    match op.output {
        Some(Output::Deleted { .. }) => None,
        _ => version(op),
    }
}
