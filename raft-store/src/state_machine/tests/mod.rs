mod closed_group;
mod corruption;
mod disk_full;
mod live_install;
mod shared_database_failure;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::stream;
use openraft::storage::RaftSnapshotBuilder as _;
use openraft::vote::RaftLeaderId as _;
use parking_lot::Mutex;
use quorate_primitives::key::Key;
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_state::command::{BatchBuilder, Command, Condition, Content, Delete, Expiry, Reply, Set};
use quorate_state::map::{Lookup, TtlMap};
use quorate_state::snapshot::ChunkWriter;
use tempfile::TempDir;

use super::*;

fn store() -> (TempDir, SnapshotStore) {
    let dir = quorate_test_dir::tempdir().unwrap();
    let store = SnapshotStore::open(dir.path()).unwrap();
    (dir, store)
}

fn machine(store: &SnapshotStore) -> GroupStateMachine {
    GroupStateMachine::new(META_GROUP, store.clone(), Arc::new(()))
}

fn log_id(index: u64) -> LogId {
    LogId { leader_id: LeaderId::new(1, 1), index }
}

fn key(name: u64) -> Key {
    Key::new(0, format!("key {name}").as_bytes()).unwrap()
}

/// The entry at `index`, which sets two keys at leader time 1000 × `index`.
fn set(index: u64) -> RaftEntry {
    let mut packer = BatchBuilder::new();
    for key in [key(index), key(index % 3)] {
        let value = Bytes::from(format!("value {index}"));
        let content = Content::Octets;
        let expiry = Expiry::AfterMs(50_000);
        packer.push(&Command::Set(Set { key, value, content, expiry, condition: Condition::None }));
    }
    RaftEntry {
        log_id: log_id(index),
        payload: Payload::Normal(packer.finish(GroupTime::from_ms(index * 1000), UnixTime::from_ms(index))),
    }
}

fn blank(index: u64) -> RaftEntry {
    RaftEntry { log_id: log_id(index), payload: Payload::Blank }
}

fn membership() -> Membership {
    let voters = BTreeSet::from([1, 2, 3]);
    let nodes: BTreeMap<u64, openraft::EmptyNode> = (1..=4).map(|id| (id, openraft::EmptyNode {})).collect();
    Membership::new(vec![voters], nodes).unwrap()
}

async fn apply(
    machine: &mut GroupStateMachine,
    entries: impl IntoIterator<Item = RaftEntry>,
) -> io::Result<()> {
    let entries: Vec<_> = entries.into_iter().map(|entry| Ok((entry, None))).collect();
    machine.apply(stream::iter(entries)).await
}

async fn build(machine: &mut GroupStateMachine) -> GroupSnapshot {
    machine.get_snapshot_builder().await.build_snapshot().await.unwrap()
}

async fn current(machine: &mut GroupStateMachine) -> GroupSnapshot {
    machine.get_current_snapshot().await.unwrap().unwrap()
}

/// The whole state, as bytes that are the same for the same state.
fn state(machine: &GroupStateMachine) -> (Vec<Vec<u8>>, Option<LogId>, StoredMembership) {
    let frozen = machine.map.read().freeze();
    (ChunkWriter::new(frozen).collect(), machine.last_applied(), machine.membership.clone())
}

fn value(machine: &GroupStateMachine, name: u64) -> Option<Bytes> {
    match machine.map.read().get(&key(name)) {
        Lookup::Hit(entry) => Some(entry.value),
        Lookup::Miss | Lookup::NotOwner => None,
    }
}

#[tokio::test]
async fn snapshot_and_following_entries_restore_the_state() {
    let (_dir, source) = store();
    let mut original = machine(&source);
    let join = RaftEntry { log_id: log_id(1), payload: Payload::Membership(membership()) };
    apply(&mut original, [blank(0), join]).await.unwrap();
    apply(&mut original, (2..60).map(set)).await.unwrap();
    let snapshot = build(&mut original).await;
    apply(&mut original, (60..90).map(set)).await.unwrap();

    let (dir, other) = store();
    let mut restored = machine(&other);
    restored.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
    assert_eq!(restored.applied_state().await.unwrap().0, Some(log_id(59)));
    assert_eq!(restored.membership, StoredMembership::new(Some(log_id(1)), membership()));
    assert_ne!(state(&restored), state(&original));
    apply(&mut restored, (60..90).map(set)).await.unwrap();
    assert_eq!(state(&restored), state(&original));

    drop((restored, other));
    let mut restarted = machine(&SnapshotStore::open(dir.path()).unwrap());
    assert_eq!(restarted.applied_state().await.unwrap(), (None, StoredMembership::default()));
    let snapshot = current(&mut restarted).await;
    restarted.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
    apply(&mut restarted, (60..90).map(set)).await.unwrap();
    assert_eq!(state(&restarted), state(&original));
}

#[tokio::test]
async fn snapshot_reflects_the_state_when_its_builder_was_created() {
    let (_dir, store) = store();
    let mut written = machine(&store);
    apply(&mut written, (1..10).map(set)).await.unwrap();
    let before = state(&written);
    let mut builder = written.get_snapshot_builder().await;
    apply(&mut written, (10..20).map(set)).await.unwrap();
    let snapshot = builder.build_snapshot().await.unwrap();
    let mut restored = machine(&store);
    restored.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
    assert_eq!(state(&restored), before);
}

#[tokio::test]
async fn the_newer_of_two_builders_wins_whichever_ends_first() {
    for order in [[1, 2], [2, 1]] {
        let (_dir, store) = store();
        let mut machine = machine(&store);
        let mut builders = Vec::new();
        for index in [1, 2] {
            apply(&mut machine, [set(index)]).await.unwrap();
            builders.push(machine.get_snapshot_builder().await);
        }

        for index in order {
            let built = builders[index as usize - 1].build_snapshot().await.unwrap();
            assert_eq!(built.meta.last_log_id, Some(log_id(index)));
        }
        assert_eq!(current(&mut machine).await.meta.last_log_id, Some(log_id(2)), "{order:?}");
    }
}

#[tokio::test]
async fn a_snapshot_that_does_not_decode_changes_nothing() {
    let (_dir, store) = store();
    let mut machine = machine(&store);
    apply(&mut machine, (1..5).map(set)).await.unwrap();
    let good = build(&mut machine).await;
    let before = state(&machine);
    let meta = SnapshotMeta { last_log_id: Some(log_id(50)), ..good.meta.clone() };
    let mut writer = store.begin(META_GROUP).unwrap();
    writer.put(b"no chunk of a map").unwrap();
    let bad = writer.finish(crate::stored_meta(&meta, &crate::Leaderships::default())).unwrap();
    assert!(machine.install_snapshot(&meta, bad).await.is_err());
    assert_eq!(state(&machine), before);
    assert_eq!(current(&mut machine).await.meta, good.meta);
}

#[tokio::test]
async fn snapshot_with_mismatched_metadata_is_rejected() {
    let (_dir, store) = store();
    let mut machine = machine(&store);
    apply(&mut machine, [set(1)]).await.unwrap();
    let snapshot = build(&mut machine).await;
    let meta = SnapshotMeta { last_log_id: Some(log_id(2)), ..snapshot.meta };
    assert!(machine.install_snapshot(&meta, snapshot.snapshot).await.is_err());
    assert_eq!(machine.last_applied(), Some(log_id(1)));
}

#[tokio::test]
async fn pinned_snapshot_overrides_the_current_one() {
    let (_dir, store) = store();
    let mut machine = machine(&store);
    apply(&mut machine, [set(1)]).await.unwrap();
    let older = build(&mut machine).await;
    machine.pin().set(older.snapshot);
    apply(&mut machine, [set(2)]).await.unwrap();
    let newer = build(&mut machine).await;
    assert_eq!(current(&mut machine).await.meta, older.meta);
    machine.pin().clear();
    assert_eq!(current(&mut machine).await.meta, newer.meta);
}

#[tokio::test]
async fn older_snapshots_and_entries_are_rejected() {
    let (_dir, store) = store();
    let mut machine = machine(&store);
    apply(&mut machine, (1..5).map(set)).await.unwrap();
    let snapshot = build(&mut machine).await;
    apply(&mut machine, (5..8).map(set)).await.unwrap();
    let before = state(&machine);
    let refused = machine.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap_err();
    assert!(refused.to_string().contains("older than the applied state"), "{refused}");
    let twice = apply(&mut machine, [set(7)]).await.unwrap_err();
    assert!(twice.to_string().contains("not after the last applied one"), "{twice}");
    assert_eq!(state(&machine), before);
}

#[tokio::test]
async fn a_committed_entry_that_does_not_decode_stops_the_group() {
    let (_dir, store) = store();
    let mut machine = machine(&store);
    let Payload::Normal(packed) = set(1).payload else { unreachable!() };
    let mut bytes = packed.as_bytes().to_vec();
    let end = bytes.len();

    // Destroy the end of the commands. The batch's header stays valid, so the error appears only on apply.
    bytes[end - 30..].fill(0xff);
    let payload = Payload::Normal(CommandBatch::from_bytes(bytes.into()).unwrap());
    let error = apply(&mut machine, [RaftEntry { log_id: log_id(1), payload }, set(2)]).await.unwrap_err();
    assert!(error.to_string().starts_with("group 0: entry"), "{error}");
    assert_eq!((machine.last_applied(), value(&machine, 2)), (None, None));
}

#[derive(Default)]
struct RecordingObserver(Mutex<Vec<(&'static str, u64, u64)>>);

impl ApplyObserver for RecordingObserver {
    fn applied(&self, log_id: &LogId, map: &TtlMap) {
        self.0.lock().push(("applied", log_id.index, map.time_ms().as_ms()));
    }

    fn restored(&self, map: &TtlMap) {
        self.0.lock().push(("restored", map.version(), map.time_ms().as_ms()));
    }
}

#[tokio::test]
async fn observer_sees_applied_entries_with_group_time() {
    let (_dir, store) = store();
    let observer = Arc::new(RecordingObserver::default());
    let mut machine = GroupStateMachine::new(META_GROUP, store.clone(), observer.clone());
    let mut applied = machine.applied();
    apply(&mut machine, [set(1), blank(2), set(3)]).await.unwrap();
    assert_eq!(*applied.borrow_and_update(), Some(log_id(3)));
    assert_eq!(*observer.0.lock(), [("applied", 1, 1000), ("applied", 2, 1000), ("applied", 3, 3000)]);

    let snapshot = build(&mut machine).await;
    let observer = Arc::new(RecordingObserver::default());
    let mut other = GroupStateMachine::new(META_GROUP, store.clone(), observer.clone());
    other.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
    assert_eq!(*other.applied().borrow(), Some(log_id(3)));

    // The map has version 4, because each of the two `set` entries writes two keys.
    assert_eq!(*observer.0.lock(), [("restored", 4, 3000), ("applied", 3, 3000)]);
}

#[tokio::test]
async fn only_the_meta_group_owns_every_slot_from_the_start() {
    let (_dir, store) = store();
    let mut other = GroupStateMachine::new(1, store.clone(), Arc::new(()));
    let replies = other.apply_entry(set(1)).unwrap();
    assert!(replies.replies.iter().all(|reply| matches!(reply, Reply::Rejected(_))));
    let replies = machine(&store).apply_entry(set(1)).unwrap();
    assert!(replies.replies.iter().all(|reply| matches!(reply, Reply::Written(_))));
    assert_eq!(replies.time_ms, GroupTime::from_ms(1000));
}

/// A follower that is catching up applies many slow entries in a row, while its node may lead other groups.
#[tokio::test]
async fn apply_yields_after_each_slow_entry() {
    const ENTRIES: u64 = 5;
    let (_dir, store) = store();
    let mut machine = machine(&store);
    let long = |index| {
        let mut packer = BatchBuilder::new();
        let delete = Delete { key: key(1), condition: Condition::None };
        for _ in 0..LONG_ENTRY_COMMANDS {
            packer.push(&Command::Delete(delete.clone()));
        }
        RaftEntry {
            log_id: log_id(index),
            payload: Payload::Normal(packer.finish(GroupTime::from_ms(index), UnixTime::from_ms(index))),
        }
    };
    let mut yields = 0;
    let others = async {
        loop {
            tokio::task::yield_now().await;
            yields += 1;
        }
    };
    tokio::select! {
        biased;
        () = others => {}
        applied = apply(&mut machine, (1..=ENTRIES).map(long)) => applied.unwrap(),
    }
    assert!(yields >= ENTRIES - 1, "{yields} yields");
}
