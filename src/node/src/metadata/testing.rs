//! Metadata for tests.

use super::{BootstrapPlan, NodeRecord};
use quorate_primitives::version::ClusterVersion;

/// Returns the plan of a cluster with these numbers of nodes and data groups.
pub fn bootstrap(nodes: u64, groups: u32) -> BootstrapPlan {
    let record = |id: u64| {
        let address = format!("127.0.0.1:{}", 7000 + id);
        NodeRecord {
            moves: None,
            move_id: None,
            http: address.clone(),
            peer: address,
            zone: String::new(),
            resp: None,
            resp_cluster: None,
            store: Some(format!("disk-{id}")),
        }
    };
    BootstrapPlan {
        cluster_version: ClusterVersion::NEWEST,
        cluster_id: "c".into(),
        coordinator: 1,
        initial_nodes: (1..=nodes).map(|id| (id, record(id))).collect(),
        groups,
        adds_groups: true,
        replication_factor: 3,
        rebalances: true,
    }
}
