//! Commands whose encoding is staged in chunks.

use super::*;
use crate::chunk::ValueWriter;

const ID: TxnId = TxnId(7);

/// Returns the commands that stage `encoded`, and the one that executes it. The last `tail_bytes` are not
/// staged, but travel in the executing command.
fn in_chunks(mut encoded: Bytes, tail_bytes: usize) -> (Vec<Command>, Command) {
    let tail = encoded.split_off(encoded.len() - tail_bytes);
    let start = StageStart::Value { bytes: encoded.len() as u64 };
    let mut stages = Vec::new();
    for (sequence, chunk) in (0..).zip(ValueWriter::new(encoded.into(), 16)) {
        let start = (sequence == 0).then(|| start.clone());
        stages.push(Command::Stage(Stage { id: ID, sequence, start, chunk }));
    }
    (stages, Command::ApplyStaged(ApplyStaged { id: ID, is_txn_step: false, tail }))
}

#[test]
fn staged_command_takes_effect_once_and_only_at_its_last_entry() {
    for tail_bytes in [0, 5] {
        let mut fixture = Fixture::new();
        let (stages, apply) =
            in_chunks(encode_commands(&[append(&[b'x'; 100], Content::Octets)]), tail_bytes);
        for stage in stages {
            fixture.run(stage);
            assert_eq!(fixture.0.stats().keys, 0);
        }
        assert_eq!(fixture.written(apply.clone()).len, 100);
        assert_eq!(fixture.rejected(apply), Rejection::Aborted);
    }
}

#[test]
fn incomplete_or_malformed_staged_command_is_dropped() {
    let valid = encode_commands(&[set(&"x".repeat(100))]);
    for (encoded, skipped) in [(valid.clone(), 1), (valid.slice(..50), 0)] {
        let mut fixture = Fixture::new();
        let empty_bytes = fixture.0.bytes();
        let (mut stages, apply) = in_chunks(encoded, 0);
        stages.truncate(stages.len() - skipped);
        for stage in stages {
            fixture.run(stage);
        }
        assert_eq!(fixture.run(apply), Reply::Rejected(Rejection::Aborted));
        assert_eq!((fixture.0.stats().keys, fixture.0.bytes()), (0, empty_bytes));
    }
}

#[test]
fn staged_command_respects_locks() {
    let mut fixture = Fixture::new();
    let txn = Txn::new(Vec::new(), vec![set("prepared")]);
    fixture.run(Command::Prepare(Prepare::lock(TxnId(1), txn)));
    let (stages, apply) = in_chunks(encode_commands(&[set("staged")]), 0);
    for stage in stages {
        fixture.run(stage);
    }
    assert_eq!(fixture.run(apply), Reply::Rejected(Rejection::Locked));
}
