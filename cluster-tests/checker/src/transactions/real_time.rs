//! Adds real-time edges to the transactions' dependency graph: a transaction precedes all transactions
//! called after it returned.
//!
//! That is up to n² edges, so they are encoded as a chain of junctions (virtual nodes), one for each point
//! where returns are followed by calls. A return leads to the next junction, and a junction leads to the
//! next junction and to the calls after it.

use super::graph::{Dependencies, Relation};
use super::transaction::Transaction;
use crate::history::Outcome;

/// Adds real-time edges between the committed transactions: those that were acknowledged or that a read
/// observed. The edges belong to no list, so their list number is a dummy 0.
pub(super) fn add_edges(history: &[Transaction], committed: &[bool], graph: &mut Dependencies) {
    let mut events = Vec::with_capacity(2 * history.len());
    for (number, transaction) in history.iter().enumerate().filter(|(number, _)| committed[*number]) {
        // Calls come first, so a call and a return at the same time are concurrent.
        events.push((transaction.call_ns, false, number));
        // A transaction without a response may take effect at any later time.
        if transaction.outcome == Outcome::Ok {
            events.push((transaction.return_ns, true, number));
        }
    }
    events.sort_unstable();

    let mut junction: Option<usize> = None;

    // Whether a call has followed the latest junction. If so, the next return needs a new junction, because
    // it does not precede that call. Otherwise it shares the latest one.
    let mut has_calls = true;
    for (_, is_return, number) in events {
        match junction {
            Some(last) if !is_return => {
                graph.add(last, Relation::FromJunction, number, 0);
                has_calls = true;
            }
            None if !is_return => {}
            last => {
                let next = last.filter(|_| !has_calls).unwrap_or_else(|| graph.junction());

                // If the junction is shared, this edge is a self-loop, which `add` drops.
                if let Some(last) = last {
                    graph.add(last, Relation::FromJunction, next, 0);
                }
                graph.add(number, Relation::RealTime, next, 0);
                (junction, has_calls) = (Some(next), false);
            }
        }
    }
}
