//! Automatic rebalancing of replicas and leaders when a node returns, is lost, is added or is drained.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;
use quorate_checker::history::{Consistency, Input, Outcome};
use quorate_harness::cluster::{Cluster, Options};
use quorate_harness::process::{RunOutput, run};
use quorate_harness::workload::Workload;
use quorate_harness::{admin, binary, wait};
use quorate_primitives::slot::SLOTS;

use crate::support::{
    FAILOVER_MAX, GENEROUS_TIMEOUT, HEALED_WITHIN, every_group_takes_writes, mixed_workload, with_cluster,
};

/// Longer than any test.
const NEVER_MS: u64 = 3_600_000;
/// Maximum time for leaders to be rebalanced after a node returns: ten seconds, plus slack for concurrent
/// tests.
const SPREAD_WITHIN: Duration = Duration::from_secs(30);
/// Maximum time for new groups to get their replicas and slots, including one retry after a failure.
const GROWN_WITHIN: Duration = Duration::from_secs(120);

/// Setting `replace_after` enables the rebalancer, which the harness otherwise disables.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for timeouts or repeated faults"]
async fn leaders_are_rebalanced_when_a_node_returns() -> anyhow::Result<()> {
    let options = Options { groups: Some(6), replace_after: Some(NEVER_MS), ..Options::default() };
    with_cluster(3, options, async |cluster| {
        let workload = mixed_workload();
        let keys = workload.keys;
        let running = workload.start(cluster.endpoints());
        cluster.kill(1)?;
        every_group_takes_writes(cluster.http(2)?).await?;
        running.await_writes(100, FAILOVER_MAX).await?;
        wait::until("the others lead all", SPREAD_WITHIN, async || {
            let led = leader_counts(cluster).await?;
            (led.values().sum::<usize>() == 6 && !led.contains_key(&1)).then_some(())
        })
        .await?;
        cluster.restart(1).await?;
        wait::until("each node leads two groups", SPREAD_WITHIN, async || {
            leader_counts(cluster).await?.into_values().eq([2, 2, 2]).then_some(())
        })
        .await?;
        running.stop_and_check(cluster, keys).await?;
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "load: keeps every core busy"]
async fn a_lost_node_is_replaced_under_load() -> anyhow::Result<()> {
    with_cluster(4, Options { replace_after: Some(2000), ..Options::default() }, async |cluster| {
        let workload = mixed_workload();
        let keys = workload.keys;
        let running = workload.start(cluster.endpoints());
        running.await_writes(100, FAILOVER_MAX).await?;
        cluster.kill(2)?;
        let at = cluster.http(1)?;
        wait::until("every group has three replicas without node 2", HEALED_WITHIN, async || {
            let groups = admin::cluster(at).await.ok()?.groups;
            groups.iter().all(|group| group.voters.len() == 3 && !group.voters.contains(&2)).then_some(())
        })
        .await?;
        running.await_writes(100, FAILOVER_MAX).await?;
        running.stop_and_check(cluster, keys).await?;
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for timeouts or repeated faults"]
async fn cli_rebalances_and_shrinks_a_cluster() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        let at = cluster.http(1)?;
        let quorate = async |args: &str| {
            let args = format!("--endpoint {at} {args}");
            let RunOutput { code, stdout, stderr } =
                run(binary::quorate()?, &args.split(' ').collect::<Vec<_>>()).await?;
            ensure!(code == 0, "{args}: {code} {stderr}");
            Ok(stdout)
        };
        let new = [cluster.add_node().await?, cluster.add_node().await?];
        wait::until("the plan has replicas for both", SPREAD_WITHIN, async || {
            let plan = quorate("rebalance --dry-run").await.ok()?;
            let gets = |node| {
                plan.lines().any(|row| row.split_whitespace().step_by(2).take(2).eq(["add-replica", node]))
            };
            let is_paused = plan.starts_with("Replication factor: 3\nAutomatic rebalancing is paused.");
            (is_paused && gets("4") && gets("5")).then_some(())
        })
        .await?;
        let balanced = "Replication factor: 3\nAutomatic rebalancing is on.\nThe cluster is balanced.\n";
        assert_eq!(quorate("rebalance").await?, balanced);
        let groups = admin::cluster(at).await?.groups;
        assert!(new.iter().all(|node| groups.iter().any(|group| group.voters.contains(node))), "{groups:?}");
        assert!(quorate("operation list").await?.contains("replica load is"), "each step says why");

        // Node 1 also serves the CLI's requests.
        let output = quorate("node remove 1 5 --drain --yes").await?;
        assert!(output.starts_with("node 1 is empty\nnode 5 is empty\n"), "{output}");
        wait::until("every group is on the nodes that stay", HEALED_WITHIN, async || {
            let groups = admin::cluster(cluster.http(2).ok()?).await.ok()?.groups;
            groups.iter().all(|group| group.voters == [2, 3, 4]).then_some(())
        })
        .await
    })
    .await
}

/// `groups: Some(0)` lets the cluster choose its number of groups, and `replace_after` enables the
/// rebalancer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "load: keeps every core busy"]
async fn cluster_that_grows_to_six_nodes_spreads_its_data_without_a_client_error() -> anyhow::Result<()> {
    let options = Options {
        groups: Some(0),
        replace_after: Some(NEVER_MS),
        runs_alone: true,
        request_timeout: Some(GENEROUS_TIMEOUT),
        timeout: Some(2 * GROWN_WITHIN),
        ..Options::default()
    };
    with_cluster(3, options, async |cluster| {
        assert_eq!(admin::data_groups(cluster).await?, [1]);
        let workload =
            Workload { clients: 4, rate: Some(40.0), http_timeout: GENEROUS_TIMEOUT, ..Workload::default() };
        let keys = workload.keys;
        let running = workload.start(cluster.endpoints());
        running.await_writes(20, FAILOVER_MAX).await?;
        for _ in 0..3 {
            cluster.add_node().await?;
        }
        running.use_nodes(cluster.endpoints());
        let at = cluster.http(1)?;
        wait::until("each node stores about half of the slots", GROWN_WITHIN, async || {
            running.await_writes(5, FAILOVER_MAX).await.ok()?;
            let mut groups = admin::cluster(at).await.ok()?.groups;
            groups.retain(|group| group.id != 0);
            let stored = |node: u64| -> u32 {
                groups.iter().filter(|group| group.voters.contains(&node)).map(|group| group.slots).sum()
            };
            let slots = u32::from(SLOTS);
            let is_migrated = groups.iter().all(|group| group.slots >= slots / groups.len() as u32);
            // There are two groups, or five if the last node starts very late.
            let is_spread = (1..=6).all(|node| (slots / 3..slots * 2 / 3).contains(&stored(node)));
            (is_migrated && is_spread).then_some(())
        })
        .await?;
        running.await_writes(20, FAILOVER_MAX).await?;
        let history = running.stop_and_check_after_migration(cluster, keys).await?;
        let mut errors: Vec<_> =
            history.iter().filter(|operation| operation.outcome != Outcome::Ok).collect();
        // The workload's local reads demand a staleness bound, which a new replica may not have yet.
        errors.retain(|operation| !matches!(operation.input, Input::Get(Consistency::Local)));
        ensure!(errors.is_empty(), "{errors:?}");
        Ok(())
    })
    .await
}

/// Returns the number of data groups led by each node. Nodes that lead none are omitted.
async fn leader_counts(cluster: &Cluster) -> Option<BTreeMap<u64, usize>> {
    let (_, node) = *cluster.endpoints().first()?;
    let mut led = BTreeMap::new();
    for group in admin::cluster(node).await.ok()?.groups.iter().filter(|group| group.id != 0) {
        *led.entry(group.leader?).or_default() += 1;
    }
    Some(led)
}
