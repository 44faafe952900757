//! Tests of a group's snapshots, and of how a lagging follower catches up: from the leader's log on disk, or
//! by a snapshot transfer if that log has been purged. An interrupted transfer leaves the follower's state
//! unchanged.
//!
//! Most tests transfer no snapshot. They cover catching up from the log, taking snapshots, purging the log,
//! restarts and shutdown.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_primitives::NodeId;
use quorate_primitives::limits::SNAPSHOT_CHUNK_BYTES;
use quorate_snapshots::{LastIncluded, SnapshotMetadata, SnapshotStore};
use quorate_wal::{EntryId, SharedLog, WalOptions};
use tokio::time::Instant;

use super::harness::*;
use super::helpers::*;
use crate::{ChangeError, wire};

/// The minimum number of chunks in the snapshot.
pub(super) const CHUNKS: usize = 6;

/// A value that takes half a chunk, and does not compress.
pub(super) fn bulk(number: usize) -> String {
    let mut random = 0x9e37_79b9_7f4a_7c15_u64.wrapping_mul(number as u64 + 1);
    let mut text = String::with_capacity(SNAPSHOT_CHUNK_BYTES / 2 + 16);
    while text.len() < SNAPSHOT_CHUNK_BYTES / 2 {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        text.push_str(&format!("{random:016x}"));
    }
    text
}

/// Returns a group in which one follower has missed every write after `key = old`. Those writes are more
/// than the other nodes' logs keep in memory.
async fn with_one_away() -> (TestGroup, NodeId, Vec<NodeId>) {
    let rig = TestGroup::three().await;
    let behind = rig.others(&[rig.leader().await])[0];
    rig.write(&VOTERS, set("key", "old")).await;
    rig.converged(&VOTERS).await;
    rig.isolate(behind);
    let ahead = rig.others(&[behind]);
    rig.write(&ahead, set("key", "new")).await;
    for number in 0..2 * CHUNKS {
        rig.write(&ahead, set(&format!("bulk-{number}"), bulk(number))).await;
    }
    rig.converged(&ahead).await;
    (rig, behind, ahead)
}

/// Like `with_one_away`, but the missed entries have been purged from the logs, so the follower needs a
/// snapshot.
pub(super) async fn with_one_left_behind() -> (TestGroup, NodeId, Vec<NodeId>) {
    let (rig, behind, ahead) = with_one_away().await;
    for &node in &ahead {
        // On both nodes, so that it does not matter which one ends up as the leader.
        let covered = rig.at(node).snapshots().take(Instant::now() + LONG).await.unwrap();
        assert!(covered.is_some());
        rig.at(node).snapshots().purge_up_to_snapshot(0).await;
        let missed = rig.at(behind).leadership.progress.index().unwrap() + 1;
        until("the log is purged", || {
            rig.at(node).status().view(false).log_first.is_none_or(|first| first > missed)
        })
        .await;
    }
    (rig, behind, ahead)
}

pub(super) async fn assert_same_state(rig: &TestGroup) {
    rig.converged(&VOTERS).await;
    until("all hold the same", || {
        let views = VOTERS.map(|node| rig.at(node).status().view(true));
        let applied = views.each_ref().map(|view| view.applied);
        // Ticks and elections add entries, so compare the digests only when all replicas have applied the
        // same index.
        applied.windows(2).all(|pair| pair[0] == pair[1])
            && views.windows(2).all(|pair| {
                assert_eq!(pair[0].digest, pair[1].digest, "at {applied:?}");
                true
            })
    })
    .await;
}

/// Waits until a node's log cache is within its limit, so that older entries are only on disk.
async fn only_on_disk(rig: &TestGroup, node: NodeId) {
    until("most of the log is on disk only", || rig.log(node).stats().cached_bytes <= LOG_CACHE_BYTES).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_follower_gets_entries_that_are_no_longer_in_memory() {
    let (rig, behind, ahead) = with_one_away().await;
    only_on_disk(&rig, rig.leader_of(&ahead).await).await;
    rig.heal();
    assert_same_state(&rig).await;
    assert!(rig.filter(behind).seen(wire::SNAPSHOT_BEGIN).is_empty(), "the log was enough");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn leader_with_an_unreadable_log_is_replaced() {
    let (rig, behind, ahead) = with_one_away().await;
    let leader = rig.leader_of(&ahead).await;
    only_on_disk(&rig, leader).await;
    rig.corrupt_log(leader);
    rig.heal();
    until("its replica has stopped", || rig.at(leader).status().metrics().running_state.is_err()).await;
    let others = rig.others(&[leader]);
    rig.leader_of(&others).await;
    rig.converged(&others).await;
    assert_eq!(value(&rig.at(behind).reads().read_stale(&one_key("key"))).as_deref(), Some("new"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_follower_behind_the_purged_log_catches_up_by_snapshot() {
    let (rig, behind, _) = with_one_left_behind().await;
    rig.heal();
    let replica = rig.at(behind);
    until("it holds the new state", || {
        value(&replica.reads().read_stale(&one_key("key"))).as_deref() == Some("new")
    })
    .await;
    until("openraft knows of the snapshot", || replica.status().metrics().snapshot.is_some()).await;
    assert!(rig.filter(behind).seen(wire::SNAPSHOT_CHUNK).len() >= CHUNKS);
    assert_same_state(&rig).await;
    rig.write(&VOTERS, set("key", "newer")).await;
    assert_same_state(&rig).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn interrupted_stream_keeps_old_state_until_a_retry_succeeds() {
    let (rig, behind, _) = with_one_left_behind().await;
    let broken = Arc::new(AtomicUsize::new(0));
    let chunks = AtomicUsize::new(0);
    let count = broken.clone();
    rig.filter(behind).drop_if(move |seen| {
        if seen.service == wire::SNAPSHOT_BEGIN {
            chunks.store(0, Ordering::Relaxed);
        }
        let half_way =
            seen.service == wire::SNAPSHOT_CHUNK && chunks.fetch_add(1, Ordering::Relaxed) >= CHUNKS / 2;
        count.fetch_add(usize::from(half_way), Ordering::Relaxed);
        // The next stream resumes where this one stopped, so the end message must be dropped too.
        half_way || seen.service == wire::SNAPSHOT_END
    });
    let replica = rig.at(behind);
    let before = replica.status().view(true);
    rig.heal();
    let streams_started = || rig.filter(behind).seen(wire::SNAPSHOT_BEGIN).len();
    until("a stream broke off and another began", || {
        broken.load(Ordering::Relaxed) > 0 && streams_started() > 1
    })
    .await;
    let after = replica.status().view(true);
    assert_eq!(
        (after.applied, &after.digest, after.snapshot),
        (before.applied, &before.digest, before.snapshot)
    );
    assert_eq!(value(&replica.reads().read_stale(&one_key("key"))).as_deref(), Some("old"));
    rig.filter(behind).drop_if(|_| false);
    until("it holds the new state", || {
        value(&replica.reads().read_stale(&one_key("key"))).as_deref() == Some("new")
    })
    .await;
    assert_same_state(&rig).await;
}

/// A snapshot is *pinned* while a follower receives it or catches up from it, so that the log after it is
/// kept. openraft may purge later than requested, and so past a snapshot that was pinned in the meantime. The
/// pin is then useless, and must end.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn pinned_snapshot_is_released_when_the_log_is_fully_purged() {
    let rig = TestGroup::three().await;
    rig.write(&VOTERS, set("key", 1)).await;
    rig.converged(&VOTERS).await;
    let leader = rig.leader().await;
    let group = rig.at(leader);
    let follower = rig.others(&[leader])[0];
    let covered = group.snapshots().take(Instant::now() + LONG).await.unwrap().unwrap();
    group.snapshots.outgoing.begin(follower, &rig.snapshots(leader).current(GROUP).unwrap());
    assert_eq!(group.snapshots().pinned_snapshot_index(0), Some(covered));
    rig.write(&VOTERS, set("key", 2)).await;
    rig.converged(&VOTERS).await;
    let last = group.snapshots().take(Instant::now() + LONG).await.unwrap().unwrap();
    group.leadership.raft.trigger().purge_log(last).await.unwrap();
    let is_gone = || group.status().view(false).log_first.is_none_or(|first| first > covered + 1);
    // "Behind it" means after the pinned snapshot, whose last index is `covered`.
    until("the log behind it is gone", is_gone).await;
    assert_eq!(group.snapshots().pinned_snapshot_index(0), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_snapshot_requests_cover_all_applied_entries() {
    let rig = TestGroup::three().await;
    let group = rig.at(rig.leader().await);
    let mut requests = tokio::task::JoinSet::new();
    for number in 0..20 {
        rig.write(&VOTERS, set(&format!("bulk-{number}"), bulk(number))).await;
        let group = group.clone();
        let applied = group.leadership.progress.index();
        requests
            .spawn(async move { (group.snapshots().take(Instant::now() + LONG).await.unwrap(), applied) });
    }
    while let Some(covered) = requests.join_next().await {
        let (covered, applied) = covered.unwrap();
        assert!(covered >= applied, "{covered:?} of {applied:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn slow_snapshot_reports_a_timeout() {
    let rig = TestGroup::three().await;
    for number in 0..2 * CHUNKS {
        rig.write(&VOTERS, set(&format!("bulk-{number}"), bulk(number))).await;
    }
    let late = rig.at(rig.leader().await).snapshots().take(Instant::now()).await;
    assert!(matches!(late, Err(ChangeError::TimedOut(_))), "{late:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn changes_since_snapshot_survive_a_restart() {
    let mut rig = TestGroup::three().await;
    let node = rig.others(&[rig.leader().await])[0];
    for number in 0..5 {
        rig.write(&VOTERS, set(&format!("covered-{number}"), "1")).await;
    }
    rig.converged(&VOTERS).await;
    assert!(rig.at(node).snapshots().changes_since_snapshot() >= 5);
    rig.at(node).snapshots().take(Instant::now() + LONG).await.unwrap();
    assert_eq!(rig.at(node).snapshots().changes_since_snapshot(), 0);
    for number in 0..3 {
        rig.write(&VOTERS, set(&format!("behind-{number}"), "1")).await;
    }
    rig.converged(&VOTERS).await;
    assert_eq!(rig.at(node).snapshots().changes_since_snapshot(), 3);
    rig.restart(node).await;
    rig.converged(&VOTERS).await;
    assert_eq!(
        (rig.at(node).snapshots().changes_since_snapshot(), rig.at(node).snapshots().key_count()),
        (3, 8)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_installed_snapshot_survives_a_restart() {
    let (mut rig, behind, _) = with_one_left_behind().await;
    rig.heal();
    until("it holds the new state", || {
        value(&rig.at(behind).reads().read_stale(&one_key("key"))).as_deref() == Some("new")
    })
    .await;
    // The state is readable before its snapshot is stored, and the leader counts the replica only after that.
    until("the snapshot is installed", || rig.at(behind).status().metrics().snapshot.is_some()).await;
    rig.isolate(behind);
    rig.restart(behind).await;
    assert_eq!(value(&rig.at(behind).reads().read_stale(&one_key("key"))).as_deref(), Some("new"));
    rig.heal();
    assert_same_state(&rig).await;
}

#[tokio::test]
async fn gap_between_snapshot_and_log_is_rejected() {
    const GROUP: u32 = 3;
    let dir = quorate_test_dir::tempdir().unwrap();
    let log = SharedLog::open(&dir.path().join("log"), WalOptions::default()).unwrap();
    let snapshots = SnapshotStore::open(dir.path().join("snapshots")).unwrap();
    let covering = |index| {
        let last = Some(LastIncluded { term: 1, node: 1, index });
        let writer = snapshots.begin(GROUP).unwrap();
        let snapshot = writer.finish(SnapshotMetadata { last, ..SnapshotMetadata::default() }).unwrap();
        assert!(snapshots.commit(&snapshot).unwrap());
    };
    let check = || {
        crate::snapshot::repair::check_snapshot_covers_purge(GROUP, &log, &snapshots)
            .map_err(|e| e.to_string())
    };
    assert_eq!(check(), Ok(()), "a new group has neither");
    log.purge(GROUP, EntryId { term: 1, node: 1, index: 7 }).await.unwrap();
    assert!(check().unwrap_err().contains("after entry 7 and there is no snapshot"));
    covering(6);
    assert!(check().unwrap_err().contains("the snapshot ends at 6"));
    covering(7);
    assert_eq!(check(), Ok(()));
    covering(9);
    assert_eq!(check(), Ok(()));
}

/// The follower has applied everything that it knows to be committed; only the leader's commit index shows
/// that it lags.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_follower_that_waits_for_a_snapshot_has_not_caught_up() {
    const LAG: u64 = 5;
    let (rig, behind, ahead) = with_one_left_behind().await;
    let of_snapshots = |service| (wire::SNAPSHOT_BEGIN..=wire::SNAPSHOT_END).contains(&service);
    rig.filter(behind).drop_if(move |seen| of_snapshots(seen.service));
    rig.heal();
    let replica = rig.at(behind);
    // Until it receives a newer commit index, the one from before the partition counts.
    until("it learns that it lags", || {
        replica.status().leader().is_some() && !replica.status().caught_up_within(LAG)
    })
    .await;
    until("the others have caught up", || {
        ahead.iter().all(|&node| rig.at(node).status().caught_up_within(LAG))
    })
    .await;
    pass(rig.lease()).await;
    assert!(!replica.status().caught_up_within(LAG), "{:?}", replica.status().metrics());
    rig.filter(behind).drop_if(|_| false);
    until("it has caught up", || replica.status().caught_up_within(LAG)).await;
    assert_eq!(value(&replica.reads().read_stale(&one_key("key"))).as_deref(), Some("new"));
}

/// A snapshot that a stopped replica is still building must not become current after the replica is
/// reopened.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn shutdown_closes_the_snapshot_commit_guard() {
    let rig = TestGroup::three().await;
    let group = rig.at(1);
    assert!(!group.commit_guard.is_closed());
    group.shutdown().await;
    assert!(group.commit_guard.is_closed());
}
