//! `/v1/cluster`: the cluster as a whole, how it is formed, and its members.

use crate::problem::ApiResult;
use axum::Json;
use axum::extract::{Request, State};
use axum::response::IntoResponse;
use quorate_base::NodeId;
use serde::{Deserialize, Serialize};

use crate::response::json;
use super::operations::{self, Admin};
use crate::{App, body};
use quorate_common::error::{Error};
use quorate_util::outcome::Outcome;
use quorate_common::api_types::{MemberSpec, NodeView};

/// The position of the node's id in `/v1/cluster/members/{node}`.
const NODE_SEGMENT: usize = 3;

/// The body of `POST /v1/cluster/init`.
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub(crate) struct InitBody {
    peers: Vec<String>,
}

/// Its answer.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Formed {
    created: bool,
    cluster_id: String,
}

/// A member as `POST /v1/cluster/members` takes it.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct MemberBody {
    /// From 1 on.
    #[cfg_attr(test, schema(value_type = u64, minimum = 1))]
    id: NodeId,
    /// Where its HTTP API listens, `host:port`.
    #[cfg_attr(test, schema(pattern = "^[^:]+:[1-9][0-9]{0,4}$"))]
    http: String,
    /// Where its peers reach it, `host:port`.
    #[cfg_attr(test, schema(pattern = "^[^:]+:[1-9][0-9]{0,4}$"))]
    peer: String,
    /// Its failure zone.
    #[serde(default)]
    zone: String,
}

/// The body of `PUT /v1/cluster/rebalance`, and its answer.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct PauseBody {
    /// Whether nothing moves by itself from now on.
    paused: bool,
}

/// The body of `PUT /v1/cluster/members/{node}`, and its answer.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct DrainBody {
    /// Whether the node is to have no replicas of data.
    drained: bool,
}

/// The nodes.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Members {
    members: Vec<NodeView>,
}

/// `GET /v1/cluster`.
pub(crate) async fn show(State(app): State<App>, request: Request) -> ApiResult {
    let admin = Admin::parse(request.uri(), &[])?;
    Ok(json(&admin.within(app.node.cluster()).await?)?.into_response())
}

/// `POST /v1/cluster/init`; the body may be left out.
pub(crate) async fn init(State(app): State<App>, request: Request) -> ApiResult {
    let (parts, body) = request.into_parts();
    let admin = Admin::parse(&parts.uri, &[])?;
    let text = body::read_json(&parts.headers, body, app.body_bytes_max(), admin.deadline).await?;
    let InitBody { peers } = if text.is_empty() { InitBody::default() } else { body::object(&text)? };
    let created = admin.within(app.node.init(peers)).await?;
    let view = admin.within(app.node.cluster()).await;
    let cluster_id = view.map_err(|error| Error { outcome: Some(Outcome::Unknown), ..error })?.cluster_id;
    Ok(Json(Formed { created, cluster_id }).into_response())
}

/// `GET /v1/cluster/rebalance`.
pub(crate) async fn rebalancing(State(app): State<App>, request: Request) -> ApiResult {
    let admin = Admin::parse(request.uri(), &[])?;
    Ok(json(&admin.within(app.node.rebalancing()).await?)?.into_response())
}

/// `PUT /v1/cluster/rebalance`.
pub(crate) async fn pause_rebalancing(State(app): State<App>, request: Request) -> ApiResult {
    let (parts, body) = request.into_parts();
    let admin = Admin::parse(&parts.uri, &[])?;
    let text = body::read_json(&parts.headers, body, app.body_bytes_max(), admin.deadline).await?;
    let PauseBody { paused } = body::object(&text)?;
    admin.within(app.node.pause_rebalancing(paused)).await?;
    Ok(Json(PauseBody { paused }).into_response())
}

/// `GET /v1/cluster/history`.
pub(crate) async fn history(State(app): State<App>, request: Request) -> ApiResult {
    let admin = Admin::parse(request.uri(), &[])?;
    Ok(json(&admin.within(app.node.history()).await?)?.into_response())
}

/// `GET /v1/cluster/members`.
pub(crate) async fn members(State(app): State<App>, request: Request) -> ApiResult {
    let admin = Admin::parse(request.uri(), &[])?;
    Ok(json(&Members { members: admin.within(app.node.members()).await? })?.into_response())
}

/// `POST /v1/cluster/members`.
pub(crate) async fn add_member(State(app): State<App>, request: Request) -> ApiResult {
    let (parts, body) = request.into_parts();
    let admin = Admin::parse(&parts.uri, &[])?;
    let text = body::read_json(&parts.headers, body, app.body_bytes_max(), admin.deadline).await?;
    let MemberBody { id, http, peer, zone } = body::object(&text)?;
    let member = admin
        .within(app.node.add_member(MemberSpec { id, http, peer, zone, resp: None, resp_cluster: None }))
        .await?;
    Ok(json(&member)?.into_response())
}

/// `PUT /v1/cluster/members/{node}`.
pub(crate) async fn drain_member(State(app): State<App>, request: Request) -> ApiResult {
    let (parts, body) = request.into_parts();
    let admin = Admin::parse(&parts.uri, &[])?;
    let node = operations::member(&parts.uri, NODE_SEGMENT)?;
    let text = body::read_json(&parts.headers, body, app.body_bytes_max(), admin.deadline).await?;
    let DrainBody { drained } = body::object(&text)?;
    admin.within(app.node.drain_member(node, drained)).await?;
    Ok(Json(DrainBody { drained }).into_response())
}

/// `DELETE /v1/cluster/members/{node}`.
pub(crate) async fn remove_member(State(app): State<App>, request: Request) -> ApiResult {
    let admin = Admin::parse(request.uri(), &["wait"])?;
    let node = operations::member(request.uri(), NODE_SEGMENT)?;
    let operation = admin.within(app.node.remove_member(node)).await?;
    admin.follow(&app.node, operation).await
}
