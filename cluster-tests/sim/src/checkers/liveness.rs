//! Liveness checks: what a healed cluster, whose injected faults have ended, must achieve within a limited
//! simulated time. The operations of the checks are added to the clients' history, so that the
//! linearizability check knows their writes. A `number` is the id of a node.

use std::time::Duration;

use quorate_api::types::OperationState;
use quorate_checker::hash_field::FieldReply;
use quorate_checker::history::{Consistency, Input, Operation, Outcome};
use quorate_node::{Read, RequestContext};
use quorate_primitives::GroupId;
use quorate_primitives::slot::Slot;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::client::hash_fields;
use crate::client::request;
use crate::client::request::execute;
use crate::client::result::OperationResult;
use crate::cluster::Cluster;
use crate::faults::cancel_operations;
use crate::outcome::Violation;
use crate::plan::Fault;
use crate::simulation::Simulation;
use crate::workloads::keys::operation_generator;
use crate::world::clock::{MS, SECOND};

/// The time limit for each step, in simulated ns. It exceeds the product's own timeouts: an unresponsive
/// learner is abandoned after 15 s, and a leaderless replica queries its peers after 10 s.
pub(crate) const WITHIN_NS: u64 = 60 * SECOND;
/// How long one operation may take.
const OPERATION_MAX: Duration = Duration::from_secs(5);
/// The TTL of the key that is migrated between groups, in ms.
const MOVING_TTL_MS: u64 = 60_000;
/// The hash that is migrated with that key, because it is in the same slot. Its field `0` has the same TTL.
const MOVING_HASH: &str = "field-{moving}";
/// How much the migrations may extend that TTL, in ms: the time its new owners take to start serving it.
const MOVED_LATE_MS_MAX: u64 = 400;
/// The client id of the liveness operations.
const CLIENT: u64 = 999;

/// Checks that every group has a leader, every node can write to every group, all replicas converge, every
/// node is ready, and every key is readable. Returns the id of a running node, for further requests.
pub(crate) fn check(sim: &mut Simulation) -> Result<u64, Violation> {
    sim.until("every node runs", WITHIN_NS, Cluster::all_started)?;
    sim.until("every group has a leader", WITHIN_NS, has_leaders)?;
    let names = operation_generator::for_each_group(sim.cluster.plan.groups);
    for number in sim.cluster.numbers(|machine| machine.node().is_some()) {
        for name in &names {
            let write = Input::Set { value: format!("probe-{number}"), ttl_ms: None };
            retry_until_ok(sim, number, name, &write)?;
        }
    }
    sim.until("replicas converge", WITHIN_NS, Cluster::converged)?;
    sim.until("every node can serve", WITHIN_NS, Cluster::all_ready)?;
    let numbers = sim.cluster.numbers(|machine| machine.node().is_some());
    for (nth, name) in operation_generator::all(&sim.cluster.plan).into_iter().enumerate() {
        let read = Input::Get(Consistency::Linearizable);
        retry_until_ok(sim, numbers[nth % numbers.len()], &name, &read)?;
    }
    Ok(numbers[0])
}

/// Migrates a key and a hash field with a TTL through all data groups, and checks that the TTLs were not
/// extended by more than `MOVED_LATE_MS_MAX`. It runs only in simulations whose faults include slot
/// migrations.
pub(crate) fn check_expiry_time(sim: &mut Simulation, number: u64) -> Result<(), Violation> {
    if !sim.cluster.plan.faults.contains(&Fault::MoveSlots) {
        return Ok(());
    }

    let name = "moving";
    let write = Input::Set { value: "v".to_owned(), ttl_ms: Some(MOVING_TTL_MS) };
    let field = format!("{MOVING_HASH}.0");
    retry_until_ok(sim, number, &field, &write)?;
    retry_until_ok(sim, number, name, &write)?;
    let written_ns = sim.cluster.now_ns;

    let slot = request::key(name).slot();
    for to in 1..=sim.cluster.plan.groups {
        sim.pass(SECOND / 2)?;
        let mut moved = start_migration(&sim.cluster, number, slot, to);
        let mut done = None;
        sim.until("a slot moves", WITHIN_NS, |cluster| {
            let result = moved.try_recv();
            // A fault injected before healing can still stop the node and drop the request.
            if result == Err(oneshot::error::TryRecvError::Closed) {
                moved = start_migration(cluster, number, slot, to);
            }
            done = result.ok();
            done.is_some()
        })?;
        if done != Some(true) {
            return Err(Violation::new(
                "liveness",
                format!("a slot migration failed; {}", sim.cluster.describe()),
            ));
        }
    }

    let passed_ms = (sim.cluster.now_ns - written_ns) / MS;
    check_field_ttl(sim, number, passed_ms)?;
    retry_until_ok(sim, number, &field, &Input::Get(Consistency::Linearizable))?;
    let left_ms = retry_until_ok(sim, number, name, &Input::Get(Consistency::Linearizable))?;
    if left_ms.is_none_or(|left_ms| left_ms + passed_ms <= MOVING_TTL_MS + MOVED_LATE_MS_MAX) {
        return Ok(());
    }
    let detail = format!("after {passed_ms} of {MOVING_TTL_MS} ms a key has {left_ms:?} ms left");
    Err(Violation::new("expiry-time-reset", detail))
}

/// Checks the TTL of the migrated hash field, which was written at least `passed_ms` ago.
fn check_field_ttl(sim: &mut Simulation, number: u64, passed_ms: u64) -> Result<(), Violation> {
    let (sender, mut response) = oneshot::channel();
    if let Some(machine) = sim.cluster.machines.get(&number) {
        machine.spawn(move |node| async move {
            let (part, builder) = hash_fields::plan_ttl_read(MOVING_HASH, "0");
            let read = Read { part, ..request::read(MOVING_HASH, &Input::default()) };
            let found = node
                .read_many(vec![read], RequestContext::internal(Instant::now() + OPERATION_MAX))
                .await
                .pop();
            if let Some(Ok(found)) = found {
                let _ = sender.send(hash_fields::field_reply(&hash_fields::read_reply(builder, found)));
            }
        });
    } else {
        return Ok(());
    }

    let mut reply = None;
    sim.until("the TTL of a hash field is read", WITHIN_NS, |_| match response.try_recv() {
        Ok(received) => {
            reply = received;
            true
        }
        Err(error) => error == oneshot::error::TryRecvError::Closed,
    })?;

    let left_max_ms = (MOVING_TTL_MS + MOVED_LATE_MS_MAX).saturating_sub(passed_ms) as i64;
    match reply {
        // -1 means that the field has lost its expiry time.
        Some(FieldReply::Integer(left_ms)) if left_ms == -1 || left_ms > left_max_ms => {
            let detail =
                format!("after {passed_ms} of {MOVING_TTL_MS} ms a hash field has {left_ms} ms left");
            Err(Violation::new("expiry-time-reset", detail))
        }
        _ => Ok(()),
    }
}

/// Starts a slot migration through a node. The receiver yields whether it succeeded.
fn start_migration(cluster: &Cluster, number: u64, slot: Slot, to: GroupId) -> oneshot::Receiver<bool> {
    let (sender, moved) = oneshot::channel();
    if let Some(machine) = cluster.machines.get(&number) {
        machine.spawn(move |node| async move {
            let started = loop {
                match node.migration().move_slots((slot, slot), to).await {
                    Ok(started) => break started,
                    Err(_) => cancel_operations(&node).await,
                }
            };
            // A transaction that a fault left unresolved blocks its slots for a few more seconds.
            let until = Instant::now() + Duration::from_nanos(WITHIN_NS);
            let ended = node.operations().wait(&started.id, until).await;
            let _ = sender.send(ended.is_ok_and(|ended| ended.state == OperationState::Done));
        });
    }
    moved
}

/// Whether every group has a leader.
pub(crate) fn has_leaders(cluster: &mut Cluster) -> bool {
    (0..=cluster.plan.groups).all(|group| cluster.leader_of(group).is_some())
}

/// Retries an operation at a node until it succeeds, recording every attempt in the history. Returns the
/// key's remaining TTL in ms, if it has one.
fn retry_until_ok(
    sim: &mut Simulation,
    number: u64,
    name: &str,
    input: &Input,
) -> Result<Option<u64>, Violation> {
    let until_ns = sim.cluster.now_ns + WITHIN_NS;
    loop {
        let result = execute_at(sim, &[number], &[name.to_owned()], input)?.pop();
        let result = result.map_or_else(|| OperationResult::lost(input, "nothing"), |(_, result)| result);
        if result.outcome == Outcome::Ok {
            let times = result.expiry_time.zip(result.time_ms);
            return Ok(times.map(|(expiry_time, now_ms)| expiry_time.saturating_sub(now_ms)));
        }
        let error = result.error;
        if sim.cluster.now_ns >= until_ns {
            let detail = format!("{input:?} on {name} at node {number}: {error}; {}", sim.cluster.describe());
            return Err(Violation::new("liveness", detail));
        }
        sim.tick()?;
    }
}

/// Executes an operation on each of these keys at each of these nodes, all at the same time, and records them
/// in the history. Returns the results, each with its node.
pub(crate) fn execute_at(
    sim: &mut Simulation,
    nodes: &[u64],
    names: &[String],
    input: &Input,
) -> Result<Vec<(u64, OperationResult)>, Violation> {
    let called_ns = sim.cluster.stamp();
    let mut pending: Vec<_> =
        nodes.iter().map(|&node| (node, begin(&sim.cluster, node, names, input))).collect();
    let mut results = Vec::new();
    sim.until("an operation ends", WITHIN_NS, |cluster| {
        pending.retain_mut(|(node, response)| {
            let all = match response.try_recv() {
                Ok(all) => all,
                Err(oneshot::error::TryRecvError::Closed) => {
                    vec![OperationResult::lost(input, "closed"); names.len()]
                }
                Err(oneshot::error::TryRecvError::Empty) => return true,
            };
            for (name, result) in names.iter().zip(all) {
                record(cluster, *node, name, input, called_ns, result.clone());
                results.push((*node, result));
            }
            false
        });
        pending.is_empty()
    })?;
    Ok(results)
}

/// Starts the operations at a node. The receiver is closed without a result if the node is down or stops.
fn begin(
    cluster: &Cluster,
    number: u64,
    names: &[String],
    input: &Input,
) -> oneshot::Receiver<Vec<OperationResult>> {
    let (sender, response) = oneshot::channel();
    let operations = names.iter().map(|name| (name.clone(), input.clone())).collect();
    if let Some(machine) = cluster.machines.get(&number) {
        machine.spawn(move |node| async move {
            // The send cannot fail while the caller is still waiting for the result.
            let _ = sender.send(execute(node, operations, OPERATION_MAX).await);
        });
    }
    response
}

fn record(cluster: &mut Cluster, node: u64, key: &str, input: &Input, call_ns: u64, result: OperationResult) {
    let return_ns = cluster.stamp();
    let OperationResult { outcome, output, time_ms, error, .. } = result;
    let key = key.to_owned();
    let input = input.clone();

    // A process of a history ends with an unknown outcome and has one operation at a time, so each
    // operation gets its own. `return_ns` is unique.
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
