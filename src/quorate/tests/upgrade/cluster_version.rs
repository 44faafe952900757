//! The cluster version rises once no member holds it back. The suite `upgrade` tests that with an older
//! build.

use std::fs;

use quorate_node::storage::IdentityFile;
use quorate_primitives::version::ClusterVersion;
use serde_json::{Value, json};

use super::DEFAULT_VERSION;
use crate::support::machine::{Machine, Node, PRODUCTION};
use crate::support::{Cluster, eventually};

const NAME: &str = "cluster";
const OLD: u16 = ClusterVersion::PREVIOUS.0;
const NEW: u16 = ClusterVersion::NEWEST.0;
const RELEASED: u16 = ClusterVersion::RELEASED.0;
const WARNING: &str = "is not released, so no promise covers this node's data";

fn identity(machine: &Machine, id: usize) -> Value {
    serde_json::from_slice(&fs::read(machine.data(NAME, id).join("node.json")).unwrap()).unwrap()
}

async fn assert_held_by(node: &Node, holder: u64, reason: &str) {
    eventually(reason, async || {
        let cluster = node.cluster().await;
        assert_eq!(cluster["cluster_version"], OLD);
        (cluster["version_held_by"] == json!([{ "node": holder, "reason": reason }])).then_some(())
    })
    .await;
}

async fn assert_warns_if_unreleased(node: &Node) {
    eventually("the node warns", async || (node.log().contains(WARNING) == (NEW > RELEASED)).then_some(()))
        .await;
}

#[tokio::test]
async fn version_rises_once_no_member_holds_it_back_and_never_falls() {
    let machine = Machine::new();
    let hold = format!("--cluster-version-max={OLD}");
    let spawn_holder = |id: usize, flags: &[&str]| {
        machine.spawn_with(NAME, id, PRODUCTION[0] + id as u16 - 1, &PRODUCTION, &[flags, &[&hold]].concat())
    };

    // The cluster starts at the version of its oldest founder.
    let first = machine.spawn(NAME, 1, &PRODUCTION);
    let _second = machine.spawn(NAME, 2, &PRODUCTION);
    let third = spawn_holder(3, &["--bootstrap-expect=3"]);
    first.ready().await;
    third.ready().await;
    assert_held_by(&first, 3, &format!("its --cluster-version-max is {OLD}")).await;

    drop(third);
    assert_held_by(&first, 3, "it is not connected").await;
    for id in 1..=3 {
        assert_eq!(identity(&machine, id)["format_version"], OLD, "node {id}");
    }

    let _third = machine.spawn(NAME, 3, &PRODUCTION);
    eventually("the version rises", async || (first.cluster().await["cluster_version"] == NEW).then_some(()))
        .await;
    for id in 1..=3 {
        assert_eq!(identity(&machine, id)["format_version"], NEW, "node {id}");
    }

    eventually("the rise is an event", async || {
        first.run(&["events"]).1.contains(&format!("The cluster version has risen to {NEW}.")).then_some(())
    })
    .await;

    // A joiner gets the cluster's version, whatever it is set to.
    let fourth = spawn_holder(4, &[]);
    fourth.ready().await;
    assert_eq!(identity(&machine, 4)["format_version"], NEW);
    assert_eq!(fourth.cluster().await["cluster_version"], NEW);
    assert_warns_if_unreleased(&fourth).await;
}

#[tokio::test]
async fn cluster_has_the_released_version_until_its_operator_opts_in() {
    let mut machine = Machine::new();
    machine.variables.push(DEFAULT_VERSION);
    let alone = [PRODUCTION[0]];

    // The second start finds a cluster that it could raise.
    for _ in 0..2 {
        let node = machine.spawn(NAME, 1, &alone);
        node.ready().await;
        let cluster = node.cluster().await;
        assert_eq!(
            (&cluster["cluster_version"], &cluster["version_held_by"]),
            (&json!(RELEASED), &json!([]))
        );

        node.stop().await;
        assert_eq!(identity(&machine, 1)["format_version"], RELEASED);
        assert!(!node.log().contains(WARNING), "{}", node.log());
    }

    machine.flags.push(format!("--cluster-version-max={NEW}"));
    let node = machine.spawn(NAME, 1, &alone);
    node.ready().await;
    eventually("the version rises", async || (node.cluster().await["cluster_version"] == NEW).then_some(()))
        .await;
    assert_warns_if_unreleased(&node).await;
}

#[tokio::test]
async fn one_node_that_opts_in_does_not_raise_the_others() {
    let mut machine = Machine::new();
    let first = machine.spawn(NAME, 1, &PRODUCTION[..2]);
    machine.variables.push(DEFAULT_VERSION);
    let _second = machine.spawn(NAME, 2, &PRODUCTION[..2]);
    first.ready().await;

    assert_eq!(first.cluster().await["cluster_version"], RELEASED);
    if NEW > RELEASED {
        assert_held_by(&first, 2, &format!("its --cluster-version-max is {RELEASED}")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_records_and_reports_its_commit() {
    let cluster = Cluster::of_with(2, |config| config.commit = Some(format!("c0ffee{}", config.id))).await;

    let view = cluster.client(0).get("/v1/cluster").await.json(200);
    for (at, server) in cluster.servers.iter().enumerate() {
        let commit = format!("c0ffee{}", at + 1);
        assert_eq!(view["nodes"][at]["commit"], commit);
        let stored = IdentityFile::read(&server.node.config().data_dir).unwrap().unwrap();
        assert_eq!(stored.commit, Some(commit));
    }
}

#[tokio::test]
async fn version_at_which_the_build_cannot_run_is_refused() {
    let machine = Machine::new();
    for version in [OLD - 1, NEW + 1] {
        let flag = format!("--cluster-version-max={version}");
        let log = machine.spawn_with(NAME, 1, PRODUCTION[0], &PRODUCTION, &[&flag]).failure().await;
        assert!(log.contains(&format!("is {version}, but this build runs only at {OLD} or {NEW}")), "{log}");
    }
}
