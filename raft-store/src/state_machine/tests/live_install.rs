//! Tests of live install, in which a running replica drops its state and loads a snapshot in its place.

use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_snapshots::StoredSnapshot;
use quorate_state::command::AssignSlots;
use quorate_state::map::SlotSet;

use super::*;

const GROUP: GroupId = 1;

/// A replica of a group that owns all slots, with the entries up to `last`.
pub(super) async fn replica(store: &SnapshotStore, last: u64) -> GroupStateMachine {
    let mut machine = GroupStateMachine::new(GROUP, store.clone(), Arc::new(()));
    let mut packer = BatchBuilder::new();
    packer.push(&Command::AssignSlots(AssignSlots { epoch: 1, slots: SlotSet::all() }));
    let assign = RaftEntry {
        log_id: log_id(1),
        payload: Payload::Normal(packer.finish(GroupTime::from_ms(1000), UnixTime::from_ms(1))),
    };
    apply(&mut machine, std::iter::once(assign).chain((2..=last).map(set))).await.unwrap();
    machine
}

/// Returns a replica's snapshot as its follower receives it.
pub(super) async fn receive_snapshot(leader: &mut GroupStateMachine, to: &SnapshotStore) -> StoredSnapshot {
    let snapshot = build(leader).await.snapshot;
    let mut writer = to.begin(GROUP).unwrap();
    for at in 0..snapshot.chunks() {
        writer.put_raw(&snapshot.read_raw(at).unwrap()).unwrap();
    }
    writer.finish(snapshot.metadata().clone()).unwrap()
}

fn get(machine: &GroupStateMachine, name: u64) -> Lookup {
    machine.map.read().get(&key(name))
}

#[tokio::test]
async fn old_state_is_dropped_before_the_new_one_loads() {
    let ((_source_dir, source), (_dir, own)) = (store(), store());
    let mut leader = replica(&source, 9).await;
    let mut follower = replica(&own, 5).await;
    let snapshot = receive_snapshot(&mut leader, &own).await;
    let install = follower.begin_live_install(&snapshot).unwrap().unwrap();
    assert_eq!((get(&follower, 4), follower.last_applied()), (Lookup::NotOwner, None));
    assert!(
        follower.try_create_snapshot_builder(false).await.is_none(),
        "a snapshot of the empty state was started"
    );
    install.finish().unwrap();
    let meta = snapshot_meta(&snapshot).unwrap();
    follower.install_snapshot(&meta, snapshot).await.unwrap();
    assert_eq!(state(&follower), state(&leader));
    assert_eq!(current(&mut follower).await.meta, meta);
}

/// A new leader still has the entries, so openraft appends and applies them instead of installing the
/// snapshot.
#[tokio::test]
async fn entries_that_the_new_state_contains_are_skipped() {
    let ((_source_dir, source), (_dir, own)) = (store(), store());
    let mut leader = replica(&source, 9).await;
    let mut follower = replica(&own, 5).await;
    let install = follower.begin_live_install(&receive_snapshot(&mut leader, &own).await).unwrap().unwrap();
    let (applied, finished) = tokio::join!(apply(&mut follower, (6..8).map(set)), async {
        tokio::task::yield_now().await;
        install.finish()
    });
    assert_eq!((applied.unwrap(), finished.unwrap()), ((), ()));
    assert_eq!(state(&follower), state(&leader));
    assert!(follower.try_create_snapshot_builder(false).await.is_none(), "openraft has not applied as much");
    apply(&mut follower, (8..12).map(set)).await.unwrap();
    apply(&mut leader, (10..12).map(set)).await.unwrap();
    assert_eq!(state(&follower), state(&leader));
    assert!(follower.try_create_snapshot_builder(false).await.is_some());
}

#[tokio::test]
async fn apply_fails_after_failed_install_until_one_succeeds() {
    let ((_source_dir, source), (_dir, own)) = (store(), store());
    let mut leader = replica(&source, 9).await;
    let mut follower = replica(&own, 5).await;
    let mut writer = own.begin(GROUP).unwrap();
    writer.put(b"no chunk of a map").unwrap();
    let bad = writer.finish(build(&mut leader).await.snapshot.metadata().clone()).unwrap();
    assert!(follower.begin_live_install(&bad).unwrap().unwrap().finish().is_err());

    let good = receive_snapshot(&mut leader, &own).await;
    follower.begin_live_install(&good).unwrap().unwrap().finish().unwrap();
    apply(&mut follower, [set(10)]).await.unwrap();
    apply(&mut leader, [set(10)]).await.unwrap();
    assert_eq!(state(&follower), state(&leader));

    let mut follower = replica(&own, 5).await;
    assert!(follower.begin_live_install(&bad).unwrap().unwrap().finish().is_err());
    let error = apply(&mut follower, [set(6)]).await.unwrap_err();
    assert!(error.to_string().contains("was dropped"), "{error}");
}

#[tokio::test]
async fn state_is_not_dropped_for_an_older_snapshot() {
    // The snapshot ends at index 5, so it has nothing new for either follower.
    for applied in [5, 6] {
        let ((_source_dir, source), (_dir, own)) = (store(), store());
        let mut leader = replica(&source, 5).await;
        let mut follower = replica(&own, applied).await;
        let before = state(&follower);

        let snapshot = receive_snapshot(&mut leader, &own).await;
        assert!(follower.begin_live_install(&snapshot).unwrap().is_none(), "at index {applied}");
        assert_eq!(state(&follower), before);
    }
}
