//! Two of five nodes fail, so that some groups lose their quorum and others keep it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::join_all;
use quorate_api::health::HealthState;
use quorate_api::types::ClusterView;
use quorate_checker::history::Consistency;
use quorate_harness::cluster::{Cluster, Options};
use quorate_harness::{admin, wait};
use quorate_primitives::slot::slot_of;
use quorate_test_resp::Value;
use tokio::time::{Instant, interval};

use crate::support::{HEALED_WITHIN, get, is_ready, recover, redis, resp_address, with_cluster};

/// The pause between two series of requests.
const REQUEST_INTERVAL: Duration = Duration::from_millis(250);

/// One key for each group, and whether that group has a quorum without these nodes.
fn keys(view: &ClusterView, prefix: &str, failed: [u64; 2]) -> BTreeMap<String, bool> {
    let mut keys = BTreeMap::new();
    for group in &view.groups {
        let Some(range) = view.slots.iter().find(|range| range.group == group.id) else { continue };
        let mut names = (0..u32::MAX).map(|number| format!("{prefix}{number}"));
        let name = names.find(|name| (range.first..=range.last).contains(&slot_of(name.as_bytes())));
        keys.extend(name.map(|name| (name, !failed.iter().all(|node| group.voters.contains(node)))));
    }
    keys
}

/// Waits until five nodes have five voters of the meta group and three of each other group.
async fn await_full_health(node: SocketAddr) -> anyhow::Result<ClusterView> {
    wait::until("the cluster is healthy", HEALED_WITHIN, async || {
        let view = admin::cluster(node).await.ok()?;
        let has_voters =
            view.groups.iter().all(|group| group.voters.len() == if group.id == 0 { 5 } else { 3 });
        (has_voters && view.health.state == HealthState::Available).then_some(view)
    })
    .await
}

/// `FULL_TESTS` stops every pair of nodes for two minutes. That is twice as long as a node trusts its copy
/// of the users while it cannot confirm that copy with the meta group.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for timeouts or repeated faults"]
async fn groups_with_a_quorum_serve_clients_behind_a_readiness_check() -> anyhow::Result<()> {
    let (pairs, seconds) = if std::env::var_os("FULL_TESTS").is_some() { (10, 120) } else { (1, 8) };
    let timeout = Some(Duration::from_secs(pairs * (seconds + 60) + 60));
    with_cluster(
        3,
        Options { groups: Some(5), timeout, runs_alone: true, ..Options::default() },
        async |cluster| {
            cluster.add_node().await?;
            cluster.add_node().await?;
            let node = cluster.http(2)?;
            // Every pair of nodes then shares a group.
            for (group, added, removed) in [(2, 4, 1), (3, 4, 1), (3, 5, 2), (4, 4, 2), (4, 5, 3), (5, 5, 3)]
            {
                admin::add_voter(node, group, added).await?;
                admin::remove_voter(node, group, removed).await?;
            }
            let view = await_full_health(node).await?;
            assert_eq!(view.health.failure_tolerance.nodes, 1);
            redis(resp_address(cluster, 2)?, &["CONFIG SET requirepass secret"]).await?;
            let all_pairs = (1..=5).flat_map(|first| (first + 1..=5).map(move |second| [first, second]));
            for pair in all_pairs.take(pairs as usize) {
                let served =
                    serve_without(cluster, pair, &keys(&view, "key", pair), Duration::from_secs(seconds))
                        .await;
                served.with_context(|| format!("without nodes {pair:?}"))?;
            }
            ensure!(
                cluster.log_text(5)?.contains("The cluster is unavailable: "),
                "the verdict is not logged"
            );
            Ok(())
        },
    )
    .await
}

async fn serve_without(
    cluster: &mut Cluster,
    pair: [u64; 2],
    keys: &BTreeMap<String, bool>,
    time: Duration,
) -> anyhow::Result<()> {
    ensure!(keys.values().any(|has_quorum| !has_quorum), "no group loses its quorum");
    for node in pair {
        cluster.kill(node)?;
    }
    let survivors: Vec<u64> = (1..=5).filter(|node| !pair.contains(node)).collect();
    let addresses =
        survivors.iter().map(|&node| resp_address(cluster, node)).collect::<anyhow::Result<Vec<_>>>()?;
    let started = Instant::now();
    let mut rounds = interval(REQUEST_INTERVAL);
    while started.elapsed() < time {
        rounds.tick().await;
        for &address in &addresses {
            for key in keys.keys().filter(|&key| keys[key]) {
                let value = started.elapsed().as_nanos().to_string();
                let read =
                    redis(address, &["AUTH secret", &format!("SET {key} {value}"), &format!("GET {key}")])
                        .await?;
                ensure!(read.bulk_text() == Some(&value), "{key} at {address}: {read:?}");
            }
        }
        for &node in &survivors {
            ensure!(
                is_ready(cluster.http(node)?).await?,
                "node {node} is not ready after {:?}",
                started.elapsed()
            );
        }
    }
    for &address in &addresses {
        let master = redis(address, &["AUTH secret", "SENTINEL GET-MASTER-ADDR-BY-NAME quorate"]).await?;
        let port = if let Value::Array(parts) = &master { parts[1].bulk_text() } else { None };
        ensure!(
            addresses.iter().any(|survivor| port == Some(&survivor.port().to_string())),
            "the master is {master:?}"
        );
    }
    for node in pair {
        cluster.start(node)?;
    }
    cluster.ready().await
}

/// Sets keys to rising numbers until a write fails, and records the last one that was acknowledged.
async fn count_up(node: SocketAddr, keys: &[&String], acknowledged: &AtomicU64) {
    for number in 1.. {
        let pairs: Vec<String> = keys.iter().map(|key| format!("{key} {number}")).collect();
        if matches!(redis(node, &[&format!("MSET {}", pairs.join(" "))]).await, Err(_) | Ok(Value::Error(_)))
        {
            return;
        }
        acknowledged.store(number, Ordering::Relaxed);
    }
}

async fn number_at(node: SocketAddr, key: &str, consistency: Consistency) -> anyhow::Result<u64> {
    Ok(get(node, key, consistency).await?.with_context(|| format!("{key} is missing"))?.value.parse()?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for timeouts or repeated faults"]
async fn runbook_restores_full_health_after_two_nodes_are_destroyed_under_load() -> anyhow::Result<()> {
    with_cluster(
        5,
        Options { replace_after: Some(600_000), runs_alone: true, ..Options::default() },
        async |cluster| {
            let lost = [1, 3];
            let node = cluster.http(2)?;
            let view = await_full_health(node).await?;
            let [single, intact, all] = ["single", "intact", "all"].map(|prefix| keys(&view, prefix, lost));

            // There is one writer for each group, one for all groups that keep their quorum, and one for
            // all groups.
            let mut writers: Vec<Vec<&String>> = single.keys().map(|key| vec![key]).collect();
            writers.push(intact.keys().filter(|&key| intact[key]).collect());
            writers.push(all.keys().collect());
            let acknowledged: Vec<AtomicU64> = writers.iter().map(|_| AtomicU64::default()).collect();
            let address = resp_address(cluster, 2)?;
            let load = join_all(
                writers.iter().zip(&acknowledged).map(|(keys, count)| count_up(address, keys, count)),
            );
            let destroy = async {
                let is_busy = async || {
                    acknowledged.iter().all(|count| count.load(Ordering::Relaxed) > 20).then_some(())
                };
                wait::until("all writers make progress", HEALED_WITHIN, is_busy).await?;
                for id in lost {
                    cluster.kill(id)?;
                    cluster.wipe(id)?;
                }
                // Node 2 has the last replica of the lost group.
                let mut survived = BTreeMap::new();
                for (key, _) in single.iter().chain(&all).filter(|(_, has_quorum)| !**has_quorum) {
                    survived.insert(key, number_at(node, key, Consistency::Local).await?);
                }
                cluster.kill_all().map(|()| survived)
            };
            let survived = tokio::join!(load, destroy).1?;

            let plan = recover(cluster, &[2, 4, 5]).await?;
            ensure!(
                plan.contains("a quorum in groups 0,2,3,4,5")
                    && plan.contains("Group 1 is recovered from node 2")
                    && plan.contains("Slots that may lose their latest writes: "),
                "{plan}"
            );
            for id in lost {
                cluster.discard(id)?;
                cluster.add_node().await?;
            }
            await_full_health(node).await?;
            for (keys, acknowledged) in writers.iter().zip(acknowledged) {
                let acknowledged = acknowledged.into_inner();
                for &key in keys {
                    // The plan lists the keys of unfinished transactions as `NAMESPACE/KEY`. Such a key may
                    // lose its last acknowledged write, and a key of the lost group has at least what node
                    // 2 had applied. Any key may also have one write that was not acknowledged.
                    let is_in_doubt =
                        plan.split_whitespace().any(|word| word.strip_prefix("0/") == Some(key));
                    let least = survived.get(key).copied().unwrap_or(acknowledged - u64::from(is_in_doubt));
                    let number = number_at(node, key, Consistency::Linearizable).await?;
                    ensure!(
                        (least..=acknowledged + 1).contains(&number),
                        "{key} is {number}, not {least}:\n{plan}"
                    );
                }
            }
            Ok(())
        },
    )
    .await
}
