//! An incremental backup continues only the history that its base saw, and is a full backup otherwise.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::backup::{run, text};
use crate::support::machine::{Machine, Node};
use crate::support::{Cluster, Redis};

const KEYS: usize = 20;
const FULL: &str = "-full-";
const INCREMENTAL: &str = "-incremental-";

/// Sets the first `count` keys.
async fn write(node: &Node, count: usize, value: &str) {
    let mut redis = Redis::connect(node.resp().await).await;
    for key in 0..count {
        assert_eq!(redis.call(&format!("SET key:{key} {value}")).await, "+OK");
    }
}

/// Requests an incremental backup, and asserts the kind that it gets.
fn back_up(node: &Node, location: &Path, kind: &str) {
    fs::create_dir_all(location).unwrap();
    let (succeeded, output) = node.run(&["backup", "create", "--incremental", location.to_str().unwrap()]);
    assert!(succeeded && output.contains(kind), "expected {kind}: {output}");
}

async fn stop(nodes: Vec<Node>) {
    futures_util::future::join_all(nodes.iter().map(Node::stop)).await;
}

/// Replaces the directory `to` with a copy of `from`.
fn copy(from: &Path, to: &Path) {
    if to.exists() {
        fs::remove_dir_all(to).unwrap();
    }
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

/// Takes a full backup, and then returns all nodes to an earlier copy. Both histories begin with a start from
/// the same files, so they use the same terms, log indexes and versions.
async fn roll_back_after_a_backup(machine: &Machine, ports: &[u16], location: &Path) -> Vec<Node> {
    let [data, archive] = ["cluster", "archive"].map(|name| machine.directory.path().join(name));
    let nodes = machine.start_all("cluster", ports).await;
    write(&nodes[0], KEYS, "archived").await;
    stop(nodes).await;
    copy(&data, &archive);

    let nodes = machine.start_all("cluster", ports).await;
    write(&nodes[0], KEYS, "undone").await;
    back_up(&nodes[0], location, FULL);
    stop(nodes).await;

    copy(&archive, &data);
    machine.start_all("cluster", ports).await
}

async fn assert_latest_backup_has(location: &Path, value: &str) {
    let target = Cluster::single().await;
    text(&target, &["backup", "restore", location.to_str().unwrap()], b"");
    let mut redis = Redis::connect(target.servers[0].resp).await;
    for key in 0..KEYS {
        assert_eq!(redis.call(&format!("GET key:{key}")).await, format!("\"{value}\""), "key:{key}");
    }
}

async fn assert_full_after_a_rollback(ports: &[u16]) {
    let machine = Machine::new();
    let location = machine.directory.path().join("backups");
    let nodes = roll_back_after_a_backup(&machine, ports, &location).await;

    // The versions pass those of the base, and the other keys have the same versions as in it.
    write(&nodes[0], KEYS, "current").await;
    write(&nodes[0], 1, "current").await;
    back_up(&nodes[0], &location, FULL);
    assert_latest_backup_has(&location, "current").await;

    write(&nodes[0], KEYS, "later").await;
    back_up(&nodes[0], &location, INCREMENTAL);
    assert_latest_backup_has(&location, "later").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_was_rolled_back_and_has_written_past_the_base_takes_a_full_backup() {
    assert_full_after_a_rollback(&[17_401]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn cluster_that_was_rolled_back_takes_a_full_backup() {
    assert_full_after_a_rollback(&[17_411, 17_412, 17_413]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_is_behind_the_base_takes_a_full_backup_and_the_undone_one_is_not_the_latest() {
    let machine = Machine::new();
    let location = machine.directory.path().join("backups");
    let nodes = roll_back_after_a_backup(&machine, &[17_421], &location).await;
    back_up(&nodes[0], &location, FULL);

    let (succeeded, output) = nodes[0].run(&["backup", "restore", "--replace", location.to_str().unwrap()]);
    assert!(!succeeded && output.contains("name a backup"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_stay_incremental_after_restarts() {
    let machine = Machine::new();
    let location = machine.directory.path().join("backups");
    let start = async || machine.start_all("cluster", &[17_431]).await.remove(0);
    let node = start().await;
    write(&node, KEYS, "kept").await;
    back_up(&node, &location, FULL);

    // After this kill the mark comes from the log, and after the next one from a snapshot.
    drop(node);
    let node = start().await;
    back_up(&node, &location, INCREMENTAL);
    let (succeeded, output) = node.run(&["group", "snapshot", "1"]);
    assert!(succeeded, "{output}");

    drop(node);
    let node = start().await;
    back_up(&node, &location, INCREMENTAL);
    assert_latest_backup_has(&location, "kept").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_stay_incremental_at_another_leader_and_until_a_group_of_the_base_is_removed() {
    let cluster = Cluster::with_groups(3, 1).await;
    let dir = quorate_test_dir::tempdir().unwrap();
    let create = ["backup", "create", "--incremental", dir.path().to_str().unwrap()];
    text(&cluster, &["namespace", "set", "default", "--replication-mode=semi-sync"], b"");
    text(&cluster, &["set", "a", "1"], b"");
    assert!(text(&cluster, &create, b"").contains(FULL));

    let leader = cluster.client(0).get("/v1/cluster/groups/1").await.json(200)["leader"].as_u64().unwrap();
    let other = (leader % 3 + 1).to_string();
    for (change, kind) in [
        (&["group", "transfer", "1", &other][..], INCREMENTAL),
        (&["group", "add"], INCREMENTAL),
        (&["group", "remove", "1", "--yes"], FULL),
    ] {
        text(&cluster, change, b"");
        assert!(text(&cluster, &create, b"").contains(kind), "after {change:?}");
        assert!(run(&cluster, &["backup", "verify", create[3]], b"").status.success(), "after {change:?}");
    }
}
