//! Replicas spread across zones, so that the cluster survives the loss of any zone.

use quorate_config::read_consistency::Consistency;
use quorate_primitives::NodeId;

use super::harness::{TestCluster, read, set, until, write};

const ZONES: [&str; 5] = ["a", "a", "b", "b", "c"];
const KEYS: usize = 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn five_nodes_in_three_zones_survive_the_loss_of_any_zone() {
    let zone_of = |node: NodeId| ZONES[node as usize - 1];
    let mut cluster = TestCluster::of(ZONES.len(), |config| {
        config.zone = zone_of(config.id).to_owned();
        config.groups = 5;
        config.rebalance = true;
    })
    .await;
    for number in 0..KEYS {
        write(cluster.at(1), set(&format!("key:{number}"), "before")).await.unwrap();
    }
    let spread = || {
        let metadata = cluster.at(1).control.requests.router.metadata().unwrap();
        metadata.groups.values().all(|voters| {
            let has = |zone| voters.iter().any(|&node| zone_of(node) == zone);
            voters.len() == 3 && ["a", "b", "c"].into_iter().all(has)
        })
    };
    until("each group has a replica in each zone", spread).await;
    for zone in ["a", "b", "c"] {
        let (lost, left): (Vec<NodeId>, Vec<NodeId>) = (1..=5).partition(|&node| zone_of(node) == zone);
        for &node in &lost {
            cluster.stop(node).await;
        }
        for number in 0..KEYS {
            let key = format!("key:{number}");
            let node = cluster.at(left[number % left.len()]);
            let found = read(node, &key, Consistency::Linearizable).await.unwrap();
            assert!(found.is_some(), "{key} without zone {zone}");
            write(node, set(&key, zone)).await.unwrap();
        }
        for &node in &lost {
            cluster.restart(node).await;
        }
        for &node in &lost {
            cluster.ready(node).await;
        }
    }
}
