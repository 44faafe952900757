//! On the cluster port, a client whose slot map is outdated lists all keys, or gets an error.

use std::collections::BTreeSet;

use super::scans::page;
use crate::support::{Cluster, Redis, eventually};

const KEYS: usize = 60;
const LISTINGS: [&str; 5] =
    ["SCAN 0", "KEYS *", "DBSIZE", "RANDOMKEY", "EVAL return(redis.call('scan',0)) 0"];

/// Starts three nodes, each of which leads the group with its number.
async fn cluster_with_keys() -> Cluster {
    let cluster = Cluster::with_groups(3, 3).await;
    for group in 1..=3 {
        transfer(&cluster, group, group.into()).await;
    }

    let pairs: String = (0..KEYS).map(|number| format!(" key:{number} v")).collect();
    assert_eq!(Redis::connect(cluster.servers[0].resp).await.call(&format!("MSET{pairs}")).await, "+OK");
    cluster
}

/// Makes a node the leader of a group, and waits until all nodes know that.
async fn transfer(cluster: &Cluster, group: u32, node: u64) {
    let path = format!("/v1/cluster/groups/{group}/leader");
    cluster.client(0).put(&path, &format!(r#"{{"node":{node}}}"#)).await.json(200);

    for server in &cluster.servers {
        eventually("the node knows the new leader", async || {
            let slots = server.node.status().topology().ok()?.slots;
            let leader = slots.iter().find(|range| range.group == group)?.leader?;
            let leads = server.node.storage().leads(group);
            (leader == node && leads == (server.node.id() == node)).then_some(())
        })
        .await;
    }
}

/// Returns a connection that the node has accepted.
async fn connect(cluster: &Cluster, node: usize) -> Redis {
    let mut redis = Redis::connect(cluster.servers[node - 1].resp_cluster).await;
    assert_eq!(redis.call("PING").await, "+PONG");
    redis
}

async fn assert_served(redis: &mut Redis, command: &str) {
    let reply = redis.call(command).await;
    assert!(!reply.starts_with('-'), "{command}: {reply}");
}

async fn assert_refused_once(redis: &mut Redis, command: &str) {
    let reply = redis.call(command).await;
    assert!(reply.starts_with("-CLUSTERDOWN ") && reply.contains("slot map"), "{command}: {reply}");
    assert_served(redis, command).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_primary_makes_every_node_refuse_one_listing() {
    let cluster = cluster_with_keys().await;
    let mut idle = Vec::new();
    for command in LISTINGS {
        let mut redis = connect(&cluster, 2).await;
        assert_served(&mut redis, command).await;
        idle.push(redis);
    }
    let mut refreshed = connect(&cluster, 2).await;

    // The slots of node 2 stay, but its clients may load a map without node 3 from any node meanwhile.
    transfer(&cluster, 3, 1).await;
    transfer(&cluster, 3, 3).await;

    for (redis, command) in idle.iter_mut().zip(LISTINGS) {
        assert_refused_once(redis, command).await;
        assert_served(&mut connect(&cluster, 2).await, command).await;
    }

    assert_served(&mut refreshed, "CLUSTER SLOTS").await;
    assert_served(&mut refreshed, "SCAN 0").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn outdated_map_is_remembered_after_its_connection_has_closed() {
    let cluster = cluster_with_keys().await;
    transfer(&cluster, 3, 1).await;
    let starts = ["CLUSTER SLOTS", "CLUSTER SHARDS", "COMMAND"];
    for command in starts {
        assert_served(&mut connect(&cluster, 2).await, command).await;
    }
    transfer(&cluster, 3, 3).await;

    for _ in starts {
        assert_refused_once(&mut connect(&cluster, 2).await, "SCAN 0").await;
    }
    assert_served(&mut connect(&cluster, 2).await, "SCAN 0").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn current_map_of_one_client_hides_no_keys_from_another() {
    let cluster = cluster_with_keys().await;
    transfer(&cluster, 3, 1).await;
    for _ in 0..2 {
        assert_served(&mut connect(&cluster, 2).await, "CLUSTER SLOTS").await;
    }
    transfer(&cluster, 3, 3).await;

    let mut current = connect(&cluster, 2).await;
    assert_served(&mut current, "CLUSTER SLOTS").await;
    assert_served(&mut current, "DBSIZE").await;
    assert_refused_once(&mut connect(&cluster, 2).await, "DBSIZE").await;

    // This map has had no listing yet, so the next scan may be from either client.
    assert_served(&mut current, "CLUSTER SLOTS").await;
    let mut outdated = connect(&cluster, 2).await;
    let mut reply = outdated.call("SCAN 0 COUNT 1000").await;
    let mut seen = BTreeSet::new();
    while !reply.starts_with("-CLUSTERDOWN ") {
        let (cursor, keys) = page(&reply);
        seen.extend(keys);
        if cursor == "0" {
            assert_eq!(seen.len(), KEYS);
            break;
        }
        reply = outdated.call(&format!("SCAN {cursor} COUNT 1000")).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scan_in_progress_returns_the_keys_of_lost_slots() {
    let cluster = cluster_with_keys().await;
    transfer(&cluster, 3, 1).await;
    let mut idle = connect(&cluster, 1).await;

    let (cursor, keys) = page(&connect(&cluster, 2).await.call("SCAN 0 COUNT 1000").await);
    assert_eq!(cursor, "0");
    let mut seen = BTreeSet::from_iter(keys);

    // Each page uses another connection, as with a pool. After the first, a group moves to the node whose
    // scan is over.
    let (mut cursor, keys) = page(&connect(&cluster, 1).await.call("SCAN 0 COUNT 1").await);
    seen.extend(keys);
    transfer(&cluster, 3, 2).await;
    while cursor != "0" {
        let (next, keys) = page(&connect(&cluster, 1).await.call(&format!("SCAN {cursor}")).await);
        seen.extend(keys);
        cursor = next;
    }
    assert_eq!(seen.len(), KEYS);

    // A client that scans one node after the other may only now arrive at this one.
    assert_refused_once(&mut idle, "SCAN 0").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scans_of_unchanged_primaries_return_each_key_once() {
    let cluster = cluster_with_keys().await;
    let mut found = Vec::new();
    for node in 1..=3 {
        let mut redis = connect(&cluster, node).await;
        let mut cursor = "0".to_owned();
        loop {
            let (next, keys) = page(&redis.call(&format!("SCAN {cursor} COUNT 3")).await);
            found.extend(keys);
            cursor = next;
            if cursor == "0" {
                break;
            }
        }
    }
    assert_eq!((found.len(), BTreeSet::from_iter(&found).len()), (KEYS, KEYS));
    cluster.stop().await;
}
