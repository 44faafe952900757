//! The consistency check, online settings and events.

use quorate_api::health::HealthState;
use quorate_api::types::{ConsistencyView, OperationState};
use quorate_node::RequestContext;
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_state::command::BatchBuilder;

use super::fakes::{key, within};
use super::harness::{LONG, TestCluster, set, until, write};
use crate::ClusterNode;
use crate::settings::{SettingChanges, TinyMemory};

async fn verify(node: &ClusterNode) -> ConsistencyView {
    let started = node.consistency_checks().start().await.unwrap();
    assert_eq!(node.operations().wait(&started.id, within(LONG)).await.unwrap().state, OperationState::Done);
    node.metadata_store().read().await.unwrap().0.consistency
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn consistency_check_names_the_node_and_the_slot_of_a_divergence() {
    let cluster = TestCluster::start().await;
    for number in 0..50 {
        write(cluster.at(1), set(&number.to_string(), "value")).await.unwrap();
    }
    let clean = verify(cluster.at(2)).await;
    assert!(
        clean.checked_ms.is_some() && clean.incomplete.is_empty() && clean.mismatches.is_empty(),
        "{clean:?}"
    );

    // Make the replica of node 3 diverge, by changing its map without a log entry.
    let group = cluster.at(3).group_of(&key("7")).unwrap();
    let mut stray = BatchBuilder::new();
    stray.push(&set("7", "other"));
    cluster
        .at(3)
        .storage()
        .replicas
        .get(group)
        .unwrap()
        .map()
        .write()
        .apply(&stray.finish(GroupTime::ZERO, UnixTime::ZERO))
        .unwrap();
    let found = verify(cluster.at(2)).await.mismatches;
    let named: Vec<_> = found.iter().map(|found| (found.group, &found.nodes[..], &found.slots[..])).collect();
    assert_eq!(named, [(group, &[3][..], &[key("7").slot()][..])]);
    until("it alerts", || cluster.at(1).status().metrics().contains("quorate_groups_inconsistent 1")).await;
    assert_eq!(cluster.at(1).status().cluster().await.unwrap().health.state, HealthState::Degraded);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn consistency_check_runs_periodically() {
    let cluster = TestCluster::with(|config| (config.groups, config.verify_interval) = (1, 1000)).await;
    let checked = || cluster.at(2).metadata_store().get().unwrap().consistency.checked_ms;
    until("a check has ended", || checked().is_some()).await;
    let first = checked();
    until("another check has ended", || checked() > first).await;
}

async fn change(node: &ClusterNode, changes: &[(&str, Option<&str>)]) -> Result<(), String> {
    let changes: SettingChanges =
        changes.iter().map(|(name, value)| ((*name).to_owned(), value.map(str::to_owned))).collect();
    node.settings()
        .change(
            &changes,
            TinyMemory::Refused,
            RequestContext::internal(tokio::time::Instant::now() + node.request_timeout()),
        )
        .await
        .map_err(|error| error.detail)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn setting_reaches_every_node_and_survives_a_restart() {
    let mut cluster = TestCluster::with(|config| {
        config.groups = 1;
        config.memory_max = 1 << 30;
        config.host.memory_bytes = Some(5 << 30);
    })
    .await;

    // The limit would take all of the host's memory. The valid setting is refused along with it.
    let refused = change(cluster.at(1), &[("slow-log", Some("7ms")), ("memory-max", Some("5GiB"))]).await;
    assert!(refused.unwrap_err().contains("does not fit into the memory of node 1"));
    assert!(cluster.at(1).metadata_store().read().await.unwrap().0.config.is_empty());

    cluster.stop(3).await;
    change(cluster.at(1), &[("memory-max", Some("2GiB"))]).await.unwrap();
    assert_eq!(cluster.at(1).config().memory_max, 2 << 30);
    for node in [1, 2] {
        cluster.stop(node).await;
    }
    for node in 1..=3 {
        cluster.restart(node).await;
    }
    let all_have = |bytes| (1..=3).all(|node| cluster.at(node).config().memory_max == bytes);
    until("all nodes have the setting", || all_have(2 << 30)).await;
    cluster.ready(2).await;
    let shown = cluster.at(2).settings().show().await.unwrap().settings;
    assert_eq!(shown.iter().find(|view| view.name == "memory-max").unwrap().source, "cluster");
    change(cluster.at(2), &[("memory-max", None)]).await.unwrap();
    until("all nodes have their own value", || all_have(1 << 30)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn restarted_node_has_the_events_that_it_missed() {
    let mut cluster = TestCluster::with(|config| config.groups = 1).await;
    let has =
        |node: &ClusterNode, text: &str| node.events().own().iter().any(|event| event.text.contains(text));
    until("the election is recorded", || has(cluster.at(1), "leads group 1")).await;
    cluster.stop(3).await;
    until("the failure is recorded", || has(cluster.at(2), "Node 3 is unreachable.")).await;
    change(cluster.at(1), &[("slow-log", Some("7ms"))]).await.unwrap();
    until("the setting is recorded", || has(cluster.at(2), "slow-log is 7ms now.")).await;
    cluster.restart(3).await;
    until("the return is recorded", || has(cluster.at(1), "Node 3 is reachable again.")).await;
    cluster.ready(3).await;
    assert!(cluster.at(3).events().recent().await.iter().any(|event| event.text == "slow-log is 7ms now."));
}
