//! `/v1/cluster/groups` and `/v1/cluster/slots`: the Raft groups, their slots, voters, learners, leaders and
//! snapshots.

use axum::extract::State;
use quorate_api::error::ErrorKind::{
    Conflict, DiskFull, InvalidValue, OperationRunning, UnknownGroup, UnknownNode,
};
use quorate_api::types::{GroupSummary, GroupView, PlacementMode};
use quorate_cluster::GroupChange;
use quorate_primitives::slot::Slot;
use quorate_primitives::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

use super::operations::operation_response;
use crate::AppState;
use crate::audit::RequestAudit;
use crate::extract::{AdminRequest, GroupPath, JsonBody, NodePath, OptionalJsonBody};
use crate::problem::ApiResult;
use crate::response::json;
use crate::route::HttpRoute;
use crate::route::RouteAccess::Admin;
use crate::route::parameters::{DIGEST, LOCAL};

/// A request body that identifies a node.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct NodeBody {
    /// The node id.
    #[cfg_attr(test, schema(value_type = u64, minimum = 1))]
    node: NodeId,
}

/// The body of `POST /v1/cluster/groups`.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct AddGroupsBody {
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
struct MoveSlotsBody {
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
struct Groups {
    /// The status of each group.
    groups: Vec<GroupView>,
}

/// The members of a group.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Voters {
    /// The group id.
    group: GroupId,
    /// The leader, if there is one.
    leader: Option<NodeId>,
    /// The ids of the nodes that are voting members.
    voters: Vec<NodeId>,
    /// The ids of the nodes that receive the group's log but do not vote.
    learners: Vec<NodeId>,
    /// Whether the rebalancer or an operator chooses the voters.
    placement: PlacementMode,
}

/// A group and how its voters are now chosen.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct PlacementChanged {
    /// The group id.
    group: GroupId,
    /// Always `automatic`: the rebalancer chooses the voters.
    placement: PlacementMode,
}

/// A group and its new leader.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct LeaderTransferred {
    /// The group id.
    group: GroupId,
    /// The id of the node that now leads the group.
    leader: NodeId,
}

/// A group and the last index in its snapshot.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct SnapshotTaken {
    /// The group id.
    group: GroupId,
    /// The index of the last log entry that the leader's snapshot includes; `null` if the leader has applied
    /// no entry yet.
    last_index: Option<u64>,
}

pub(super) fn routes() -> Vec<HttpRoute> {
    vec![
        HttpRoute::get("/v1/cluster/groups", Admin, list).named("listGroups", "List the groups").returns::<Groups>("The groups"),
        HttpRoute::post("/v1/cluster/groups", Admin, add_groups)
            .named("addGroups", "Add groups and migrate a share of the slots to each")
            .example(r#"{"count": 3}"#)
            .errors(&[InvalidValue])
            .long_running(),
        HttpRoute::delete("/v1/cluster/groups/{group}", Admin, remove_group)
            .named("removeGroup", "Migrate a group's slots to the other groups and remove it")
            .details("Removal is permanent: the group id is never reused.")
            .long_running(),
        HttpRoute::post("/v1/cluster/merge", Admin, merge_groups)
            .named("mergeGroups", "Migrate all slots to one group and remove the others")
            .details("Refused if the cluster has more nodes than its replication factor.")
            .long_running(),
        HttpRoute::post("/v1/cluster/slots", Admin, move_slots)
            .named("moveSlots", "Migrate slots and their keys to a group")
            .details(
                "The keys stay available during the migration. Unless rebalancing is paused, a migration that \
                 the rebalancer would undo is refused.",
            )
            .example(r#"{"first": 0, "last": 99, "to": 2}"#)
            .errors(&[InvalidValue, UnknownGroup])
            .long_running(),
        HttpRoute::get("/v1/cluster/groups/{group}", Admin, show)
            .named("showGroup", "Show a group as its leader sees it")
            .params(&[&LOCAL, &DIGEST])
            .returns::<GroupView>("The group"),
        HttpRoute::post("/v1/cluster/groups/{group}/snapshot", Admin, snapshot)
            .named("takeSnapshot", "Take a snapshot now")
            .returns::<SnapshotTaken>("The snapshot was taken")
            .errors(&[DiskFull, OperationRunning]),
    ]
}

async fn list(State(app): State<AppState>, admin: AdminRequest) -> ApiResult {
    json(&Groups { groups: admin.with_deadline(app.node.status().groups()).await? })
}

async fn add_groups(
    State(app): State<AppState>,
    admin: AdminRequest,
    OptionalJsonBody(body): OptionalJsonBody<AddGroupsBody>,
) -> ApiResult {
    let count = body.map_or_else(one, |body| body.count);
    let operation = admin.with_deadline(app.node.migration().add_groups(count)).await?;
    operation_response(&app, &admin, operation).await
}

async fn remove_group(
    State(app): State<AppState>,
    admin: AdminRequest,
    GroupPath(group): GroupPath,
) -> ApiResult {
    let operation = admin.with_deadline(app.node.migration().remove_group(group)).await?;
    operation_response(&app, &admin, operation).await
}

async fn merge_groups(State(app): State<AppState>, admin: AdminRequest) -> ApiResult {
    let operation = admin.with_deadline(app.node.migration().merge_groups()).await?;
    operation_response(&app, &admin, operation).await
}

async fn move_slots(
    State(app): State<AppState>,
    admin: AdminRequest,
    audit: RequestAudit,
    JsonBody(body): JsonBody<MoveSlotsBody>,
) -> ApiResult {
    let MoveSlotsBody { first, last, to } = body;
    audit.name("slots", format_args!("{first}-{last}"));
    audit.name("group", to);

    admin.with_deadline(app.node.rebalancer().check_slot_move((first, last), to)).await?;
    let operation = admin.with_deadline(app.node.migration().move_slots((first, last), to)).await?;
    operation_response(&app, &admin, operation).await
}

async fn show(State(app): State<AppState>, admin: AdminRequest, GroupPath(group): GroupPath) -> ApiResult {
    let local = admin.query.flag("local")?;
    let digest = admin.query.flag("digest")?;
    json(&admin.with_deadline(app.node.status().group(group, local, digest)).await?)
}

pub(super) fn member_routes() -> Vec<HttpRoute> {
    vec![
        HttpRoute::get("/v1/cluster/groups/{group}/voters", Admin, voters)
            .named("listVoters", "List the voters and learners of a group")
            .returns::<Voters>("The members"),
        add("/v1/cluster/groups/{group}/voters", GroupChange::AddVoter)
            .named("addVoter", "Add a voter: a learner first, promoted once it has caught up"),
        remove("/v1/cluster/groups/{group}/voters/{node}", GroupChange::RemoveVoter).named("removeVoter", "Remove a voter"),
        add("/v1/cluster/groups/{group}/learners", GroupChange::AddLearner).named("addLearner", "Add a learner"),
        remove("/v1/cluster/groups/{group}/learners/{node}", GroupChange::RemoveLearner).named("removeLearner", "Remove a learner"),
        HttpRoute::delete("/v1/cluster/groups/{group}/placement", Admin, place_automatically)
            .named("placeAutomatically", "Return a group to automatic placement")
            .details(
                "Adding or removing a voter makes a group manually placed, and the rebalancer then only replaces its \
                 dead or drained voters. After this request it chooses all voters again.",
            )
            .returns::<PlacementChanged>("The group is placed automatically")
            .errors(&[OperationRunning]),
        HttpRoute::put("/v1/cluster/groups/{group}/leader", Admin, transfer_leader)
            .named("transferLeader", "Transfer leadership to a voter and wait for completion")
            .example(r#"{"node": 4}"#)
            .returns::<LeaderTransferred>("The new leader")
            .errors(&[UnknownNode, Conflict]),
    ]
}

async fn voters(State(app): State<AppState>, admin: AdminRequest, GroupPath(group): GroupPath) -> ApiResult {
    let view = admin.with_deadline(app.node.status().group(group, false, false)).await?;
    let GroupSummary { leader, voters, learners, placement, .. } = view.summary;
    json(&Voters { group, leader, voters, learners, placement })
}

async fn place_automatically(
    State(app): State<AppState>,
    admin: AdminRequest,
    GroupPath(group): GroupPath,
) -> ApiResult {
    admin.with_deadline(app.node.membership().place_automatically(group)).await?;
    json(&PlacementChanged { group, placement: PlacementMode::Automatic })
}

async fn transfer_leader(
    State(app): State<AppState>,
    admin: AdminRequest,
    GroupPath(group): GroupPath,
    audit: RequestAudit,
    JsonBody(NodeBody { node: leader }): JsonBody<NodeBody>,
) -> ApiResult {
    audit.name("node", leader);
    app.node.membership().transfer_leader(group, leader, admin.deadline).await?;
    json(&LeaderTransferred { group, leader })
}

async fn snapshot(
    State(app): State<AppState>,
    admin: AdminRequest,
    GroupPath(group): GroupPath,
) -> ApiResult {
    let last_index = app.node.snapshot(group, admin.deadline).await?;
    json(&SnapshotTaken { group, last_index })
}

/// Declares a route that gives the node in the request body a role in the group.
fn add(path: &'static str, change: fn(NodeId) -> GroupChange) -> HttpRoute {
    let handler =
        move |State(app), admin, audit: RequestAudit, GroupPath(group), JsonBody(NodeBody { node })| {
            audit.name("node", node);
            start(app, admin, group, change(node))
        };
    HttpRoute::post(path, Admin, handler).example(r#"{"node": 4}"#).errors(&[UnknownNode]).long_running()
}

/// Declares a route that takes a role in the group from the node in the path.
fn remove(path: &'static str, change: fn(NodeId) -> GroupChange) -> HttpRoute {
    let handler =
        move |State(app), admin, GroupPath(group), NodePath(node)| start(app, admin, group, change(node));
    HttpRoute::delete(path, Admin, handler).long_running()
}

async fn start(app: AppState, admin: AdminRequest, group: GroupId, change: GroupChange) -> ApiResult {
    let operation = admin.with_deadline(app.node.membership().change_group(group, change)).await?;
    operation_response(&app, &admin, operation).await
}
