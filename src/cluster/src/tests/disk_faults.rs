//! A full disk rejects writes, serves reads, sheds leaderships and recovers automatically. A failed disk
//! makes the node step down and stop without acknowledging anything more.

use std::io;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use quorate_api::error::ErrorKind;
use quorate_api::types::NodeSpec;
use quorate_config::read_consistency::Consistency;
use quorate_primitives::outcome::Outcome;

use super::fakes::SingleNode;
use super::harness::*;
use crate::ClusterNode;

/// A fake free-space probe.
type FakeProbe = fn(&Path) -> io::Result<u64>;

const NOTHING_FREE: FakeProbe = |_| Ok(0);
const PLENTY_FREE: FakeProbe = |_| Ok(1 << 40);
const ALL: [Consistency; 3] = [Consistency::Linearizable, Consistency::Lease, Consistency::Local];

/// Makes the node believe that its disk is full. `empty` undoes that.
async fn fill(node: &ClusterNode) {
    node.control.storage.disk.set_probe(NOTHING_FREE);
    until("the node sees that its disk is full", || node.control.storage.disk.state().full.is_some()).await;
}

async fn empty(node: &ClusterNode) {
    node.control.storage.disk.set_probe(PLENTY_FREE);
    until("the node sees that it has space", || node.control.storage.disk.state().full.is_none()).await;
}

fn disk_check(node: &ClusterNode) -> (bool, String) {
    let ready = node.status().ready();
    let check = ready.checks.iter().find(|check| check.name == "disk").unwrap();
    (check.ok && ready.ready, check.detail.clone())
}

async fn assert_refused(node: &ClusterNode, command: quorate_state::command::Command) {
    let refused = write(node, command).await.unwrap_err();
    assert_eq!(
        (refused.kind, refused.outcome),
        (ErrorKind::DiskFull, Some(Outcome::NotApplied)),
        "{refused}"
    );
    assert!(refused.detail.contains("node ") && refused.detail.contains("free space in"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_disk_rejects_writes_and_serves_reads() {
    let single = SingleNode::start().await;
    let node = &single.node;
    write(node, set("key", "old")).await.unwrap();
    fill(node).await;
    for command in [set("key", "new"), delete("key"), super::fakes::append("key", "more")] {
        assert_refused(node, command).await;
    }
    for consistency in ALL {
        assert_eq!(
            read(node, "key", consistency).await.unwrap(),
            Some(Bytes::from("old")),
            "{consistency:?}"
        );
    }
    // No other node would serve its clients better.
    assert_eq!(disk_check(node), (true, "full, and no other node has space".into()));
    assert!(node.metrics().contains("\nquorate_disk_full 1\n"), "{}", node.metrics());
    assert!(node.status().nodes().await.unwrap()[0].disk_full.is_some());
    // Metadata writes are still accepted.
    let spec = NodeSpec {
        id: 9,
        http: "h:1".into(),
        peer: "p:1".into(),
        zone: String::new(),
        resp: None,
        resp_cluster: None,
    };
    node.membership().add_node(spec).await.unwrap();
    empty(node).await;
    write(node, set("key", "new")).await.unwrap();
    assert!(disk_check(node).0, "{:?}", disk_check(node));
    assert!(node.metrics().contains("\nquorate_disk_full 0\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn full_disk_transfers_leaderships_and_writes_continue() {
    let cluster = TestCluster::on_sled(3, |_| {}).await;
    let group = cluster.at(1).group_of(&super::fakes::key("key")).unwrap();
    let full = cluster.leader(group).await;
    fill(cluster.at(full)).await;
    let leads = || cluster.at(full).control.storage.replicas.all().iter().any(|replica| replica.leads());
    until("it leads nothing any more", || !leads()).await;
    until("it is not ready", || disk_check(cluster.at(full)).1.contains("writes are refused")).await;
    cluster.leader(group).await;
    write(cluster.at(full), set("key", "new")).await.unwrap();
    for consistency in ALL {
        let found = read(cluster.at(full), "key", consistency).await;
        assert!(found.is_ok(), "{consistency:?}: {found:?}");
    }
    let deadline = tokio::time::Instant::now() + Duration::from_secs(5);
    let back = cluster.at(full).membership().transfer_leader(group, full, deadline).await.unwrap_err();
    assert_eq!((back.kind, back.outcome), (ErrorKind::DiskFull, Some(Outcome::NotApplied)), "{back}");
}

/// A former leader's disk and log state must not affect a group that another node leads.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn full_former_leader_redirects_requests() {
    let cluster = TestCluster::on_sled(3, |_| {}).await;
    let group = cluster.at(1).group_of(&super::fakes::key("key")).unwrap();
    let former = cluster.leader(group).await;
    fill(cluster.at(former)).await;
    until("another leads", || {
        let leads =
            |node| cluster.at(node).control.storage.replicas.get(group).is_some_and(|group| group.leads());
        (1..=3).any(|node| node != former && leads(node)) && !leads(former)
    })
    .await;
    let leader = cluster.leader(group).await;
    let client = (1..=3).find(|&node| node != former && node != leader).unwrap();

    // Make the third node send its request to the former leader first.
    cluster.at(client).control.requests.router.cache_leader(group, Some(former));
    write(cluster.at(client), set("key", "new")).await.unwrap();
    cluster.at(former).control.storage.log_failed.store(true, std::sync::atomic::Ordering::Release);
    for consistency in ALL {
        cluster.at(client).control.requests.router.cache_leader(group, Some(former));
        assert_eq!(read(cluster.at(client), "key", consistency).await.unwrap(), Some("new".into()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_disk_usage_reports_the_last_measurement() {
    let single = SingleNode::start().await;
    let reported = || {
        single.control().storage.snapshots.measured(1 << 40);
        single.control().status.own_view().disk_bytes > Some(1 << 40)
    };
    // A real measurement may overwrite the injected size.
    until("the measured size is reported", reported).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn all_disks_full_rejects_writes_without_transfers() {
    let cluster = TestCluster::on_sled(3, |_| {}).await;
    let group = cluster.at(1).group_of(&super::fakes::key("key")).unwrap();
    write(cluster.at(1), set("key", "old")).await.unwrap();
    let led_by = cluster.leader(group).await;

    // The leader's disk fills last, so that it has no node to transfer its leadership to.
    for node in (1..=3).filter(|&node| node != led_by).chain([led_by]) {
        fill(cluster.at(node)).await;
    }
    for node in 1..=3 {
        assert_refused(cluster.at(node), set("key", "new")).await;
        assert_eq!(
            read(cluster.at(node), "key", Consistency::Linearizable).await.unwrap(),
            Some("old".into())
        );
    }
    assert_eq!(cluster.leader(group).await, led_by);
    for node in 1..=3 {
        empty(cluster.at(node)).await;
    }
    write_eventually(cluster.at(1)).await;
}

/// Retries a write until the leader learns that the voters have space again.
async fn write_eventually(node: &ClusterNode) {
    let deadline = tokio::time::Instant::now() + LONG;
    while let Err(error) = write(node, set("key", "new")).await {
        assert_eq!((error.kind, error.outcome), (ErrorKind::DiskFull, Some(Outcome::NotApplied)), "{error}");
        assert!(tokio::time::Instant::now() < deadline, "{error}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// A leader with free space would only exhaust the others' reserve, and a full one has no useful transferee.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn majority_of_full_disks_rejects_writes_and_serves_reads() {
    let cluster = TestCluster::on_sled(3, |_| {}).await;
    let group = cluster.at(1).group_of(&super::fakes::key("key")).unwrap();
    write(cluster.at(1), set("key", "old")).await.unwrap();
    let leader = cluster.leader(group).await;

    // These are the two followers.
    let [one, other] = [1, 2].map(|step| (leader - 1 + step) % 3 + 1);
    let parts = &cluster.at(leader).control;
    let replica = parts.storage.replicas.get(group).unwrap();
    fill(cluster.at(one)).await;
    until("its leader knows", || !parts.requests.writer.admission.others_have_free_space(&replica)).await;
    fill(cluster.at(leader)).await;
    parts.monitor.transfer_leaders_if_disk_full().await;
    assert!(replica.leads(), "the voter with free space could not write either");
    assert_read_only(&cluster).await;
    fill(cluster.at(other)).await;
    empty(cluster.at(leader)).await;
    until("it knows of both", || {
        parts.requests.writer.admission.check_voter_disks(&replica, || true).is_err()
    })
    .await;
    assert_read_only(&cluster).await;
    empty(cluster.at(one)).await;
    write_eventually(cluster.at(1)).await;
}

async fn assert_read_only(cluster: &TestCluster) {
    for node in 1..=3 {
        assert_refused(cluster.at(node), set("key", "new")).await;
        for consistency in ALL {
            assert_eq!(read(cluster.at(node), "key", consistency).await.unwrap(), Some("old".into()));
        }
    }
}

/// The log directory is removed, so the next segment cannot be created. The other nodes have every
/// acknowledged write.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn failed_log_stops_the_node_without_data_loss() {
    let cluster = TestCluster::on_sled(3, |_| {}).await;
    let group = cluster.at(1).group_of(&super::fakes::key("key")).unwrap();
    let failing = cluster.leader(group).await;
    std::fs::remove_dir_all(cluster.dir(failing).join("log")).unwrap();
    let mut acknowledged = None;
    let deadline = tokio::time::Instant::now() + LONG;
    // Until it stops, the node may forward writes to the next leader, where they succeed.
    for round in 0u32.. {
        let mut value = round.to_be_bytes().to_vec();

        // Large values soon fill the segments that are already open. The first 4 bytes number the write.
        value.resize(100 << 10, 7);
        match write(cluster.at(failing), set("key", value.clone())).await {
            Ok(_) => acknowledged = Some(value),
            Err(error) => assert!(error.kind != ErrorKind::DiskFull, "{error}"),
        }
        if cluster.at(failing).storage().failure().is_some() {
            break;
        }
        assert!(tokio::time::Instant::now() < deadline, "the log never fails");
    }
    let why = cluster.at(failing).storage().failed().await;
    assert!(why.contains("log cannot be written"), "{why}");
    until("it leads nothing any more", || cluster.at(failing).control.storage.replicas.all().is_empty())
        .await;
    let successor = cluster.leader(group).await;
    assert_ne!(successor, failing);
    let found = read(cluster.at(successor), "key", Consistency::Linearizable).await.unwrap().unwrap();
    let round = |value: &[u8]| u32::from_be_bytes(value[..4].try_into().unwrap());
    assert!(
        acknowledged.is_some_and(|value| round(&found) >= round(&value)),
        "an acknowledged write is gone"
    );
}

/// The open files would still accept writes, but a restart could not find them.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn removed_data_directory_stops_acknowledgements() {
    let cluster = TestCluster::on_sled(3, |_| {}).await;
    let group = cluster.at(1).group_of(&super::fakes::key("key")).unwrap();
    let victim = cluster.leader(group).await;
    write(cluster.at(victim), set("key", "old")).await.unwrap();
    std::fs::rename(cluster.dir(victim), cluster.dir(victim).with_extension("gone")).unwrap();
    let why = cluster.at(victim).storage().failed().await;
    assert!(why.contains("was removed or unmounted"), "{why}");
    // The node refuses the write as long as it leads. Once it has handed the group over, it may forward the
    // write.
    let expected = match write(cluster.at(victim), set("key", "new")).await {
        Ok(_) => {
            assert!(!cluster.at(victim).storage().leads(group));
            "new"
        }
        Err(refused) => {
            assert_eq!((refused.kind, refused.outcome), (ErrorKind::NotReady, Some(Outcome::NotApplied)));
            "old"
        }
    };
    until("it leads nothing any more", || cluster.at(victim).control.storage.replicas.all().is_empty()).await;
    let successor = cluster.leader(group).await;
    assert_eq!(
        read(cluster.at(successor), "key", Consistency::Linearizable).await.unwrap(),
        Some(expected.into())
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_failed_log_serves_nothing() {
    let single = SingleNode::start().await;
    write(&single.node, set("key", "old")).await.unwrap();
    single.control().storage.log_failed.store(true, std::sync::atomic::Ordering::Release);
    let refused = write(&single.node, set("key", "new")).await.unwrap_err();
    assert_eq!((refused.kind, refused.outcome), (ErrorKind::NotReady, Some(Outcome::NotApplied)));
    for consistency in ALL {
        let refused = read(&single.node, "key", consistency).await.unwrap_err();
        assert_eq!(refused.kind, ErrorKind::NotReady, "{consistency:?}");
    }
}
