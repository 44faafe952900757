//! A replica that closes and opens again in one life of its node may have promised something just before it closed.

use std::time::Duration;

use tokio::time::Instant;

use super::fakes::*;

/// Its election timeout is shorter than the lease, so without an embargo it would lead early.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_opened_again_waits_for_a_lease_from_then() {
    let (shortest, lease) = (60, 600);
    let alone = Alone::with(|config| {
        (config.heartbeat, config.election_min, config.election_max) = (20, shortest, lease);
    })
    .await;
    let (host, group) = (&alone.parts().storage.replicas, crate::cluster::META_GROUP);
    let lease = Duration::from_millis(lease);
    // Longer than a lease after the start, so that what counts from there has passed.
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
