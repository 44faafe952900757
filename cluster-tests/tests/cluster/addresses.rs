//! Nodes that come back under other addresses, as pods do.

use std::io::{Write as _, stderr};

use anyhow::ensure;
use quorate_harness::admin;
use quorate_harness::client::Resp;
use quorate_harness::cluster::{Cluster, Options, with_cluster};
use quorate_checker::history::{Consistency, Input, Outcome};
use quorate_harness::process::run;
use quorate_harness::workload::Protocol;
use quorate_harness::{binary, nemesis, wait};

use crate::support::{FAILOVER_MAX, get, set};

/// Keys enough to have some in each of three groups.
const KEYS: usize = 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_all_moved_find_each_other_and_tell_clients_where_they_are() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        set(cluster.http(1)?, "key", "value").await?;
        move_all(cluster).await?;
        for (id, node) in cluster.endpoints() {
            let seen = get(node, "key", Consistency::Linearizable).await?;
            ensure!(seen.is_some_and(|seen| seen.value == "value"), "node {id} lost a key");
        }
        // Each is sent on to who leads the key, by the address that node has now.
        for (_, node) in cluster.speaking(Protocol::RespCluster) {
            let mut client = Resp::default();
            for key in 0..KEYS {
                let set = Input::Set { value: "new".into(), ttl_ms: None };
                let judged = client.operate(node, &format!("key-{key}"), &set).await;
                assert_eq!(judged.outcome, Outcome::Ok, "{}", judged.error);
            }
        }
        let endpoint = format!("http://{}", cluster.http(2)?);
        let (code, found, _) = run(binary::quorate()?, &["--endpoint", &endpoint, "doctor"]).await?;
        ensure!(code == 0, "the doctor says: {found}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_know_names_are_found_wherever_those_lead() -> anyhow::Result<()> {
    if let Err(why) = nemesis::available() {
        writeln!(stderr(), "LEFT OUT: nodes behind names: {why}")?;
        return Ok(());
    }
    with_cluster(3, Options { names: true, ..Options::default() }, async |cluster| {
        set(cluster.http(1)?, "key", "value").await?;
        // One alone, while the others run, then all.
        cluster.kill(3)?;
        cluster.relocate(3)?;
        cluster.restart(3).await?;
        move_all(cluster).await?;
        let seen = get(cluster.http(3)?, "key", Consistency::Linearizable).await?;
        ensure!(seen.is_some_and(|seen| seen.value == "value"), "a key was lost");
        Ok(())
    })
    .await
}

/// Kills all nodes and starts them at other addresses; waits until each knows those of all.
async fn move_all(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.kill_all()?;
    for id in cluster.ids() {
        cluster.relocate(id)?;
    }
    for id in cluster.ids() {
        cluster.start(id)?;
    }
    cluster.ready().await?;
    let told: Vec<String> = cluster.endpoints().iter().map(|(_, http)| http.to_string()).collect();
    for (id, node) in cluster.endpoints() {
        wait::until(&format!("node {id} knows where all are"), FAILOVER_MAX, async || {
            let nodes = admin::cluster(node).await.ok()?.nodes;
            let known = nodes.into_iter().map(|node| node.http).collect::<Vec<_>>() == told;
            known.then_some(())
        })
        .await?;
    }
    Ok(())
}
