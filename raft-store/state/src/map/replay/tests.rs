use bytes::Bytes;
use proptest::prelude::*;

use crate::command::arbitrary::{cases, commands, key, packed};
use crate::command::{Command, Condition, Content, Expiry, PackedEntry, Set};
use quorate_base::key::Key;
use crate::map::{Decoded, TtlMap};
use crate::snapshot::ChunkWriter;

/// Sets that always succeed, of keys in many slots and of the few that other commands use.
fn sets() -> impl Strategy<Value = Vec<Command>> {
    let many = (0..60u64).prop_map(|number| Key::new(0, format!("key {number}").as_bytes()).unwrap());
    let expiry = prop_oneof![
        4 => Just(Expiry::Never),
        2 => (0..2_000u64).prop_map(Expiry::AfterMs),
        1 => Just(Expiry::Keep),
    ];
    let turn = key().prop_map(|key| key.fill_turn());
    let key = prop_oneof![30 => many, 10 => key(), 1 => turn];
    let set = (key, 0..20usize, expiry).prop_map(|(key, len, expiry)| {
        let (value, content) = (Bytes::from(vec![len as u8; len]), Content::Octets);
        Command::Set(Set { key, value, content, expiry, condition: Condition::None })
    });
    prop::collection::vec(set, 0..12)
}

/// A log, and where it is cut in parts. Time goes back now and then, as it seems to when leaders change.
fn log() -> impl Strategy<Value = Vec<(PackedEntry, bool)>> {
    let entry = (-20..60i64, prop_oneof![5 => sets(), 1 => commands()], prop::bool::weighted(0.2));
    prop::collection::vec(entry, 1..60).prop_map(|entries| {
        let mut time_ms = 1_000u64;
        let entries = entries.into_iter().zip(1..).map(|((by, commands, ends), wall_ms)| {
            time_ms = time_ms.saturating_add_signed(by);
            (packed(time_ms, wall_ms, &commands), ends)
        });
        entries.collect()
    })
}

proptest! {
    #![proptest_config(cases(256))]

    #[test]
    fn entries_applied_together_come_to_what_they_do_one_by_one(log in log()) {
        let (mut one_by_one, mut together) = (TtlMap::owning_all(), TtlMap::owning_all());
        for part in log.chunk_by(|(_, ends), _| !ends) {
            part.iter().for_each(|(entry, _)| drop(one_by_one.apply(entry).unwrap()));
            let part: Vec<_> = part.iter().map(|(entry, _)| Decoded::read(entry.clone()).unwrap()).collect();
            together.replay(&part);
            prop_assert_eq!(together.validate(), Ok(()));
            prop_assert_eq!(together.stats(), one_by_one.stats());
            prop_assert!(ChunkWriter::new(together.freeze()).eq(ChunkWriter::new(one_by_one.freeze())));
        }
    }
}
