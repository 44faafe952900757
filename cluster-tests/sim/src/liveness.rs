//! What a healed cluster has to do again, within a stated simulated time.

use std::time::Duration;

use quorate_common::api_types::OperationState;
use quorate_base::GroupId;
use quorate_base::slot::Slot;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::request;
use crate::request::{Judged, ask};
use crate::clock::{MS, SECOND};
use crate::cluster::Cluster;
use crate::faults::end_moves;
use crate::outcome::Violation;
use crate::plan::Fault;
use crate::run::Run;
use crate::transactions::check_free;
use crate::{eviction_check, keys, read_through, replication};
use quorate_checker::history::{Consistency, Input, Operation, Outcome};

/// How long a healed cluster may take for each step, ns of simulated time. Long enough for the product's own patience: a
/// silent learner is given up after 15 s, a replica without a leader asks around after 10 s.
const WITHIN_NS: u64 = 60 * SECOND;
/// How long one operation may take.
const OPERATION_MAX: Duration = Duration::from_secs(5);
/// How long a key lives that goes from group to group, ms.
const MOVING_TTL_MS: u64 = 60_000;
/// How much longer it may live, ms: by the time that its new owners take to begin.
const MOVED_LATE_MS_MAX: u64 = 400;
/// Client number of the operations here.
const CLIENT: u64 = 999;

/// Every group has a leader, every node serves a write to every group, all replicas end up the same,
/// every node says that it is ready, every key can be read, nothing is lost, no transaction holds a key, and a key lives as long
/// as it should wherever it goes.
pub(crate) fn check(run: &mut Run) -> Result<(), Violation> {
    run.until("every node runs", WITHIN_NS, Cluster::all_started)?;
    run.until("every group has a leader", WITHIN_NS, has_leaders)?;
    let names = keys::for_each_group(run.cluster.plan.groups);
    for number in run.cluster.numbers(|machine| machine.node().is_some()) {
        for name in &names {
            let write = Input::Set { value: format!("probe-{number}"), ttl_ms: None };
            until_done(run, number, name, &write)?;
        }
    }
    run.until("replicas converge", WITHIN_NS, Cluster::converged)?;
    run.until("every node can serve", WITHIN_NS, Cluster::all_ready)?;
    let numbers = run.cluster.numbers(|machine| machine.node().is_some());
    for (nth, name) in keys::all(&run.cluster.plan).into_iter().enumerate() {
        let read = Input::Get(Consistency::Linearizable);
        until_done(run, numbers[nth % numbers.len()], &name, &read)?;
    }
    eviction_check::check(run)?;
    replication::check(run, numbers[0])?;
    read_through::check(run)?;
    check_free(run)?;
    check_deadline(run, numbers[0])
}

/// A key with a time to live goes from group to group, and has no more time left than before.
fn check_deadline(run: &mut Run, number: u64) -> Result<(), Violation> {
    if !run.cluster.plan.faults.contains(&Fault::MoveSlots) {
        return Ok(());
    }
    let (name, write) = ("moving", Input::Set { value: "v".to_owned(), ttl_ms: Some(MOVING_TTL_MS) });
    until_done(run, number, name, &write)?;
    let written_ns = run.cluster.now_ns;
    let slot = request::key(name).slot();
    for to in 1..=run.cluster.plan.groups {
        let later_ns = run.cluster.now_ns + SECOND / 2;
        run.until("half a second", WITHIN_NS, |cluster| cluster.now_ns >= later_ns)?;
        let (mut moved, mut done) = (begin_move(&run.cluster, number, slot, to), None);
        run.until("a slot moves", WITHIN_NS, |cluster| {
            let answer = moved.try_recv();
            // A fault from before the healing can still end the node, and the question with it.
            if answer == Err(oneshot::error::TryRecvError::Closed) {
                moved = begin_move(cluster, number, slot, to);
            }
            done = answer.ok();
            done.is_some()
        })?;
        if done != Some(true) {
            return Err(Violation::new("liveness", format!("a move failed; {}", run.cluster.describe())));
        }
    }
    let passed_ms = (run.cluster.now_ns - written_ns) / MS;
    let left_ms = until_done(run, number, name, &Input::Get(Consistency::Linearizable))?;
    if left_ms.is_none_or(|left_ms| left_ms + passed_ms <= MOVING_TTL_MS + MOVED_LATE_MS_MAX) {
        return Ok(());
    }
    let detail = format!("after {passed_ms} of {MOVING_TTL_MS} ms a key has {left_ms:?} ms left");
    Err(Violation::new("deadline-anew", detail))
}

/// Asks a node to move a slot. The answer is whether the move was done.
fn begin_move(cluster: &Cluster, number: u64, slot: Slot, to: GroupId) -> oneshot::Receiver<bool> {
    let (tell, moved) = oneshot::channel();
    if let Some(machine) = cluster.machines.get(&number) {
        machine.spawn(move |node| async move {
            let begun = loop {
                match node.move_slots((slot, slot), to).await {
                    Ok(begun) => break begun,
                    Err(_) => end_moves(&node).await,
                }
            };
            // A transaction that a fault left undecided holds its slots for some seconds more.
            let until = Instant::now() + Duration::from_nanos(WITHIN_NS);
            let ended = node.await_operation(&begun.id, until).await;
            let _ = tell.send(ended.is_ok_and(|ended| ended.state == OperationState::Done));
        });
    }
    moved
}

/// Whether every group has a leader.
pub(crate) fn has_leaders(cluster: &mut Cluster) -> bool {
    (0..=cluster.plan.groups).all(|group| cluster.leader_of(group).is_some())
}

/// Asks a node until it answers, and notes each try in the history. Returns how long the key lives on, ms, if it has a
/// deadline.
fn until_done(run: &mut Run, number: u64, name: &str, input: &Input) -> Result<Option<u64>, Violation> {
    let until_ns = run.cluster.now_ns + WITHIN_NS;
    loop {
        let called_ns = run.cluster.stamp();
        let mut answer = begin(&run.cluster, number, name, input);
        let mut judged: Option<Judged> = None;
        run.until("an operation ends", WITHIN_NS, |_| {
            match answer.try_recv() {
                Ok(all) => judged = all.into_iter().next(),
                Err(oneshot::error::TryRecvError::Closed) => judged = Some(Judged::lost(input, "closed")),
                Err(oneshot::error::TryRecvError::Empty) => {}
            }
            judged.is_some()
        })?;
        let judged = judged.unwrap_or_else(|| Judged::lost(input, "nothing"));
        let (outcome, error) = (judged.outcome, judged.error.clone());
        let left_ms =
            judged.deadline.zip(judged.time_ms).map(|(deadline, now_ms)| deadline.saturating_sub(now_ms));
        note(&mut run.cluster, number, name, input, called_ns, judged);
        if outcome == Outcome::Ok {
            return Ok(left_ms);
        }
        if run.cluster.now_ns >= until_ns {
            let detail = format!("{input:?} on {name} at node {number}: {error}; {}", run.cluster.describe());
            return Err(Violation::new("liveness", detail));
        }
        run.tick()?;
    }
}

fn begin(cluster: &Cluster, number: u64, name: &str, input: &Input) -> oneshot::Receiver<Vec<Judged>> {
    let (tell, answer) = oneshot::channel();
    let asked = vec![(name.to_owned(), input.clone())];
    if let Some(machine) = cluster.machines.get(&number) {
        machine.spawn(move |node| async move {
            // Who asked waits.
            let _ = tell.send(ask(node, asked, OPERATION_MAX).await);
        });
    }
    answer
}

fn note(cluster: &mut Cluster, node: u64, key: &str, input: &Input, call_ns: u64, judged: Judged) {
    let return_ns = cluster.stamp();
    let Judged { outcome, output, time_ms, error, .. } = judged;
    let (key, input) = (key.to_owned(), input.clone());
    let process = CLIENT + return_ns;
    let operation = Operation {
        client: CLIENT,
        process,
        node,
        key,
        call_ns,
        return_ns,
        input,
        output,
        outcome,
        time_ms,
        error,
        ..Operation::default()
    };
    cluster.trace.event(quorate_checker::describe(&operation));
    cluster.history.push(operation);
}
