//! Tests of key expiry. Group time, the clock that advances with the group's log entries, decides it. The
//! leader's clock only triggers *ticks*: entries that advance group time. A key is *overdue* if it has
//! expired by the leader's clock, but not yet in group time.

use std::sync::Arc;
use std::time::Duration;

use quorate_primitives::limits::EXPIRED_REMOVED_PER_ENTRY;
use quorate_primitives::time::GroupTime;
use quorate_state::command::Condition;
use quorate_state::command::{Expiry, Replies, Reply};
use quorate_state::map::Lookup;
use tokio::time::Instant;

use super::harness::*;
use super::helpers::*;
use crate::GroupQuery;
use crate::limits::TICK_INTERVAL;
use crate::{Batch, Group, QueryOutput, QueryResult};

/// Long enough for an unexpected result to arrive.
const WHILE: Duration = Duration::from_millis(250);
/// The precision of a measured span of group time, because both of its ends are rounded down to whole
/// milliseconds.
const GRAIN: Duration = Duration::from_millis(2);

fn expiry_time_of(replies: &Replies) -> u64 {
    match &replies.replies[..] {
        [Reply::Written(written)] => written.expiry_time.unwrap().as_ms(),
        other => panic!("a key was to be written, and this came: {other:?}"),
    }
}

/// Asserts that a result contains the key if and only if its time is before the expiry time.
fn assert_consistent_with_time(lookups: &QueryResult, expiry_time: u64) {
    let seen = value(lookups).is_some();
    assert_eq!(
        seen,
        lookups.time_ms < GroupTime::from_ms(expiry_time),
        "expiry time {expiry_time}: {lookups:?}"
    );
}

/// Reads at every node until 50 reads have found the key expired, and asserts that it never comes back.
async fn read_until_expired(rig: Arc<TestGroup>, expiry_time: u64, lease: bool) {
    let mut expired = 0;
    let ends = Instant::now() + LONG;
    while expired < 50 {
        assert!(Instant::now() < ends, "it never expired");
        for node in VOTERS {
            let Ok(lookups) = read(&rig.at(node), "key", lease).await else { continue };
            assert_consistent_with_time(&lookups, expiry_time);
            assert!(expired == 0 || value(&lookups).is_none(), "it came back: {lookups:?}");
            expired += usize::from(value(&lookups).is_none());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn expired_key_never_reappears_across_leader_changes() {
    let rig = Arc::new(TestGroup::three().await);
    let expiry_time = expiry_time_of(&rig.write(&VOTERS, set_for("key", 1, Expiry::AfterMs(300))).await);
    let watchers =
        [true, false].map(|lease| tokio::spawn(read_until_expired(rig.clone(), expiry_time, lease)));
    for _ in 0..6 {
        let leader = rig.leader().await;
        let transferee = VOTERS[(leader as usize) % VOTERS.len()];
        // The transfer may fail if the leader was deposed in the meantime.
        let _ = rig.at(leader).members().transfer_to(transferee, Instant::now() + rig.lease()).await;
        pass(Duration::from_millis(60)).await;
    }
    for watcher in watchers {
        watcher.await.unwrap();
    }
}

async fn past(group: &Group, expiry_time: u64) {
    until("the replica's clock passes the expiry time", || group.now_ms() > GroupTime::from_ms(expiry_time))
        .await;
}

/// The expiry time has passed by the leader's clock but not in group time. The read must not report the key
/// as missing, since a later leader may still see it, and must not return it either.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn read_of_an_overdue_key_waits_for_a_tick() {
    for lease in [false, true] {
        let rig = TestGroup::three().await;
        let leader = rig.at(rig.leader().await);
        let expiry_time = expiry_time_of(&rig.write(&VOTERS, set_for("key", 1, Expiry::AfterMs(200))).await);
        let paused = Paused::at(&leader);
        past(&leader, expiry_time).await;
        let reader = leader.clone();
        let mut reading = tokio::spawn(async move { read(&reader, "key", lease).await });
        let early = tokio::time::timeout(WHILE, &mut reading).await;
        // The expiry time may have come between the write and the pause: then there is nothing to wait for.
        if leader.map().read().time_ms() < GroupTime::from_ms(expiry_time) {
            assert!(early.is_err(), "no tick can have been applied: {early:?}");
        }
        drop(paused);
        let outcome = if let Ok(result) = early { result } else { soon(reading).await };
        if let Ok(lookups) = outcome.unwrap() {
            assert_eq!(value(&lookups), None);
            assert!(
                lookups.time_ms >= GroupTime::from_ms(expiry_time)
                    && leader.map().read().time_ms() >= GroupTime::from_ms(expiry_time),
                "{lookups:?}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn no_kind_of_read_reports_an_overdue_key() {
    let rig = TestGroup::three().await;
    let expiry_time =
        expiry_time_of(&rig.write(&VOTERS, set_for("key", 1, Expiry::AfterMs(3_600_000))).await);
    rig.converged(&VOTERS).await;
    let compare = GroupQuery::Compare(vec![(key("key"), Condition::Present)]);
    for query in [one_key("key"), compare, GroupQuery::Count(Vec::new())] {
        assert!(
            rig.at(1).reads().read_confirmed(&query, GroupTime::from_ms(expiry_time - 1)).is_some(),
            "{query:?}"
        );
        assert_eq!(
            rig.at(1).reads().read_confirmed(&query, GroupTime::from_ms(expiry_time)),
            None,
            "{query:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_replica_never_expires_a_key_by_its_own_clock() {
    let rig = TestGroup::three().await;
    let leader = rig.leader().await;
    let behind = rig.others(&[leader])[0];
    let expiry_time = expiry_time_of(&rig.write(&VOTERS, set_for("key", 1, Expiry::AfterMs(600))).await);
    rig.converged(&VOTERS).await;
    rig.isolate(behind);
    let replica = rig.at(behind);
    let seen =
        || replica.reads().read_confirmed(&one_key("key"), replica.now_ms()).map(|found| value(&found));
    assert!(matches!(seen(), Some(Some(_))), "the test ran too slowly to be conclusive");
    past(&replica, expiry_time).await;
    assert_eq!(seen(), None, "only a tick can expire the key");
    pass(GRAIN).await;
    let lookups = replica.reads().read_stale(&one_key("key"));
    let time_ms = replica.map().read().time_ms();
    assert_eq!(lookups.time_ms, time_ms);
    assert_consistent_with_time(&lookups, expiry_time);
    assert!(time_ms < GroupTime::from_ms(expiry_time), "the test ran too slowly to be conclusive");
    rig.heal();
    until("the tick reaches it", || {
        replica.reads().read_stale(&one_key("key")).output == QueryOutput::Keys(vec![Lookup::Miss])
    })
    .await;
}

/// The new leader's clock continues from the last time it received, after both a crash and a transfer.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn a_leader_change_expires_no_key_early() {
    const TTL: Duration = Duration::from_millis(2500);
    for crash in [false, true] {
        let rig = TestGroup::three().await;
        let old = rig.leader().await;
        let began = Instant::now();
        let expiry_time = expiry_time_of(&rig.write(&VOTERS, set_for("key", 1, Expiry::AfterMs(2500))).await);
        rig.converged(&VOTERS).await;
        let others = rig.others(&[old]);
        if crash {
            rig.isolate(old);
        } else {
            rig.at(old).members().transfer_to(others[0], Instant::now() + LONG).await.unwrap();
        }
        let mut expired = false;
        while !expired {
            let lookups = rig.read(&others, "key").await;
            expired = value(&lookups).is_none();
            assert_consistent_with_time(&lookups, expiry_time);
            let age = began.elapsed();
            assert!(!expired || age + GRAIN >= TTL, "expired after {age:?} (crash: {crash})");
            assert!(age < TTL + LONG, "it never expires");
        }
    }
}

/// Far more keys expire than one tick removes, and there are no writes, so ticks must continue until none is
/// left.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn idle_group_removes_all_expired_keys() {
    const KEYS: usize = 20 * EXPIRED_REMOVED_PER_ENTRY;
    // The leader must outlast the large entry.
    let rig = TestGroup::start(3, with_lease(10_000)).await;
    let leader = rig.at(rig.leader().await);
    let written = (0..KEYS).map(|n| set_for(&format!("key-{n}"), 1, Expiry::AfterMs(300)));
    let proposed = leader.propose(Batch::new(&written.collect::<Vec<_>>())).await.unwrap();
    let expiry_time = proposed.replies.iter().map(|reply| match reply {
        Reply::Written(written) => written.expiry_time.unwrap(),
        other => panic!("{other:?}"),
    });
    past(&leader, expiry_time.max().unwrap().as_ms()).await;
    let due_at = Instant::now();
    until("all replicas are rid of them", || {
        VOTERS.iter().all(|&node| rig.at(node).map().read().stats().keys == 0)
    })
    .await;
    // With one tick per `TICK_INTERVAL`, the removal would take 20 s.
    assert!(due_at.elapsed() < TICK_INTERVAL * 5, "it took {:?}", due_at.elapsed());
    let stats = leader.map().read().stats();
    assert_eq!((stats.expired_pending, stats.expired_total), (0, KEYS as u64));
}
