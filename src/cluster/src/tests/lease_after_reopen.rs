//! A replica that is reopened within one process may have promised a lease just before it closed.

use std::time::Duration;

use tokio::time::Instant;

use super::fakes::*;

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
