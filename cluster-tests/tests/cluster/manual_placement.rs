//! An operator's changes of voters and nodes, while the rebalancer is on or other nodes are down.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use hyper::Method;
use quorate_api::types::{MoveKind, PlacementMode, RebalanceView};
use quorate_checker::history::Outcome;
use quorate_config::Config;
use quorate_harness::cluster::{Cluster, Options};
use quorate_harness::workload::Workload;
use quorate_harness::{admin, short_or_full, wait};
use quorate_primitives::slot::slot_of;
use serde_json::{Value, json};

use crate::support::{
    FAILOVER_MAX, GENEROUS_TIMEOUT, HEALED_WITHIN, every_group_takes_writes, quorate, with_cluster,
    without_timeouts,
};

const GROUP: u64 = 1;
const KEYS: u64 = 48;

/// The server's own defaults for the number of groups and for rebalancing.
fn default_settings() -> Options {
    Options { groups: Some(0), replace_after: Some(Config::default().replace_after), ..Options::default() }
}

async fn voters(cluster: &Cluster, at: u64) -> anyhow::Result<Vec<u64>> {
    Ok(admin::group(cluster.http(at)?, GROUP).await?.summary.voters)
}

async fn await_voters(cluster: &Cluster, at: u64, is_met: impl Fn(&[u64]) -> bool) -> anyhow::Result<()> {
    let check = async || is_met(&voters(cluster, at).await.ok()?).then_some(());
    wait::until("the group has the expected voters", HEALED_WITHIN, check).await
}

/// Waits until the rebalancer considers all nodes and has no replica left to move, and then checks the group.
async fn ensure_voters_stay(cluster: &Cluster, expected: &[u64]) -> anyhow::Result<()> {
    let at = cluster.http(1)?;
    wait::until("the rebalancer has moved all replicas", HEALED_WITHIN, async || {
        let response = admin::call(at, Method::GET, "/v1/cluster/rebalance", Value::Null).await.ok()?;
        let plan: RebalanceView = response.parse().ok()?;
        let is_complete = !plan.paused && plan.settling.is_empty() && plan.leaderless.is_empty();
        (is_complete && plan.next.iter().all(|next| next.kind == MoveKind::Lead)).then_some(())
    })
    .await?;
    let group = admin::group(at, GROUP).await?.summary;
    ensure!(group.voters == expected && group.placement == PlacementMode::Manual, "{group:?}");
    Ok(())
}

/// Waits until every node knows the staleness of every group. A replica that has just started does not, and
/// refuses reads with `max_staleness` if its leader is slow to respond.
async fn await_staleness_bounds(cluster: &Cluster) -> anyhow::Result<()> {
    for range in admin::cluster(cluster.http(1)?).await?.slots {
        let mut keys = (0..u32::MAX).map(|number| format!("absent-{number}"));
        let key = keys.find(|key| (range.first..=range.last).contains(&slot_of(key.as_bytes())));
        let key = key.context("no key has these slots")?;
        let path = format!("/v1/kv/default/{key}?consistency=local&max_staleness=24h");
        for (_, node) in cluster.endpoints() {
            wait::until("the replica knows its staleness", HEALED_WITHIN, async || {
                let response = admin::call(node, Method::GET, &path, Value::Null).await.ok()?;
                (response.status.as_u16() == 404).then_some(())
            })
            .await?;
        }
    }
    Ok(())
}

/// Changes the voters under load, and keeps the load on for `hold`. Fails on any client error.
async fn change_under_load(cluster: &Cluster, target: &[u64], hold: Duration) -> anyhow::Result<()> {
    // Each history begins with keys that do not exist yet.
    let first_key = KEYS * target.len() as u64;
    let workload = Workload {
        clients: 4,
        rate: Some(100.0),
        keys: KEYS,
        first_key,
        http_timeout: GENEROUS_TIMEOUT,
        ..Workload::default()
    };
    let running = workload.start(cluster.endpoints());
    running.await_writes(20, GENEROUS_TIMEOUT).await?;
    let before = voters(cluster, 1).await?;
    for node in cluster.ids() {
        match (before.contains(&node), target.contains(&node)) {
            (false, true) => admin::add_voter(cluster.http(1)?, GROUP, node).await?,
            (true, false) => admin::remove_voter(cluster.http(1)?, GROUP, node).await?,
            _ => continue,
        }
        running.await_writes(10, GENEROUS_TIMEOUT).await?;
    }
    let until = Instant::now() + hold;
    ensure_voters_stay(cluster, target).await?;
    while Instant::now() < until {
        running.await_writes(50, GENEROUS_TIMEOUT).await?;
        ensure_voters_stay(cluster, target).await?;
    }
    let mut errors = running.stop_and_check(cluster, KEYS).await?;
    errors.retain(|operation| operation.outcome != Outcome::Ok);
    ensure!(errors.is_empty(), "on the way to {target:?}: {errors:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "load: keeps every core busy"]
async fn group_goes_from_three_to_five_to_two_to_three_voters_without_a_client_error() -> anyhow::Result<()> {
    let hold = short_or_full(Duration::ZERO, Duration::from_secs(60));
    // Five unoptimised nodes need the machine to keep up with a fixed rate of requests.
    let options =
        Options { timeout: Some(3 * (hold + HEALED_WITHIN)), runs_alone: true, ..default_settings() };
    with_cluster(5, without_timeouts(options), async |cluster| {
        assert_eq!(voters(cluster, 1).await?, [1, 2, 3]);
        for target in [&[1, 2, 3, 4, 5][..], &[4, 5], &[2, 4, 5]] {
            every_group_takes_writes(cluster.http(1)?).await?;
            await_staleness_bounds(cluster).await?;
            change_under_load(cluster, target, hold).await?;
            // All nodes restart at once, so the placement can only come from their disks.
            cluster.kill_all()?;
            for node in cluster.ids() {
                cluster.start(node)?;
            }
            cluster.ready().await?;
            ensure_voters_stay(cluster, target).await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_leader_is_removed_and_added_again_after_its_restart() -> anyhow::Result<()> {
    with_cluster(3, default_settings(), async |cluster| {
        let dead = admin::leader(cluster, GROUP).await?;
        let other = dead % 3 + 1;
        let at = cluster.http(other)?;
        cluster.kill(dead)?;
        every_group_takes_writes(at).await?;
        admin::remove_voter(at, GROUP, dead).await?;
        cluster.restart(dead).await?;
        assert_eq!(voters(cluster, other).await?.len(), 2);
        admin::add_voter(at, GROUP, dead).await?;
        admin::converged(cluster, GROUP, &[1, 2, 3]).await?;

        assert_eq!(quorate(at, &["rebalance", "pause"]).await?.0, 0);
        wait::until("the metrics show both settings", FAILOVER_MAX, async || {
            let leader = cluster.http(admin::leader(cluster, GROUP).await.ok()?).ok()?;
            let response = admin::call(leader, Method::GET, "/metrics", Value::Null).await.ok()?;
            let text = String::from_utf8_lossy(&response.body);
            let expected = ["quorate_rebalancing_paused 1", r#"quorate_group_placed_manually{group="1"} 1"#];
            let are_shown = expected.iter().all(|sample| text.lines().any(|line| line == *sample));
            (are_shown && admin::cluster(at).await.ok()?.rebalancing_paused).then_some(())
        })
        .await?;
        for command in ["status", "doctor"] {
            let (_, text) = quorate(at, &[command]).await?;
            ensure!(
                text.contains("rebalancing is paused") && text.contains("group 1 are placed manually"),
                "{text}"
            );
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for timeouts or repeated faults"]
async fn manually_placed_group_heals_and_returns_to_automatic_placement() -> anyhow::Result<()> {
    let options = Options { groups: Some(1), replace_after: Some(2000), ..Options::default() };
    with_cluster(5, options, async |cluster| {
        let at = cluster.http(1)?;
        admin::add_voter(at, GROUP, 4).await?;
        let drain = async |node: u64, drained: bool| {
            admin::call(at, Method::PUT, &format!("/v1/cluster/nodes/{node}"), json!({ "drained": drained }))
                .await
        };
        assert_eq!(drain(2, true).await?.status, 200);
        assert_eq!(drain(3, true).await?.status, 409, "three nodes cannot host four voters");
        await_voters(cluster, 1, |voters| voters == [1, 3, 4, 5]).await?;
        assert_eq!(drain(2, false).await?.status, 200);
        cluster.kill(3)?;
        await_voters(cluster, 1, |voters| voters == [1, 2, 4, 5]).await?;
        assert_eq!(quorate(at, &["group", "auto-place", "1"]).await?.0, 0);
        await_voters(cluster, 1, |voters| voters.len() == 3).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: over a second of CPU time"]
async fn node_removes_itself_while_the_first_node_and_an_unrelated_group_are_down() -> anyhow::Result<()> {
    with_cluster(5, Options { groups: Some(3), ..Options::default() }, async |cluster| {
        // Group 1 is left on nodes 1 and 2, so it loses its quorum. Node 5 is a voter of groups 0 and 3.
        admin::remove_voter(cluster.http(2)?, GROUP, 3).await?;
        cluster.kill(1)?;
        admin::leader(cluster, 0).await?;
        let response =
            admin::call(cluster.http(5)?, Method::DELETE, "/v1/cluster/nodes/5", Value::Null).await?;
        ensure!(response.status == 202, "{}", response.json());
        let operation = format!("/v1/operations/{}", response.json()["id"].as_str().unwrap_or_default());
        let at = cluster.http(2)?;
        let ended = wait::until("the removal has ended", HEALED_WITHIN, async || {
            let operation: Value =
                admin::call(at, Method::GET, &operation, Value::Null).await.ok()?.parse().ok()?;
            (operation["state"] != "running").then_some(operation)
        })
        .await?;
        ensure!(ended["state"] == "done", "{ended}");
        cluster.exited(5).await.map(drop)
    })
    .await
}
