//! How long keys live by the settings of their namespace, whichever command writes them.

use std::collections::BTreeMap;

use super::*;
use crate::map::{Lifetimes, Trial, ValuePart};

/// A map in which keys of namespace 0 live so long.
fn bench(default_ms: Option<u64>, max_ms: Option<u64>, jitter_percent: u8) -> Bench {
    let lifetimes = BTreeMap::from([(0, Lifetimes { default_ms, max_ms, jitter_percent })]);
    let mut bench = Bench::new();
    bench.run(Command::SetLifetimes(SetLifetimes { lifetimes }));
    bench
}

impl Bench {
    /// Returns the time that the key has left after a command.
    fn left_ms(&mut self, command: Command) -> Option<u64> {
        self.run(command);
        self.entry().deadline.map(|deadline| deadline - self.0.time_ms())
    }
}

fn set_for(expiry: Expiry) -> Command {
    set_full("5", Content::Json, expiry, Condition::None)
}

#[test]
fn a_key_without_a_time_to_live_gets_the_default_whichever_command_creates_it() {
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
        assert_eq!(bench(Some(500), None, 0).left_ms(command.clone()), Some(500), "{command:?}");
    }
    let mut bench = bench(Some(500), None, 0);
    assert_eq!(bench.left_ms(set_for(Expiry::Never)), None, "whoever says never means it");
    assert_eq!(bench.left_ms(incr(1, None)), None, "a key that is there keeps what it has");
    assert_eq!(bench.left_ms(set_for(Expiry::AboutMs(900))), Some(900));
    assert_eq!(bench.left_ms(persist(Condition::None)), None);
}

#[test]
fn no_command_gives_a_key_more_than_the_longest_time() {
    let mut bench = bench(None, Some(1_000), 0);
    let elsewhere = Key::new(7, b"k").unwrap();
    bench.run(Command::Append(Append {
        key: elsewhere.clone(),
        suffix: Bytes::from_static(b"for ever"),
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
        assert_eq!(bench.left_ms(command.clone()), Some(1_000), "{command:?}");
    }
    assert_eq!(bench.left_ms(touch(10, Condition::None)), Some(10));
}

#[test]
fn only_plain_writes_live_less_long_at_random() {
    let mut bench = bench(Some(1_000), None, 50);
    let mut drawn =
        |command: &Command| -> Vec<u64> { (0..40).filter_map(|_| bench.left_ms(command.clone())).collect() };
    for expiry in [Expiry::Default, Expiry::AboutMs(1_000)] {
        let left_ms = drawn(&set_for(expiry));
        assert!(left_ms.iter().all(|left| (500..=1_000).contains(left)), "{left_ms:?}");
        assert!(left_ms.iter().collect::<std::collections::BTreeSet<_>>().len() > 20, "{left_ms:?}");
    }
    let locked = set_full("5", Content::Json, Expiry::AboutMs(1_000), Condition::Present);
    for exact in [locked, set_for(Expiry::AfterMs(1_000)), touch(1_000, Condition::None)] {
        assert_eq!(drawn(&exact), [1_000; 40], "{exact:?}");
    }
}

#[test]
fn what_is_tried_gets_exactly_what_it_asks_for_and_keeps_it() {
    let mut bench = bench(Some(1_000), None, 50);
    let mut trial = Trial::new(7, bench.0.lifetimes());
    trial.add(&k(), None, 0);
    trial.run(&set_for(Expiry::Default));
    assert_eq!(trial.entry(&k(), &ValuePart::Whole).unwrap().deadline, Some(1_007));
    let [command] = &trial.commands()[..] else { panic!("one key has changed") };
    assert_eq!(bench.left_ms(command.clone()), Some(1_000));
    trial.run(&persist(Condition::None));
    assert_eq!(bench.left_ms(trial.commands()[0].clone()), None);
}
