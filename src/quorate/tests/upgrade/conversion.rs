//! The conversion of a data directory of format 1 or 3 survives a crash at any step, and changes nothing
//! unless it can succeed.

use std::collections::BTreeSet;
use std::fs;

use quorate_primitives::version::ClusterVersion;
use serde_json::Value;

use super::fixture_cluster::FixtureCluster;
use super::fixtures_of;
use super::incompatible_peer::respond_as_build;
use crate::support::machine::{PRODUCTION, quorate};

/// The formats at which this build does not run.
const CONVERTED: [u16; 2] = [1, 3];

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

/// Kills the conversion of node 3, which has entries that no other node has, after each of its steps. Returns
/// the steps that followed the first change of the original.
///
/// Each start does one step more than the one before, until the original begins to change. From then on, a
/// start skips what is done, so its second step is the next one.
async fn kill_at_each_step(format: u16) -> BTreeSet<String> {
    let mut cluster = FixtureCluster::unpack(&fixtures_of(format)).await;

    let mut steps = BTreeSet::new();
    for step in 1.. {
        steps.insert(kill_at(&mut cluster, 3, step).await.unwrap());
        if cluster.identity(3)["format_version"] != format {
            break;
        }
    }
    assert!(steps.contains("made a copy") && steps.contains("checked a copy"), "{steps:?}");

    let mut steps_in_place = BTreeSet::new();
    while cluster.identity(3)["cluster_version"] == 1 {
        steps_in_place.insert(kill_at(&mut cluster, 3, 2).await.unwrap());
    }

    // The nodes allow the newest version, but reach it only by a rise.
    for field in ["format_version", "cluster_version"] {
        assert_eq!(cluster.identity(3)[field], ClusterVersion::PREVIOUS.0, "{field}");
    }
    cluster.assert_opens_whole(ClusterVersion::NEWEST).await;
    assert!(!cluster.data(3).join("conversion-trial").exists());
    steps_in_place
}

#[tokio::test(flavor = "multi_thread")]
async fn conversion_that_is_killed_at_each_step_loses_nothing() {
    let in_place = ["converted a log segment", "converted a snapshot", "raised the cluster version"];
    let steps = kill_at_each_step(1).await;
    assert!(steps.iter().eq(in_place), "{steps:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn conversion_of_format_3_changes_the_original_in_one_step() {
    assert_eq!(kill_at_each_step(3).await, BTreeSet::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_that_cannot_be_read_whole_is_refused_unchanged() {
    for format in CONVERTED {
        let cluster = FixtureCluster::unpack(&fixtures_of(format)).await;
        fs::remove_dir_all(cluster.data(1).join("snapshots")).unwrap();
        cluster.assert_refused_unchanged("was left unchanged").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_is_not_converted_while_an_older_peer_responds() {
    for (format, build) in [(1, 1), (1, 4), (3, 3), (3, 4)] {
        let cluster = FixtureCluster::unpack(&fixtures_of(format)).await;
        let peer = cluster.machine.address(PRODUCTION[1]);
        respond_as_build(&peer, build).await;
        cluster.assert_refused_unchanged(&format!("the peer at {peer} runs version {build}")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_is_not_converted_if_the_operator_expects_a_rollback() {
    let mut cluster = FixtureCluster::unpack(&fixtures_of(3)).await;
    cluster.machine.flags.push("--cluster-version-max=3".to_owned());
    cluster.assert_refused_unchanged("cannot be rolled back").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repair_refuses_a_directory_that_is_not_converted() {
    for format in CONVERTED {
        let cluster = FixtureCluster::unpack(&fixtures_of(format)).await;
        let output = quorate().arg("repair").arg("--data-dir").arg(cluster.data(1)).output().unwrap();

        let message = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && message.contains("start `quorate serve` on it once"),
            "{message}"
        );
        assert_eq!(cluster.identity(1)["format_version"], format);
    }
}
