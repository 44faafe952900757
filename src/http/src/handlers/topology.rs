//! `/v1/topology`: the addresses, slots and leaders from which a client discovers the cluster and routes its
//! requests (`docs/reference/http-clients.md`).

use std::collections::BTreeMap;

use axum::extract::State;
use quorate_api::error::Error;
use quorate_api::types::SlotRange;
use quorate_node::PeerState;
use quorate_primitives::{GroupId, NodeId};
use serde::Serialize;

use crate::AppState;
use crate::extract::AdminRequest;
use crate::problem::ApiResult;
use crate::response::json;
use crate::route::{HttpRoute, RouteAccess};

/// The nodes of the cluster and the slots that they serve, as one node sees them.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct TopologyView {
    /// The random id assigned when the cluster was bootstrapped.
    cluster_id: String,
    /// The nodes, except those that are down.
    nodes: Vec<TopologyNode>,
    /// The data groups that own slots.
    groups: Vec<TopologyGroup>,
    /// The slot table: sorted ranges that cover all 16,384 slots.
    slots: Vec<SlotRange>,
}

/// A node to which a client may send requests.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct TopologyNode {
    /// The node id.
    id: NodeId,
    /// The advertised address of the node's HTTP API, with the scheme that the responding node uses.
    url: String,
}

/// The nodes that serve the slots of a group without forwarding.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct TopologyGroup {
    /// The group id.
    id: GroupId,
    /// The leader, if the responding node knows one.
    leader: Option<NodeId>,
    /// The voters, including the leader.
    replicas: Vec<NodeId>,
}

pub(super) fn routes() -> Vec<HttpRoute> {
    vec![
        HttpRoute::get("/v1/topology", RouteAccess::Authenticated, show)
            .named("showTopology", "Show the addresses, slots, replicas and leaders, for routing")
            .details(
                "Any valid token may read this. The response needs no quorum, so it can be out of date. Before \
                 a client uses an address, it should find `cluster_id` in the `X-Quorate-Cluster-Id` of that \
                 address's `/readyz`. Every route also accepts this header, and refuses a request that names \
                 another cluster with 421.",
            )
            .returns::<TopologyView>("The topology"),
    ]
}

async fn show(State(app): State<AppState>, _: AdminRequest) -> ApiResult {
    let topology = app.node.status().topology().map_err(Error::without_outcome)?;

    let mut nodes = Vec::new();
    for (&id, node) in &topology.nodes {
        let is_down = topology.health.get(&id).is_some_and(|health| health.state == PeerState::Down);
        if !is_down {
            nodes.push(TopologyNode { id, url: format!("{}://{}", app.node.http_scheme(), node.http) });
        }
    }

    let mut groups = BTreeMap::new();
    let mut slots = Vec::new();
    for range in topology.slots {
        slots.push(SlotRange { first: range.from, last: range.to, group: range.group });

        let mut replicas = range.replicas;
        replicas.extend(range.leader);
        replicas.sort_unstable();
        groups.insert(range.group, TopologyGroup { id: range.group, leader: range.leader, replicas });
    }

    let groups = groups.into_values().collect();
    json(&TopologyView { cluster_id: topology.cluster_id, nodes, groups, slots })
}
