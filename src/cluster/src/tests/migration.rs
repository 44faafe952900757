//! Slot migration under load, and adding and removing groups.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_api::error::Result;
use quorate_api::types::{Operation, OperationKind, OperationState};
use quorate_config::namespace::EvictionPolicy;
use quorate_config::read_consistency::Consistency;
use quorate_node::metadata::new_operation;
use quorate_node::{Read, ReadOk, RequestContext, Requesters, Scope};
use quorate_primitives::GroupId;
use quorate_primitives::key::Key;
use quorate_primitives::slot::SLOTS;
use quorate_state::command::{Command, Condition, Content, Expiry, Incr, Reply, Set};
use quorate_state::map::ValuePart;
use quorate_transport::peer::PeerState;
use tokio::time::Instant;

use super::fakes::{key, within};
use super::harness;
use super::harness::{LONG, TestCluster, until};
use crate::ClusterNode;
use crate::admin_requests::GroupChange;
use crate::limits::OPERATION_POLL;

const COUNTERS: usize = 40;
/// How much earlier a migrated key may expire, in ms.
const EARLY_MS_MAX: u64 = 100;

fn counter(number: usize) -> Key {
    key(&format!("counter:{number}"))
}

fn add(key: Key) -> Command {
    Command::Incr(Incr { key, by: 1, init: Some(0), ttl_ms: None, condition: Condition::None })
}

async fn read(node: &ClusterNode, key: Key, consistency: Consistency) -> Result<ReadOk> {
    let read = Read { key, consistency, max_staleness: None, part: ValuePart::Full };
    node.read(read, RequestContext::internal(within(LONG))).await
}

async fn value(node: &ClusterNode, key: Key) -> u64 {
    let found = read(node, key, Consistency::Linearizable).await.unwrap().entry;
    found.map_or(0, |entry| std::str::from_utf8(&entry.value).unwrap().parse().unwrap())
}

/// Waits for a started operation to succeed.
async fn done(node: &ClusterNode, started: Result<Operation>) -> Operation {
    let finished = node.operations().wait(&started.unwrap().id, Instant::now() + LONG).await.unwrap();
    assert_eq!(finished.state, OperationState::Done, "{finished:?}");
    finished
}

fn slots_of(node: &ClusterNode, group: GroupId) -> usize {
    node.control.requests.router.metadata().unwrap().table().slots_of(group).len()
}

/// Clients increment counters on all nodes while all slots migrate. No increment is lost, duplicated or
/// rejected, and versions only grow.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn slots_migrate_under_concurrent_writes() {
    let cluster = TestCluster::start().await;
    let stop = Arc::new(AtomicBool::new(false));
    let counting = (1..=3).map(|id| {
        let node = cluster.at(id).clone();
        let stop = stop.clone();
        tokio::spawn(async move {
            let mut counts = vec![0; COUNTERS];
            let mut newest = vec![0; COUNTERS];
            for number in (0..COUNTERS).cycle() {
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                let done =
                    node.write(add(counter(number)), RequestContext::internal(within(LONG))).await.unwrap();
                let Reply::Written(written) = done.reply else { panic!("{done:?}") };
                assert!(written.version > newest[number], "versions of a key grow");
                newest[number] = written.version;
                counts[number] += 1;
            }
            counts
        })
    });
    let counting: Vec<_> = counting.collect();
    let third = SLOTS / 3;
    for round in 0..6u16 {
        let first = round % 3 * third;
        let to = GroupId::from((round + 1) % 3 + 1);
        let node = cluster.at(u64::from(round % 3) + 1);
        // Meanwhile the source group loses and regains a replica.
        let from = GroupId::from(round % 3 + 1);
        let other = cluster.leader(from).await % 3 + 1;
        let moving = node.migration().move_slots((first, first + third - 1), to).await;
        for change in
            [GroupChange::RemoveVoter(other), GroupChange::AddVoter(other)].into_iter().filter(|_| round < 3)
        {
            done(node, node.membership().change_group(from, change).await).await;
        }
        done(node, moving).await;
    }
    stop.store(true, Ordering::Relaxed);
    let mut counts = vec![0; COUNTERS];
    for client in counting {
        let counted = client.await.unwrap();
        for (all, own) in counts.iter_mut().zip(counted) {
            *all += own;
        }
    }
    for (number, count) in counts.into_iter().enumerate() {
        assert_eq!(value(cluster.at(1), counter(number)).await, count, "counter {number}");
    }
}

/// A flush also deletes keys that are being migrated.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "load: keeps every core busy"]
async fn a_flush_while_slots_move_leaves_nothing_behind() {
    let cluster = TestCluster::start().await;
    let node = cluster.at(1).clone();
    let stop = Arc::new(AtomicBool::new(false));
    let moving = tokio::spawn({
        let stop = stop.clone();
        async move {
            for round in (0..3).cycle() {
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                done(&node, node.migration().move_slots((0, SLOTS - 1), round + 1).await).await;
            }
        }
    });
    for round in 0..6 {
        let node = cluster.at(round % 3 + 1);
        for number in 0..COUNTERS {
            harness::write(node, add(counter(number))).await.unwrap();
        }
        node.flush(None, Scope::All, RequestContext::internal(within(LONG))).await.unwrap();
        for number in 0..COUNTERS {
            let found = read(cluster.at((round + 1) % 3 + 1), counter(number), Consistency::Linearizable);
            assert_eq!(found.await.unwrap().entry, None, "counter {number} after round {round}");
        }
    }
    stop.store(true, Ordering::Relaxed);
    moving.await.unwrap();
}

/// A group with one slot has a tiny share of memory, and the slot table shows its new slots only after they
/// arrive.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn migration_to_a_small_group_evicts_nothing() {
    let cluster = TestCluster::start().await;
    let node = cluster.at(1);
    node.namespaces()
        .change(Requesters::NONE, "default", |own| own.eviction = Some(EvictionPolicy::VolatileS3Fifo))
        .await
        .unwrap();
    let keys: Vec<Key> = (0..40).map(|number| key(&format!("{{tag}}{number}"))).collect();
    let from = node.group_of(&keys[0]).unwrap();
    let slot = keys[0].slot();
    let to = from % 3 + 1;

    // Shrink the destination to one slot.
    let (first, last) = node.control.requests.router.metadata().unwrap().table().slots_of(to).spans()[0];
    done(node, node.migration().move_slots((first + 1, last), from).await).await;
    for key in &keys {
        let value = bytes::Bytes::from(vec![b'v'; 20_000]);
        let content = Content::Octets;
        // Only keys with a TTL are evictable.
        let expiry = Expiry::AfterMs(3_600_000);
        let set = Set { key: key.clone(), value, content, expiry, condition: Condition::None };
        harness::write(node, Command::Set(set)).await.unwrap();
    }
    done(node, node.migration().move_slots((slot - 100, slot + 100), to).await).await;
    // A leader evicts along with its next write.
    harness::write(node, add(key("{tag}counter"))).await.unwrap();
    for key in keys {
        let found = read(node, key.clone(), Consistency::Linearizable).await.unwrap();
        assert!(found.entry.is_some(), "{key:?} was evicted");
    }
}

/// A key's version, absence and TTL stay valid across a migration.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn versions_and_ttls_survive_migration() {
    let cluster = TestCluster::start().await;
    let node = cluster.at(1);
    let brief = key("{tag}brief");
    let absent = key("{tag}absent");
    let set = |key: &Key, expiry, condition| {
        let value = bytes::Bytes::from_static(b"v");
        let content = Content::Octets;
        Command::Set(Set { key: key.clone(), value, content, expiry, condition })
    };
    // The migration must finish first, even on a loaded machine.
    let ttl_ms = 15_000;
    let written = Instant::now();
    harness::write(node, set(&brief, Expiry::AfterMs(ttl_ms), Condition::None)).await.unwrap();
    let before = read(node, brief.clone(), Consistency::Linearizable).await.unwrap();
    let was_absent = read(node, absent.clone(), Consistency::Linearizable).await.unwrap();
    let from = node.group_of(&brief).unwrap();
    let to = from % 3 + 1;
    done(node, node.migration().move_slots((brief.slot(), brief.slot()), to).await).await;
    until("the table shows the new owner", || node.group_of(&brief).unwrap() == to).await;
    let after = read(node, brief.clone(), Consistency::Linearizable).await.unwrap();
    let old = before.entry.clone().unwrap();
    let new = after.entry.unwrap();
    assert_eq!((after.group, new.version, &new.value), (to, old.version, &old.value));
    for (key, read) in [(&brief, &before), (&absent, &was_absent)] {
        let done = harness::write(node, set(key, Expiry::Keep, read.unchanged())).await.unwrap();
        assert!(matches!(done.reply, Reply::Written(_)), "{key:?}: {done:?}");
    }
    let is_there =
        async || read(node, brief.clone(), Consistency::Linearizable).await.unwrap().entry.is_some();
    while is_there().await {
        assert!(written.elapsed() < Duration::from_millis(ttl_ms) + LONG / 10, "it never expires");
        tokio::time::sleep(OPERATION_POLL).await;
    }
    let least_ms = ttl_ms - EARLY_MS_MAX;
    assert!(written.elapsed() >= Duration::from_millis(least_ms), "it expired too early");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn adding_and_removing_groups_redistributes_slots() {
    let cluster = TestCluster::start().await;
    let node = cluster.at(2);
    for number in 0..COUNTERS {
        harness::write(node, add(counter(number))).await.unwrap();
    }
    done(node, node.migration().add_groups(2).await).await;
    let share = usize::from(SLOTS) / 5;
    until("each group has its share", || (1..=5).all(|group| slots_of(node, group) >= share)).await;
    for id in 1..=3 {
        cluster.ready(id).await;
    }
    assert!(node.status().group(5, false, false).await.unwrap().summary.voters.len() == 3);
    for group in [1, 4] {
        done(node, node.migration().remove_group(group).await).await;
    }
    for id in 1..=3 {
        let other = cluster.at(id);
        let is_gone = |group| other.control.storage.replicas.get(group).is_none();
        until("the replicas are gone", || is_gone(1) && is_gone(4)).await;
        let keys = other
            .count(Scope::All, RequestContext::internal(within(LONG)))
            .await
            .unwrap()
            .values()
            .map(|count| count.keys)
            .sum::<u64>();
        assert_eq!(keys, COUNTERS as u64);
    }
    for number in 0..COUNTERS {
        assert_eq!(value(node, counter(number)).await, 1);
    }
    node.flush(None, Scope::All, RequestContext::internal(within(LONG))).await.unwrap();
    assert!(node.count(Scope::All, RequestContext::internal(within(LONG))).await.unwrap().is_empty());
    assert!(node.migration().remove_group(1).await.is_err(), "a removed group's id is not reused");
}

/// A group with too few replicas gets no slots, and the operation reports failure.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn add_groups_fails_without_enough_replicas() {
    let mut cluster = TestCluster::start().await;
    cluster.stop(3).await;
    let node = cluster.at(1);
    let is_down = || {
        let health = node.control.storage.transport.health(3);
        health.is_some_and(|health| health.state != PeerState::Alive)
    };
    until("the others know that node 3 is down", is_down).await;
    let started = node.migration().add_groups(1).await.unwrap();
    let finished = node.operations().wait(&started.id, Instant::now() + LONG).await.unwrap();
    assert_eq!(finished.state, OperationState::Failed, "{finished:?}");
    assert!(finished.detail.contains("once another node is up") && slots_of(node, 4) == 0, "{finished:?}");
}

/// An operation interrupted by a node restart can be requested again immediately.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn operation_fails_when_its_process_is_gone() {
    let cluster = TestCluster::start().await;
    for by in 1..=3 {
        // Record an operation in the name of node `by`, which does not execute it, as after a restart of
        // that node.
        let before = new_operation(by, OperationKind::MoveSlots, None, None);
        let node = cluster.at(by % 3 + 1);
        node.control.operations.record(before.clone()).await.unwrap();
        let finished = node.operations().wait(&before.id, Instant::now() + LONG).await.unwrap();
        assert_eq!(finished.state, OperationState::Failed, "{finished:?}");
        done(node, node.migration().move_slots((0, 9), 1).await).await;
    }
}
