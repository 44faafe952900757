//! Checks histories of multi-key transactions for strict serialisability.
//!
//! Transactions append unique elements to lists and read whole lists, as in Elle (Kingsbury and Alvaro,
//! "Elle: Inferring Isolation Anomalies from Experimental Observations", VLDB 2020). Reads reveal the order
//! of the appends, which yields a dependency graph of the transactions. A cycle in it means that no serial
//! order explains the results. The cost is O(n log n) in the size of the history, including the lists read.
//!
//! The graph also orders transactions by real time, and the commands of a pipeline by program order, which
//! is the order in which the client sent them.
//!
//! For lists the check is also complete: if it finds nothing, the history is strictly serialisable, because
//! every topological order of the graph explains every result.
//!
//! The checker uses no clock, I/O or randomness, so its result depends only on the history.

pub mod bank;
mod components;
mod cycles;
pub mod generate;
mod graph;
mod internal_consistency;
mod lists;
mod program_order;
mod real_time;
pub mod registers;
#[cfg(test)]
mod tests;
mod transaction;
mod verdict;

use self::cycles::{CycleStep, FoundCycle};
use self::graph::{Dependencies, Relation};
pub use self::transaction::{MicroOp, Transaction};
pub use self::verdict::{Anomaly, AnomalyKind, TxnVerdict};
use crate::history::Outcome;

/// Checks a list-append history.
pub fn check(history: &[Transaction]) -> TxnVerdict {
    let mut anomalies = internal_consistency::check(history, internal_consistency::of_list);
    let mut committed = acknowledged(history);
    let mut lists = lists::by_key(history);
    for list in &mut lists {
        list.find_order(&mut committed);
        anomalies.append(&mut list.take_anomalies());
    }
    let mut graph = Dependencies::new(history.len());
    for (number, list) in lists.iter().enumerate() {
        list.add_edges(&committed, number, &mut graph);
    }
    let keys: Vec<&str> = lists.iter().map(lists::ListHistory::key).collect();
    anomalies.append(&mut cycles_of(history, &committed, graph, &keys));
    TxnVerdict { transactions: history.len(), anomalies }
}

/// Returns which transactions were acknowledged. Others count as committed only once a read observes them.
fn acknowledged(history: &[Transaction]) -> Vec<bool> {
    history.iter().map(|transaction| transaction.outcome == Outcome::Ok).collect()
}

/// Adds real-time and program-order edges to the graph and returns its cycles. `keys` maps list numbers to
/// keys.
fn cycles_of(
    history: &[Transaction],
    committed: &[bool],
    mut graph: Dependencies,
    keys: &[&str],
) -> Vec<Anomaly> {
    real_time::add_edges(history, committed, &mut graph);
    program_order::add_edges(history, committed, &mut graph);
    let anomaly = |FoundCycle { kind, length, steps }: FoundCycle| {
        let lines: Vec<String> = steps.iter().map(|step| explain_step(history, keys, *step)).collect();
        let longer =
            if length > steps.len() { format!(" ({length} without real time)") } else { String::new() };
        let detail = format!("cycle of {} transactions, each ordered before the next", steps.len());
        Anomaly { kind, detail: detail + &longer + &lines.concat() }
    };
    cycles::cycles(&graph.build()).into_iter().map(anomaly).collect()
}

fn explain_step(history: &[Transaction], keys: &[&str], step: CycleStep) -> String {
    let key = keys.get(step.list).unwrap_or(&"");
    let why = match step.relation {
        Relation::WriteWrite => format!("the next transaction wrote {key} after this one (ww)"),
        Relation::WriteRead => format!("the next transaction read this one's write to {key} (wr)"),
        Relation::ReadWrite => format!("this transaction did not see the next one's write to {key} (rw)"),
        Relation::ProgramOrder => "this transaction precedes the next one in their pipeline".to_owned(),
        Relation::RealTime | Relation::FromJunction => {
            "this transaction returned before the next was called".to_owned()
        }
    };
    format!("\n{}\n  {why}", history[step.transaction])
}
