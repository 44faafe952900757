//! Nodes that come back under other addresses.

use quorate_config::read_consistency::Consistency;
use quorate_node::storage::IdentityFile;
use quorate_primitives::NodeId;

use super::fakes::{DEAD_ADDR, SingleNode};
use super::harness::*;

const ALL: [NodeId; 3] = [1, 2, 3];

/// Stops these nodes and starts them again at these addresses, with these seeds.
async fn restart_at(cluster: &mut TestCluster, nodes: &[NodeId], addresses: &[String], seeds: &[String]) {
    for &node in nodes {
        cluster.stop(node).await;
    }
    for (&node, addr) in nodes.iter().zip(addresses) {
        let config = cluster.config(node);
        config.peer = addr.parse().unwrap();
        config.seeds = seeds.to_vec();
    }
    for &node in nodes {
        cluster.restart(node).await;
    }
}

/// Changes the address of `peer` in the data directory of the stopped `node`.
fn store_dead_address(cluster: &mut TestCluster, node: NodeId, peer: NodeId) {
    let mut file = IdentityFile::open(&cluster.config(node).data_dir, node).unwrap();
    let mut membership = file.identity.cluster.clone().unwrap();
    membership.peers.insert(peer, DEAD_ADDR.to_owned());
    file.set_cluster(membership).unwrap();
}

/// Waits until every node is ready and has every other's address, both in the metadata and on disk.
async fn assert_all_know_all(cluster: &TestCluster) {
    for node in ALL {
        cluster.ready(node).await;
    }
    let knows = |node: NodeId, other: NodeId| {
        let parts = &cluster.at(node).control;
        let other = &cluster.at(other).control;
        let written = parts.requests.router.metadata().and_then(|metadata| {
            metadata.nodes.get(&other.storage.id).map(|record| record.spec(other.storage.id))
        });
        let kept = parts.storage.identity.lock().identity.cluster.clone().unwrap().peers;
        written.as_ref() == Some(&other.bootstrap.applicant().spec)
            && (node == other.storage.id
                || kept.get(&other.storage.id) == Some(&other.bootstrap.applicant().spec.peer))
    };
    until("all know all", || ALL.iter().all(|&node| ALL.iter().all(|&other| knows(node, other)))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn all_nodes_move_and_reconnect_through_one_seed() {
    let mut cluster = TestCluster::start().await;
    write(cluster.at(1), set("key", "value")).await.unwrap();
    // This seed responds too, but belongs to another cluster.
    let other = SingleNode::start().await;
    let elsewhere = new_addresses().await;
    let seeds = [other.control().bootstrap.applicant().spec.peer.clone(), elsewhere[1].clone()];
    restart_at(&mut cluster, &ALL, &elsewhere, &seeds).await;
    assert_all_know_all(&cluster).await;
    let found = read(cluster.at(3), "key", Consistency::Linearizable).await.unwrap();
    assert_eq!(found.as_deref(), Some(&b"value"[..]));
    assert_eq!(other.control().requests.router.metadata().unwrap().nodes.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_node_that_moved_alone_is_found_without_seeds() {
    let mut cluster = TestCluster::start().await;
    for node in ALL {
        restart_at(&mut cluster, &[node], &new_addresses().await, &[]).await;
        assert_all_know_all(&cluster).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn nodes_that_swap_addresses_are_not_confused() {
    let mut cluster = TestCluster::start().await;
    let mut addresses = ALL.map(|node| cluster.at(node).control.bootstrap.applicant().spec.peer.clone());
    addresses.rotate_left(1);
    restart_at(&mut cluster, &ALL, &addresses, &[]).await;
    assert_all_know_all(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn stale_address_is_replaced_although_a_relay_reaches_the_node() {
    // With this interval, node 1 has a relay to node 2 before it first looks for addresses.
    let mut cluster = TestCluster::with(|config| config.heartbeat = 30).await;
    cluster.stop(1).await;
    store_dead_address(&mut cluster, 1, 2);
    cluster.restart(1).await;
    assert_all_know_all(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn outdated_metadata_does_not_replace_a_stored_address_after_a_restart() {
    let mut cluster = TestCluster::start().await;
    for node in ALL {
        cluster.stop(node).await;
    }

    // Node 1 has discovered a new address of node 2, which the metadata does not have.
    store_dead_address(&mut cluster, 1, 2);
    cluster.restart(1).await;
    let control = &cluster.at(1).control;
    until("the metadata is loaded", || control.metadata.get().is_some()).await;

    let mut metadata = (*control.metadata.get().unwrap()).clone();
    control.addresses.learn_addresses(&metadata);
    assert_eq!(control.storage.peers()[&2], DEAD_ADDR);

    // An address that node 2 writes afterwards is newer.
    metadata.nodes.get_mut(&2).unwrap().peer = "127.0.0.1:2".to_owned();
    control.addresses.learn_addresses(&metadata);
    assert_ne!(control.storage.peers()[&2], DEAD_ADDR);
}
