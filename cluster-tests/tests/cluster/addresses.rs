//! Nodes that restart with new addresses, as Kubernetes pods do.

use anyhow::ensure;
use quorate_checker::history::{Consistency, Input, Outcome};
use quorate_harness::client::RespClient;
use quorate_harness::cluster::{Cluster, Options};
use quorate_harness::process::{RunOutput, run};
use quorate_harness::workload::Protocol;
use quorate_harness::{admin, binary, nemesis, wait};

use crate::support::{FAILOVER_MAX, get, set, with_cluster};

/// Enough keys to cover each of three groups.
const KEYS: usize = 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: over a second of CPU time"]
async fn nodes_rediscover_each_other_after_all_addresses_change() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        set(cluster.http(1)?, "key", "value").await?;
        move_all(cluster).await?;
        for (id, node) in cluster.endpoints() {
            let seen = get(node, "key", Consistency::Linearizable).await?;
            ensure!(seen.is_some_and(|seen| seen.value == "value"), "node {id} lost a key");
        }
        // Clients are redirected to the new address of the key's leader.
        for (_, node) in cluster.endpoints_for(Protocol::RespCluster) {
            let mut client = RespClient::default();
            for key in 0..KEYS {
                let set = Input::Set { value: "new".into(), ttl_ms: None };
                let result = client.execute(node, &format!("key-{key}"), &set).await;
                assert_eq!(result.outcome, Outcome::Ok, "{}", result.error);
            }
        }
        let endpoint = format!("http://{}", cluster.http(2)?);
        let RunOutput { code, stdout: found, .. } =
            run(binary::quorate()?, &["--endpoint", &endpoint, "doctor"]).await?;
        ensure!(code == 0, "doctor reported: {found}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, /dev/fuse, /dev/net/tun and ip"]
async fn nodes_with_hostnames_are_found_after_addresses_change() -> anyhow::Result<()> {
    nemesis::available()?;
    with_cluster(3, Options { names: true, ..Options::default() }, async |cluster| {
        set(cluster.http(1)?, "key", "value").await?;
        // First move one node while the others run, then all of them.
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

/// Restarts all nodes at new addresses and waits until every node knows all of them.
async fn move_all(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.kill_all()?;
    for id in cluster.ids() {
        cluster.relocate(id)?;
    }
    for id in cluster.ids() {
        cluster.start(id)?;
    }
    cluster.ready().await?;
    let expected: Vec<String> = cluster.endpoints().iter().map(|(_, http)| http.to_string()).collect();
    for (id, node) in cluster.endpoints() {
        wait::until(&format!("node {id} knows all new addresses"), FAILOVER_MAX, async || {
            let nodes = admin::cluster(node).await.ok()?.nodes;
            let known = nodes.into_iter().map(|node| node.http).collect::<Vec<_>>() == expected;
            known.then_some(())
        })
        .await?;
    }
    Ok(())
}
