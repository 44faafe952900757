//! The final checks of the transaction workload. After healing, no list may stay locked by a transaction,
//! and large values must be readable and writable. No chunks of an interrupted large write may remain in a
//! group (*staged*).

use std::time::Duration;

use quorate_checker::history::Outcome;
use quorate_primitives::limits::STAGED_VALUE_TTL_MS;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::client::TxnRequest;
use super::large_values::{LargeAction, STAGED_ELEMENT_CHUNKS, large_list};
use super::request::{TxnCall, TxnResponse};
use super::{FIRST_CLIENT, ListNames, deliver_transaction, record_call};
use crate::outcome::Violation;
use crate::simulation::Simulation;
use crate::world::clock::{MS, SECOND};

/// How long a list may stay locked while its group and the group that decides its transaction have leaders,
/// in simulated ns. The product promises about a second, but an attempt that finds the list locked may take
/// up to [`ATTEMPT_TIMEOUT`].
const UNLOCK_TIMEOUT_NS: u64 = 10 * SECOND;
/// How long an abandoned value may stay staged, in simulated ns.
const STAGED_TIMEOUT_NS: u64 = STAGED_VALUE_TTL_MS * MS + 30 * SECOND;
/// The timeout of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The client id of these transactions in the history. No other client has it.
const CLIENT: u64 = 10 * FIRST_CLIENT;
/// The base of this client's elements, above those of all other clients. The call time is added to it.
const FIRST_ELEMENT: u64 = 1_000_000_000_000;

/// Appends to and reads every list that was ever used, rotating through the nodes.
pub(crate) fn check_unlocked(sim: &mut Simulation) -> Result<(), Violation> {
    if sim.cluster.plan.txn_clients == 0 {
        return Ok(());
    }
    let lists = ListNames::new(&sim.cluster.plan).until(sim.cluster.now_ns);
    call_each(sim, lists, "is still locked", |list, element| {
        TxnCall::Commit(Vec::new(), vec![(list.to_owned(), Some(element)), (list.to_owned(), None)])
    })
}

/// Adds a read of every list of large elements to the history.
pub(crate) fn read_large_lists(sim: &mut Simulation) -> Result<(), Violation> {
    if sim.cluster.plan.large_value_clients == 0 {
        return Ok(());
    }
    let lists = ListNames::new(&sim.cluster.plan).until(sim.cluster.now_ns);
    call_each(sim, lists, "cannot be read", |list, _| TxnCall::Large(large_list(list), LargeAction::Read))
}

/// Checks that writes in chunks succeed, and that the values of interrupted transfers are dropped.
pub(crate) fn check_transfers(sim: &mut Simulation) -> Result<(), Violation> {
    if sim.cluster.plan.large_value_clients == 0 {
        return Ok(());
    }
    let lists = ListNames::new(&sim.cluster.plan).until(0);
    let bytes = STAGED_ELEMENT_CHUNKS * sim.cluster.plan.chunk_bytes;
    call_each(sim, lists, "accepts no large write", |list, element| {
        TxnCall::Large(large_list(list), LargeAction::Append { element, bytes })
    })?;
    let until_ns = sim.cluster.now_ns + STAGED_TIMEOUT_NS;
    while sim.cluster.plan.checks_staged_leaks && sim.cluster.staged_chunks() > 0 {
        if sim.cluster.now_ns >= until_ns {
            let chunks = sim.cluster.staged_chunks();
            let detail = format!("{chunks} chunks are still staged; {}", sim.cluster.describe());
            return Err(Violation::new("staged-leak", detail));
        }
        sim.tick()?;
    }
    Ok(())
}

/// Repeats a call for each list until it succeeds, rotating through the nodes. `call` gets the list and an
/// unused element.
fn call_each(
    sim: &mut Simulation,
    lists: Vec<String>,
    problem: &str,
    call: impl Fn(&str, u64) -> TxnCall,
) -> Result<(), Violation> {
    let nodes = sim.cluster.numbers(|machine| machine.node().is_some());
    for (list, node) in lists.into_iter().zip(nodes.into_iter().cycle()) {
        let until_ns = sim.cluster.now_ns + UNLOCK_TIMEOUT_NS;
        while let Some(error) = attempt(sim, node, |element| call(&list, element))? {
            if sim.cluster.now_ns >= until_ns {
                let detail = format!("{list} {problem}: {error}; {}", sim.cluster.describe());
                return Err(Violation::new("liveness", detail));
            }
            sim.tick()?;
        }
    }
    Ok(())
}

/// Makes one call with an unused element. Returns the error of the first failed response, if any.
fn attempt(
    sim: &mut Simulation,
    node: u64,
    call: impl FnOnce(u64) -> TxnCall,
) -> Result<Option<String>, Violation> {
    let call_ns = sim.cluster.stamp();
    let call = call(FIRST_ELEMENT + call_ns);
    let (sender, mut receiver) = oneshot::channel();
    let sent = call.clone();
    let request =
        TxnRequest { node, at_ns: call_ns, call: sent, timeout: ATTEMPT_TIMEOUT, responder: sender };
    deliver_transaction(&sim.cluster, request);
    let mut responses: Vec<TxnResponse> = Vec::new();
    sim.until("a transaction ends", 2 * UNLOCK_TIMEOUT_NS, |_| {
        match receiver.try_recv() {
            Ok(received) => responses = received,
            Err(TryRecvError::Closed) => responses = call.without_response(Outcome::Unknown, "closed"),
            Err(TryRecvError::Empty) => {}
        }
        !responses.is_empty()
    })?;
    let failed = responses.iter().find(|response| response.outcome != Outcome::Ok);
    let error = failed.map(|response| response.error.clone());
    record_call(&mut sim.cluster, CLIENT, node, call_ns, ATTEMPT_TIMEOUT.as_nanos() as u64, responses);
    Ok(error)
}
