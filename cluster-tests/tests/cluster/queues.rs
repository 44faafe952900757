//! Workers take numbers from a queue while leaders die.

use quorate_harness::admin;
use quorate_harness::cluster::{Options, with_cluster};
use quorate_checker::history::Outcome;
use quorate_harness::queues::QueueClients;
use quorate_harness::workload::Protocol;

use crate::support::FAILOVER_MAX;

/// Numbers taken between two faults.
const NUMBERS: u64 = 200;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nobody_gets_a_number_twice_and_none_is_lost_while_leaders_die() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        // This writes the key, which is in the slot of the queue.
        let group = admin::group_of(cluster, "{queue}").await?;
        let clients = QueueClients::start(&cluster.speaking(Protocol::Resp), 4);
        for _ in 0..2 {
            clients.take(NUMBERS, FAILOVER_MAX).await?;
            let leader = admin::leader(cluster, group).await?;
            cluster.kill(leader)?;
            clients.take(NUMBERS, FAILOVER_MAX).await?;
            cluster.restart(leader).await?;
        }
        let history = clients.judge(cluster.speaking(Protocol::Resp)[0].1).await?;
        assert!(
            history.pushed.values().any(|outcome| *outcome != Outcome::Ok),
            "a leader that died was noticed"
        );
        Ok(())
    })
    .await
}
