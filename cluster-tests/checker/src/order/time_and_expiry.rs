//! Checks that group time never goes backwards, and that keys expire neither too early nor too late in real
//! time.

use std::collections::HashMap;

use super::real_time_predecessors::largest_before;
use super::{Kind, Reporter, is_local, latest_effect_ns, may_write, observes_absent, version};
use crate::clock_bounds::Tolerances;
use crate::history::{Input, Operation, Outcome, Output};

/// Checks one key's operations. `tolerances` says how early and how late a key may expire in real time, in
/// addition to clock drift; a limit of `None` is not checked. Local reads may be stale and are ignored.
pub(super) fn check<'a>(
    operations: &[&'a Operation],
    tolerances: &Tolerances,
    report: &mut impl Reporter<'a>,
) {
    time_is_monotonic(operations, report);
    if let Some(early_ms) = tolerances.early_ms {
        never_early(operations, early_ms, tolerances, report);
    }
    if let Some(late_ms) = tolerances.late_ms {
        never_late(operations, late_ms, tolerances, report);
        never_late_without_versions(operations, late_ms, tolerances, report);
    }
}

/// An operation called after a write was acknowledged must not report an earlier time than the write's log
/// entry. Only writes set the lower bound: a read reports its leader's clock, and the next leader's may be
/// slightly behind.
fn time_is_monotonic<'a>(operations: &[&'a Operation], report: &mut impl Reporter<'a>) {
    let has_time = |op: &&&Operation| op.time_ms.is_some() && op.outcome == Outcome::Ok && !is_local(op);
    let timed: Vec<&Operation> = operations.iter().filter(has_time).copied().collect();
    let writes: Vec<&Operation> =
        timed.iter().filter(|op| !matches!(op.output, Some(Output::Read(_)))).copied().collect();
    let time = |op: &Operation| op.time_ms.unwrap_or_default();
    largest_before(
        &writes,
        &timed,
        |op| op.call_ns,
        time,
        |op, write| {
            if time(op) < time(write) {
                report(Kind::TimeBackwards, op, Some(write));
            }
        },
    );
}

/// Reports a key that is absent too soon after the only write that can have set its expiry time.
fn never_early<'a>(
    operations: &[&'a Operation],
    early_ms: u64,
    tolerances: &Tolerances,
    report: &mut impl Reporter<'a>,
) {
    let writes: Vec<&Operation> = operations.iter().filter(|op| may_write(op)).copied().collect();
    let sets_ttl = |op: &Operation| op.outcome == Outcome::Ok && op.input.ttl_ms().is_some();
    for op in operations.iter().filter(|op| observes_absent(op)) {
        // Skip the check unless the last acknowledged write with a TTL is the only write that can have taken
        // effect between its own call and this operation's return.
        let done = writes.iter().filter(|w| sets_ttl(w) && w.return_ns < op.call_ns);
        let Some(last) = done.max_by_key(|w| w.call_ns) else { continue };
        let between = |w: &&&&Operation| w.call_ns < op.return_ns && latest_effect_ns(w) >= last.call_ns;
        let is_only_write =
            writes.iter().filter(|w| !std::ptr::eq(**w, *op)).filter(|w| between(&w)).count() == 1;
        let ttl_ms = last.input.ttl_ms().unwrap_or_default();
        let min_ms = (ttl_ms - tolerances.drift(ttl_ms)).saturating_sub(early_ms);
        if is_only_write && op.return_ns - last.call_ns < min_ms.saturating_mul(1_000_000) {
            report(Kind::ExpiredEarly, op, Some(last));
        }
    }
}

/// Reports a key that still has the version of a write too long after that write's TTL ran out.
fn never_late<'a>(
    operations: &[&'a Operation],
    late_ms: u64,
    tolerances: &Tolerances,
    report: &mut impl Reporter<'a>,
) {
    let version_and_ttl = |op: &Operation| match (&op.output, op.input.ttl_ms()) {
        (Some(Output::Written { version: Some(version), .. }), Some(ttl_ms)) => Some((*version, ttl_ms)),
        _ => None,
    };
    let written: HashMap<u64, (&Operation, u64)> = operations
        .iter()
        .filter_map(|op| version_and_ttl(op).map(|(version, ttl_ms)| (version, (*op, ttl_ms))))
        .collect();
    for op in operations {
        let is_present = matches!(op.output, Some(Output::Read(Some(_)) | Output::Mismatch { .. }));
        let Some((write, ttl_ms)) = version(op).and_then(|version| written.get(&version)) else { continue };
        let max_ms = ttl_ms.saturating_add(tolerances.drift(*ttl_ms)).saturating_add(late_ms);
        let passed_ns = op.call_ns.saturating_sub(write.return_ns);
        if is_present && !is_local(op) && passed_ns > max_ms.saturating_mul(1_000_000) {
            report(Kind::ExpiredLate, op, Some(write));
        }
    }
}

/// Like [`never_late`] for reads without a version, such as those of hash fields. The value identifies the
/// write, whose expiry time applies unless another operation may have changed it in between.
fn never_late_without_versions<'a>(
    operations: &[&'a Operation],
    late_ms: u64,
    tolerances: &Tolerances,
    report: &mut impl Reporter<'a>,
) {
    let mut writers: HashMap<&str, Vec<&'a Operation>> = HashMap::new();

    // The writes that keep or extend the value, such as a touch, and so may change the expiry time under
    // it.
    let mut others = Vec::new();
    for &op in operations.iter().filter(|op| may_write(op) && op.input != Input::Delete) {
        match op.input.value() {
            Some(value) => writers.entry(value).or_default().push(op),
            None => others.push(op),
        }
    }
    for &op in operations.iter().filter(|op| !is_local(op) && version(op).is_none()) {
        let Some(Output::Read(Some(seen))) = &op.output else { continue };
        let Some(&[write]) = writers.get(seen.value.as_str()).map(Vec::as_slice) else { continue };
        let Some(ttl_ms) = write.input.ttl_ms() else { continue };
        let max_ms = ttl_ms.saturating_add(tolerances.drift(ttl_ms)).saturating_add(late_ms);
        let passed_ns = op.call_ns.saturating_sub(latest_effect_ns(write));
        if passed_ns > max_ms.saturating_mul(1_000_000)
            && !others
                .iter()
                .any(|other| other.call_ns < op.return_ns && latest_effect_ns(other) >= write.call_ns)
        {
            report(Kind::ExpiredLate, op, Some(write));
        }
    }
}
