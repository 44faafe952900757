//! The scan for invalidated keys, on a map without Raft and with a clock that the tests advance.

use std::ops::Range;

use bytes::Bytes;
use quorate_primitives::key::Key;
use quorate_primitives::limits::INVALIDATIONS_MAX;
use quorate_primitives::time::UnixTime;
use quorate_state::command::{
    AcquireLock, BatchBuilder, Condition, Content, Expiry, Finish, ImportInvalidations, Invalidate,
    Invalidation, Prepare, ReleaseSlots, RenewFillLease, Reply, Set, Tags, Txn, TxnId,
};
use quorate_state::map::{Lookup, SlotSet};

use super::*;

const LEASE_MS: u64 = 3_600_000;

struct Leader {
    map: TtlMap,
    sweep: Sweep,
    now: Instant,
    time_ms: u64,
    is_memory_low: bool,
}

impl Leader {
    /// Stores the keys `k0`, `k1` and so on, each with its number as its tag.
    fn with_keys(count: usize) -> Self {
        let (map, sweep, now) = (TtlMap::owning_all(), Sweep::default(), Instant::now());
        let mut leader = Self { map, sweep, now, time_ms: 1, is_memory_low: false };
        for number in 0..count {
            leader.apply(set(number));
        }
        leader
    }

    fn apply(&mut self, command: Command) -> Reply {
        let mut packer = BatchBuilder::new();
        packer.push(&command);
        let batch = packer.finish(GroupTime::from_ms(self.time_ms), UnixTime::from_ms(1));
        self.map.apply(&batch).unwrap().replies.pop().unwrap()
    }

    fn invalidate(&mut self, tags: Range<usize>) {
        let invalidations = tags.map(|tag| Invalidation::Tag(0, tag.to_string().into())).collect();
        let reply = self.apply(Command::Invalidate(Invalidate { slots: SlotSet::all(), invalidations }));
        assert_eq!(reply, Reply::Done);
    }

    /// Grants a fill lease, and returns its token.
    fn lease(&mut self, key: &Key) -> u64 {
        self.apply(Command::AcquireLock(AcquireLock::new(key.fill_lease(), String::new(), LEASE_MS)));
        self.map.version()
    }

    fn step(&self) -> SweepStep {
        self.sweep.step(&self.map, || self.is_memory_low, self.now)
    }

    /// Returns the next command that the scan proposes, without applying it.
    fn next_proposal(&self) -> Option<Command> {
        loop {
            match self.step() {
                SweepStep::Apply(command) => return Some(command),
                SweepStep::Next => {}
                SweepStep::Idle => return None,
            }
        }
    }

    /// Finishes the current scan, if one is due, and returns how many commands it has proposed.
    fn finish(&mut self) -> usize {
        let mut proposals = 0;
        while let Some(command) = self.next_proposal() {
            self.apply(command);
            proposals += 1;
        }
        proposals
    }

    fn scan_later(&mut self) -> usize {
        self.now += INVALIDATION_RETRY_PAUSE;
        self.finish()
    }

    /// Returns the numbers of stored keys and of pending invalidations.
    fn stored(&self) -> (u64, usize) {
        (self.map.key_count(), self.map.invalidations().usage().0)
    }
}

fn key(number: usize) -> Key {
    Key::new(0, format!("k{number}").as_bytes()).unwrap()
}

fn set(number: usize) -> Command {
    Command::Set(Set {
        key: key(number),
        value: Bytes::from_static(b"v"),
        content: Content::Octets.tagged(Tags::of([number.to_string()]).unwrap()),
        expiry: Expiry::Never,
        condition: Condition::None,
    })
}

#[test]
fn one_scan_frees_the_entries_and_purges_the_invalidations() {
    let mut leader = Leader::with_keys(3_000);
    leader.invalidate(0..100);

    // The victims of all ranges share one eviction.
    assert_eq!(leader.finish(), 2);
    assert_eq!(leader.stored(), (2_900, 0));
}

#[test]
fn invalidation_during_a_scan_waits_for_the_next() {
    let mut leader = Leader::with_keys(3_000);
    leader.invalidate(0..1);
    assert_eq!(leader.step(), SweepStep::Next);
    leader.invalidate(1..3_000);

    leader.finish();
    assert_eq!(leader.stored().1, 2_999);
    assert!((0..3_000).all(|number| leader.map.get(&key(number)) == Lookup::Miss));

    leader.scan_later();
    assert_eq!(leader.stored(), (0, 0));
}

/// A scan takes five seconds here, and every scan finds a victim.
#[test]
fn steady_invalidations_never_fill_the_table() {
    const TAGS_PER_SECOND: usize = 3_000;
    let mut leader = Leader::with_keys(4 * INVALIDATION_SCAN_BATCH);

    for second in 1..=40 {
        leader.invalidate(second..second + 1);
        leader.invalidate(second * TAGS_PER_SECOND..(second + 1) * TAGS_PER_SECOND);
        leader.now += Duration::from_secs(1);
        if let SweepStep::Apply(command) = leader.step() {
            leader.apply(command);
        }
        assert!(leader.stored().1 < INVALIDATIONS_MAX / 2, "after {second} s");
    }
}

#[test]
fn locked_victim_keeps_the_invalidation_that_hides_it() {
    let mut leader = Leader::with_keys(3);
    leader.invalidate(0..1);
    let txn = Txn::new(Vec::new(), vec![set(0)]);
    let (id, start_ms) = (TxnId(1), GroupTime::from_ms(1));
    let prepare = Prepare { id, participants: vec![1, 2], start_ms, is_pipeline: false, txn };
    assert!(matches!(leader.apply(Command::Prepare(prepare)), Reply::Many(_)));

    leader.finish();
    leader.apply(Command::Finish(Finish { id, commits: false }));
    assert_eq!(leader.stored(), (3, 1));
    assert_eq!(leader.map.get(&key(0)), Lookup::Miss);

    leader.scan_later();
    assert_eq!(leader.stored(), (2, 0));
}

#[test]
fn failed_eviction_keeps_the_invalidation() {
    // The lost proposal is the scan's only one, or the first of several.
    for keys in [1, 3 * INVALIDATION_SCAN_BATCH] {
        let mut leader = Leader::with_keys(keys);
        leader.invalidate(0..keys);
        assert!(matches!(leader.next_proposal(), Some(Command::Evict(_))));

        leader.finish();
        assert_eq!(leader.stored().1, keys);
        assert!((0..keys).all(|number| leader.map.get(&key(number)) == Lookup::Miss));

        leader.scan_later();
        assert_eq!(leader.stored(), (0, 0));
    }
}

#[test]
fn older_fill_lease_keeps_invalidations_until_they_fill_half_of_the_table() {
    let mut leader = Leader::with_keys(0);
    leader.invalidate(0..5);
    leader.lease(&key(0));
    leader.invalidate(5..7);
    leader.time_ms = 10 * OLD_FILL_LEASE_MS;
    leader.invalidate(7..8);

    // Only the five invalidations from before the lease are dropped. A purge without effect is not logged.
    leader.finish();
    assert_eq!(leader.stored(), (1, 3));
    assert_eq!(leader.scan_later(), 0);

    // Once the table is half full, the old lease is revoked and holds nothing back.
    leader.invalidate(0..INVALIDATIONS_MAX / 2);
    leader.scan_later();
    assert_eq!(leader.stored(), (0, 0));
}

#[test]
fn old_lease_that_is_renewed_before_its_eviction_keeps_the_invalidations() {
    let mut leader = Leader::with_keys(0);
    let token = leader.lease(&key(0));
    leader.time_ms = 10 * OLD_FILL_LEASE_MS;
    leader.invalidate(0..INVALIDATIONS_MAX / 2);

    let eviction = leader.next_proposal().unwrap();
    let renewed = leader.apply(Command::RenewFillLease(RenewFillLease::new(key(0), token, LEASE_MS)));
    assert!(matches!(renewed, Reply::Written(_)));
    leader.apply(eviction);
    leader.finish();
    assert_eq!(leader.stored(), (1, INVALIDATIONS_MAX / 2));

    leader.scan_later();
    assert_eq!(leader.stored(), (0, 0));
}

#[test]
fn pause_between_scans_shrinks_with_the_room_in_the_table_and_the_memory() {
    let keys = 20_000;
    let mut leader = Leader::with_keys(keys);
    let pause_ms = |leader: &Leader| pause(&leader.map, true, false).as_millis();
    assert_eq!(pause_ms(&leader), 600);

    // The first scan starts at once, and the second after the pause.
    leader.invalidate(0..1);
    assert_eq!(leader.finish(), 2);
    leader.invalidate(1..2);
    leader.now += Duration::from_millis(590);
    assert_eq!(leader.step(), SweepStep::Idle);
    leader.is_memory_low = true;
    assert_eq!(leader.finish(), 2);

    leader.invalidate(keys..keys + INVALIDATIONS_MAX / 8);
    assert_eq!(pause_ms(&leader), 299);
    leader.invalidate(2 * keys..2 * keys + INVALIDATIONS_MAX / 8);
    assert_eq!(pause_ms(&leader), INVALIDATION_PAUSE_MIN.as_millis());
}

#[test]
fn invalidation_of_slots_that_have_not_arrived_starts_no_scan() {
    let mut leader = Leader::with_keys(0);

    // An invalidation that migrates from another group may have a higher version than this map.
    let invalidations = vec![(Invalidation::Tag(0, Bytes::from_static(b"red")), 1_000)];
    leader.apply(Command::ImportInvalidations(ImportInvalidations { slots: SlotSet::all(), invalidations }));
    assert_eq!(leader.step(), SweepStep::Idle);
}

#[test]
fn group_scans_without_a_pause_between_the_steps_of_a_migration() {
    let mut leader = Leader::with_keys(10);
    leader.invalidate(0..1);
    leader.finish();
    leader.invalidate(0..INVALIDATIONS_MAX / 50);
    let pending = |leader: &Leader| leader.sweep.pending(&leader.map);
    assert_eq!(pending(&leader), PendingInvalidations { used_percent: 2, awaits_scan: false });

    let id = TxnId(1);
    let slots = [key(0).slot()].into_iter().collect();
    leader.apply(Command::ReleaseSlots(ReleaseSlots { id, coordinator: 2, slots }));
    assert_eq!(leader.step(), SweepStep::Idle);

    // The next step has begun already.
    leader.apply(Command::Finish(Finish { id, commits: true }));
    leader.map.dirty_keys().track(Some(SlotSet::none()));
    assert_eq!(leader.step(), SweepStep::Idle);
    assert!(pending(&leader).awaits_scan);

    leader.map.dirty_keys().track(None);
    leader.finish();
    assert_eq!((leader.stored(), pending(&leader)), ((0, 0), PendingInvalidations::default()));
}
