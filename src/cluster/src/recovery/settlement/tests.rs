//! Cuts the logs of real maps at every combination of positions, and settles them.
//!
//! After a lost quorum, the groups' logs may end at different moments. *Settling* decides every open
//! transaction and gives every slot exactly one owner.

use std::collections::BTreeSet;

use quorate_primitives::key::Key;
use quorate_primitives::time::{ClusterTime, GroupTime, UnixTime};
use quorate_state::command::{
    BatchBuilder, Condition, Content, CopySlots, Expiry, Prepare, ReleaseSlots, Set, Txn,
};
use quorate_state::map::{CopiedKey, Lookup};

use super::*;

type Maps = BTreeMap<GroupId, TtlMap>;

const ID: TxnId = TxnId(u128::MAX);

fn table() -> SlotTable {
    SlotTable::default().balanced_among(&BTreeSet::from([1, 2]))
}

fn key_of(group: GroupId) -> Key {
    let mut keys = (0_u8..).map(|number| Key::new(0, &[number]).unwrap());
    keys.find(|key| table().group_of(key.slot()) == Some(group)).unwrap()
}

fn set(key: Key) -> Command {
    Command::Set(Set {
        key,
        value: "v".into(),
        content: Content::Octets,
        expiry: Expiry::Never,
        condition: Condition::None,
    })
}

fn apply(maps: &mut Maps, (group, command): &(GroupId, Command)) {
    let mut batch = BatchBuilder::new();
    batch.push(command);
    maps.entry(*group)
        .or_default()
        .apply(&batch.finish(GroupTime::from_ms(1), UnixTime::from_ms(1)))
        .unwrap();
}

/// Returns the maps after each group has applied the steps before its end.
fn maps_after(history: &Steps, ends: [usize; 2]) -> Maps {
    let mut maps = Maps::new();
    for (group, end) in (1..).zip(ends) {
        apply(
            &mut maps,
            &(group, Command::AssignSlots(AssignSlots { epoch: 1, slots: table().slots_of(group) })),
        );
        for step in history[..end].iter().filter(|step| step.0 == group) {
            apply(&mut maps, step);
        }
    }
    maps
}

/// Settles the maps, with an interruption after every command.
fn settle(maps: &mut Maps, recovered_groups: BTreeSet<GroupId>) {
    let versions = maps.iter().map(|(&group, map)| (group, map.version())).collect();
    let version_floor = SkipVersions::after(SkipVersions::after(0));
    let recovery =
        PendingRecovery { recovered_groups, versions, version_floor, ..PendingRecovery::default() };
    for _ in 0..100 {
        let states: OpenStates = maps.iter().map(|(&group, map)| (group, OpenState::of(map))).collect();
        let states = serde_json::from_value(serde_json::to_value(states).unwrap()).unwrap();
        let Some(step) = next_steps(&states, &recovery, &table()).into_iter().next() else {
            assert_eq!(*maps[&1].owned().1, SlotSet::all().without(maps[&2].owned().1));
            assert!(!maps.values().any(TtlMap::has_txns));
            return;
        };
        apply(maps, &step);
    }
    panic!("the settlement does not end");
}

#[test]
fn transaction_commits_if_a_commit_record_or_every_prepare_survives() {
    let prepare = |group| {
        let lock = Prepare::lock(ID, Txn::new(Vec::new(), vec![set(key_of(group))]));
        (group, Command::Prepare(Prepare { participants: vec![1, 2], ..lock }))
    };
    let history = vec![prepare(1), prepare(2), (1, Command::Finish(Finish { id: ID, commits: true }))];

    // Each case has the number of steps of `history` up to which the logs of groups 1 and 2 survive, and
    // whether each group then has its key. In the last case, group 2 has lost its part of a committed
    // write.
    for (ends, expected) in
        [([1, 0], [false, false]), ([2, 2], [true, true]), ([3, 2], [true, true]), ([3, 0], [true, false])]
    {
        let mut maps = maps_after(&history, ends);
        settle(&mut maps, BTreeSet::from([2]));
        assert_eq!(
            [1, 2].map(|group| matches!(maps[&group].get(&key_of(group)), Lookup::Hit(_))),
            expected,
            "{ends:?}"
        );

        // A recovered group skips ahead to higher versions. `before` returns 0 if there was no such skip.
        assert_eq!(SkipVersions::before(maps[&1].version()), 0, "the intact group keeps its versions");
    }
}

#[test]
#[ignore = "slow: over a second of CPU time"]
fn migrating_slot_gets_one_owner_with_its_newest_surviving_keys_and_higher_versions() {
    let key = key_of(1);
    let slots = SlotSet::from_iter([key.slot()]);
    let mut history = vec![(1, set(key.clone()))];
    let Lookup::Hit(entry) = maps_after(&history, [1, 1])[&1].get(&key) else { panic!("the key is missing") };
    let version = entry.version;
    let keys = vec![CopiedKey { key: key.clone(), entry: Some(entry), is_probable_lock: false }];
    let acquire = AcquireSlots {
        namespace_epoch: 0,
        id: ID,
        start_ms: GroupTime::from_ms(1),
        from: 1,
        slots: slots.clone(),
        version,
        expired_requests_until_ms: ClusterTime::ZERO,
        removed: Vec::new(),
        keys: Vec::new(),
    };

    // The slot migrates from group 1 to group 2, which then overwrites the key.
    history.extend([
        (2, Command::CopySlots(CopySlots { id: ID, start: Some(slots.clone()), keys })),
        (1, Command::ReleaseSlots(ReleaseSlots { id: ID, coordinator: 2, slots })),
        (2, Command::AcquireSlots(acquire)),
        (2, set(key.clone())),
        (1, Command::Finish(Finish { id: ID, commits: true })),
        (2, Command::Forget(Forget { ids: vec![ID] })),
    ]);
    let version_in = |maps: &Maps| {
        maps.values()
            .filter_map(|map| if let Lookup::Hit(entry) = map.get(&key) { Some(entry.version) } else { None })
            .max()
    };

    // The failure happens after `now` steps. Each group's log may have lost any number of its last steps,
    // except for the first write and the start of the copy.
    for now in 2..=history.len() {
        let issued = version_in(&maps_after(&history, [now, now]));
        for ends in (1..=now).flat_map(|source| (2..=now).map(move |destination| [source, destination])) {
            let mut maps = maps_after(&history, ends);
            let survived = version_in(&maps).unwrap_or(version);
            settle(
                &mut maps,
                (1..).zip(ends).filter(|(_, end)| *end < now).map(|(group, _)| group).collect(),
            );
            assert_eq!(version_in(&maps), Some(survived), "{ends:?} of {now}");

            // Only the slot's owner accepts the write. Its version must exceed all from before the failure.
            for group in [1, 2] {
                apply(&mut maps, &(group, set(key.clone())));
            }
            assert!(version_in(&maps) > issued, "{ends:?} of {now}");
        }
    }
}
