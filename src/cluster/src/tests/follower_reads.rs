//! Linearizable reads at followers: expiry, locks, slot migration, and the order of pipelined reads.

use bytes::Bytes;
use quorate_api::error::Result;
use quorate_api::types::OperationState;
use quorate_config::read_consistency::Consistency;
use quorate_node::{Read, ReadOk, RequestContext};
use quorate_primitives::GroupId;
use quorate_state::command::{Command, Expiry, TxnId};
use quorate_state::map::ValuePart;

use super::fakes::{key, within};
use super::harness::{LONG, TestCluster, read, set, until, write};
use super::txn::prepare;
use crate::ClusterNode;

fn name_in(node: &ClusterNode, group: GroupId) -> String {
    (0..).map(|n| format!("key:{n}")).find(|name| node.group_of(&key(name)).unwrap() == group).unwrap()
}

async fn follower_of(cluster: &TestCluster, group: GroupId) -> &ClusterNode {
    cluster.at(cluster.leader(group).await % 3 + 1)
}

async fn assert_value(node: &ClusterNode, name: &str, expected: Option<&'static str>) {
    assert_eq!(read(node, name, Consistency::Linearizable).await.unwrap(), expected.map(Bytes::from));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn follower_never_returns_a_key_after_its_expiry_time() {
    let cluster = TestCluster::start().await;
    let follower = follower_of(&cluster, 1).await;
    let name = name_in(follower, 1);
    for _ in 0..5 {
        let Command::Set(mut expiring) = set(&name, "value") else { unreachable!("it is a set") };
        expiring.expiry = Expiry::AfterMs(20);
        let written = write(follower, Command::Set(expiring)).await.unwrap();
        let leader = cluster.at(cluster.leader(1).await);
        until("the expiry time has passed", || leader.storage().time_of(1) > written.time_ms.plus_ms(20))
            .await;
        assert_value(follower, &name, None).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn follower_never_returns_the_old_value_of_a_committed_transaction() {
    let cluster = TestCluster::start().await;
    let follower = follower_of(&cluster, 1).await;
    let locked = name_in(follower, 1);
    let other = name_in(follower, 3);
    for name in [&locked, &other] {
        write(follower, set(name, "old")).await.unwrap();
    }

    // Once both groups have prepared a write of "new", the transaction has committed. It has no
    // coordinator, so neither group is notified.
    for name in [&locked, &other] {
        prepare(follower, TxnId(1), &key(name)).await;
    }
    // On a loaded machine, the transaction may have been aborted as overdue.
    let decided = read(follower, &other, Consistency::Linearizable).await.unwrap().unwrap();
    assert_value(follower, &locked, Some(if decided == "new" { "new" } else { "old" })).await;
}

/// A transaction is acknowledged after its prepares, and in this test nothing notifies the participants of
/// the commit. So `WATCH` finds the transaction unfinished, as it can when it follows the transaction in a
/// pipeline (seed 340665190 of the differential test).
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn missing_key_is_not_changed_by_an_earlier_commit_in_its_slot() {
    let cluster = TestCluster::start().await;
    let node = follower_of(&cluster, 1).await;
    let written = name_in(node, 1);
    let other = name_in(node, 3);
    for name in [&written, &other] {
        prepare(node, TxnId(1), &key(name)).await;
    }

    // The hash tag puts the missing key into the slot of the written one.
    let missing = key(&format!("{{{written}}}missing"));
    let watch = Read::new(missing.clone(), Consistency::Linearizable, ValuePart::Metadata);
    let unchanged = node.read(watch, RequestContext::internal(within(LONG))).await.unwrap().unchanged();

    // This read waits until the transaction is resolved.
    read(node, &written, Consistency::Linearizable).await.unwrap();
    assert!(
        node.are_unchanged(&[(missing, unchanged)], RequestContext::internal(within(LONG))).await.unwrap()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn reads_follow_a_migrated_slot_on_every_node() {
    let cluster = TestCluster::start().await;
    let node = cluster.at(1);
    let name = name_in(node, 1);
    let slot = key(&name).slot();
    let migration = async {
        let started = node.migration().move_slots((slot, slot), 2).await.unwrap();
        node.operations().wait(&started.id, within(LONG)).await.unwrap().state
    };
    let write_and_read = async |value: &'static str| {
        write(node, set(&name, value)).await.unwrap();
        for id in 1..=3 {
            assert_value(cluster.at(id), &name, Some(value)).await;
        }
    };
    let client = async {
        for value in ["one", "two", "three"].into_iter().cycle() {
            write_and_read(value).await;
        }
    };
    tokio::select! {
        state = migration => assert_eq!(state, OperationState::Done),
        () = client => unreachable!("the loop never ends"),
    }
    until("the slot table is updated", || node.group_of(&key(&name)).unwrap() == 2).await;
    let found = read(node, &name, Consistency::Linearizable).await.unwrap();
    assert!(found.is_some());
}

fn number(value: Option<&Bytes>) -> u64 {
    value.map_or(0, |value| std::str::from_utf8(value).unwrap().parse().unwrap())
}

fn numbers(found: Vec<Result<ReadOk>>) -> Vec<u64> {
    found.into_iter().map(|found| number(found.unwrap().entry.map(|entry| entry.value).as_ref())).collect()
}

/// The writer sets `a` before `b`, so a read of `a` never finds less than an earlier read of `b`.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn reads_in_several_groups_see_continuous_writes_in_order() {
    let cluster = TestCluster::start().await;
    let a = name_in(cluster.at(1), 1);
    let b = name_in(cluster.at(1), 2);
    let writer = async {
        for value in 1..u64::MAX {
            for name in [&a, &b] {
                cluster
                    .at(1)
                    .write(set(name, value.to_string()), RequestContext::internal(within(LONG)))
                    .await
                    .unwrap();
            }
        }
    };
    let names = [b.as_str(), a.as_str()];
    let reads = Vec::from(names.map(|name| Read::new(key(name), Consistency::Linearizable, ValuePart::Full)));
    let reader = async {
        for round in 0..45 {
            let node = cluster.at(round % 3 + 1);
            let pipeline =
                numbers(node.read_pipeline(&reads, 2, RequestContext::internal(within(LONG))).await.results);
            let snapshot =
                numbers(node.read_consistent(&reads, RequestContext::internal(within(LONG))).await);
            assert!(pipeline.is_sorted(), "{pipeline:?}");
            assert!((snapshot[0]..=snapshot[0] + 1).contains(&snapshot[1]), "{snapshot:?}");
        }
    };
    tokio::select! {
        () = reader => {}
        () = writer => unreachable!("the loop never ends"),
    }
}
