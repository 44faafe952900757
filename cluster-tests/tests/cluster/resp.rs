//! What clients of the Redis protocol see, judged like what others see: while leaders die, on both ports.

use quorate_harness::client::Resp;
use quorate_harness::cluster::{Cluster, Options, with_cluster};
use quorate_checker::history::{Input, Outcome, Output};
use quorate_harness::lists::ListClients;
use quorate_harness::workload::{Protocol, Workload};
use quorate_harness::{admin, wait};
use quorate_base::slot::SLOTS;

use crate::support::{FAILOVER_MAX, every_group_takes_writes, registers};

/// Writes acknowledged between two faults.
const WRITES: u64 = 300;
/// Transactions that succeed between two faults.
const TRANSACTIONS: u64 = 60;
/// Clients whose operations are transactions.
const LIST_CLIENTS: u64 = 6;
/// Keys enough to have some in each of five groups.
const KEYS: usize = 40;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registers_are_linearizable_over_the_plain_port_while_nodes_die() -> anyhow::Result<()> {
    registers_are_linearizable(Protocol::Resp).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registers_are_linearizable_over_the_cluster_port_while_nodes_die() -> anyhow::Result<()> {
    registers_are_linearizable(Protocol::RespCluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_and_scripts_are_strictly_serialisable_while_nodes_die() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        let lists = ListClients::start(&cluster.speaking(Protocol::Resp), LIST_CLIENTS, rand::random());
        for id in cluster.ids() {
            lists.succeed(TRANSACTIONS, FAILOVER_MAX).await?;
            cluster.kill(id)?;
            every_group_takes_writes(cluster.endpoints()[0].1).await?;
            lists.succeed(TRANSACTIONS, FAILOVER_MAX).await?;
            cluster.restart(id).await?;
        }
        let history = lists.judge(cluster.folder()).await?;
        assert!(history.iter().any(|txn| txn.outcome != Outcome::Ok), "a node that died was noticed");
        Ok(())
    })
    .await
}

/// Found by the nemesis (round 1827213989574710647): of five nodes none holds every group, and of the others' leaders
/// nobody had told them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_of_five_serves_every_key_or_knows_who_does() -> anyhow::Result<()> {
    with_cluster(5, Options::default(), async |cluster| {
        for protocol in [Protocol::Resp, Protocol::RespCluster] {
            serve_every_key(cluster, protocol).await?;
        }
        cluster.kill(1)?;
        for protocol in [Protocol::Resp, Protocol::RespCluster] {
            serve_every_key(cluster, protocol).await?;
        }
        Ok(())
    })
    .await
}

/// Writes keys of every group by way of every running node.
async fn serve_every_key(cluster: &Cluster, protocol: Protocol) -> anyhow::Result<()> {
    for (id, node) in cluster.speaking(protocol) {
        let mut client = Resp::default();
        for key in 0..KEYS {
            let what = format!("key {key} is written by way of node {id}");
            let set = Input::Set { value: id.to_string(), ttl_ms: None };
            wait::until(&what, FAILOVER_MAX, async || {
                let judged = client.operate(node, &format!("key-{key}"), &set).await;
                (judged.outcome == Outcome::Ok).then_some(())
            })
            .await?;
        }
    }
    Ok(())
}

async fn registers_are_linearizable(protocol: Protocol) -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        let workload = Workload { protocol, ..registers() };
        let keys = workload.keys;
        let running = workload.start(cluster.speaking(protocol));
        for id in cluster.ids() {
            running.acknowledges(WRITES, FAILOVER_MAX).await?;
            cluster.kill(id)?;
            every_group_takes_writes(cluster.endpoints()[0].1).await?;
            running.acknowledges(WRITES, FAILOVER_MAX).await?;
            cluster.restart(id).await?;
        }
        // Cluster clients have to follow `MOVED` to the one node that leads then.
        admin::move_slots(cluster.http(1)?, (0, SLOTS - 1), 1).await?;
        running.acknowledges(WRITES / 3, FAILOVER_MAX).await?;
        let history = running.judge(cluster, keys).await?;
        let read = history.iter().filter(|op| matches!(op.output, Some(Output::Read(Some(_)))));
        assert!(read.count() > 0, "reads see what was written");
        assert!(history.iter().any(|op| op.outcome != Outcome::Ok), "a node that died was noticed");
        Ok(())
    })
    .await
}
