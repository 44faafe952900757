//! Tests of the work that waiting clients cause at the leader.

use futures_util::poll;
use quorate_state::command::{AcquireLock, Command, ReleaseLock};
use tokio::time::Instant;

use super::harness::*;
use super::helpers::*;
use crate::{Batch, LockRequest, WaitingTime};

const WAITERS: usize = 200;
const WRITES: usize = 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn write_checks_only_the_queues_of_its_own_keys() {
    let rig = TestGroup::start(3, with_lease(10_000)).await;
    let leader = rig.at(rig.leader().await);
    let applied = &leader.leadership.applied;
    let checks = async || {
        let mut counts = None;
        until("no check is pending", || {
            counts = applied.lock_queues.table.checks().zip(applied.blocked_keys.table.checks());
            counts.is_some()
        })
        .await;
        counts.unwrap()
    };

    // Each waiter has a lock or a list of its own.
    let locks: Vec<_> = (0..WAITERS).map(|number| key(&format!("lock:{number}"))).collect();
    let lists: Vec<_> = (0..WAITERS).map(|number| [key(&format!("list:{number}"))]).collect();
    let acquire = |lock| Command::AcquireLock(AcquireLock::new(lock, "first".into(), 600_000));
    leader.propose(Batch::new(&locks.iter().cloned().map(acquire).collect::<Vec<_>>())).await.unwrap();

    let join = |key| leader.join_lock_queue(&LockRequest { key, owner: "next".into(), id: (1, 1) }).unwrap();
    let mut waits: Vec<_> = locks.iter().cloned().map(join).collect();
    let time = WaitingTime { since: Instant::now(), last_attempt: Instant::now() };
    let mut pops: Vec<_> = lists.iter().map(|list| Box::pin(leader.await_elements(list, time))).collect();
    for pop in &mut pops {
        assert!(poll!(pop).is_pending());
    }
    rig.write(&VOTERS, set("first", 0)).await;
    let (of_locks, of_lists) = checks().await;

    for number in 0..WRITES {
        rig.write(&VOTERS, set("other", number)).await;
    }
    assert_eq!(checks().await, (of_locks, of_lists));

    rig.write(&VOTERS, set("list:7", 0)).await;
    assert_eq!(checks().await, (of_locks, of_lists + 1));

    rig.write(&VOTERS, Command::ReleaseLock(ReleaseLock { key: locks[7].clone(), owner: "first".into() }))
        .await;
    assert_eq!(checks().await, (of_locks + 1, of_lists + 1));
    soon(waits[7].woken()).await;
}
