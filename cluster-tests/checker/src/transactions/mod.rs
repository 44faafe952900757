//! Judges histories of transactions over several keys: whether they are strictly serialisable.
//!
//! Transactions append unique elements to lists and read whole lists. This is the method of Elle (Kingsbury and
//! Alvaro, "Elle: Inferring Isolation Anomalies from Experimental Observations", VLDB 2020): reads show the order
//! of the appends, that shows who came before whom, and if transactions come before each other in a cycle, then no
//! order of them explains the answers. The work grows with the length of the history and of what was read, times
//! a logarithm.
//!
//! For lists the reverse holds as well. If nothing is found, the history is strictly serialisable, because every
//! order that agrees with the graph explains every answer.
//!
//! Pure: no clock, no file, no randomness.

pub mod bank;
mod components;
mod cycles;
pub mod generate;
mod graph;
mod internal;
mod lists;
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

/// Judges transactions over lists.
pub fn check(history: &[Transaction]) -> TxnVerdict {
    let mut anomalies = internal::check(history, internal::of_list);
    let mut happened = acknowledged(history);
    let mut lists = lists::by_key(history);
    for list in &mut lists {
        list.find_order(&mut happened);
        anomalies.append(&mut list.take_anomalies());
    }
    let mut graph = Dependencies::new(history.len());
    for (number, list) in lists.iter().enumerate() {
        list.add_edges(&happened, number, &mut graph);
    }
    let keys: Vec<&str> = lists.iter().map(lists::ListHistory::key).collect();
    anomalies.append(&mut cycles_of(history, &happened, graph, &keys));
    TxnVerdict { transactions: history.len(), anomalies }
}

/// Returns which transactions certainly happened. Others did if somebody saw them.
fn acknowledged(history: &[Transaction]) -> Vec<bool> {
    history.iter().map(|transaction| transaction.outcome == Outcome::Ok).collect()
}

/// Adds real time to a graph, and returns its cycles. `keys` are those of the lists by their numbers.
fn cycles_of(
    history: &[Transaction],
    happened: &[bool],
    mut graph: Dependencies,
    keys: &[&str],
) -> Vec<Anomaly> {
    real_time::add_edges(history, happened, &mut graph);
    let anomaly = |FoundCycle { kind, length, steps }: FoundCycle| {
        let lines: Vec<String> = steps.iter().map(|step| explained(history, keys, *step)).collect();
        let longer =
            if length > steps.len() { format!(" ({length} without real time)") } else { String::new() };
        let detail = format!("each of {} comes before the next, the last before the first", steps.len());
        Anomaly { kind, detail: detail + &longer + &lines.concat() }
    };
    cycles::cycles(&graph.finished()).into_iter().map(anomaly).collect()
}

fn explained(history: &[Transaction], keys: &[&str], step: CycleStep) -> String {
    let key = keys.get(step.list).unwrap_or(&"");
    let why = match step.relation {
        Relation::WriteWrite => format!("the next wrote {key} after it (ww)"),
        Relation::WriteRead => format!("the next saw what it wrote to {key} (wr)"),
        Relation::ReadWrite => format!("it did not see what the next wrote to {key} (rw)"),
        Relation::RealTime | Relation::Onward => "it had returned when the next was called".to_owned(),
    };
    format!("\n{}\n  {why}", history[step.transaction])
}
