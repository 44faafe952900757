//! Consistency checks for Redis clients on both RESP ports, while leaders are killed.

use futures_util::future::try_join_all;
use quorate_checker::history::{Input, Outcome, Output};
use quorate_harness::client::RespClient;
use quorate_harness::cluster::{Cluster, Options};
use quorate_harness::list_txn_workload::ListClients;
use quorate_harness::workload::{Kind, Protocol, Workload};
use quorate_harness::{admin, wait};
use quorate_primitives::slot::SLOTS;

use crate::support::{FAILOVER_MAX, every_group_takes_writes, registers, with_cluster};

/// Writes acknowledged between two faults.
const WRITES: u64 = 300;
/// Transactions that succeed between two faults.
const TRANSACTIONS: u64 = 80;
/// Number of clients that run transactions.
const LIST_CLIENTS: u64 = 6;
/// Enough keys to cover each of five groups.
const KEYS: usize = 40;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "load: keeps every core busy"]
async fn registers_are_linearizable_over_the_standalone_port_while_nodes_die() -> anyhow::Result<()> {
    registers_are_linearizable(Protocol::Resp).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for timeouts or repeated faults"]
async fn registers_are_linearizable_over_the_cluster_port_while_nodes_die() -> anyhow::Result<()> {
    registers_are_linearizable(Protocol::RespCluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for timeouts or repeated faults"]
async fn transactions_and_scripts_are_strictly_serialisable_while_nodes_die() -> anyhow::Result<()> {
    // Use four threads. On a small machine, the nodes of the other tests have only one, which hides races.
    with_cluster(3, Options { groups: Some(3), threads: Some(4), ..Options::default() }, async |cluster| {
        let lists = ListClients::start(&cluster.endpoints_for(Protocol::Resp), LIST_CLIENTS, rand::random());
        for id in cluster.ids() {
            lists.await_successes(TRANSACTIONS, FAILOVER_MAX).await?;
            cluster.kill(id)?;
            every_group_takes_writes(cluster.endpoints()[0].1).await?;
            lists.await_successes(TRANSACTIONS, FAILOVER_MAX).await?;
            cluster.restart(id).await?;
        }
        let history = lists.stop_and_check(cluster.dir()).await?;
        assert!(
            history.iter().any(|txn| txn.outcome != Outcome::Ok),
            "expected some transaction to fail when a node was killed"
        );
        Ok(())
    })
    .await
}

/// Regression test for nemesis round 1827213989574710647: with five nodes, no node has a replica of every
/// group, and nodes did not learn the leaders of the other groups.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: over a second of CPU time"]
async fn each_of_five_nodes_serves_or_redirects_every_key() -> anyhow::Result<()> {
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

/// Writes keys of every group through every running node.
async fn serve_every_key(cluster: &Cluster, protocol: Protocol) -> anyhow::Result<()> {
    let clients = cluster.endpoints_for(protocol).into_iter().map(async |(id, node)| {
        let mut client = RespClient::default();
        for key in 0..KEYS {
            let what = format!("key {key} is written through node {id}");
            let set = Input::Set { value: id.to_string(), ttl_ms: None };
            wait::until(&what, FAILOVER_MAX, async || {
                let result = client.execute(node, &format!("key-{key}"), &set).await;
                (result.outcome == Outcome::Ok).then_some(())
            })
            .await?;
        }
        anyhow::Ok(())
    });
    try_join_all(clients).await.map(drop)
}

async fn registers_are_linearizable(protocol: Protocol) -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        let workload = Workload { protocol, mix: "register=3,field".parse()?, ..registers() };
        let keys = workload.keys;
        let running = workload.start(cluster.endpoints_for(protocol));
        for id in cluster.ids() {
            running.await_writes(WRITES, FAILOVER_MAX).await?;
            cluster.kill(id)?;
            every_group_takes_writes(cluster.endpoints()[0].1).await?;
            running.await_writes(WRITES, FAILOVER_MAX).await?;
            cluster.restart(id).await?;
        }
        // Cluster clients must follow `MOVED` to the only remaining leader.
        admin::move_slots(cluster.http(1)?, 0..=SLOTS - 1, 1).await?;
        running.await_writes(WRITES / 3, FAILOVER_MAX).await?;
        let history = running.stop_and_check(cluster, keys).await?;
        let read = history.iter().filter(|op| matches!(op.output, Some(Output::Read(Some(_)))));
        assert!(read.count() > 0, "reads see what was written");
        let mut fields = history.iter().filter(|op| Kind::of(&op.key) == Some(Kind::Field));
        assert!(
            fields.any(|op| op.outcome == Outcome::Ok && op.input.ttl_ms().is_some()),
            "fields get expiry times"
        );
        assert!(
            history.iter().any(|op| op.outcome != Outcome::Ok),
            "expected some operation to fail when a node was killed"
        );
        Ok(())
    })
    .await
}
