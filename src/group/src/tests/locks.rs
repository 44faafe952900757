//! Tests of the locks of cross-group transactions that overlap, as those of pipelines do.

use std::pin::pin;
use std::time::Duration;

use futures_util::poll;
use quorate_state::command::{
    Command, Expiry, Finish, Get, Invalidate, Invalidation, Prepare, Reply, Txn, TxnId,
};
use quorate_state::map::{Lookup, SlotSet, ValuePart};
use tokio::time::timeout;

use super::harness::*;
use super::helpers::*;
use crate::{Batch, GroupQuery, LeadershipProof};

/// Long enough for an unexpected result to arrive.
const WHILE: Duration = Duration::from_millis(250);
/// A lease in ms that keeps the leader on a busy machine.
const LEASE: u64 = 10_000;

/// Returns the prepare of a pipeline's transaction, which locks the command's key until `commit(id)`.
fn prepare(id: u128, command: Command) -> Command {
    let txn = Txn::new(Vec::new(), vec![command]);
    Command::Prepare(Prepare { is_pipeline: true, ..Prepare::lock(TxnId(id), txn) })
}

/// Returns the `Finish` that applies a transaction's writes and unlocks its keys. The transaction itself has
/// committed earlier, as soon as all of its groups have prepared it.
fn commit(id: u128) -> Command {
    Command::Finish(Finish { id: TxnId(id), commits: true })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn overlapping_read_locks_do_not_keep_a_key_from_expiring() {
    let rig = TestGroup::start(3, with_lease(LEASE)).await;
    let leader = rig.at(rig.leader().await);
    let reader = |id| prepare(id, Command::Get(Get::full(key("key"))));
    let locking = Batch::new(&[set_for("key", 1, Expiry::AfterMs(10)), reader(1)]);
    let expiry_time = leader.propose(locking).await.unwrap().time_ms.plus_ms(10);
    until("the expiry time passes", || leader.now_ms() > expiry_time).await;

    // A second read lock must wait. Otherwise the expired key could stay locked, and so alive, forever.
    let next = Batch::new(&[reader(2)]);
    let mut waiting = pin!(leader.latches().await_keys(&next));
    assert!(poll!(&mut waiting).is_pending());
    rig.write(&VOTERS, commit(1)).await;
    soon(waiting).await.unwrap();
    assert_eq!(value(&rig.read(&VOTERS, "key").await), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn waiting_read_never_sees_a_write_without_the_transaction_before_it() {
    let rig = TestGroup::start(3, with_lease(LEASE)).await;
    let leader = rig.at(rig.leader().await);
    rig.write(&VOTERS, prepare(1, set("slow", 1))).await;
    let query = GroupQuery::Keys(["slow", "first", "second"].map(|name| (key(name), ValuePart::Full)).into());
    let mut reading = pin!(async {
        loop {
            if let Ok(result) = leader.reads().read(&query, LeadershipProof::Quorum, later()).await {
                return result;
            }
            pass(POLL).await;
        }
    });
    assert!(timeout(WHILE, &mut reading).await.is_err());
    // Transaction 2 has committed once it is prepared, so its client may send the next write before the
    // `Finish` unlocks the keys.
    rig.write(&VOTERS, prepare(2, set("first", 1))).await;
    rig.write(&VOTERS, set("second", 1)).await;
    rig.write(&VOTERS, commit(1)).await;
    assert!(timeout(WHILE, &mut reading).await.is_err());
    rig.write(&VOTERS, commit(2)).await;
    assert!(soon(reading).await.into_lookups().all(|found| matches!(found, Lookup::Hit(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn overlapping_read_locks_starve_neither_writes_nor_invalidations() {
    let rig = TestGroup::start(3, with_lease(LEASE)).await;
    let leader = rig.at(rig.leader().await);
    // Returns the prepare of a transaction that only reads the key, and so takes a read lock on it.
    let reader = |id, name: &str| {
        let txn = Txn::new(Vec::new(), vec![Command::Get(Get::full(key(name)))]);
        Batch::new(&[Command::Prepare(Prepare::lock(TxnId(id), txn))])
    };
    let invalidations = vec![Invalidation::Prefix(key("key").namespace(), "k".into())];
    let invalidate = Command::Invalidate(Invalidate { slots: SlotSet::all(), invalidations });
    for (id, command) in [(1, set("key", 1)), (2, invalidate)] {
        leader.propose(reader(id, "key")).await.unwrap();
        until("the key is locked", || leader.leadership.applied.has_locked_keys()).await;
        let write = Batch::new(&[command]);
        let mut writing = pin!(leader.latches().await_keys(&write));
        assert!(poll!(&mut writing).is_pending());

        // While the write waits, a new reader of its key queues behind it, but a reader of another key does
        // not.
        let next = reader(4, "key");
        let other = reader(5, "other");
        assert!(leader.latches().await_keys(&other).await.unwrap().is_empty());
        let mut reading = pin!(leader.latches().await_keys(&next));
        assert!(poll!(&mut reading).is_pending());
        rig.write(&VOTERS, commit(id)).await;
        // The tickets are the write's places in the queues of its keys. The reader waits until they are
        // dropped.
        let tickets = soon(writing).await.unwrap();
        assert!(poll!(&mut reading).is_pending());
        drop(tickets);
        soon(reading).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn prepare_does_not_wait_for_a_lock_whose_finish_is_queued() {
    let rig = TestGroup::start(3, with_lease(LEASE)).await;
    let leader = rig.at(rig.leader().await);
    rig.write(&VOTERS, prepare(1, set("key", 1))).await;
    until("the key is locked", || leader.leadership.applied.has_locked_keys()).await;
    let next = Batch::new(&[prepare(2, set("key", 2))]);
    let mut waiting = pin!(leader.latches().await_keys(&next));
    assert!(poll!(&mut waiting).is_pending());
    let mut finishing = pin!(leader.propose(Batch::new(&[commit(1)])));
    assert!(poll!(&mut finishing).is_pending());
    assert!(poll!(&mut waiting).is_ready());
    let replies = leader.propose(next.clone()).await.unwrap().replies;
    assert!(matches!(replies[..], [Reply::Many(_)]), "{replies:?}");
    finishing.await.unwrap();
}
