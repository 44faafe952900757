//! Checks of local reads, which a node serves from its own replica and which may therefore be stale. They
//! must not go backwards on one connection, and their data must not be older than the age that the response
//! reports.

use std::collections::BTreeMap;

use super::real_time_predecessors::largest_before;
use super::{Kind, Reporter, is_local, may_remove, version};
use crate::history::{Operation, Output};

/// Allowance for reported ages being rounded to whole milliseconds.
const AGE_ROUNDING_NS: u64 = 1_000_000;

pub(super) fn check<'a>(operations: &[&'a Operation], report: &mut impl Reporter<'a>) {
    let reads = |op: &&&Operation| is_local(op) && matches!(op.output, Some(Output::Read(_)));
    let reads: Vec<&Operation> = operations.iter().filter(reads).copied().collect();
    reads_are_monotonic(&reads, report);
    let reads: Vec<&Operation> = reads.into_iter().filter(|op| op.age_ms.is_some()).collect();
    versions_are_fresh(operations, &reads, report);
    misses_are_fresh(operations, &reads, report);
}

/// Checks that neither versions nor group times go backwards on one connection.
fn reads_are_monotonic<'a>(reads: &[&'a Operation], report: &mut impl Reporter<'a>) {
    let mut last_version: BTreeMap<(u64, u64, u64), &Operation> = BTreeMap::new();
    let mut last_time = last_version.clone();
    let mut reads = reads.to_vec();
    reads.sort_by_key(|op| op.call_ns);
    for op in reads {
        let at = (op.process, op.node, op.connection);
        let mut check = |last: &mut BTreeMap<_, &'a Operation>, of: fn(&Operation) -> Option<u64>| {
            if of(op).is_some()
                && let Some(before) = last.insert(at, op)
                && of(op) < of(before)
            {
                report(Kind::LocalBackwards, op, Some(before));
            }
        };
        check(&mut last_version, version);
        check(&mut last_time, |op| op.time_ms);
    }
}

/// The time up to which a read must reflect all acknowledged or observed writes, given its reported age.
fn fresh_since_ns(op: &Operation) -> u64 {
    let age_ns = op.age_ms.unwrap_or(u64::MAX).saturating_mul(1_000_000);
    op.call_ns.saturating_sub(age_ns.saturating_add(AGE_ROUNDING_NS))
}

fn versions_are_fresh<'a>(
    operations: &[&'a Operation],
    reads: &[&'a Operation],
    report: &mut impl Reporter<'a>,
) {
    let versioned: Vec<&Operation> =
        operations.iter().filter(|op| version(op).is_some() && !is_local(op)).copied().collect();
    let hits: Vec<&Operation> = reads.iter().filter(|op| version(op).is_some()).copied().collect();
    let rank = |op: &Operation| version(op).unwrap_or_default();
    largest_before(&versioned, &hits, fresh_since_ns, rank, |op, newest| {
        if rank(op) < rank(newest) {
            report(Kind::LocalStale, op, Some(newest));
        }
    });
}

/// A miss is valid only after a delete or a write with a TTL, or if the read may predate the key's first
/// write.
fn misses_are_fresh<'a>(
    operations: &[&'a Operation],
    reads: &[&'a Operation],
    report: &mut impl Reporter<'a>,
) {
    let wrote = |op: &&&Operation| matches!(op.output, Some(Output::Written { .. }));
    let Some(first) = operations.iter().filter(wrote).min_by_key(|op| op.return_ns) else { return };
    let first_removal = operations.iter().filter(|op| may_remove(op)).map(|op| op.call_ns).min();
    for op in reads {
        let explained = first_removal.is_some_and(|removal_ns| removal_ns < op.return_ns);
        if op.output == Some(Output::Read(None)) && first.return_ns < fresh_since_ns(op) && !explained {
            report(Kind::LocalStale, op, Some(first));
        }
    }
}
