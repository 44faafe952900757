//! Nodes are killed or paused while 16 clients write. No acknowledged write is lost, writes resume, and reads
//! are never stale.

use anyhow::Context;
use quorate_harness::cluster::Options;
use quorate_harness::failover::Plan;
use quorate_harness::{admin, seed};

use crate::support::{FAILOVER_MAX, every_group_takes_writes, mixed_workload, with_cluster};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for timeouts or repeated faults"]
async fn clients_of_surviving_nodes_see_no_error_and_commands_execute_once() -> anyhow::Result<()> {
    let plan = Plan { kills: 3, pauses: 1, groups: 3, seed: seed::from_env_or_random(), keep: None };
    let mut report = Vec::new();
    plan.run(&mut report).await.with_context(|| String::from_utf8_lossy(&report).into_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_killed_under_load_loses_nothing_and_catches_up() -> anyhow::Result<()> {
    leader_killed(Options::default()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "load: keeps every core busy"]
async fn leader_killed_under_load_with_8_groups() -> anyhow::Result<()> {
    leader_killed(Options { groups: Some(8), ..Options::default() }).await
}

async fn leader_killed(options: Options) -> anyhow::Result<()> {
    with_cluster(3, options, async |cluster| {
        let workload = mixed_workload();
        let keys = workload.keys;
        let group = admin::group_of(cluster, "probe").await?;
        let running = workload.start(cluster.endpoints());
        running.await_writes(200, FAILOVER_MAX).await?;
        let leader = admin::leader(cluster, group).await?;
        cluster.kill(leader)?;
        // Some clients keep sending requests to the dead node.
        every_group_takes_writes(cluster.endpoints()[0].1).await?;
        running.await_writes(300, FAILOVER_MAX).await?;
        cluster.restart(leader).await?;
        running.await_writes(200, FAILOVER_MAX).await?;
        running.stop_and_check(cluster, keys).await?;
        admin::all_converged(cluster, &cluster.ids()).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "load: keeps every core busy"]
async fn all_killed_at_once_under_load_lose_nothing() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        let workload = mixed_workload();
        let keys = workload.keys;
        let running = workload.start(cluster.endpoints());
        for _ in 0..2 {
            running.await_writes(300, FAILOVER_MAX).await?;
            cluster.kill_all()?;
            cluster.ids().into_iter().try_for_each(|id| cluster.start(id))?;
            cluster.ready().await?;
            every_group_takes_writes(cluster.endpoints()[0].1).await?;
        }
        running.await_writes(200, FAILOVER_MAX).await?;
        running.stop_and_check(cluster, keys).await?;
        admin::all_converged(cluster, &cluster.ids()).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "load: keeps every core busy"]
async fn leader_paused_through_an_election_serves_nothing_stale() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        let workload = mixed_workload();
        let keys = workload.keys;
        let group = admin::group_of(cluster, "probe").await?;
        let all_nodes = cluster.endpoints();
        let running = workload.start(all_nodes.clone());
        running.await_writes(200, FAILOVER_MAX).await?;
        let leader = admin::leader(cluster, group).await?;
        cluster.pause(leader)?;
        // Requests queued at the paused node are handled when it resumes, long after its lease has expired.
        let others: Vec<_> = all_nodes.iter().copied().filter(|(id, _)| *id != leader).collect();
        running.use_nodes(others.clone());
        every_group_takes_writes(others[0].1).await?;
        running.await_writes(300, FAILOVER_MAX).await?;
        cluster.resume(leader)?;
        running.use_nodes(all_nodes);
        running.await_writes(200, FAILOVER_MAX).await?;
        running.stop_and_check(cluster, keys).await?;
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for timeouts or repeated faults"]
async fn rolling_restart_loses_nothing() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        let workload = mixed_workload();
        let keys = workload.keys;
        let running = workload.start(cluster.endpoints());
        for id in cluster.ids() {
            cluster.terminate(id).await?;
            every_group_takes_writes(cluster.endpoints()[0].1).await?;
            running.await_writes(100, FAILOVER_MAX).await?;
            cluster.restart(id).await?;
        }
        running.await_writes(100, FAILOVER_MAX).await?;
        running.stop_and_check(cluster, keys).await?;
        admin::all_converged(cluster, &cluster.ids()).await
    })
    .await
}
