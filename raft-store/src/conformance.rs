//! Runs openraft's storage conformance suite on the real log store and state machine. Further tests cover
//! what it omits: startup from a snapshot, a purged log, and later entries.

use std::path::Path;
use std::sync::Arc;

use futures_util::{TryStreamExt as _, stream};
use openraft::storage::{
    RaftLogReader as _, RaftLogStorage as _, RaftLogStorageExt as _, RaftSnapshotBuilder as _,
    RaftStateMachine as _,
};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::vote::RaftLeaderId as _;
use openraft::{StorageError, StorageHelper};
use quorate_primitives::key::Key;
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_snapshots::SnapshotStore;
use quorate_state::command::{BatchBuilder, Command, Condition, Incr};
use quorate_state::map::Lookup;
use quorate_wal::{SharedLog, WalOptions};
use tempfile::TempDir;

use crate::*;

const META_GROUP: quorate_primitives::GroupId = 0;

struct Stores;

impl StoreBuilder<TypeConfig, GroupLog, GroupStateMachine, TempDir> for Stores {
    async fn build(&self) -> Result<(TempDir, GroupLog, GroupStateMachine), StorageError<TypeConfig>> {
        let dir = quorate_test_dir::tempdir().unwrap();
        let (log, machine) = open(dir.path());
        Ok((dir, log, machine))
    }
}

fn open(dir: &Path) -> (GroupLog, GroupStateMachine) {
    let options = WalOptions { segment_bytes: 256 << 10, ..WalOptions::default() };
    let log = SharedLog::open(&dir.join("log"), options).unwrap();
    let snapshots = SnapshotStore::open(dir.join("snapshots")).unwrap();
    (GroupLog::new(&log, META_GROUP), GroupStateMachine::new(META_GROUP, snapshots, Arc::new(())))
}

#[tokio::test]
async fn openrafts_suite_passes() {
    Suite::test_all(Stores).await.unwrap();
}

fn log_id(index: u64) -> LogId {
    LogId { leader_id: LeaderId::new(1, 1), index }
}

fn counter() -> Key {
    Key::new(0, b"counter").unwrap()
}

/// Returns entries that each add one to a counter. The counter shows if an entry is applied twice, or not at
/// all.
fn entries(indexes: std::ops::RangeInclusive<u64>) -> Vec<RaftEntry> {
    let add_one = Command::Incr(Incr {
        key: counter(),
        by: 1,
        init: Some(0),
        ttl_ms: None,
        condition: Condition::None,
    });
    let entry = |index| {
        let mut packer = BatchBuilder::new();
        packer.push(&add_one);
        RaftEntry {
            log_id: log_id(index),
            payload: Payload::Normal(packer.finish(GroupTime::from_ms(index), UnixTime::from_ms(index))),
        }
    };
    indexes.map(entry).collect()
}

async fn apply(machine: &mut GroupStateMachine, entries: Vec<RaftEntry>) {
    machine.apply(stream::iter(entries.into_iter().map(|entry| Ok((entry, None))))).await.unwrap();
}

/// Returns the value of the counter, and the index of the last applied entry.
async fn count(machine: &mut GroupStateMachine) -> (Option<String>, Option<u64>) {
    let value = match machine.map().read().get(&counter()) {
        Lookup::Hit(entry) => Some(String::from_utf8(entry.value.to_vec()).unwrap()),
        Lookup::Miss | Lookup::NotOwner => None,
    };
    (value, machine.applied_state().await.unwrap().0.map(|log_id| log_id.index))
}

#[tokio::test]
async fn startup_loads_the_snapshot_and_then_later_entries() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let (mut log, mut machine) = open(dir.path());
    log.blocking_append(entries(1..=30)).await.unwrap();
    apply(&mut machine, entries(1..=20)).await;
    machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    apply(&mut machine, entries(21..=25)).await;
    log.purge(log_id(15)).await.unwrap();
    drop((log, machine));

    let (mut log, mut machine) = open(dir.path());
    assert_eq!(count(&mut machine).await, (None, None));
    let start = StorageHelper::new(&mut log, &mut machine).with_id(1).get_initial_state().await.unwrap();
    assert_eq!(start.snapshot_meta.last_log_id, Some(log_id(20)));
    assert_eq!(count(&mut machine).await, (Some("20".into()), Some(20)));
    let tail = log.try_get_log_entries(21..).await.unwrap();
    apply(&mut machine, tail).await;
    assert_eq!(count(&mut machine).await, (Some("30".into()), Some(30)));
}

/// Committed entries are applied before openraft starts. openraft would apply them only after another node or
/// an election confirms that they are committed.
#[tokio::test]
async fn startup_applies_entries_known_to_be_committed() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let (mut log, mut machine) = open(dir.path());
    log.blocking_append(entries(1..=10)).await.unwrap();
    apply(&mut machine, entries(1..=4)).await;
    machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    log.purge(log_id(2)).await.unwrap();
    log.save_committed(Some(log_id(8))).await.unwrap();
    // The commit record is stored only with the next append.
    log.blocking_append(entries(11..=12)).await.unwrap();
    drop((log, machine));

    let (mut log, mut machine) = open(dir.path());
    machine.restore(&mut log, &SnapshotPreloads::default()).await.unwrap();
    assert_eq!(count(&mut machine).await, (Some("8".into()), Some(8)));
    let start = StorageHelper::new(&mut log, &mut machine).with_id(1).get_initial_state().await.unwrap();
    assert_eq!(start.snapshot_meta.last_log_id, Some(log_id(4)));
    assert_eq!(count(&mut machine).await, (Some("8".into()), Some(8)));
}

/// openraft collects the whole stream before it calls `apply`, so that must have no payloads.
#[tokio::test]
async fn backlog_stays_in_the_log_until_it_is_applied() {
    const COUNT: u64 = 10_000;
    let dir = quorate_test_dir::tempdir().unwrap();
    let (mut log, mut machine) = open(dir.path());
    machine.restore(&mut log, &SnapshotPreloads::default()).await.unwrap();
    log.blocking_append(entries(0..=COUNT - 1)).await.unwrap();

    let backlog: Vec<_> = log.entries_stream(0..COUNT - 1).await.try_collect().await.unwrap();
    assert!(backlog.iter().all(|entry| entry.payload == Payload::Blank));
    apply(&mut machine, backlog).await;
    assert_eq!(count(&mut machine).await, (Some((COUNT - 1).to_string()), Some(COUNT - 2)));

    // A placeholder whose entry is not in the log is an error, and never an entry without commands.
    let other_term = LogId { leader_id: LeaderId::new(2, 1), index: COUNT - 1 };
    let placeholder = RaftEntry { log_id: other_term, payload: Payload::Blank };
    let error = machine.apply(stream::iter([Ok((placeholder, None))])).await.unwrap_err();
    assert!(error.to_string().contains("is not in the log"), "{error}");
}

#[tokio::test]
async fn crash_between_install_and_purge_is_repaired_at_startup() {
    let source_dir = quorate_test_dir::tempdir().unwrap();
    let dir = quorate_test_dir::tempdir().unwrap();
    let (_, mut source) = open(source_dir.path());
    apply(&mut source, entries(1..=50)).await;
    let sent = source.get_snapshot_builder().await.build_snapshot().await.unwrap();
    let (mut log, mut machine) = open(dir.path());
    log.blocking_append(entries(1..=30)).await.unwrap();
    machine.install_snapshot(&sent.meta, sent.snapshot).await.unwrap();
    drop((log, machine));

    let (mut log, mut machine) = open(dir.path());
    StorageHelper::new(&mut log, &mut machine).with_id(1).get_initial_state().await.unwrap();
    assert_eq!(count(&mut machine).await, (Some("50".into()), Some(50)));
    assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(log_id(50)));
}

// The numbered invariants in the panic messages are those of `docs/design/invariants.md`.
#[tokio::test]
#[should_panic(expected = "invariant 43")]
async fn committed_entry_cannot_be_truncated() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let (mut log, _) = open(dir.path());
    log.blocking_append(entries(1..=10)).await.unwrap();
    log.save_committed(Some(log_id(8))).await.unwrap();
    // The commit record is stored only with the next append.
    log.blocking_append(entries(11..=12)).await.unwrap();
    log.truncate_after(Some(log_id(7))).await.unwrap();
}

#[tokio::test]
#[should_panic(expected = "invariant 19")]
async fn vote_cannot_decrease() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let (mut log, _) = open(dir.path());
    log.save_vote(&Vote::new(3, 1)).await.unwrap();
    log.save_vote(&Vote::new(2, 1)).await.unwrap();
}
