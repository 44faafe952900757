//! Log store tests: openraft's conformance suite, and the cases it omits.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt as _, TryStreamExt};
use openraft::storage::{
    EntryResponder, RaftLogReaderExt, RaftLogStorageExt as _, RaftSnapshotBuilder, RaftStateMachine,
};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::TypeConfigExt as _;
use openraft::type_config::alias::SnapshotOf;
use parking_lot::Mutex;
use quorate_primitives::key::{DEFAULT_NAMESPACE, Key};
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_state::command::{BatchBuilder, Command, Condition, Content, Delete, Expiry, Set, Txn};
use quorate_wal::WalOptions;
use quorate_wal::testing::FaultyDisk;
use tempfile::TempDir;

use super::*;
use crate::types::{Membership, SnapshotMeta, StoredMembership};

/// A minimal state machine for the suite, which only remembers what was applied last.
#[derive(Debug, Default, Clone)]
struct Applied(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    last: Option<LogId>,
    membership: StoredMembership,
    snapshot: Option<SnapshotMeta>,
}

impl Applied {
    fn snapshot(meta: SnapshotMeta) -> SnapshotOf<TypeConfig, ()> {
        SnapshotOf::<TypeConfig, ()> { meta, snapshot: () }
    }
}

impl RaftStateMachine<TypeConfig> for Applied {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let inner = self.0.lock();
        Ok((inner.last, inner.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        while let Some((entry, _)) = entries.try_next().await? {
            let mut inner = self.0.lock();
            inner.last = Some(entry.log_id);
            if let Payload::Membership(membership) = entry.payload {
                inner.membership = StoredMembership::new(Some(entry.log_id), membership);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, (): ()) -> io::Result<()> {
        let mut inner = self.0.lock();
        inner.last = meta.last_log_id;
        inner.membership = meta.last_membership.clone();
        inner.snapshot = Some(meta.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<TypeConfig, ()>>> {
        Ok(self.0.lock().snapshot.clone().map(Self::snapshot))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for Applied {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<TypeConfig, ()>> {
        let mut inner = self.0.lock();
        let meta = SnapshotMeta { last_log_id: inner.last, last_membership: inner.membership.clone() };
        inner.snapshot = Some(meta.clone());
        Ok(Self::snapshot(meta))
    }
}

struct Builder;

impl StoreBuilder<TypeConfig, GroupLog, Applied, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, GroupLog, Applied), openraft::StorageError<TypeConfig>> {
        let dir = quorate_test_dir::tempdir().unwrap();
        let log = GroupLog::new(&open(&dir), 1);
        Ok((dir, log, Applied::default()))
    }
}

fn open(dir: &TempDir) -> SharedLog {
    let options = WalOptions { segment_bytes: 64 << 10, cache_bytes: 0, ..WalOptions::default() };
    SharedLog::open(dir.path(), options).unwrap()
}

fn id(term: u64, index: u64) -> LogId {
    LogId { leader_id: LeaderId::new(term, 1), index }
}

fn blank(index: u64) -> RaftEntry {
    RaftEntry { log_id: id(1, index), payload: Payload::Blank }
}

fn members(index: u64) -> RaftEntry {
    let config = vec![[1, 2, 3].into(), [2, 3, 4].into()];
    let membership = crate::Membership::new_with_defaults(config, [9]);
    RaftEntry { log_id: id(1, index), payload: Payload::Membership(membership) }
}

#[tokio::test]
async fn openraft_suite_passes() {
    Suite::test_all(Builder).await.unwrap();
}

#[tokio::test]
async fn entries_votes_and_purges_are_there_after_a_restart() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let vote = Vote { leader_id: LeaderId::new(3, 2), committed: true };
    let mut log = GroupLog::new(&open(&dir), 1);
    log.append([blank(0), members(1), blank(2), blank(3)], IOFlushed::noop()).await.unwrap();
    log.truncate_after(Some(id(1, 2))).await.unwrap();
    log.purge(id(1, 0)).await.unwrap();
    log.save_vote(&vote).await.unwrap();
    drop(log);
    let mut log = GroupLog::new(&open(&dir), 1);
    assert_eq!(log.read_vote().await.unwrap(), Some(vote));
    assert_eq!(log.try_get_log_entries(0..9).await.unwrap(), [members(1), blank(2)]);
    let state = log.get_log_state().await.unwrap();
    assert_eq!((state.last_purged_log_id, state.last_log_id), (Some(id(1, 0)), Some(id(1, 2))));
}

fn command(index: u64, command: &Command) -> RaftEntry {
    let mut packer = BatchBuilder::new();
    packer.push(command);
    RaftEntry {
        log_id: id(1, index),
        payload: Payload::Normal(packer.finish(GroupTime::from_ms(5), UnixTime::from_ms(6))),
    }
}

#[tokio::test]
async fn commands_come_back_as_they_were_packed() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let mut log = GroupLog::new(&open(&dir), 1);
    let key = Key::new(DEFAULT_NAMESPACE, b"key").unwrap();
    let entry = command(0, &Command::Delete(Delete { key, condition: Condition::None }));
    log.append([entry.clone()], IOFlushed::noop()).await.unwrap();
    assert_eq!(log.try_get_log_entries(..).await.unwrap(), std::slice::from_ref(&entry));
    drop(log);
    let mut log = GroupLog::new(&open(&dir), 1);
    assert_eq!(log.try_get_log_entries(..).await.unwrap(), [entry]);
}

/// Covers the parallel and the prefetching disk reads.
#[tokio::test]
async fn long_log_is_complete_after_a_restart() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let mut log = GroupLog::new(&open(&dir), 1);
    let set = |index: u64| {
        let key = Key::new(DEFAULT_NAMESPACE, b"key").unwrap();
        let value = vec![index as u8; 50_000 + index as usize].into();
        let content = Content::Octets;
        let expiry = Expiry::Never;
        let condition = Condition::None;
        command(index, &Command::Set(Set { key, value, content, expiry, condition }))
    };
    let entries: Vec<_> = (0..99).map(set).collect();
    log.blocking_append(entries.clone()).await.unwrap();
    drop(log);
    let mut log = GroupLog::new(&open(&dir), 1);
    assert_eq!(log.try_get_log_entries(..).await.unwrap(), entries);
    assert_eq!(log.try_get_log_entries(7..90).await.unwrap(), entries[7..90]);
    let batches: Vec<_> = log.read_batches(3, 99, READ_BYTES_MAX).try_collect().await.unwrap();
    assert_eq!(batches.concat(), entries[3..]);
    let placeholders: Vec<_> = log.entries_stream(3..99).await.try_collect().await.unwrap();
    assert!(placeholders.into_iter().eq((3..99).map(blank)));
}

/// openraft panics if the response to a change of membership has none.
#[tokio::test]
async fn membership_is_its_own_placeholder_unless_it_was_replaced() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let mut log = GroupLog::new(&open(&dir), 1);
    let members = Membership::new_with_defaults(vec![[1, 2].into()], []);
    let change = |index| RaftEntry { payload: Payload::Membership(members.clone()), ..blank(index) };
    log.blocking_append([blank(0), change(1), change(2)]).await.unwrap();

    let replacement = RaftEntry { log_id: id(9, 2), payload: Payload::Blank };
    log.truncate_after(Some(change(1).log_id)).await.unwrap();
    log.blocking_append([replacement.clone()]).await.unwrap();

    let placeholders: Vec<_> = log.clone().entries_stream(0..3).await.try_collect().await.unwrap();
    assert_eq!(placeholders, [blank(0), change(1), replacement]);
}

#[tokio::test]
async fn submitted_index_is_published_once_entries_are_readable() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let mut log = GroupLog::new(&open(&dir), 1);
    let submitted = log.submitted();
    log.append([blank(0), blank(1)], IOFlushed::noop()).await.unwrap();
    assert_eq!((*submitted.borrow(), log.try_get_log_entries(1..).await.unwrap()), (1, vec![blank(1)]));
    log.append([], IOFlushed::noop()).await.unwrap();
    log.clone().append([blank(2)], IOFlushed::noop()).await.unwrap();
    assert_eq!(*submitted.borrow(), 2, "clones share the channel");
}

#[tokio::test]
async fn groups_do_not_see_one_another() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let log = open(&dir);
    let mut one = GroupLog::new(&log, 1);
    let mut two = GroupLog::new(&log, 2);
    one.append([blank(0)], IOFlushed::noop()).await.unwrap();
    assert_eq!(two.get_log_state().await.unwrap().last_log_id, None);
    assert!(two.get_log_id(0).await.is_err());
}

#[tokio::test]
async fn long_stream_is_batched_and_complete() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let mut log = GroupLog::new(&open(&dir), 1);

    // At about 38 bytes for each blank entry, the log is four read batches long.
    let count = 4 * READ_BYTES_MAX / 38;
    log.append((0..count).map(blank), IOFlushed::noop()).await.unwrap();
    assert!(log.limited_get_log_entries(0, count).await.unwrap().len() < count as usize / 3);
    let batches: Vec<_> = log.read_batches(0, count, READ_BYTES_MAX).try_collect().await.unwrap();
    assert!(batches.concat().into_iter().eq((0..count).map(blank)));
}

/// Applying or replicating must never skip purged entries. A deposed leader's replication stream may request
/// them, which must not stop the group.
#[tokio::test]
async fn purged_range_fails_for_apply_and_is_empty_for_replication() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let mut log = GroupLog::new(&open(&dir), 1);
    log.append((0..10).map(blank), IOFlushed::noop()).await.unwrap();
    log.purge(id(1, 4)).await.unwrap();
    for (start, end) in [(4, 8), (4, 5), (0, 5), (0, 10)] {
        assert_eq!(log.limited_get_log_entries(start, end).await.unwrap(), [], "{start}..{end}");
        let streamed: io::Result<Vec<_>> = log.entries_stream(start..end).await.try_collect().await;
        assert!(streamed.is_err(), "{start}..{end}");
    }
    assert_eq!(log.limited_get_log_entries(5, 7).await.unwrap(), [blank(5), blank(6)]);
    assert!(log.limited_get_log_entries(10, 12).await.unwrap().is_empty());
    assert_eq!(log.try_get_log_entries(0..7).await.unwrap(), [blank(5), blank(6)], "as the trait allows");
}

#[tokio::test]
async fn stream_of_a_purged_log_begins_at_its_first_entry_and_is_empty_beyond_its_last() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let mut log = GroupLog::new(&open(&dir), 1);
    log.append((0..7).map(blank), IOFlushed::noop()).await.unwrap();
    log.purge(id(1, 4)).await.unwrap();

    let whole: Vec<_> = log.entries_stream(..).await.try_collect().await.unwrap();
    let beyond: Vec<_> = log.entries_stream(7..9).await.try_collect().await.unwrap();
    assert_eq!((whole, beyond), (vec![blank(5), blank(6)], Vec::new()));
}

#[tokio::test]
async fn stream_fails_instead_of_skipping_entries_that_are_purged_meanwhile() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let mut log = GroupLog::new(&open(&dir), 1);
    log.append((0..10).map(blank), IOFlushed::noop()).await.unwrap();

    // With a limit of one byte, each batch has one entry.
    let mut batches = Box::pin(batch_stream(log.clone(), 0..10, 1));
    assert_eq!(batches.try_next().await.unwrap(), Some(vec![blank(0)]));
    log.purge(id(1, 7)).await.unwrap();
    assert!(batches.try_collect::<Vec<_>>().await.is_err());
}

#[tokio::test]
async fn published_state_has_the_stored_vote_and_all_later_ones_until_it_is_withdrawn() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let mut log = GroupLog::new(&open(&dir), 1);
    log.save_vote(&Vote::new(3, 2)).await.unwrap();
    drop(log);

    let mut log = GroupLog::new(&open(&dir), 1);
    let published = log.publish().await.unwrap();
    assert_eq!((published.vote(), published.membership()), (Some(LeaderId::new(3, 2)), None));

    log.save_vote(&Vote::new(4, 3)).await.unwrap();
    log.append([members(0), members(1), blank(2)], IOFlushed::noop()).await.unwrap();
    assert_eq!((published.vote(), published.membership()), (Some(LeaderId::new(4, 3)), Some(id(1, 1))));

    published.withdraw();
    assert_eq!(published.vote(), None);
}

fn delete() -> Command {
    Command::Delete(Delete { key: Key::new(DEFAULT_NAMESPACE, b"key").unwrap(), condition: Condition::None })
}

#[tokio::test]
async fn only_the_skipped_commands_of_its_own_group_are_replaced() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let address = |group, index| CommandAddress { group, term: 1, index, position: 0 };
    let mut log = GroupLog::new(&open(&dir), 1).skipping(&[address(1, 0), address(2, 1)]);
    log.append([command(0, &delete()), command(1, &delete())], IOFlushed::noop()).await.unwrap();

    let no_op = Command::Txn(Txn::new(Vec::new(), Vec::new()));
    assert_eq!(log.try_get_log_entries(..).await.unwrap(), [command(0, &no_op), command(1, &delete())]);
}

#[tokio::test]
async fn append_is_acknowledged_before_its_sync_only_if_all_its_entries_allow_that() {
    let deferrable = |index| {
        let mut batch = BatchBuilder::new();
        batch.push(&delete());
        batch.defer_sync();
        RaftEntry {
            log_id: id(1, index),
            payload: Payload::Normal(batch.finish(GroupTime::ZERO, UnixTime::ZERO)),
        }
    };
    let options = WalOptions {
        segment_bytes: 64 << 10,
        sync_within: Duration::from_secs(3_600),
        ..WalOptions::default()
    };
    let (shared, mut steps) = SharedLog::open_stepped(Arc::new(FaultyDisk::default()), options).unwrap();
    let mut log = GroupLog::new(&shared, 1);

    // The first deferred append syncs the marker that announces such appends.
    for (entries, syncs) in [
        (vec![deferrable(0)], 1),
        (vec![deferrable(1), deferrable(2)], 0),
        (vec![deferrable(3), command(4, &delete())], 1),
        (vec![blank(5), deferrable(6)], 1),
    ] {
        let syncs_before = shared.stats().syncs;
        let (sender, mut acknowledged) = TypeConfig::oneshot();
        log.append(entries.clone(), IOFlushed::signal(sender)).await.unwrap();
        assert!((&mut acknowledged).now_or_never().is_none(), "{entries:?} are acknowledged unwritten");

        steps.step();
        acknowledged.now_or_never().unwrap().unwrap().unwrap();
        assert_eq!(shared.stats().syncs - syncs_before, syncs, "{entries:?}");
    }
}
