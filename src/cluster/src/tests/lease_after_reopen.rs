//! A replica that is reopened, in the same process or after a restart, may have promised a lease just before
//! it closed.

use std::time::Duration;

use tokio::time::Instant;

use super::fakes::*;
use super::harness::{TestCluster, until};

/// The election timeout is shorter than the lease, so without the vote hold-off the replica would lead too
/// early.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reopened_replica_waits_for_a_full_lease() {
    let shortest = 60;
    let lease = 600;
    let single = SingleNode::with(|config| {
        config.heartbeat = 20;
        config.election_min = shortest;
        config.election_max = lease;
    })
    .await;
    let host = &single.control().storage.replicas;
    let group = quorate_node::metadata::META_GROUP;
    let lease = Duration::from_millis(lease);
    // Let the hold-off that began at startup expire first.
    tokio::time::sleep(lease).await;
    host.close(group).await;
    let opens = Instant::now();
    let replica = host.open(group).await.unwrap();
    while !replica.leads() {
        assert!(opens.elapsed() < Duration::from_secs(15), "it never leads again");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    assert!(opens.elapsed() >= lease, "it leads {:?} after it opened", opens.elapsed());
}

/// A leader may still rely on the promise that the voter made with its earlier settings.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_restarts_with_a_shorter_lease_waits_for_the_longer_one() {
    let longer = 1500;
    let mut cluster = TestCluster::of(1, |config| {
        (config.heartbeat, config.election_min, config.election_max) = (20, 60, longer);
    })
    .await;
    cluster.stop(1).await;

    cluster.config(1).election_max = 100;
    let restarted = Instant::now();
    cluster.restart(1).await;
    cluster.leader(quorate_node::metadata::META_GROUP).await;
    assert!(restarted.elapsed() >= Duration::from_millis(longer), "it leads after {:?}", restarted.elapsed());

    let stored_ms = || cluster.at(1).storage().identity.lock().identity.lease_ms;
    until("later restarts wait only for the shorter lease", || stored_ms() == Some(100)).await;
}
