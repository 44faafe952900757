//! Unit tests of the workload scripts: which operations they choose, and how they react to results.

use std::collections::HashSet;

use quorate_checker::history::{Consistency, Expect, Expires, Outcome, Output};

use super::*;
use crate::workload::Workload;

const MS: u64 = 1_000_000;

fn sampler() -> Sampler {
    Sampler::new(3, &Workload { seed: 1, ..Workload::default() })
}

/// Runs the script until it chooses an operation that matches.
fn until<T>(
    script: &mut dyn Script,
    sampler: &mut Sampler,
    mut predicate: impl FnMut(&str, &Input) -> Option<T>,
) -> T {
    let mut step = || match script.next(sampler) {
        Step::One(key, input) => predicate(&key, &input),
        Step::Batch(_) | Step::Wait(_) => None,
    };
    (0..10_000).find_map(|_| step()).expect("a matching operation is eventually chosen")
}

fn completed(key: &str, input: Input, output: Output) -> Operation {
    Operation {
        key: key.into(),
        input,
        output: Some(output),
        outcome: Outcome::Ok,
        return_ns: 1000 * MS,
        ..Operation::default()
    }
}

fn written(version: u64) -> Output {
    Output::Written { version: Some(version), created: Some(true), value: None }
}

const EXPIRING_KEY: &str = "ttl-0.0.1";

/// Whether any of 20 steps at time `ms` targets another key.
fn picks_other_key(ttl: &mut ttl::Ttl, sampler: &mut Sampler, ms: u64) -> bool {
    sampler.now_ns = ms * MS;
    (0..20).any(|_| matches!(ttl.next(sampler), Step::One(key, _) if key != EXPIRING_KEY))
}

/// A client that set a key at 1,000 ms which expires at 1,500 ms.
fn waiting() -> ttl::Ttl {
    let mut ttl = ttl::Ttl::default();
    let set = completed(EXPIRING_KEY, Input::Set { value: "v".into(), ttl_ms: Some(500) }, written(7));
    ttl.learn(&Operation { expires: Expires::In(500), ..set });
    ttl
}

#[test]
fn ttl_script_reads_a_key_around_its_expiry_time() {
    let mut ttl = waiting();
    let mut sampler = sampler();
    sampler.now_ns = 1480 * MS;
    assert_eq!(
        ttl.next(&mut sampler),
        Step::Wait(Duration::from_millis(5)),
        "reads start 15 ms before the expiry time"
    );
    assert!(!picks_other_key(&mut ttl, &mut sampler, 1490));
    assert!(!picks_other_key(&mut ttl, &mut sampler, 1900), "a late step still reads the key");

    // The script gives up one second after the expiry time.
    assert!(picks_other_key(&mut ttl, &mut sampler, 2501), "but not indefinitely");
}

#[test]
fn ttl_script_rereads_an_expired_key_briefly() {
    let mut ttl = waiting();
    let mut sampler = sampler();
    ttl.learn(&completed(EXPIRING_KEY, Input::Get(Consistency::Lease), Output::Read(None)));

    // The script polls a key until 15 ms after its expiry time.
    assert!(!picks_other_key(&mut ttl, &mut sampler, 1514));
    assert!(picks_other_key(&mut ttl, &mut sampler, 1516));
}

/// A client waits for at most six expiry times at once, and this one has ten.
#[test]
fn ttl_script_stops_writing_at_its_expiry_time_limit() {
    let mut ttl = ttl::Ttl::default();
    let mut sampler = sampler();
    for number in 0..10 {
        let input = Input::Set { value: "v".into(), ttl_ms: Some(4000) };
        let set = completed(&format!("ttl-0.0.{number}"), input, written(number));
        ttl.learn(&Operation { expires: Expires::In(4000), ..set });
    }
    sampler.now_ns = 1001 * MS;
    for _ in 0..200 {
        assert!(matches!(ttl.next(&mut sampler), Step::Wait(_) | Step::One(_, Input::Get(_))));
    }
}

#[test]
fn lease_script_renews_by_token_until_the_lock_is_lost() {
    // A client may release a lock before renewing it, so try many seeds.
    let renewed = (0..50).filter(|seed| lock_is_renewed_and_lost(*seed)).count();
    assert!(renewed > 10, "{renewed} of 50");
}

/// Checks that a lock is renewed by its version, and is given up after a renewal with an unknown outcome.
/// Returns `false` if the client released the lock before it renewed it.
fn lock_is_renewed_and_lost(seed: u64) -> bool {
    let mut lease = lease::Lease::default();
    let mut sampler = Sampler::new(3, &Workload { seed, ..Workload::default() });
    let absent = |key: &str, input: &Input| match input {
        Input::Cas { expect: Expect::Absent, .. } => Some((key.to_owned(), input.clone())),
        _ => None,
    };
    let (key, taken) = until(&mut lease, &mut sampler, absent);
    lease.learn(&completed(&key, taken, written(42)));
    let (renewed, expect) = until(&mut lease, &mut sampler, |key, input| match input {
        Input::Cas { expect, ttl_ms: Some(100..), .. } => Some((key.to_owned(), expect.clone())),
        _ => None,
    });
    if expect == Expect::Absent {
        return false;
    }
    assert_eq!((renewed, expect), (key.clone(), Expect::Version(42)));
    let renewal = Input::Cas { expect: Expect::Version(42), value: "v".into(), ttl_ms: Some(100) };
    lease.learn(&Operation {
        outcome: Outcome::Unknown,
        output: None,
        ..completed(&key, renewal, written(43))
    });
    for _ in 0..100 {
        if let Step::One(_, Input::Cas { expect, .. }) = lease.next(&mut sampler) {
            assert_eq!(expect, Expect::Absent, "an unknown outcome means that the lock is lost");
        }
    }
    true
}

#[test]
fn batch_has_distinct_keys_and_one_consistency_level() {
    let mut batch = batch::Batch::default();
    let mut sampler = sampler();
    for _ in 0..500 {
        let Step::Batch(operations) = batch.next(&mut sampler) else { panic!("not a batch") };
        let keys: HashSet<&String> = operations.iter().map(|(key, _)| key).collect();
        assert_eq!(keys.len(), operations.len());
        let reads: HashSet<Consistency> = operations
            .iter()
            .filter_map(|(_, input)| match input {
                Input::Get(level) => Some(*level),
                _ => None,
            })
            .collect();
        assert!(!operations.is_empty() && reads.len() <= 1);
    }
}

/// A burst lasts 500 ms, and one begins every 1,500 ms.
#[test]
fn bursts_follow_the_shared_clock() {
    let mut bursts = bursts::Bursts;
    let mut sampler = sampler();
    let mut waits = |ms: u64| {
        sampler.now_ns = ms * MS;
        matches!(bursts.next(&mut sampler), Step::Wait(_))
    };
    assert!(!waits(0) && !waits(499) && waits(500) && waits(1499) && !waits(1500));
}

#[test]
fn long_lists_are_only_read() {
    let mut append = append::Append::default();
    let mut sampler = sampler();
    let key = until(&mut append, &mut sampler, |key, input| {
        matches!(input, Input::Append { .. }).then(|| key.to_owned())
    });

    // This list has just over 2,000 bytes, the size at which clients stop appending.
    let long = quorate_checker::history::Seen { value: "1-1,".repeat(501), version: Some(9) };
    append.learn(&completed(&key, Input::default(), Output::Read(Some(long))));
    for _ in 0..1000 {
        let Step::One(chosen, input) = append.next(&mut sampler) else { panic!("one at a time") };
        assert!(chosen != key || matches!(input, Input::Get(_)));
    }
}
