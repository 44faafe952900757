//! Checks that after healing, no list stays locked by a transaction.

use std::time::Duration;

use quorate_checker::history::Outcome;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::client::TxnRequest;
use super::request::{TxnCall, TxnResponse};
use super::{FIRST_CLIENT, ListNames};
use crate::clock::SECOND;
use crate::outcome::Violation;
use crate::run::Run;

/// How long a list may stay locked while its group and the deciding group have leaders, in simulated ns. The
/// product promises about a second, but an attempt that finds the list locked may take up to [`ATTEMPT_TIMEOUT`].
const UNLOCK_TIMEOUT_NS: u64 = 10 * SECOND;
/// The timeout of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The client of these transactions.
const CLIENT: u64 = 10 * FIRST_CLIENT;
/// The base of this client's elements, above those of all other clients. The call time is added to it.
const FIRST_ELEMENT: u64 = 1_000_000_000_000;

/// Appends to and reads every list that was ever used, rotating through the nodes.
pub(crate) fn check_unlocked(run: &mut Run) -> Result<(), Violation> {
    if run.cluster.plan.txn_clients == 0 {
        return Ok(());
    }
    let lists = ListNames::new(&run.cluster.plan).until(run.cluster.now_ns);
    let nodes = run.cluster.numbers(|machine| machine.node().is_some());
    for (list, node) in lists.into_iter().zip(nodes.into_iter().cycle()) {
        let until_ns = run.cluster.now_ns + UNLOCK_TIMEOUT_NS;
        while let Err(error) = attempt(run, node, &list)? {
            if run.cluster.now_ns >= until_ns {
                let detail = format!("{list} is still locked: {error}; {}", run.cluster.describe());
                return Err(Violation::new("liveness", detail));
            }
            run.tick()?;
        }
    }
    Ok(())
}

/// Appends to a list and reads it. The inner error says why that did not succeed.
fn attempt(run: &mut Run, node: u64, list: &str) -> Result<Result<(), String>, Violation> {
    let call_ns = run.cluster.stamp();
    let element = FIRST_ELEMENT + call_ns;
    let call = TxnCall::Commit(Vec::new(), vec![(list.to_owned(), Some(element)), (list.to_owned(), None)]);
    let (sender, mut receiver) = oneshot::channel();
    let sent = call.clone();
    let request =
        TxnRequest { node, at_ns: call_ns, call: sent, timeout: ATTEMPT_TIMEOUT, responder: sender };
    run.cluster.deliver_transaction(request);
    let mut responses: Vec<TxnResponse> = Vec::new();
    run.until("a transaction ends", 2 * UNLOCK_TIMEOUT_NS, |_| {
        match receiver.try_recv() {
            Ok(received) => responses = received,
            Err(TryRecvError::Closed) => responses = call.without_response(Outcome::Unknown, "closed"),
            Err(TryRecvError::Empty) => {}
        }
        !responses.is_empty()
    })?;
    let failed = responses.iter().find(|response| response.outcome != Outcome::Ok);
    let result = failed.map_or(Ok(()), |response| Err(response.error.clone()));
    run.cluster.record_call(CLIENT, node, call_ns, ATTEMPT_TIMEOUT.as_nanos() as u64, responses);
    Ok(result)
}
