//! Merging the groups' pages yields one ordered scan, without duplicates or gaps.

use std::collections::BTreeMap;

use proptest::collection::btree_set;
use proptest::prelude::*;
use quorate_primitives::slot::Slot;
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_primitives::version::ClusterVersion;
use quorate_state::command::{AssignSlots, BatchBuilder, Command, Condition, Content, Expiry, Set};
use quorate_state::map::{ScanRequest, SlotSet, TtlMap};

use super::*;
use crate::metadata::{BootstrapPlan, NodeRecord};

const GROUPS: u32 = 5;

fn metadata() -> ClusterMetadata {
    let resp = None;
    let resp_cluster = None;
    let record = NodeRecord {
        moves: None,
        move_id: None,
        http: "h".into(),
        peer: "p".into(),
        zone: String::new(),
        resp,
        resp_cluster,
        store: None,
    };
    let initial_nodes = [(1, record)].into();
    let plan = BootstrapPlan {
        cluster_id: "c".into(),
        coordinator: 1,
        initial_nodes,
        groups: GROUPS,
        adds_groups: false,
        replication_factor: 1,
        rebalances: false,
        cluster_version: ClusterVersion::NEWEST,
    };
    plan.initial_metadata()
}

/// Each group's map with its slots and its part of the keys.
fn maps(metadata: &ClusterMetadata, keys: &[Key]) -> BTreeMap<GroupId, TtlMap> {
    let map = |group| {
        let of_group = |slot: &Slot| metadata.group_of(*slot) == Some(group);
        let slots: SlotSet = (0..SLOTS).filter(of_group).collect();
        let mut packer = BatchBuilder::new();
        packer.push(&Command::AssignSlots(AssignSlots { epoch: 1, slots }));
        for key in keys.iter().filter(|key| of_group(&key.slot())) {
            let content = Content::Octets;
            let expiry = Expiry::Never;
            let condition = Condition::None;
            let set = Set { key: key.clone(), value: "v".into(), content, expiry, condition };
            packer.push(&Command::Set(set));
        }
        let mut map = TtlMap::new();

        // Each map's time is its group's id, so a row's time shows from which group it came.
        map.apply(&packer.finish(GroupTime::from_ms(u64::from(group)), UnixTime::ZERO)).unwrap();
        (group, map)
    };
    (1..=GROUPS).map(map).collect()
}

/// Reads one page of a scan across the groups.
fn page(
    metadata: &ClusterMetadata,
    maps: &BTreeMap<GroupId, TtlMap>,
    from: Position,
    limit: usize,
    slots: usize,
    groups_max: usize,
) -> (Vec<ScannedKey>, Option<Position>) {
    let range = QueryRange { scope: Scope::All, from: from.slot(), slots, groups_max };
    let plan = QueryPlan::of(metadata, &range, &BTreeSet::new());
    assert!((1..=groups_max).contains(&plan.groups.len()));
    let of_group = |(group, slots): (&GroupId, &Vec<SlotSpan>)| {
        let slots = slots.clone();
        let walk =
            ScanRequest { namespace: 0, slots, from, prefix: vec![], limit, bytes: 1 << 20, values: false };
        (maps[group].view().scan(&walk).expect("the table is up to date"), maps[group].time_ms())
    };
    merged(plan.groups.iter().map(of_group).collect(), plan.end, limit)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn scan_returns_every_key_exactly_once(
        names in btree_set("(\\{t\\})?[a-z]{1,2}", 0..120),
        limit in 1..20usize,
        slots in prop_oneof![Just(1), 1..9_000usize, Just(usize::from(SLOTS))],
        groups_max in 1..7usize,
    ) {
        let metadata = metadata();
        let keys: Vec<Key> = names.iter().map(|name| Key::new(0, name.as_bytes()).unwrap()).collect();
        let maps = maps(&metadata, &keys);
        let mut from = Some(Position::default());
        let mut seen = Vec::new();
        while let Some(position) = from {
            let (rows, next) = page(&metadata, &maps, position, limit, slots, groups_max);
            prop_assert!(rows.len() <= limit);
            let queries_all = slots == usize::from(SLOTS) && groups_max >= GROUPS as usize;
            prop_assert!(!queries_all || rows.len() == limit || next.is_none(), "a page is not full");
            for row in &rows {
                prop_assert_eq!(Some(row.time_ms.as_ms() as GroupId), metadata.group_of(row.key.slot()));
            }
            prop_assert!(next.is_none_or(|next| next > position), "the scan makes no progress");
            seen.extend(rows.into_iter().map(|row| row.key));
            from = next;
        }
        prop_assert!(seen.is_sorted_by_key(Position::of));
        seen.sort();
        prop_assert_eq!(seen, keys);
    }
}

#[test]
fn scope_selects_only_its_groups() {
    let metadata = metadata();
    let led: BTreeSet<GroupId> = [2, 4].into();
    let of = |scope, from| {
        let range = QueryRange { scope, from, slots: SLOTS.into(), groups_max: usize::MAX };
        QueryPlan::of(&metadata, &range, &led).groups
    };
    assert_eq!(of(Scope::All, 0).len(), GROUPS as usize);
    assert_eq!(of(Scope::LedHere, 0).keys().copied().collect::<BTreeSet<_>>(), led);
    let group = metadata.group_of(700).unwrap();
    assert_eq!(of(Scope::Slot(700), 0), [(group, vec![(700, 700)])].into());
    assert_eq!(of(Scope::Slot(700), 701), BTreeMap::new());
    let slots = |plan: &BTreeMap<GroupId, Vec<SlotSpan>>| -> usize {
        plan.values().flatten().map(|&(first, last)| usize::from(last - first) + 1).sum()
    };
    assert_eq!((slots(&of(Scope::All, 0)), slots(&of(Scope::All, 16_000))), (16_384, 384));
}
