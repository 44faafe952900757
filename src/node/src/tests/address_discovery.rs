//! Nodes that come back under other addresses.

use quorate_base::NodeId;

use quorate_common::config::consistency::Consistency;
use super::fakes::Alone;
use super::harness::*;

const ALL: [NodeId; 3] = [1, 2, 3];

/// Stops these nodes and starts them again at these addresses, with these seeds.
async fn restart_at(three: &mut Three, nodes: &[NodeId], addresses: &[String], seeds: &[String]) {
    for &node in nodes {
        three.stop(node).await;
    }
    for (&node, addr) in nodes.iter().zip(addresses) {
        let config = three.config(node);
        config.peer = addr.parse().unwrap();
        config.seeds = seeds.to_vec();
    }
    for &node in nodes {
        three.start_again(node).await;
    }
}

/// Waits until every node is ready and all know where each is, by the document and on their disks.
async fn assert_all_know_all(three: &Three) {
    for node in ALL {
        three.ready(node).await;
    }
    let knows = |node: NodeId, other: NodeId| {
        let (parts, other) = (&three.at(node).parts, &three.at(other).parts);
        let written = parts
            .requests
            .doc()
            .and_then(|doc| doc.nodes.get(&other.cluster.id).map(|member| member.spec(other.cluster.id)));
        let kept = parts.storage.identity.lock().identity.cluster.clone().unwrap().peers;
        written.as_ref() == Some(&other.cluster.me)
            && (node == other.cluster.id || kept.get(&other.cluster.id) == Some(&other.cluster.me.peer))
    };
    until("all know all", || ALL.iter().all(|&node| ALL.iter().all(|&other| knows(node, other)))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn nodes_that_all_moved_find_each_other_by_a_seed_that_names_one_of_them() {
    let mut three = Three::start().await;
    write(three.at(1), set("key", "value")).await.unwrap();
    // It answers too, and is of another cluster.
    let other = Alone::start().await;
    let elsewhere = new_addresses().await;
    let seeds = [other.parts().cluster.me.peer.clone(), elsewhere[1].clone()];
    restart_at(&mut three, &ALL, &elsewhere, &seeds).await;
    assert_all_know_all(&three).await;
    let found = read(three.at(3), "key", Consistency::Linearizable).await.unwrap();
    assert_eq!(found.as_deref(), Some(&b"value"[..]));
    assert_eq!(other.parts().requests.doc().unwrap().nodes.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_node_that_moved_alone_is_found_without_seeds() {
    let mut three = Three::start().await;
    for node in ALL {
        restart_at(&mut three, &[node], &new_addresses().await, &[]).await;
        assert_all_know_all(&three).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn nodes_that_changed_places_are_not_taken_for_each_other() {
    let mut three = Three::start().await;
    let mut addresses = ALL.map(|node| three.at(node).parts.cluster.me.peer.clone());
    addresses.rotate_left(1);
    restart_at(&mut three, &ALL, &addresses, &[]).await;
    assert_all_know_all(&three).await;
}
