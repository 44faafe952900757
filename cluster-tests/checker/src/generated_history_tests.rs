//! Tests that the checker quickly accepts generated valid histories, and rejects them when a result is
//! falsified.

use crate::generate::{HistoryOptions, Mix, generate};
use crate::history::Output;
use crate::{Kind, check};

const MIXES: [Mix; 4] = [Mix::Register, Mix::Counter, Mix::Append, Mix::Everything];

fn shape(mix: Mix, seed: u64) -> HistoryOptions {
    HistoryOptions { operations: 400, keys: 3, clients: 6, unknown: 0.05, mix, seed }
}

#[test]
#[ignore = "slow: over a second of CPU time"]
fn valid_histories_are_accepted() {
    for seed in 0..40 {
        for mix in MIXES {
            let verdict = check(&generate(&shape(mix, seed)));
            assert!(verdict.is_ok(), "{mix:?} {seed}: {verdict}");
        }
    }
}

/// Regression test: the search hit its step limit on these keys, because it explored a state again that it
/// had already reached with fewer operations of unknown outcome.
#[test]
fn long_histories_with_many_unknown_outcomes_are_decided() {
    let mix = Mix::Everything;
    let history = generate(&HistoryOptions {
        operations: 100_000,
        keys: 100,
        clients: 32,
        unknown: 0.05,
        mix,
        seed: 1,
    });
    for key in ["key-5", "key-78"] {
        let verdict = check(&history.iter().filter(|op| op.key == key).cloned().collect::<Vec<_>>());
        assert!(verdict.is_ok(), "{key}: {verdict}");
    }
}

#[test]
fn stale_read_result_is_rejected() {
    for mix in MIXES {
        let mut history = generate(&shape(mix, 7));
        let hit = |output: &Option<Output>| matches!(output, Some(Output::Read(Some(_))));
        let first = history.iter().position(|op| hit(&op.output)).unwrap();
        let key = history[first].key.clone();
        let output = history[first].output.clone();
        let last = history.iter().rposition(|op| op.key == key && hit(&op.output)).unwrap();
        history[last].output = output;
        let verdict = check(&history);
        assert!(verdict.violations.iter().any(|v| v.kind == Kind::NotLinearizable), "{mix:?}: {verdict}");
        assert!(verdict.violations.iter().all(|v| v.key == key), "{mix:?}: {verdict}");
    }
}
