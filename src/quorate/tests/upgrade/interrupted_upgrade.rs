//! Clusters that the release of version 4 has left between two versions open whole, with default settings.
//!
//! That release wrote the fixtures:
//!
//! - `v4-held-at-3` is the cluster of `fixtures/create`, from a binary that had `--cluster-version-max 3`.
//! - `v4-converting-1` is the cluster of `v1`. `KILL_CONVERSION_AT_STEP` has ended node 1 after its last
//!   step, and node 3 after its first log segment. Node 2 has not been started.

use std::fs;
use std::path::Path;

use quorate_primitives::version::ClusterVersion;
use serde_json::{Map, Value};

use super::fixture_cluster::FixtureCluster;
use super::incompatible_peer::respond_as_build;
use super::{DEFAULT_VERSION, FIXTURES};
use crate::support::machine::PRODUCTION;

async fn unpack(name: &str) -> FixtureCluster {
    let mut cluster = FixtureCluster::unpack(&Path::new(FIXTURES).join(name)).await;
    cluster.machine.variables.push(DEFAULT_VERSION);
    cluster
}

/// Returns each node's format and cluster version. The latter is omitted if it is 3, and in format 1.
fn versions(cluster: &FixtureCluster) -> [(u64, Option<u64>); 3] {
    let identities = [1, 2, 3].map(|id| cluster.identity(id));
    identities.map(|node| (node["format_version"].as_u64().unwrap(), node["cluster_version"].as_u64()))
}

/// Gives a node the `node.json` that it has between the two steps of the rise from 3 to 4.
fn put_between_the_steps(cluster: &FixtureCluster, id: usize) {
    let mut identity: Map<String, Value> = serde_json::from_value(cluster.identity(id)).unwrap();
    identity.insert("format_version".to_owned(), 4.into());
    identity.remove("cluster_version");
    fs::write(cluster.data(id).join("node.json"), serde_json::to_vec(&identity).unwrap()).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_that_was_held_at_version_3_opens() {
    let cluster = unpack("v4-held-at-3").await;
    assert_eq!(versions(&cluster), [(3, None); 3]);
    cluster.assert_opens_whole(ClusterVersion::RELEASED).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_that_was_stopped_in_the_first_step_of_its_rise_opens() {
    let cluster = unpack("v4-held-at-3").await;
    put_between_the_steps(&cluster, 1);
    put_between_the_steps(&cluster, 3);
    cluster.assert_opens_whole(ClusterVersion::RELEASED).await;
}

/// Node 3 has entries of version 4, but has not recorded that version.
#[tokio::test(flavor = "multi_thread")]
async fn cluster_that_was_stopped_in_the_second_step_of_its_rise_opens() {
    let cluster = unpack("v4").await;
    put_between_the_steps(&cluster, 3);
    cluster.assert_opens_whole(ClusterVersion::RELEASED).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn first_step_of_a_rise_is_not_taken_for_a_begun_conversion() {
    let cluster = unpack("v4-held-at-3").await;
    put_between_the_steps(&cluster, 1);

    let peer = cluster.machine.address(PRODUCTION[1]);
    respond_as_build(&peer, 4).await;
    cluster.assert_refused_unchanged(&format!("the peer at {peer} runs version 4")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn conversion_that_version_4_began_is_finished() {
    let cluster = unpack("v4-converting-1").await;
    assert_eq!(versions(&cluster), [(4, Some(4)), (1, None), (4, Some(1))]);
    cluster.assert_opens_whole(ClusterVersion::RELEASED).await;
}
