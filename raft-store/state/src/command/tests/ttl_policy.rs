//! Tests of namespace TTL policies with every write command.

use std::collections::BTreeMap;

use quorate_primitives::time::GroupTime;

use super::*;
use crate::map::{DryRun, NamespaceEpochs, NamespaceTable, TtlPolicy, ValuePart};

/// Returns a map with this TTL policy for namespace 0.
fn with_policy(default_ms: Option<u64>, max_ms: Option<u64>, jitter_percent: u8) -> Fixture {
    let ttl_policies = BTreeMap::from([(0, TtlPolicy { default_ms, max_ms, jitter_percent })]);
    let mut fixture = Fixture::new();
    let table = NamespaceTable { epochs: NamespaceEpochs::initial(), ttl_policies, catalog: String::new() };
    fixture.run(Command::SetNamespaces(SetNamespaces(Box::new(table))));
    fixture
}

impl Fixture {
    /// Returns the key's remaining TTL after a command.
    fn ttl_ms_after(&mut self, command: Command) -> Option<u64> {
        self.run(command);
        self.entry().expiry_time.map(|expiry_time| expiry_time.ms_since(self.0.time_ms()))
    }
}

fn set_for(expiry: Expiry) -> Command {
    set_full("5", Content::Json, expiry, Condition::None)
}

#[test]
fn default_ttl_applies_to_every_creating_command() {
    let creators = [
        set_for(Expiry::Default),
        set_for(Expiry::Keep),
        incr(1, Some(0)),
        append(b"x", Content::Text),
        Command::IncrFloat(IncrFloat { key: k(), by: Bytes::from_static(b"1.5") }),
        Command::SetBit(SetBit { key: k(), offset: 1, bit: true, len_max: 9 }),
        Command::SetRange(SetRange { key: k(), offset: 0, value: Bytes::from_static(b"x"), len_max: 9 }),
    ];
    for command in creators {
        assert_eq!(with_policy(Some(500), None, 0).ttl_ms_after(command.clone()), Some(500), "{command:?}");
    }
    let mut fixture = with_policy(Some(500), None, 0);
    assert_eq!(
        fixture.ttl_ms_after(set_for(Expiry::Never)),
        None,
        "an explicit Never overrides the default TTL"
    );
    assert_eq!(fixture.ttl_ms_after(incr(1, None)), None, "an existing key keeps its expiry time");
    assert_eq!(fixture.ttl_ms_after(set_for(Expiry::JitteredMs(900))), Some(900));
    assert_eq!(fixture.ttl_ms_after(persist(Condition::None)), None);
}

#[test]
fn max_ttl_caps_every_command() {
    let mut fixture = with_policy(None, Some(1_000), 0);
    let elsewhere = Key::new(7, b"k").unwrap();
    fixture.run(Command::Append(Append {
        key: elsewhere.clone(),
        suffix: Bytes::from_static(b"forever!"),
        content: Content::Text,
        len_max: 100,
        condition: Condition::None,
    }));
    let writers = [
        set_for(Expiry::Default),
        set_for(Expiry::Never),
        set_for(Expiry::AfterMs(5_000)),
        touch(9_000, Condition::None),
        persist(Condition::None),
        Command::Rename(Rename { from: elsewhere, to: k(), if_absent: false }),
    ];
    for command in writers {
        assert_eq!(fixture.ttl_ms_after(command.clone()), Some(1_000), "{command:?}");
    }
    assert_eq!(fixture.ttl_ms_after(touch(10, Condition::None)), Some(10));
}

#[test]
fn jitter_applies_only_to_unconditional_sets() {
    let mut fixture = with_policy(Some(1_000), None, 50);
    let mut sample_ttls = |command: &Command| -> Vec<u64> {
        (0..40).filter_map(|_| fixture.ttl_ms_after(command.clone())).collect()
    };
    for expiry in [Expiry::Default, Expiry::JitteredMs(1_000)] {
        let left_ms = sample_ttls(&set_for(expiry));
        assert!(left_ms.iter().all(|left| (500..=1_000).contains(left)), "{left_ms:?}");
        assert!(left_ms.iter().collect::<std::collections::BTreeSet<_>>().len() > 20, "{left_ms:?}");
    }
    let locked = set_full("5", Content::Json, Expiry::JitteredMs(1_000), Condition::Present);
    for exact in [locked, set_for(Expiry::AfterMs(1_000)), touch(1_000, Condition::None)] {
        assert_eq!(sample_ttls(&exact), [1_000; 40], "{exact:?}");
    }
}

#[test]
fn scratch_map_ttl_has_no_jitter_and_survives_commit() {
    let mut fixture = with_policy(Some(1_000), None, 50);
    let mut scratch = DryRun::new(GroupTime::from_ms(7), fixture.0.keyspace().ttl_policies());
    scratch.add(&k(), None, GroupTime::ZERO);
    scratch.run(&set_for(Expiry::Default));

    // The dry run's clock is at 7 ms, and the default TTL is added without jitter.
    assert_eq!(scratch.entry(&k(), &ValuePart::Full).unwrap().expiry_time, Some(GroupTime::from_ms(1_007)));
    let [command] = &scratch.commands()[..] else { panic!("one key has changed") };
    assert_eq!(fixture.ttl_ms_after(command.clone()), Some(1_000));
    scratch.run(&persist(Condition::None));
    assert_eq!(fixture.ttl_ms_after(scratch.commands()[0].clone()), None);
}
