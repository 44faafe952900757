//! A corrupt snapshot is detected, reported, never served, and replaced by a peer's.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_api::error::ErrorKind;
use quorate_config::read_consistency::Consistency;
use quorate_node::metadata::META_GROUP;
use quorate_primitives::{GroupId, NodeId};

use super::fakes::{key, within};
use super::harness::*;
use crate::ClusterNode;

/// Large enough that a snapshot's chunks take most of the store's files.
const VALUE_BYTES: usize = 64 << 10;
const KEYS: u32 = 40;
/// Files larger than this make up nearly the whole store.
const ANY: u64 = 64 << 10;
/// Files larger than this hold chunks.
const OF_CHUNKS: u64 = 512 << 10;

/// Bytes that do not compress.
fn value(seed: u32) -> Vec<u8> {
    let mut state = u64::from(seed) + 1;
    let mut byte = move || {
        state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (state >> 56) as u8
    };
    (0..VALUE_BYTES).map(|_| byte()).collect()
}

/// Starts a cluster in which one data group and the meta group have snapshots and purged logs on every node.
async fn with_snapshots() -> (TestCluster, GroupId) {
    let cluster = TestCluster::on_sled(3, |_| {}).await;
    let group = cluster.at(1).group_of(&key("{one}")).unwrap();
    for number in 0..KEYS {
        write(cluster.at(1), set(&format!("{{one}}{number}"), value(number))).await.unwrap();
    }
    for group in [META_GROUP, group] {
        take_snapshots(&cluster, group).await;
    }
    (cluster, group)
}

/// Takes a snapshot of a group on every node, and purges the log behind it.
async fn take_snapshots(cluster: &TestCluster, group: GroupId) {
    let applied = cluster
        .at(cluster.leader(group).await)
        .control
        .storage
        .replicas
        .get(group)
        .unwrap()
        .status()
        .view(false)
        .applied;
    for node in 1..=3 {
        let replica = cluster.at(node).control.storage.replicas.get(group).unwrap();
        until("it has applied everything", || replica.status().view(false).applied >= applied).await;
        replica.snapshots().take(within(LONG)).await.unwrap();
        replica.snapshots().purge_up_to_snapshot(0).await;
        until("its log is purged", || {
            replica.status().view(false).log_first.is_none_or(|first| Some(first) > applied)
        })
        .await;
    }
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// Flips bits all over those of the store's files that are larger than `bytes`.
fn corrupt(cluster: &TestCluster, node: NodeId, bytes: u64) {
    let large = files(&cluster.dir(node).join("snapshots"))
        .into_iter()
        .filter(|path| fs::metadata(path).unwrap().len() > bytes);
    let mut corrupt = 0;
    for path in large {
        let mut bytes = fs::read(&path).unwrap();
        for byte in bytes.iter_mut().skip(1000).step_by(4096) {
            *byte ^= 0x55;
        }
        fs::write(&path, bytes).unwrap();
        corrupt += 1;
    }
    assert!(corrupt > 0, "there is nothing large to corrupt");
}

/// Returns whether the node's replica of the group is waiting to be repaired with a peer's snapshot.
fn waits(node: &ClusterNode, group: GroupId) -> bool {
    node.control.storage.replicas.repair_of(group).is_some()
}

/// Returns the replica's applied index and the checksum of its state.
fn digest(node: &ClusterNode, group: GroupId) -> (Option<u64>, Option<String>) {
    let view = node.control.storage.replicas.get(group).unwrap().status().view(true);
    (view.applied, view.digest)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn a_corrupt_store_is_replaced_by_peers_snapshots() {
    repaired_after(ANY).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn a_corrupt_chunk_is_replaced_by_a_peers_snapshot() {
    repaired_after(OF_CHUNKS).await;
}

/// Corrupts node 2's files larger than `bytes`, and waits until it has what the others have.
async fn repaired_after(bytes: u64) {
    let (mut cluster, group) = with_snapshots().await;
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    corrupt(&cluster, 2, bytes);
    cluster.restart(2).await;
    assert!(waits(cluster.at(2), group), "the corruption was not found");
    for node in [1, 3] {
        cluster.restart(node).await;
    }
    cluster.ready(1).await;
    write(cluster.at(1), set("{one}after", "after")).await.unwrap();
    until("it is repaired", || !waits(cluster.at(2), group)).await;
    cluster.ready(2).await;
    until("it holds what the others hold", || {
        let both = [1, 2].map(|node| digest(cluster.at(node), group));
        assert!(both[0].0 != both[1].0 || both[0].1 == both[1].1, "replicas differ: {both:?}");
        both[0] == both[1]
    })
    .await;
    let found = read(cluster.at(2), "{one}3", Consistency::Local).await.unwrap();
    assert_eq!(found.as_deref(), Some(&value(3)[..]));
    // The repair survives a restart.
    cluster.stop(2).await;
    cluster.restart(2).await;
    assert!(!waits(cluster.at(2), group), "{:?}", cluster.at(2).control.storage.replicas.repair_of(group));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn nothing_is_served_when_every_replica_is_corrupt() {
    let (mut cluster, group) = with_snapshots().await;
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    for node in 1..=3 {
        corrupt(&cluster, node, ANY);
        cluster.restart(node).await;
    }
    for node in 1..=3 {
        assert!(waits(cluster.at(node), group), "node {node} opened a group without its state");
        let check = cluster.at(node).status().ready();
        let repair = check.checks.iter().find(|check| check.name == "repair").unwrap();
        assert!(
            !check.ready && !repair.ok && repair.detail.contains(&format!("group {group}")),
            "{repair:?}"
        );
        let view = cluster.at(node).status().group(group, true, false).await;
        assert!(view.is_err_and(|error| error.kind != ErrorKind::UnknownGroup));
    }
    // Read concurrently, since each read retries until its deadline.
    let reads = [1, 2, 3].map(|node| read(cluster.at(node), "{one}3", Consistency::Local));
    let found = futures_util::future::join_all(reads).await;
    assert!(found.iter().all(Result::is_err), "{found:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn a_group_found_corrupt_while_the_node_runs_is_repaired() {
    let (cluster, group) = with_snapshots().await;
    let led_by = cluster.leader(group).await;
    let node = cluster.at((1..=3).find(|&node| node != led_by).unwrap());
    let store = node.control.storage.replicas.deps().snapshots.clone();
    // A stopping node opens no group. Otherwise the leader would make it reopen the group immediately.
    node.control.storage.replicas.set_stopping(true);
    node.control.storage.replicas.close(group).await;

    // The log is purged, so without its snapshot the replica can reopen only through a repair.
    store.remove(group).unwrap();
    node.control.storage.replicas.set_stopping(false);
    until("it is open again", || node.control.storage.replicas.get(group).is_some()).await;
    assert!(store.current(group).is_some(), "it has a peer's snapshot");
    let found = read(node, "{one}3", Consistency::Local).await.unwrap();
    assert_eq!(found.as_deref(), Some(&value(3)[..]));
}

/// If only reopening the group failed, the installed snapshot is kept and no peer is needed again.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn installed_snapshot_is_not_set_aside_again() {
    let (mut cluster, group) = with_snapshots().await;
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    corrupt(&cluster, 2, OF_CHUNKS);
    cluster.restart(2).await;
    assert!(waits(cluster.at(2), group));

    // A stopping node opens no group, so the repair installs a snapshot and then fails to reopen the group.
    cluster.at(2).control.storage.replicas.set_stopping(true);
    for node in [1, 3] {
        cluster.restart(node).await;
    }
    let host = || &cluster.at(2).control.storage.replicas;
    until("the snapshot was installed", || {
        host().repair_of(group).is_some_and(|tried| tried.contains("stopping"))
    })
    .await;
    let adopted = host().deps().snapshots.current(group).map(|snapshot| snapshot.id());
    assert!(adopted.is_some());
    for node in [1, 3] {
        cluster.stop(node).await;
    }
    cluster.at(2).control.storage.replicas.set_stopping(false);
    until("it is open", || !waits(cluster.at(2), group)).await;
    let current = cluster.at(2).control.storage.replicas.deps().snapshots.current(group);
    assert_eq!(current.map(|snapshot| snapshot.id()), adopted);
}
