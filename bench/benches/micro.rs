//! Microbenchmarks of the hot path: the map, the entry codec, slot hashing and the slot table.
//!
//! Run all with `cargo bench -p bench`, or a subset with `cargo bench -p bench -- codec`.

use std::cell::Cell;

use bytes::Bytes;
use divan::Bencher;
use divan::counter::ItemsCount;
use quorate_node::slot_ring::SlotTable;
use quorate_primitives::key::{DEFAULT_NAMESPACE, Key};
use quorate_primitives::slot::slot_of;
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_state::command::{BatchBuilder, Command, CommandBatch, Condition, Content, Expiry, Set};
use quorate_state::map::TtlMap;

/// Keys in the map.
const KEYS: u64 = 100_000;
/// Bytes of a value.
const VALUE_BYTES: usize = 100;
/// A stride coprime with [`KEYS`], which visits every key in a scattered order.
const STEP: u64 = 61_803;
/// The numbers of commands per log entry that are benchmarked.
const BATCHES: [u64; 2] = [1, 64];

fn main() {
    divan::main();
}

fn key(number: u64) -> Key {
    let text = format!("{number:016}");
    Key::new(DEFAULT_NAMESPACE, text.as_bytes()).expect("a key of 16 bytes is within its bounds")
}

fn set(number: u64) -> Command {
    let value = Bytes::from(vec![b'x'; VALUE_BYTES]);
    Command::Set(Set {
        key: key(number % KEYS),
        value,
        content: Content::Octets,
        expiry: Expiry::Never,
        condition: Condition::None,
    })
}

/// Returns a log entry that writes `count` scattered keys. Its two timestamps are an arbitrary 1 ms.
fn packed(first: u64, count: u64) -> CommandBatch {
    let mut packer = BatchBuilder::new();
    for number in first..first + count {
        packer.push(&set(number * STEP));
    }
    packer.finish(GroupTime::from_ms(1), UnixTime::from_ms(1))
}

fn filled() -> TtlMap {
    let mut map = TtlMap::owning_all();
    for first in (0..KEYS).step_by(64) {
        map.apply(&packed(first, 64)).expect("an entry that was just packed");
    }
    map
}

mod store {
    use super::*;

    #[divan::bench]
    fn get(bencher: Bencher<'_, '_>) {
        let map = filled();
        let next = Cell::new(0);
        bencher
            .with_inputs(|| {
                next.set(next.get() + STEP);
                key(next.get() % KEYS)
            })
            .bench_local_refs(|key| {
                divan::black_box(map.get(key));
            });
    }

    #[divan::bench(args = BATCHES)]
    fn overwrite(bencher: Bencher<'_, '_>, batch: u64) {
        let mut map = filled();
        let next = Cell::new(0);
        bencher
            .counter(ItemsCount::new(batch))
            .with_inputs(|| {
                next.set(next.get() + batch);
                packed(next.get(), batch)
            })
            .bench_local_refs(|entry| map.apply(entry).map(drop));
    }
}

mod codec {
    use super::*;

    #[divan::bench(args = BATCHES)]
    fn encode(bencher: Bencher<'_, '_>, batch: u64) {
        let commands: Vec<Command> = (0..batch).map(set).collect();
        bencher.counter(ItemsCount::new(batch)).bench_local(|| {
            let mut packer = BatchBuilder::new();
            for command in commands.iter() {
                packer.push(command);
            }
            packer.finish(GroupTime::from_ms(1), UnixTime::from_ms(1))
        });
    }

    #[divan::bench(args = BATCHES)]
    fn decode(bencher: Bencher<'_, '_>, batch: u64) {
        let entry = packed(0, batch);
        bencher
            .counter(ItemsCount::new(batch))
            .bench_local(|| entry.commands().filter(|command| command.is_ok()).count());
    }
}

mod ring {
    use super::*;

    #[divan::bench]
    fn slot() -> u16 {
        slot_of(divan::black_box(b"user:0000000042"))
    }

    #[divan::bench]
    fn group_of_slot(bencher: Bencher<'_, '_>) {
        let table = SlotTable::default().balanced_among(&(1..=64).collect());
        let next = Cell::new(0_u16);
        bencher.bench_local(|| {
            // 7919 is a prime, so this stride visits every slot in a scattered order.
            next.set(next.get().wrapping_add(7919));
            table.group_of(next.get() % quorate_primitives::slot::SLOTS)
        });
    }

    #[divan::bench(args = [3, 64, 1024])]
    fn table(groups: u32) -> SlotTable {
        SlotTable::default().balanced_among(&(1..=groups).collect())
    }
}
