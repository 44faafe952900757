//! After everything is mended, no transaction holds a list for good.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::request::{Question, TxnAnswer};
use super::client::TxnRequest;
use super::{FIRST_CLIENT, ListNames};
use quorate_checker::transactions::Transaction;
use quorate_checker::history::Outcome;
use crate::clock::SECOND;
use crate::outcome::Violation;
use crate::run::Run;

/// How long a list may be held when its group and the deciding one have leaders, ns of simulated time. The
/// product promises about a second. A try that met such a list may take longer, up to [`TRY_MAX`].
const HELD_WITHIN_NS: u64 = 10 * SECOND;
/// Longest time for one try.
const TRY_MAX: Duration = Duration::from_secs(5);
/// The client of these transactions.
const CLIENT: u64 = 10 * FIRST_CLIENT;
/// Its elements are larger than those of all other clients. They go on with the time of the call.
const FIRST_ELEMENT: u64 = 1_000_000_000_000;

/// Appends to every list that was ever in use and reads it, through one node after the other.
pub(crate) fn check_free(run: &mut Run) -> Result<(), Violation> {
    if run.cluster.plan.txn_clients == 0 {
        return Ok(());
    }
    let lists = ListNames::new(&run.cluster.plan).until(run.cluster.now_ns);
    let nodes = run.cluster.numbers(|machine| machine.node().is_some());
    for (list, node) in lists.into_iter().zip(nodes.into_iter().cycle()) {
        let until_ns = run.cluster.now_ns + HELD_WITHIN_NS;
        while let Err(error) = attempt(run, node, &list)? {
            if run.cluster.now_ns >= until_ns {
                let detail = format!("{list} is held: {error}; {}", run.cluster.describe());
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
    let question =
        Question::Commit(Vec::new(), vec![(list.to_owned(), Some(element)), (list.to_owned(), None)]);
    let (tell, mut receiver) = oneshot::channel();
    let sent = question.clone();
    let request = TxnRequest { node, at_ns: call_ns, question: sent, timeout: TRY_MAX, answer: tell };
    run.cluster.deliver_transaction(request);
    let mut answer: Option<TxnAnswer> = None;
    run.until("a transaction ends", 2 * HELD_WITHIN_NS, |_| {
        match receiver.try_recv() {
            Ok(told) => answer = Some(told),
            Err(TryRecvError::Closed) => {
                answer = Some(question.unanswered(Outcome::Unknown, "closed".into()))
            }
            Err(TryRecvError::Empty) => {}
        }
        answer.is_some()
    })?;
    let Some(TxnAnswer { outcome, operations, error, .. }) = answer else { return Ok(Err(String::new())) };
    run.cluster.note(Transaction { client: CLIENT, call_ns, return_ns: 0, outcome, operations }, &error);
    Ok(if outcome == Outcome::Ok { Ok(()) } else { Err(error) })
}
