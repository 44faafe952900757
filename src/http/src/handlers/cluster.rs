//! `/v1/cluster`: cluster status, bootstrap, membership, rebalancing, settings and events.

use axum::extract::State;
use quorate_api::error::ErrorKind::{Conflict, InvalidValue, OperationRunning, UnknownNode};
use quorate_api::types::{
    ClusterView, Event, HistoryView, NodeSpec, NodeView, RebalanceSettings, RebalanceView, SettingsView,
};
use quorate_cluster::TinyMemory;
use quorate_node::errors::partly_applied;
use quorate_primitives::NodeId;
use serde::{Deserialize, Serialize};

use super::operations::operation_response;
use crate::AppState;
use crate::audit::RequestAudit;
use crate::extract::{AdminRequest, JsonBody, NodePath, OptionalJsonBody, RequestBody};
use crate::problem::{ApiResult, bad_request};
use crate::request_body::UniqueFields;
use crate::response::json;
use crate::route::HttpRoute;
use crate::route::RouteAccess::Admin;
use crate::route::parameters::{HISTORY_NODE, REPLICATION_FACTOR};

/// The body of `POST /v1/cluster/init`.
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
struct InitBody {
    /// The other nodes that form the new cluster with this node, each given by its peer address (the
    /// `host:port` for traffic between nodes, not that of the HTTP API). They must be running and belong to
    /// no cluster. If the list is empty, this node forms a cluster alone.
    peers: Vec<String>,
}

/// The response to `POST /v1/cluster/init`.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct InitResponse {
    /// Whether this request created the cluster. False if the node already belonged to a cluster.
    created: bool,
    /// The random id assigned when the cluster was bootstrapped.
    cluster_id: String,
}

/// The body of `POST /v1/cluster/nodes`.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct AddNodeBody {
    /// The node id, 1 or greater.
    #[cfg_attr(test, schema(value_type = u64, minimum = 1))]
    id: NodeId,
    /// The node's HTTP address, as `host:port`.
    #[cfg_attr(test, schema(pattern = "^[^:]+:[1-9][0-9]{0,4}$"))]
    http: String,
    /// The address at which other nodes reach the node, as `host:port`.
    #[cfg_attr(test, schema(pattern = "^[^:]+:[1-9][0-9]{0,4}$"))]
    peer: String,
    /// The node's failure zone: a name shared by nodes that may fail at once, such as a rack. Default: none.
    #[serde(default)]
    zone: String,
}

/// The request and response body of `PUT /v1/cluster/nodes/{node}`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct DrainBody {
    /// Whether to move all data replicas off the node.
    drained: bool,
}

/// The cluster's nodes.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Nodes {
    /// The status of each node, including the nodes that are down.
    nodes: Vec<NodeView>,
}

/// The recent events of the cluster, newest first.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Events {
    /// The events, newest first.
    events: Vec<Event>,
}

pub(super) fn routes() -> Vec<HttpRoute> {
    vec![
        HttpRoute::get("/v1/cluster", Admin, show).named("showCluster", "Show the cluster").returns::<ClusterView>("The cluster"),
        HttpRoute::post("/v1/cluster/init", Admin, init)
            .named("initCluster", "Bootstrap a cluster from this node and its peers")
            .details("If the cluster already exists, nothing changes and the response has `created: false`.")
            .returns::<InitResponse>("The cluster exists")
            .errors(&[Conflict]),
        HttpRoute::get("/v1/cluster/rebalance", Admin, rebalancing)
            .named("showRebalancing", "Show the automatic rebalancing of replicas and leaders")
            .params(&[&REPLICATION_FACTOR])
            .returns::<RebalanceView>("The planned moves and their reasons")
            .errors(&[InvalidValue]),
        HttpRoute::put("/v1/cluster/rebalance", Admin, configure_rebalancing)
            .named("configureRebalancing", "Pause or resume rebalancing, or change the replication factor")
            .example(r#"{"paused": true}"#)
            .returns::<RebalanceSettings>("The new settings")
            .errors(&[InvalidValue, OperationRunning]),
        HttpRoute::get("/v1/cluster/history", Admin, history)
            .named("showHistory", "Show the metrics of the last hour")
            .details("Nodes copy each other's history, so it includes nodes that are down now.")
            .params(&[&HISTORY_NODE])
            .returns::<HistoryView>("The metrics per period")
            .errors(&[UnknownNode]),
        HttpRoute::get("/v1/cluster/events", Admin, events)
            .named("listEvents", "List recent elections, membership changes, repairs and changes of settings")
            .returns::<Events>("The events, newest first"),
        HttpRoute::get("/v1/cluster/config", Admin, settings)
            .named("showSettings", "Show the settings of all nodes, and their sources")
            .returns::<SettingsView>("The settings"),
        HttpRoute::patch("/v1/cluster/config", Admin, change_settings)
            .named("changeSettings", "Change settings in the whole cluster, without a restart")
            .details("Values are written as for the flags. `null` selects the value that each node was started with.")
            .json_body("SettingChanges", r#"{"snapshot-rate": "200MiB"}"#)
            .json_response(200, "The changes that were made", &[], "SettingChanges")
            .errors(&[InvalidValue, Conflict, OperationRunning]),
        HttpRoute::post("/v1/cluster/verify", Admin, verify)
            .named("verifyCluster", "Compare the replicas of every group")
            .details("When the operation is done, `consistency` in `GET /v1/cluster` has the result.")
            .long_running(),
    ]
}

async fn show(State(app): State<AppState>, admin: AdminRequest) -> ApiResult {
    json(&admin.with_deadline(app.node.status().cluster()).await?)
}

async fn init(
    State(app): State<AppState>,
    admin: AdminRequest,
    OptionalJsonBody(body): OptionalJsonBody<InitBody>,
) -> ApiResult {
    let InitBody { peers } = body.unwrap_or_default();
    let created = admin.with_deadline(app.node.bootstrap().init(peers)).await?;
    let view = admin.with_deadline(app.node.status().cluster()).await;

    // The cluster may have been created, so an error in reading its id has an unknown outcome.
    let cluster_id = view.map_err(partly_applied)?.cluster_id;
    json(&InitResponse { created, cluster_id })
}

async fn rebalancing(State(app): State<AppState>, admin: AdminRequest) -> ApiResult {
    let parse = |text: &str| {
        let detail = || format!("replication_factor must be a positive integer, got {text:?}");
        text.parse().map_err(|_| bad_request(detail()))
    };
    let factor = admin.query.get("replication_factor").map(parse).transpose()?;
    json(&admin.with_deadline(app.node.rebalancer().status(factor)).await?)
}

async fn configure_rebalancing(
    State(app): State<AppState>,
    admin: AdminRequest,
    JsonBody(settings): JsonBody<RebalanceSettings>,
) -> ApiResult {
    json(&admin.with_deadline(app.node.rebalancer().configure(settings)).await?)
}

async fn history(State(app): State<AppState>, admin: AdminRequest) -> ApiResult {
    let parse =
        |text: &str| text.parse().map_err(|_| bad_request(format!("node must be a node id, got {text:?}")));
    json(&app.node.history().last_hour(admin.query.get("node").map(parse).transpose()?)?)
}

async fn events(State(app): State<AppState>, _: AdminRequest) -> ApiResult {
    json(&Events { events: app.node.events().recent().await })
}

async fn settings(State(app): State<AppState>, admin: AdminRequest) -> ApiResult {
    json(&admin.with_deadline(app.node.settings().show()).await?)
}

async fn change_settings(
    State(app): State<AppState>,
    admin: AdminRequest,
    audit: RequestAudit,
    body: RequestBody,
) -> ApiResult {
    let UniqueFields::<Option<String>>(changes) = body.object(&app).await?;
    for name in changes.keys() {
        audit.name("setting", name);
    }

    // A memory limit below the minimum is refused, because it is probably a size without its unit.
    admin.with_deadline(app.node.settings().change(&changes, TinyMemory::Refused, admin.context())).await?;
    json(&changes)
}

async fn verify(State(app): State<AppState>, admin: AdminRequest) -> ApiResult {
    let operation = admin.with_deadline(app.node.consistency_checks().start()).await?;
    operation_response(&app, &admin, operation).await
}

pub(super) fn node_routes() -> Vec<HttpRoute> {
    vec![
        HttpRoute::get("/v1/cluster/nodes", Admin, nodes)
            .named("listNodes", "List the nodes")
            .returns::<Nodes>("The nodes"),
        HttpRoute::get("/v1/cluster/nodes/{node}", Admin, node)
            .named("showNode", "Show a node")
            .returns::<NodeView>("The node"),
        HttpRoute::post("/v1/cluster/nodes", Admin, add_node)
            .named("addNode", "Add a node with this id and these addresses")
            .example(r#"{"id": 4, "http": "10.0.0.4:7070", "peer": "10.0.0.4:7170", "zone": "b"}"#)
            .returns::<NodeView>("The added node")
            .errors(&[InvalidValue, Conflict, OperationRunning]),
        HttpRoute::put("/v1/cluster/nodes/{node}", Admin, drain_node)
            .named("drainNode", "Drain a node of its replicas, or stop draining it")
            .details("Returns immediately. The node is drained once it is no longer a voter of any group.")
            .example(r#"{"drained": true}"#)
            .returns::<DrainBody>("The new setting")
            .errors(&[Conflict, OperationRunning]),
        HttpRoute::delete("/v1/cluster/nodes/{node}", Admin, remove_node)
            .named("removeNode", "Remove a node from all groups and from the cluster")
            .details("Removal is permanent: the node id cannot be reused.")
            .long_running(),
    ]
}

async fn nodes(State(app): State<AppState>, admin: AdminRequest) -> ApiResult {
    json(&Nodes { nodes: admin.with_deadline(app.node.status().nodes()).await? })
}

async fn node(State(app): State<AppState>, admin: AdminRequest, NodePath(node): NodePath) -> ApiResult {
    json(&admin.with_deadline(app.node.status().node(node)).await?)
}

async fn add_node(
    State(app): State<AppState>,
    admin: AdminRequest,
    audit: RequestAudit,
    JsonBody(body): JsonBody<AddNodeBody>,
) -> ApiResult {
    let AddNodeBody { id, http, peer, zone } = body;
    audit.name("node", id);

    let spec = NodeSpec { id, http, peer, zone, resp: None, resp_cluster: None };
    json(&admin.with_deadline(app.node.membership().add_node(spec)).await?)
}

async fn drain_node(
    State(app): State<AppState>,
    admin: AdminRequest,
    NodePath(node): NodePath,
    JsonBody(DrainBody { drained }): JsonBody<DrainBody>,
) -> ApiResult {
    admin.with_deadline(app.node.rebalancer().drain_node(node, drained)).await?;
    json(&DrainBody { drained })
}

async fn remove_node(
    State(app): State<AppState>,
    admin: AdminRequest,
    NodePath(node): NodePath,
) -> ApiResult {
    let operation = admin.with_deadline(app.node.membership().remove_node(node)).await?;
    operation_response(&app, &admin, operation).await
}
