//! The cluster version rises once no member holds it back. The suite `upgrade` tests that with an older
//! build.

use std::fs;

use quorate_primitives::version::ClusterVersion;
use serde_json::{Value, json};

use crate::support::eventually;
use crate::support::machine::{Machine, Node, PRODUCTION};

const NAME: &str = "cluster";
const OLD: u16 = ClusterVersion::PREVIOUS.0;
const NEW: u16 = ClusterVersion::NEWEST.0;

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

    // A joiner gets the cluster's version, whatever it is set to.
    let fourth = spawn_holder(4, &[]);
    fourth.ready().await;
    assert_eq!(identity(&machine, 4)["format_version"], NEW);
    assert_eq!(fourth.cluster().await["cluster_version"], NEW);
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
