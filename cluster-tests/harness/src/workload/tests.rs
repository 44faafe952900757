//! End-to-end tests of the workloads and the checker: a correct store passes, and every buggy one is caught.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_checker::Verdict;
use quorate_checker::clock_bounds::Tolerances;
use quorate_checker::history::{Input, Outcome, Output};

use super::stub::{Fault, serve};
use super::*;

const KEYS: u64 = 4;
/// Writes to acknowledge before checking a history. The stub's faults trigger every few operations.
const WRITES: u64 = 1000;
/// The number of writes for the TTL workload, whose keys are left alone until they expire. Early expiry is
/// only detected by a read in the middle of a key's TTL. On a busy machine that happens about ten times in
/// 200 writes, and not at all in one run of sixty.
const TTL_WRITES: u64 = 600;
/// How long those writes may take on a busy machine.
const WRITES_WITHIN: Duration = Duration::from_secs(60);

async fn run(fault: Fault, workload: Workload) -> Vec<Operation> {
    let nodes = vec![(1, serve(fault).await)];
    let only_ttl = is_only_ttl(&workload.mix);
    let running = workload.start(nodes.clone());
    running.await_writes(if only_ttl { TTL_WRITES } else { WRITES }, WRITES_WITHIN).await.unwrap();
    running.finish(&nodes, KEYS).await.unwrap()
}

fn is_only_ttl(mix: &Mix) -> bool {
    mix.kinds().all(|kind| kind == Kind::Ttl)
}

fn workload(mix: &str) -> Workload {
    let mix: Mix = mix.parse().unwrap();
    // TTL clients spend most of their time waiting for expiry times.
    let clients = if is_only_ttl(&mix) { 24 } else { 8 };
    Workload { clients, keys: KEYS, mix, ..Workload::default() }
}

async fn run_and_check(fault: Fault, mix: &str) -> (Vec<Operation>, Verdict) {
    let history = run(fault, workload(mix)).await;
    let verdict = quorate_checker::check_with_tolerances(&history, &Tolerances::DOCUMENTED);
    (history, verdict)
}

/// The kinds of violation a fault is caught by.
async fn caught(fault: Fault, mix: &str) -> BTreeSet<String> {
    let (_, verdict) = run_and_check(fault, mix).await;
    kinds(&verdict)
}

fn kinds(verdict: &Verdict) -> BTreeSet<String> {
    verdict.violations.iter().map(|v| format!("{:?}", v.kind)).collect()
}

fn assert_any(kinds: &BTreeSet<String>, any: &[&str]) {
    assert!(any.iter().any(|kind| kinds.contains(*kind)), "caught by {kinds:?}, not by any of {any:?}");
}

#[tokio::test]
async fn correct_store_passes_every_workload() {
    let (history, verdict) = run_and_check(Fault::None, "all").await;
    assert!(verdict.is_ok(), "{verdict}");
    let good: Vec<_> = history.iter().filter(|op| op.outcome == Outcome::Ok).collect();
    for kind in Mix::all().kinds() {
        assert!(good.iter().any(|op| Kind::of(&op.key) == Some(kind)), "nothing of {kind}");
    }
    let has_input = |predicate: fn(&Input) -> bool| good.iter().any(|op| predicate(&op.input));
    assert!(
        has_input(|input| matches!(input, Input::Delete))
            && has_input(|input| matches!(input, Input::Cas { .. }))
    );
    assert!(history.iter().all(|op| op.outcome != Outcome::Unknown));
}

/// A separate run, because on a fast machine the full mix finishes before many keys get a TTL or any expire.
#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn correct_store_passes_ttl_workload() {
    let (history, verdict) = run_and_check(Fault::None, "ttl").await;
    assert!(verdict.is_ok(), "{verdict}");
    let good: Vec<_> = history.iter().filter(|op| op.outcome == Outcome::Ok).collect();
    let has_input = |predicate: fn(&Input) -> bool| good.iter().any(|op| predicate(&op.input));
    assert!(
        has_input(|input| matches!(input, Input::Touch { .. }))
            && has_input(|input| *input == Input::Persist)
    );
    assert!(good.iter().any(|op| op.output == Some(Output::Missing)), "no touch came too late");
}

#[tokio::test]
async fn hang_up_after_a_write_is_valid_and_starts_a_new_process() {
    let (history, verdict) = run_and_check(Fault::HangUp, "register,counter,append,ttl,lease").await;
    assert!(verdict.is_ok(), "{verdict}");
    let lost = history.iter().find(|op| op.outcome == Outcome::Unknown).expect("a response was lost");
    let after = history.iter().find(|op| op.client == lost.client && op.call_ns > lost.return_ns);
    let after = after.expect("the client continued");
    assert_ne!(after.process, lost.process);
    assert!(after.connection > lost.connection, "over a new connection");
}

#[tokio::test]
async fn lost_writes_are_caught() {
    assert_any(&caught(Fault::LoseWrite, "register").await, &["StaleRead", "LostWrite", "Resurrected"]);
}

#[tokio::test]
async fn lost_elements_are_caught() {
    assert_any(&caught(Fault::LoseWrite, "set").await, &["LostWrite", "NotLinearizable"]);
}

#[tokio::test]
async fn stale_reads_are_caught() {
    let kinds = caught(Fault::StaleRead, "register,cas").await;
    assert_any(&kinds, &["StaleRead", "Resurrected", "NotLinearizable"]);
}

#[tokio::test]
async fn local_reads_older_than_reported_are_caught() {
    // Ages are whole milliseconds, so a key must stay unchanged for longer than that. Use many keys for the
    // eight clients.
    let workload = Workload { keys: 16 * KEYS, ..workload("register") };
    let verdict = quorate_checker::check_with_tolerances(
        &run(Fault::StaleLocal, workload).await,
        &Tolerances::DOCUMENTED,
    );
    assert_any(&kinds(&verdict), &["LocalStale"]);
}

#[tokio::test]
async fn failed_writes_that_appear_are_caught() {
    for fault in [Fault::FailButApply, Fault::FailThenApply] {
        assert_any(&caught(fault, "register").await, &["FailedWriteVisible"]);
        assert_any(&caught(fault, "counter").await, &["NotLinearizable"]);
    }
}

#[tokio::test]
async fn duplicated_or_lost_increments_and_appends_are_caught() {
    assert_any(&caught(Fault::DoubleIncr, "counter").await, &["CounterOutOfRange", "NotLinearizable"]);
    assert_any(&caught(Fault::LoseAppend, "append").await, &["LostWrite"]);
    assert_any(&caught(Fault::DoubleAppend, "append").await, &["AppliedTwice"]);
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn keys_that_expire_early_are_caught() {
    assert_any(&caught(Fault::ExpireEarly, "ttl").await, &["ExpiredEarly"]);
}

#[tokio::test]
async fn keys_that_expire_late_are_caught() {
    assert_any(&caught(Fault::ExpireLate, "ttl").await, &["ExpiredLate", "NotLinearizable"]);
}

#[tokio::test]
async fn two_holders_of_a_lock_are_caught() {
    assert_any(&caught(Fault::TwoHolders, "lease").await, &["GrantedTwice"]);
}

#[tokio::test]
async fn partially_applied_batches_are_caught() {
    let kinds = caught(Fault::PartialBatch, "batch").await;
    assert_any(&kinds, &["StaleRead", "LostWrite", "Resurrected", "NotLinearizable"]);
}

#[tokio::test]
async fn damaged_huge_values_are_phantoms() {
    assert_any(&caught(Fault::Damage, "bursts").await, &["Phantom"]);
}

#[tokio::test]
async fn open_loop_load_does_not_exceed_its_rate() {
    let nodes = vec![(1, serve(Fault::None).await)];
    let running = Workload { rate: Some(400.0), clients: 1, ..workload("register") }.start(nodes.clone());
    running.await_writes(200, WRITES_WITHIN).await.unwrap();
    let history = running.finish(&nodes, 0).await.unwrap();
    let took_s = history.last().unwrap().call_ns as f64 / 1e9;
    let rate = history.len() as f64 / took_s;
    // A busy machine may stay below the requested rate, so only an upper limit is checked.
    assert!(rate < 450.0, "{rate} a second");
}

#[tokio::test]
async fn a_seed_gives_a_client_the_same_choices() {
    let first = async |seed| -> Vec<(String, Input)> {
        let nodes = vec![(1, serve(Fault::None).await)];
        let running =
            Workload { clients: 1, seed, ..workload("register,counter,append") }.start(nodes.clone());
        running.await_writes(50, WRITES_WITHIN).await.unwrap();
        let history = running.finish(&nodes, 0).await.unwrap();
        history.into_iter().take(80).map(|op| (op.key, op.input)).collect()
    };
    let one = first(7).await;
    let same = first(7).await;
    let other = first(8).await;
    assert_eq!(one, same);
    assert_ne!(one, other);
}

#[tokio::test]
async fn clients_wait_while_there_is_no_node() {
    let nodes = vec![(1, serve(Fault::None).await)];
    let running = workload("register").start(Vec::new());
    assert!(running.await_writes(1, Duration::from_millis(50)).await.is_err());
    running.use_nodes(nodes.clone());
    running.await_writes(10, WRITES_WITHIN).await.unwrap();
    let history = running.finish(&nodes, KEYS + 1).await.unwrap();
    for key in 0..=KEYS {
        let last = history.iter().rfind(|op| op.key == name(key)).expect("every register is read in the end");

        // The workload's own clients have the ids 0 to 7, so a higher id marks one of the final reads.
        assert!(last.input.is_linearizable_read() && last.client >= 8, "{last:?} is not the last read");
    }
}

#[tokio::test]
async fn pinned_clients_use_one_node_each() {
    let nodes = vec![(1, serve(Fault::None).await), (2, serve(Fault::None).await)];
    let running = Workload { pinned: 2, clients: 3, ..workload("counter") }.start(nodes);
    running.await_writes(200, WRITES_WITHIN).await.unwrap();
    let history = running.finish(&[], 0).await.unwrap();
    let nodes_used = |client| -> BTreeSet<u64> {
        history.iter().filter(|op| op.client == client).map(|op| op.node).collect()
    };
    assert_eq!((nodes_used(0), nodes_used(1), nodes_used(2)), ([1].into(), [2].into(), [1, 2].into()));
}
