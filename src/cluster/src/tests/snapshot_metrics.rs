//! Snapshot metrics.

use super::fakes::{key, within};
use super::harness::*;

/// An idle group takes no snapshot for a long time, so only a manual one can clear the failure alert.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn manual_snapshot_resets_the_failure_count() {
    let cluster = TestCluster::start().await;
    let group = cluster.at(1).group_of(&key("key")).unwrap();
    write(cluster.at(1), set("key", "value")).await.unwrap();
    let leader = cluster.at(cluster.leader(group).await);

    // `failed` is not a query: it records a failure. It does nothing and returns 0 until the node tracks
    // the group's snapshots, so this records exactly one failure.
    until("the node looked at the group", || leader.control.storage.snapshots.failed(group) > 0).await;
    let metric = |failures| format!("quorate_group_snapshot_failures{{group=\"{group}\"}} {failures}\n");
    assert!(leader.metrics().contains(&metric(1)));
    leader.snapshot(group, within(LONG)).await.unwrap();
    assert!(leader.metrics().contains(&metric(0)));
}
