//! Node liveness: a short stall causes no election, while a stuck or dead leader is replaced.

use std::time::Duration;

use quorate_config::Config;
use quorate_primitives::{GroupId, NodeId};

use crate::support::{Certs, Cluster, Server, eventually};

const META_GROUP: GroupId = 0;
const DATA_GROUP: GroupId = 1;
const STALL: Duration = Duration::from_secs(2);

/// Starts three nodes, and waits for their liveness connections. The timeouts tolerate a loaded machine, but
/// the failure detector (1 s) and the election timer (at most 1.4 s) both expire within [`STALL`].
async fn start(configure: impl Fn(&mut Config)) -> Cluster {
    let cluster = Cluster::of_with(3, |config| {
        config.groups = 1;
        config.heartbeat = 200;
        config.election_min = 600;
        config.election_max = 700;
        configure(config);
    })
    .await;
    let is_open = |line: &&str| line.starts_with("quorate_peer_liveness_connected{") && line.ends_with(" 1");
    for server in &cluster.servers {
        eventually("the liveness connections are open", async || {
            (server.node.metrics().lines().filter(is_open).count() == 2).then_some(())
        })
        .await;
    }
    cluster
}

/// Waits until all `servers` are in contact with the same leader, which is one of them. Returns its id and
/// term.
async fn leadership(servers: &[Server], group: GroupId) -> (NodeId, u64) {
    eventually("the nodes agree on a leader", async || {
        let mut nodes = Vec::new();
        let mut seen = Vec::new();
        for server in servers {
            let view = server.node.status().group(group, true, false).await.ok()?;
            nodes.push(view.seen_by);
            seen.push((view.summary.leader?, view.summary.term?));
        }
        let first = seen[0];
        (nodes.contains(&first.0) && seen.iter().all(|other| *other == first)).then_some(first)
    })
    .await
}

async fn leaderships(servers: &[Server]) -> [(NodeId, u64); 2] {
    [leadership(servers, META_GROUP).await, leadership(servers, DATA_GROUP).await]
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_event_loop_causes_no_election() {
    // The certificates make the nodes use TLS.
    let certs = Certs::new();
    let cluster = start(|config| certs.configure(config, "node")).await;
    let before = leaderships(&cluster.servers).await;
    let leader = before[1].0 as usize - 1;
    // A slow read blocks the leader, and a slow write blocks every replica.
    for blocked in [vec![leader], vec![0, 1, 2]] {
        let mut releases = Vec::new();
        for &index in &blocked {
            releases.push(cluster.servers[index].block_event_loop().await);
        }
        tokio::time::sleep(STALL).await;
        drop(releases);
        assert_eq!(leaderships(&cluster.servers).await, before, "after blocking {blocked:?}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_whose_event_loop_stays_blocked_is_replaced() {
    let mut cluster = start(|_| {}).await;
    let (leader, term) = leadership(&cluster.servers, DATA_GROUP).await;
    let stuck = cluster.servers.remove(leader as usize - 1);
    let release = stuck.block_event_loop().await;
    assert!(leadership(&cluster.servers, DATA_GROUP).await.1 > term);
    drop(release);
    stuck.kill();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_leader_is_replaced() {
    let mut cluster = start(|_| {}).await;
    let (leader, term) = leadership(&cluster.servers, DATA_GROUP).await;
    cluster.servers.remove(leader as usize - 1).kill();
    assert!(leadership(&cluster.servers, DATA_GROUP).await.1 > term);
    cluster.stop().await;
}
