//! Tests program order within a pipeline, with the litmus tests of memory models.

use super::*;
use crate::edn;

/// Concurrent pipelines, whose commands are separated by `;`. A command that starts with `?` has an unknown
/// outcome, and one that starts with `!` failed.
fn pipelines(all: &[&str]) -> Vec<Transaction> {
    let command = |(position, text): (usize, &str)| {
        let text = text.trim();
        let outcome = match text.chars().next() {
            Some('?') => Outcome::Unknown,
            Some('!') => Outcome::Fail,
            _ => Outcome::Ok,
        };
        let transaction = with(outcome, 0, 100, text.trim_start_matches(['?', '!']));
        Transaction { continues_pipeline: position > 0, ..transaction }
    };
    all.iter().flat_map(|pipeline| pipeline.split(';').enumerate()).map(command).collect()
}

/// Asserts that the history is invalid, and only because of program order.
#[track_caller]
fn assert_reordered(all: &[&str]) {
    let mut history = pipelines(all);
    assert_anomalies(&history, &[AnomalyKind::ProgramOrder]);
    for transaction in &mut history {
        transaction.continues_pipeline = false;
    }
    accepted(&history);
}

#[test]
fn writes_of_a_pipeline_become_visible_in_order() {
    assert_reordered(&["a=1; b=1", "b:1 a:"]);
    assert_reordered(&["a=1; a=2", "a:2,1"]);
    assert_reordered(&["a=1 b=1; c=1", "c:1 b:"]);
}

#[test]
fn reads_of_a_pipeline_execute_in_order() {
    assert_reordered(&["a=1 b=1", "b:1; a:"]);
    assert_reordered(&["a=1; b=1", "b:1; a:"]);
    assert_reordered(&["a=1", "a:1; a:"]);
}

#[test]
fn pipeline_reads_its_earlier_writes_but_not_its_later_ones() {
    accepted(&pipelines(&["a:; a=1; a:1"]));
    assert_reordered(&["a=1; a:"]);
    assert_reordered(&["a:1; a=1"]);
}

#[test]
fn reads_do_not_overtake_writes_to_other_keys() {
    accepted(&pipelines(&["x=1; y:", "y=1; x:1"]));
    accepted(&pipelines(&["x=1; y:1", "y=1; x:1"]));
    assert_reordered(&["x=1; y:", "y=1; x:"]);
}

#[test]
fn pipelines_are_not_atomic() {
    accepted(&pipelines(&["a=1; b=1", "a:1 b:"]));
    accepted(&pipelines(&["a=1 b=1", "a:; b:1"]));
}

#[test]
fn commands_of_a_pipeline_fail_individually() {
    accepted(&pipelines(&["!a=1; b=1", "b:1 a:"]));
    assert_reordered(&["a=1; !c=1; b=1", "b:1 a:"]);
}

#[test]
fn command_with_unknown_outcome_may_take_effect_late_but_not_early() {
    accepted(&pipelines(&["?a=1; b=1", "b:1 a:", "a:1"]));
    assert_reordered(&["a=1; ?b=1", "b:1 a:"]);
    assert_reordered(&["a=1; ?c=1; b=1", "b:1 a:", "c:1"]);
}

#[test]
fn program_order_survives_a_round_trip_through_edn() {
    let text = edn::transactions_to_text(&pipelines(&["x=1; y:", "y=1; x:"]));
    let history = edn::parse_transactions(&text).unwrap();
    let flags: Vec<bool> = history.iter().map(|transaction| transaction.continues_pipeline).collect();
    assert_eq!(flags, [false, true, false, true]);
    assert_anomalies(&history, &[AnomalyKind::ProgramOrder]);
}
