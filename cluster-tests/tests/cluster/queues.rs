//! Workers consume a queue while leaders are killed.

use quorate_checker::history::Outcome;
use quorate_harness::admin;
use quorate_harness::cluster::Options;
use quorate_harness::queue_workload::QueueClients;
use quorate_harness::workload::Protocol;

use crate::support::{FAILOVER_MAX, with_cluster};

/// Number of items consumed between two faults.
const NUMBERS: u64 = 200;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for timeouts or repeated faults"]
async fn queue_items_are_neither_duplicated_nor_lost_on_failover() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        // This writes the key, which is in the slot of the queue.
        let group = admin::group_of(cluster, "{queue}").await?;
        let clients = QueueClients::start(&cluster.endpoints_for(Protocol::Resp), 4);
        for _ in 0..2 {
            clients.await_pops(NUMBERS, FAILOVER_MAX).await?;
            let leader = admin::leader(cluster, group).await?;
            cluster.kill(leader)?;
            clients.await_pops(NUMBERS, FAILOVER_MAX).await?;
            cluster.restart(leader).await?;
        }
        let history = clients.stop_and_check(cluster.endpoints_for(Protocol::Resp)[0].1).await?;
        assert!(
            history.pushed.values().any(|outcome| *outcome != Outcome::Ok),
            "expected some operation to fail when the leader was killed"
        );
        Ok(())
    })
    .await
}
