//! Adds program-order edges to the transactions' dependency graph: the commands of a pipeline must take
//! effect in the order in which they were sent.
//!
//! Each command is a transaction of its own, since it may fail individually and other clients' commands may
//! run in between.

use super::graph::{Dependencies, Relation};
use super::transaction::Transaction;
use crate::history::Outcome;

/// Adds an edge to each committed transaction from the last acknowledged one before it in its pipeline. A
/// transaction is committed if it was acknowledged or a read observed it. The transactions of a pipeline
/// must be adjacent in `history`. The edges belong to no list, so their list number is a dummy 0.
pub(super) fn add_edges(history: &[Transaction], committed: &[bool], graph: &mut Dependencies) {
    let mut previous = None;
    for (number, transaction) in history.iter().enumerate() {
        if !transaction.continues_pipeline {
            previous = None;
        }
        if let Some(previous) = previous
            && committed[number]
        {
            graph.add(previous, Relation::ProgramOrder, number, 0);
        }
        // A command with an unknown outcome may take effect at any later time, so it precedes nothing.
        if transaction.outcome == Outcome::Ok {
            previous = Some(number);
        }
    }
}
