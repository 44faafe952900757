//! A node with a dead essential task is not ready.

use super::harness::{TestCluster, until};
use crate::ClusterNode;

/// Returns the detail of the check `tasks` if that check fails.
fn dead_tasks(node: &ClusterNode) -> Option<String> {
    let view = node.status().ready();
    let failed = view.checks.into_iter().find(|check| check.name == "tasks" && !check.ok)?;
    assert!(!view.ready);
    Some(failed.detail)
}

#[tokio::test(flavor = "multi_thread")]
async fn panic_in_essential_task_makes_node_not_ready() {
    let cluster = TestCluster::of(1, |_| {}).await;
    let node = cluster.at(1);
    node.task_monitor().essential("finishes", async {}).await;
    assert_eq!(dead_tasks(node), None);
    node.task_monitor().essential("snapshots", async { panic!("a panic that the test requested") }).await;
    assert_eq!(dead_tasks(node).as_deref(), Some("not running: snapshots; restart the node"));
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_replica_makes_node_not_ready() {
    let cluster = TestCluster::of(1, |_| {}).await;
    let node = cluster.at(1);
    let group = node.control.storage.replicas.all().pop().unwrap();
    assert_eq!(group.dead_task(), None);
    group.shutdown().await;
    // The state machine's task ends in the same way when applying an entry panics.
    let expected = format!("state machine of group {}", group.id());
    until("the node is not ready", || dead_tasks(node).is_some_and(|detail| detail.contains(&expected)))
        .await;
}
