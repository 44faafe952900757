//! The conversion of a data directory of format 1 survives a crash at any step, and changes nothing unless it
//! can succeed.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use quorate_primitives::version::ClusterVersion;
use serde_json::Value;

use super::fixture_cluster::{FixtureCluster, assert_replicas_are_equal};
use super::incompatible_peer::refuse_as_version_1;
use super::{files_in, fixtures_of};
use crate::support::machine::{PRODUCTION, quorate};

/// Starts a node until its conversion has done `step` steps, and kills it there. Returns the name of that
/// step, or `None` if the conversion has fewer.
async fn kill_at(cluster: &mut FixtureCluster, id: usize, step: usize) -> Option<String> {
    cluster.machine.variables = vec![
        ("KILL_CONVERSION_AT_STEP", step.to_string()),
        ("QUORATE_LOG", "info,quorate_cluster::conversion=debug".to_owned()),
    ];
    let node = cluster.spawn(id);
    cluster.machine.variables.clear();
    if node.logs("converted the data directory").await {
        return None;
    }

    let log = node.log();
    let last: Value = serde_json::from_str(log.lines().last().unwrap()).unwrap();
    assert_eq!(last["fields"]["step"], step, "{log}");
    Some(last["fields"]["what"].as_str().unwrap().to_owned())
}

fn identity(data: &Path) -> Value {
    serde_json::from_slice(&fs::read(data.join("node.json")).unwrap()).unwrap()
}

/// Each start does one step more than the one before, until the original begins to change. From then on, a
/// start skips what is done, so its second step is the next one.
#[tokio::test(flavor = "multi_thread")]
async fn conversion_that_is_killed_at_each_step_loses_nothing() {
    let mut cluster = FixtureCluster::unpack(&fixtures_of(1)).await;
    let mut steps = BTreeSet::new();

    // Node 3 has entries that no other node has.
    for step in 1.. {
        steps.insert(kill_at(&mut cluster, 3, step).await.unwrap());
        if identity(&cluster.data(3))["format_version"] != 1 {
            break;
        }
    }
    let mut steps_in_place = BTreeSet::new();
    while identity(&cluster.data(3))["cluster_version"] == 1 {
        steps_in_place.insert(kill_at(&mut cluster, 3, 2).await.unwrap());
    }

    let in_place = ["converted a log segment", "converted a snapshot", "raised the cluster version"];
    assert!(steps_in_place.iter().eq(in_place), "{steps_in_place:?}");
    assert!(steps.contains("made a copy") && steps.contains("checked a copy"), "{steps:?}");

    let nodes = cluster.start().await;
    cluster.assert_contents(&nodes).await;
    assert_replicas_are_equal(&nodes[0]).await;
    assert!(!cluster.data(3).join("conversion-trial").exists());
}

/// Asserts that node 1 refuses to start for `reason`, and changes none of its files.
async fn assert_refused_unchanged(cluster: &FixtureCluster, reason: &str) {
    let before = files_in(&cluster.data(1));
    let log = cluster.spawn(1).failure().await;
    assert!(log.contains(reason), "{log}");

    // The only file that a start adds is the empty one that it locks.
    let mut after = files_in(&cluster.data(1));
    after.retain(|path, contents| before.contains_key(path) || !contents.is_empty());
    assert!(after == before, "{:?} became {:?}", before.keys(), after.keys());
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_that_cannot_be_read_whole_is_refused_unchanged() {
    let cluster = FixtureCluster::unpack(&fixtures_of(1)).await;
    let snapshots = cluster.data(1).join("snapshots");
    fs::remove_dir_all(&snapshots).unwrap();
    assert_refused_unchanged(&cluster, "was left unchanged").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_is_not_converted_while_an_older_peer_responds() {
    let cluster = FixtureCluster::unpack(&fixtures_of(1)).await;
    let peer = cluster.machine.address(PRODUCTION[1]);
    refuse_as_version_1(&peer).await;
    assert_refused_unchanged(&cluster, &format!("the peer at {peer} runs version 1")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_is_not_converted_if_the_operator_expects_a_rollback() {
    let mut cluster = FixtureCluster::unpack(&fixtures_of(1)).await;
    cluster.machine.flags.push(format!("--cluster-version-max={}", ClusterVersion::PREVIOUS));
    assert_refused_unchanged(&cluster, "cannot be rolled back").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repair_refuses_a_directory_that_is_not_converted() {
    let cluster = FixtureCluster::unpack(&fixtures_of(1)).await;
    let output = quorate().arg("repair").arg("--data-dir").arg(cluster.data(1)).output().unwrap();

    let message = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && message.contains("start `quorate serve` on it once"), "{message}");
    assert_eq!(identity(&cluster.data(1))["format_version"], 1);
}
