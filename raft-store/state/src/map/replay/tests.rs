use bytes::Bytes;
use proptest::prelude::*;
use quorate_primitives::key::Key;
use quorate_primitives::time::{GroupTime, UnixTime};

use crate::command::arbitrary::{cases, commands, key};
use crate::command::{
    BatchBuilder, Command, CommandBatch, Condition, Content, Expiry, ProposalId, ProposalTag, Sender, Set,
    TaggedProposal,
};
use crate::map::{ReplayEntry, TtlMap};
use crate::snapshot::ChunkWriter;

/// Sets that always succeed, of keys in many slots and of the few that other commands use.
fn sets() -> impl Strategy<Value = Vec<Command>> {
    let many = (0..60u64).prop_map(|number| Key::new(0, format!("key {number}").as_bytes()).unwrap());
    let expiry = prop_oneof![
        4 => Just(Expiry::Never),
        2 => (0..2_000u64).prop_map(Expiry::AfterMs),
        1 => Just(Expiry::Keep),
    ];
    let lease = key().prop_map(|key| key.fill_lease());
    let key = prop_oneof![30 => many, 10 => key(), 1 => lease];
    let set = (key, 0..20usize, expiry).prop_map(|(key, len, expiry)| {
        let value = Bytes::from(vec![len as u8; len]);
        let content = Content::Octets;
        Command::Set(Set { key, value, content, expiry, condition: Condition::None })
    });
    prop::collection::vec(set, 0..12)
}

/// The proposal tag of a generated entry: its sender, and by how much its sequence number and its
/// acknowledgement lag.
type Tagging = Option<(u64, u64, u64)>;

fn tagged(time_ms: u64, number: u64, commands: &[Command], tagging: Tagging) -> CommandBatch {
    let mut builder = BatchBuilder::new();
    for command in commands {
        builder.push(command);
    }
    if let Some((node, late_by, pending)) = tagging.filter(|_| !commands.is_empty()) {
        let id =
            ProposalId { sender: Sender { node, incarnation: 0 }, sequence: number.saturating_sub(late_by) };
        let acknowledged_below = id.sequence.saturating_sub(pending);
        let tag = ProposalTag { id, acknowledged_below, acknowledged: vec![number.saturating_sub(3)] };
        builder.tag(TaggedProposal::new(tag, 0..commands.len()));
    }
    builder.finish(GroupTime::from_ms(time_ms), UnixTime::from_ms(number))
}

/// A log, with flags that split it into replay batches. Time sometimes goes back, as it can after a leader
/// change.
fn log() -> impl Strategy<Value = Vec<(CommandBatch, bool)>> {
    let tagging = prop::option::of((0..2u64, 0..4u64, 0..3u64));
    let entry = (-20..60i64, prop_oneof![5 => sets(), 1 => commands()], tagging, prop::bool::weighted(0.2));
    prop::collection::vec(entry, 1..60).prop_map(|entries| {
        let mut time_ms = 1_000u64;
        let entries = entries.into_iter().zip(1..).map(|((by, commands, tagging, ends), number)| {
            time_ms = time_ms.saturating_add_signed(by);
            (tagged(time_ms, number, &commands, tagging), ends)
        });
        entries.collect()
    })
}

proptest! {
    #![proptest_config(cases(256))]

    #[test]
    #[ignore = "slow: over a second of CPU time"]
    fn replay_matches_sequential_apply(log in log()) {
        let mut one_by_one = TtlMap::owning_all();
        let mut replayed = TtlMap::owning_all();
        for batch in log.chunk_by(|(_, ends), _| !ends) {
            for (entry, _) in batch.iter() { one_by_one.apply(entry).unwrap(); }
            let batch: Vec<_> = batch.iter().map(|(entry, _)| ReplayEntry::read(entry.clone()).unwrap()).collect();
            replayed.replay(&batch);
            prop_assert_eq!(replayed.validate(), Ok(()));
            prop_assert_eq!(replayed.stats(), one_by_one.stats());
            prop_assert!(ChunkWriter::new(replayed.freeze()).eq(ChunkWriter::new(one_by_one.freeze())));
        }
    }
}
