//! `/v1/cluster`: cluster status, bootstrap, membership, rebalancing, settings and events.

use axum::Json;
use axum::extract::{Request, State};
use axum::response::IntoResponse;
use quorate_base::NodeId;
use quorate_cluster::TinyMemory;
use quorate_common::api_types::{Event, NodeSpec, NodeView};
use quorate_node::errors::partly_applied;
use serde::{Deserialize, Serialize};

use super::operations::{self, AdminRequest};
use crate::problem::{ApiResult, bad_request};
use crate::response::json;
use crate::{AppState, request_body};

const NODE_SEGMENT: usize = 3;

/// The body of `POST /v1/cluster/init`.
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub(crate) struct InitBody {
    peers: Vec<String>,
}

/// The response to `POST /v1/cluster/init`.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct InitResponse {
    created: bool,
    cluster_id: String,
}

/// The body of `POST /v1/cluster/nodes`.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct AddNodeBody {
    /// The node id, 1 or greater.
    #[cfg_attr(test, schema(value_type = u64, minimum = 1))]
    id: NodeId,
    /// The node's HTTP address, as `host:port`.
    #[cfg_attr(test, schema(pattern = "^[^:]+:[1-9][0-9]{0,4}$"))]
    http: String,
    /// The node's peer address, as `host:port`.
    #[cfg_attr(test, schema(pattern = "^[^:]+:[1-9][0-9]{0,4}$"))]
    peer: String,
    /// The node's failure zone.
    #[serde(default)]
    zone: String,
}

/// The request and response body of `PUT /v1/cluster/nodes/{node}`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct DrainBody {
    /// Whether to move all data replicas off the node.
    drained: bool,
}

/// The cluster's nodes.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Nodes {
    nodes: Vec<NodeView>,
}

/// The recent events of the cluster, newest first.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Events {
    events: Vec<Event>,
}

pub(crate) async fn show(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    json(&admin.with_deadline(app.node.status().cluster()).await?)
}

pub(crate) async fn init(State(app): State<AppState>, request: Request) -> ApiResult {
    let (parts, mut body) = request.into_parts();
    let admin = AdminRequest::parse(&app.node, &parts.uri)?;
    let text =
        request_body::read_json(&parts.headers, &mut body, app.body_bytes_max(), admin.deadline).await?;
    let InitBody { peers } = if text.is_empty() { InitBody::default() } else { request_body::object(&text)? };
    let created = admin.with_deadline(app.node.bootstrap().init(peers)).await?;
    let view = admin.with_deadline(app.node.status().cluster()).await;
    let cluster_id = view.map_err(partly_applied)?.cluster_id;
    Ok(Json(InitResponse { created, cluster_id }).into_response())
}

pub(crate) async fn rebalancing(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let parse = |text: &str| {
        let detail = || format!("replication_factor must be a positive integer, got {text:?}");
        text.parse().map_err(|_| bad_request(detail()))
    };
    let factor = admin.query.get("replication_factor").map(parse).transpose()?;
    json(&admin.with_deadline(app.node.rebalancer().status(factor)).await?)
}

pub(crate) async fn configure_rebalancing(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let settings = request_body::read_object(&app, request, admin.deadline).await?;
    json(&admin.with_deadline(app.node.rebalancer().configure(settings)).await?)
}

pub(crate) async fn history(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let parse =
        |text: &str| text.parse().map_err(|_| bad_request(format!("node must be a node id, got {text:?}")));
    json(&app.node.history().last_hour(admin.query.get("node").map(parse).transpose()?)?)
}

pub(crate) async fn events(State(app): State<AppState>, request: Request) -> ApiResult {
    AdminRequest::parse(&app.node, request.uri())?;
    json(&Events { events: app.node.events().recent().await })
}

pub(crate) async fn settings(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    json(&admin.with_deadline(app.node.settings().show()).await?)
}

pub(crate) async fn change_settings(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let request_body::UniqueFields(changes) =
        request_body::read_object(&app, request, admin.deadline).await?;
    admin.with_deadline(app.node.settings().change(&changes, TinyMemory::Refused, admin.deadline)).await?;
    json(&changes)
}

pub(crate) async fn verify(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let operation = admin.with_deadline(app.node.consistency_checks().start()).await?;
    admin.operation_response(&app.node, operation).await
}

pub(crate) async fn nodes(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    json(&Nodes { nodes: admin.with_deadline(app.node.status().nodes()).await? })
}

pub(crate) async fn node(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let node = operations::node_id(request.uri(), NODE_SEGMENT)?;
    json(&admin.with_deadline(app.node.status().node(node)).await?)
}

pub(crate) async fn add_node(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let AddNodeBody { id, http, peer, zone } =
        request_body::read_object(&app, request, admin.deadline).await?;
    let spec = NodeSpec { id, http, peer, zone, resp: None, resp_cluster: None };
    json(&admin.with_deadline(app.node.membership().add_node(spec)).await?)
}

pub(crate) async fn drain_node(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let node = operations::node_id(request.uri(), NODE_SEGMENT)?;
    let DrainBody { drained } = request_body::read_object(&app, request, admin.deadline).await?;
    admin.with_deadline(app.node.rebalancer().drain_node(node, drained)).await?;
    Ok(Json(DrainBody { drained }).into_response())
}

pub(crate) async fn remove_node(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let node = operations::node_id(request.uri(), NODE_SEGMENT)?;
    let operation = admin.with_deadline(app.node.membership().remove_node(node)).await?;
    admin.operation_response(&app.node, operation).await
}
