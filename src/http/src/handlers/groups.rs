//! `/v1/cluster/groups` and `/v1/cluster/slots`: the Raft groups, their slots, voters, learners, leaders and
//! snapshots.

use axum::Json;
use axum::extract::{Request, State};
use axum::response::IntoResponse;
use quorate_base::slot::Slot;
use quorate_base::{GroupId, NodeId};
use quorate_cluster::GroupChange;
use quorate_common::api_types::{GroupSummary, GroupView, PlacementMode};
use serde::{Deserialize, Serialize};

use super::operations::{AdminRequest, group, node_id};
use crate::problem::ApiResult;
use crate::response::json;
use crate::{AppState, request_body};

const NODE_SEGMENT: usize = 5;

/// A request body that identifies a node.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeBody {
    /// The node id.
    #[cfg_attr(test, schema(value_type = u64, minimum = 1))]
    node: NodeId,
}

/// The body of `POST /v1/cluster/groups`.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct AddGroupsBody {
    /// How many groups to add.
    #[serde(default = "one")]
    #[cfg_attr(test, schema(minimum = 1, maximum = 64))]
    count: u32,
}

fn one() -> u32 {
    1
}

/// The body of `POST /v1/cluster/slots`.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct MoveSlotsBody {
    /// The first slot of the range to migrate.
    #[cfg_attr(test, schema(value_type = u16, maximum = 16383))]
    first: Slot,
    /// The last slot of the range to migrate (inclusive).
    #[cfg_attr(test, schema(value_type = u16, maximum = 16383))]
    last: Slot,
    /// The destination group.
    to: GroupId,
}

/// A response that lists the cluster's Raft groups.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Groups {
    groups: Vec<GroupView>,
}

/// The members of a group.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Voters {
    group: GroupId,
    /// The leader, if there is one.
    leader: Option<NodeId>,
    voters: Vec<NodeId>,
    learners: Vec<NodeId>,
    placement: PlacementMode,
}

/// A group and how its voters are now chosen.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct PlacementChanged {
    group: GroupId,
    placement: PlacementMode,
}

/// A group and its new leader.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct LeaderTransferred {
    group: GroupId,
    leader: NodeId,
}

/// A group and the last index in its snapshot.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct SnapshotTaken {
    group: GroupId,
    last_index: Option<u64>,
}

pub(crate) async fn list(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    json(&Groups { groups: admin.with_deadline(app.node.status().groups()).await? })
}

pub(crate) async fn add_groups(State(app): State<AppState>, request: Request) -> ApiResult {
    let (parts, mut body) = request.into_parts();
    let admin = AdminRequest::parse(&app.node, &parts.uri)?;
    let text =
        request_body::read_json(&parts.headers, &mut body, app.body_bytes_max(), admin.deadline).await?;
    let AddGroupsBody { count } =
        if text.is_empty() { AddGroupsBody { count: one() } } else { request_body::object(&text)? };
    let operation = admin.with_deadline(app.node.migration().add_groups(count)).await?;
    admin.operation_response(&app.node, operation).await
}

pub(crate) async fn remove_group(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let operation = admin.with_deadline(app.node.migration().remove_group(group(request.uri())?)).await?;
    admin.operation_response(&app.node, operation).await
}

pub(crate) async fn merge_groups(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let operation = admin.with_deadline(app.node.migration().merge_groups()).await?;
    admin.operation_response(&app.node, operation).await
}

pub(crate) async fn move_slots(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let MoveSlotsBody { first, last, to } = request_body::read_object(&app, request, admin.deadline).await?;
    admin.with_deadline(app.node.rebalancer().check_slot_move((first, last), to)).await?;
    let operation = admin.with_deadline(app.node.migration().move_slots((first, last), to)).await?;
    admin.operation_response(&app.node, operation).await
}

pub(crate) async fn show(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let local = admin.query.flag("local")?;
    let digest = admin.query.flag("digest")?;
    let group = group(request.uri())?;
    json(&admin.with_deadline(app.node.status().group(group, local, digest)).await?)
}

pub(crate) async fn voters(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let group = group(request.uri())?;
    let view = admin.with_deadline(app.node.status().group(group, false, false)).await?;
    let GroupSummary { leader, voters, learners, placement, .. } = view.summary;
    json(&Voters { group, leader, voters, learners, placement })
}

pub(crate) async fn place_automatically(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let group = group(request.uri())?;
    admin.with_deadline(app.node.membership().place_automatically(group)).await?;
    json(&PlacementChanged { group, placement: PlacementMode::Automatic })
}

pub(crate) async fn add_voter(State(app): State<AppState>, request: Request) -> ApiResult {
    add(&app, request, GroupChange::AddVoter).await
}

pub(crate) async fn add_learner(State(app): State<AppState>, request: Request) -> ApiResult {
    add(&app, request, GroupChange::AddLearner).await
}

pub(crate) async fn remove_voter(State(app): State<AppState>, request: Request) -> ApiResult {
    remove(&app, request, GroupChange::RemoveVoter).await
}

pub(crate) async fn remove_learner(State(app): State<AppState>, request: Request) -> ApiResult {
    remove(&app, request, GroupChange::RemoveLearner).await
}

pub(crate) async fn transfer_leader(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let group = group(request.uri())?;
    let NodeBody { node: leader } = request_body::read_object(&app, request, admin.deadline).await?;
    app.node.membership().transfer_leader(group, leader, admin.deadline).await?;
    Ok(Json(LeaderTransferred { group, leader }).into_response())
}

pub(crate) async fn snapshot(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let group = group(request.uri())?;
    let last_index = app.node.snapshot(group, admin.deadline).await?;
    Ok(Json(SnapshotTaken { group, last_index }).into_response())
}

async fn add(app: &AppState, request: Request, change: fn(NodeId) -> GroupChange) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let group = group(request.uri())?;
    let NodeBody { node } = request_body::read_object(app, request, admin.deadline).await?;
    start(app, &admin, group, change(node)).await
}

async fn remove(app: &AppState, request: Request, change: fn(NodeId) -> GroupChange) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let group = group(request.uri())?;
    let node = node_id(request.uri(), NODE_SEGMENT)?;
    start(app, &admin, group, change(node)).await
}

async fn start(app: &AppState, admin: &AdminRequest, group: GroupId, change: GroupChange) -> ApiResult {
    let operation = admin.with_deadline(app.node.membership().change_group(group, change)).await?;
    admin.operation_response(&app.node, operation).await
}
