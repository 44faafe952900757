//! Scan tests: stable keys are returned exactly once despite concurrent changes, and pages respect their
//! limits.

use std::collections::BTreeSet;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_primitives::time::GroupTime;

use super::*;
use crate::command::arbitrary::{cases, commands, keys, packed};
use crate::command::{AssignSlots, Command, Condition, Content, Expiry, Set};
use crate::map::Lookup;

const ALL: SlotSpan = (0, SLOTS - 1);

fn request(from: Position, limit: usize) -> ScanRequest {
    ScanRequest {
        namespace: 0,
        slots: vec![ALL],
        from,
        prefix: Vec::new(),
        limit,
        bytes: usize::MAX,
        values: true,
    }
}

fn set(namespace: NamespaceId, name: &str, value: Bytes, expiry: Expiry) -> Command {
    let key = Key::new(namespace, name.as_bytes()).unwrap();
    Command::Set(Set { key, value, content: Content::Octets, expiry, condition: Condition::None })
}

fn filled(time_ms: u64, commands: &[Command]) -> TtlMap {
    let mut map = TtlMap::owning_all();
    map.apply(&packed(time_ms, 0, commands)).unwrap();
    map
}

/// Runs a scan to the end. Returns all keys and the number of pages.
fn scan_all(map: &TtlMap, mut request: ScanRequest) -> (Vec<Key>, usize) {
    let mut seen = Vec::new();
    let mut pages = 0;
    loop {
        let page = map.view().scan(&request).unwrap();
        seen.extend(page.found.into_iter().map(|(key, _)| key));
        pages += 1;
        match page.next {
            Some(next) => request.from = next,
            None => return (seen, pages),
        }
    }
}

fn live(map: &TtlMap) -> BTreeSet<Key> {
    let all = keys().into_iter().filter(|key| key.namespace() == 0);
    all.filter(|key| matches!(map.get(key), Lookup::Hit(_))).collect()
}

/// Commands that do not change the group's slots.
fn changes() -> impl Strategy<Value = Vec<Command>> {
    commands().prop_map(|mut commands| {
        commands.retain(|command| !matches!(command, Command::AssignSlots(_) | Command::ReleaseSlots(_)));
        commands
    })
}

/// For each page, the time step and commands before it, and its key limit.
fn steps() -> impl Strategy<Value = Vec<(u64, Vec<Command>, usize)>> {
    prop::collection::vec((0..40u64, changes(), 1..4usize), 1..40)
}

proptest! {
    #![proptest_config(cases(256))]

    #[test]
    #[ignore = "slow: over a second of CPU time"]
    fn stable_keys_are_returned_exactly_once(before in changes(), steps in steps()) {
        let mut map = filled(1_000, &[before, set_all_keys()].concat());
        let mut stayed = live(&map);
        let mut ever = live(&map);
        let mut from = Some(Position::default());
        let mut seen = Vec::new();
        for (by, commands, limit) in steps {
            let Some(position) = from else { break };
            map.apply(&packed(map.time_ms().plus_ms(by).as_ms(), 0, &commands)).unwrap();
            let now = live(&map);
            stayed.retain(|key| now.contains(key));
            ever.extend(now.iter().cloned());
            let page = map.view().scan(&request(position, limit)).unwrap();
            for (key, entry) in &page.found {
                let entry = entry.clone().map(Lookup::Hit);
                prop_assert_eq!(entry, Some(map.get(key)), "a page reflects the map at the time of the scan");
            }
            prop_assert!(page.next.is_none_or(|next| next > position));
            seen.extend(page.found.into_iter().map(|(key, _)| key));
            from = page.next;
        }
        let once: BTreeSet<Key> = seen.iter().cloned().collect();
        prop_assert_eq!(once.len(), seen.len(), "a key was seen twice");
        prop_assert!(once.is_subset(&ever));
        let passed = |key: &&Key| from.is_none_or(|from| Position::of(key) < from);
        let missed: Vec<_> = stayed.iter().filter(passed).filter(|key| !once.contains(key)).collect();
        prop_assert!(missed.is_empty(), "never returned: {:?}", missed);
    }

    #[test]
    fn scan_returns_all_keys_in_order_for_any_page_size(changes in changes(), limit in 1..9usize) {
        let map = filled(1_000, &[set_all_keys(), changes].concat());
        let (seen, _) = scan_all(&map, request(Position::default(), limit));
        prop_assert!(seen.is_sorted_by_key(Position::of));
        prop_assert_eq!(seen.into_iter().collect::<BTreeSet<_>>(), live(&map));
    }

    #[test]
    fn position_round_trips_through_number(slot in 0..SLOTS, hash: u32, any: u64) {
        let position = Position::within(slot, hash);
        prop_assert_eq!(Position::from_number(position.to_number()), Some(position));
        let read = Position::from_number(any).map(Position::to_number);
        prop_assert_eq!(read, Some(any).filter(|any| any >> 32 < u64::from(SLOTS)));
    }
}

/// A write of every key the random commands use.
fn set_all_keys() -> Vec<Command> {
    let write = |key: Key| {
        let value = Bytes::from_static(b"v");
        let content = Content::Octets;
        Command::Set(Set { key, value, content, expiry: Expiry::Never, condition: Condition::None })
    };
    keys().into_iter().map(write).collect()
}

/// A position is a slot and a key hash, and a page never ends within one. Test builds have only 16 hashes,
/// so many keys share a position.
#[test]
fn page_exceeds_limit_only_for_shared_position() {
    let map = filled(0, &set_all_keys());
    let mut request = request(Position::default(), 1);
    while let Some(page) = map.view().scan(&request) {
        let positions: BTreeSet<Position> = page.found.iter().map(|(key, _)| Position::of(key)).collect();
        assert_eq!(positions.len(), 1, "the limit was one key: {page:?}");
        let Some(next) = page.next else { break };
        request.from = next;
    }
}

#[test]
fn scan_filters_by_prefix_namespace_and_slots() {
    let forever = |namespace, name| set(namespace, name, Bytes::from_static(b"v"), Expiry::Never);
    let map = filled(0, &[forever(0, "ab"), forever(0, "abc"), forever(0, "b"), forever(7, "abd")]);
    let names = |request: ScanRequest| -> Vec<String> {
        let mut names: Vec<_> = scan_all(&map, request).0;
        names.sort();
        names.iter().map(|key| String::from_utf8(key.user_key().to_vec()).unwrap()).collect()
    };
    let all = request(Position::default(), 9);
    assert_eq!(names(ScanRequest { prefix: b"ab".into(), ..all.clone() }), ["ab", "abc"]);
    assert_eq!(names(ScanRequest { namespace: 7, ..all.clone() }), ["abd"]);
    let slot = Key::new(0, b"abc").unwrap().slot();
    assert_eq!(names(ScanRequest { slots: vec![(slot, slot)], ..all.clone() }), ["abc"]);
    let keys_only = map.view().scan(&ScanRequest { values: false, ..all }).unwrap();
    assert!(keys_only.found.iter().all(|(_, entry)| entry.is_none()));
    let counts = |slots| -> Vec<_> {
        map.count(&[slots]).unwrap().into_iter().map(|(namespace, count)| (namespace, count.keys)).collect()
    };
    assert_eq!((counts(ALL), counts((slot, slot))), (vec![(0, 3), (7, 1)], vec![(0, 1)]));
}

#[test]
fn scan_skips_expired_keys_and_reports_earliest_expiry_time() {
    let with = |name, ms| set(0, name, Bytes::from_static(b"v"), Expiry::AfterMs(ms));
    let mut map = filled(100, &[with("a", 10), with("b", 20), with("c", 30)]);
    assert_eq!(
        map.view().scan(&request(Position::default(), 9)).unwrap().expiry_time,
        Some(GroupTime::from_ms(110))
    );
    map.apply(&packed(110, 0, &[])).unwrap();
    let page = map.view().scan(&request(Position::default(), 9)).unwrap();
    assert_eq!((page.found.len(), page.expiry_time), (2, Some(GroupTime::from_ms(120))));
}

#[test]
fn count_reports_expiring_keys_and_expiry_times() {
    let with = |name, expiry| set(0, name, Bytes::from_static(b"v"), expiry);
    let expiring = [with("a", Expiry::AfterMs(10)), with("b", Expiry::AfterMs(30)), with("c", Expiry::Never)];
    let mut map = filled(100, &expiring);
    let count = |map: &TtlMap| {
        let Usage { keys, bytes, expiring, expiry_time_sum_ms, .. } = map.count(&[ALL]).unwrap()[&0];
        assert!(bytes > 0);
        (keys, expiring, expiry_time_sum_ms)
    };
    assert_eq!(count(&map), (3, 2, 110 + 130));
    map.apply(&packed(110, 0, &[with("b", Expiry::Never)])).unwrap();
    assert_eq!(count(&map), (2, 0, 0));
}

#[test]
fn scan_requires_owned_slots() {
    let mut map = filled(0, &set_all_keys());
    let slots: SlotSet = (0..100).collect();
    map.apply(&packed(0, 0, &[Command::AssignSlots(AssignSlots { epoch: 1, slots })])).unwrap();
    let of = |slots| ScanRequest { slots, ..request(Position::default(), 9) };
    assert!(map.view().scan(&of(vec![(0, 49), (60, 99)])).is_some());
    for foreign in [vec![(0, 100)], vec![(0, 49), (16_000, SLOTS - 1)], vec![(99, SLOTS)]] {
        assert_eq!(map.view().scan(&of(foreign.clone())), None);
        assert_eq!(map.count(&foreign), None);
    }
}

#[test]
fn page_visits_limited_number_of_entries() {
    // No key has the prefix, so only the limit on visited entries ends a page.
    let map = filled(0, &three_pages_of_keys(0));
    let (seen, pages) =
        scan_all(&map, ScanRequest { prefix: b"x".into(), ..request(Position::default(), 9) });
    assert_eq!((seen.len(), pages), (0, 3));
}

fn three_pages_of_keys(namespace: NamespaceId) -> Vec<Command> {
    let numbered = |number: usize| set(namespace, &number.to_string(), Bytes::new(), Expiry::Never);
    (0..2 * SCAN_VISITED_MAX + 5).map(numbered).collect()
}

#[test]
fn scan_visits_no_slot_without_its_namespace() {
    for (few, many) in [(0, 7), (7, 0)] {
        let mut commands = three_pages_of_keys(many);
        commands.extend(["a", "b", "c"].map(|name| set(few, name, Bytes::new(), Expiry::Never)));
        let map = filled(0, &commands);
        let (seen, pages) = scan_all(&map, ScanRequest { namespace: few, ..request(Position::default(), 9) });
        assert_eq!((seen.len(), pages), (3, 1), "namespace {few}");
    }
}

#[test]
fn count_of_a_whole_group_reads_no_slot() {
    let mut map = filled(0, &set_all_keys());
    let owned = [(0, 99), (5_000, 15_999)];
    let slots = owned.into_iter().collect();
    map.apply(&packed(0, 0, &[Command::AssignSlots(AssignSlots { epoch: 1, slots })])).unwrap();
    assert_eq!(map.used_slots_besides(&owned).len(), 0);
    assert_eq!(map.used_slots_besides(&owned[1..]).len(), 100);
}

proptest! {
    #![proptest_config(cases(64))]

    /// The commands also migrate slots, whose keys the map then stores without owning them.
    #[test]
    fn count_equals_the_sum_of_the_owned_slots(commands in commands()) {
        let map = filled(1_000, &[set_all_keys(), commands].concat());
        let (_, owned) = map.owned();
        let mut sums = BTreeMap::new();
        for (_, table) in map.keyspace.slots().tables().filter(|(slot, _)| owned.contains(*slot)) {
            for (namespace, usage) in table.usage().iter() {
                let sum: &mut Usage = sums.entry(namespace).or_default();
                *sum = *sum + usage;
            }
        }
        prop_assert_eq!(map.count(&owned.spans()), Some(sums));
    }
}

#[test]
fn page_bytes_are_limited_even_for_shared_position() {
    let large = Bytes::from(vec![0; SCAN_BYTES_MAX * 2 / 3]);

    // The 40 keys share a slot, and test builds have only 16 hashes, so several keys share a position.
    let numbered = |n: usize| set(0, &format!("{{t}}{n}"), large.clone(), Expiry::Never);
    let map = filled(0, &(0..40).map(numbered).collect::<Vec<_>>());
    let mut request = request(Position::default(), 100);
    let mut seen = 0;
    loop {
        let page = map.view().scan(&request).unwrap();
        let positions: BTreeSet<Position> = page.found.iter().map(|(key, _)| Position::of(key)).collect();
        let values = page.found.iter().filter(|(_, entry)| entry.is_some()).count();
        assert_eq!((positions.len(), values), (1, 1), "one value fills more than half a page");
        seen += page.found.len();
        let Some(next) = page.next else { break };
        request.from = next;
    }
    assert_eq!(seen, 40);
}
