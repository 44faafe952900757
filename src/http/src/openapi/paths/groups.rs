//! OpenAPI operations for `/v1/cluster/groups` and `/v1/cluster/slots`.

use quorate_common::api_types::GroupView;
use quorate_common::error::ErrorKind::{
    Conflict, DiskFull, InvalidValue, OperationRunning, UnknownGroup, UnknownNode,
};
use serde_json::json;

use super::cluster::{admin, long_running};
use crate::handlers::groups::{
    AddGroupsBody, Groups, LeaderTransferred, MoveSlotsBody, NodeBody, PlacementChanged, SnapshotTaken,
    Voters,
};
use crate::openapi::document::Document;
use crate::openapi::operation_builder::OperationSpec;
use crate::openapi::parameters::{DIGEST, LOCAL};
use crate::openapi::problems::BODY_ERRORS;

const TAG: &str = "groups";

/// Adds the group and slot endpoints to the OpenAPI document.
pub(super) fn add(document: &mut Document) {
    let all = document.schema::<Groups>();
    let view = document.schema::<GroupView>();
    let list = admin(TAG, "listGroups", "List the groups").json_response(200, "The groups", &[], all);
    document.add("get", "/v1/cluster/groups", list);
    slots(document);
    let show = admin(TAG, "showGroup", "Show a group as its leader sees it")
        .params(&[&LOCAL, &DIGEST])
        .json_response(200, "The group", &[], view)
        .errors(&[UnknownGroup]);
    document.add("get", "/v1/cluster/groups/{group}", show);
    replicas(document);
    let led = document.schema::<LeaderTransferred>();
    let transfer =
        to_node(document, "transferLeader", "Transfer leadership to a voter and wait for completion")
            .json_response(200, "The new leader", &[], led)
            .errors(&[Conflict]);
    document.add("put", "/v1/cluster/groups/{group}/leader", transfer);
    let taken = document.schema::<SnapshotTaken>();
    let snapshot = admin(TAG, "takeSnapshot", "Take a snapshot now")
        .json_response(200, "The snapshot was taken", &[], taken)
        .errors(&[UnknownGroup, DiskFull, OperationRunning]);
    document.add("post", "/v1/cluster/groups/{group}/snapshot", snapshot);
}

/// Describes adding and removing groups, and slot migration.
fn slots(document: &mut Document) {
    let count = document.schema::<AddGroupsBody>();
    let span = document.schema::<MoveSlotsBody>();
    let add = admin(TAG, "addGroups", "Add groups and migrate a share of the slots to each")
        .optional_body(json!({ "application/json": { "schema": count, "example": { "count": 3 } } }))
        .errors(BODY_ERRORS)
        .errors(&[InvalidValue]);
    let add = long_running(document, add);
    document.add("post", "/v1/cluster/groups", add);
    let remove = admin(TAG, "removeGroup", "Migrate a group's slots to the other groups and remove it")
        .description("Removal is permanent: the group id is never reused.")
        .errors(&[UnknownGroup]);
    let remove = long_running(document, remove);
    document.add("delete", "/v1/cluster/groups/{group}", remove);
    let merge = admin(TAG, "mergeGroups", "Migrate all slots to one group and remove the others")
        .description("Refused if the cluster has more nodes than its replication factor.");
    let merge = long_running(document, merge);
    document.add("post", "/v1/cluster/merge", merge);
    let moves = admin(TAG, "moveSlots", "Migrate slots and their keys to a group")
        .description(
            "The keys stay available during the migration. Unless rebalancing is paused, a migration that \
             the rebalancer would undo is refused.",
        )
        .json_body(span, json!({ "first": 0, "last": 99, "to": 2 }))
        .errors(BODY_ERRORS)
        .errors(&[InvalidValue, UnknownGroup]);
    let moves = long_running(document, moves);
    document.add("post", "/v1/cluster/slots", moves);
}

fn replicas(document: &mut Document) {
    let voters = admin(TAG, "listVoters", "List the voters and learners of a group")
        .json_response(200, "The members", &[], document.schema::<Voters>())
        .errors(&[UnknownGroup]);
    document.add("get", "/v1/cluster/groups/{group}/voters", voters);
    let automatic = admin(TAG, "placeAutomatically", "Return a group to automatic placement")
        .description(
            "Adding or removing a voter makes a group manually placed, and the rebalancer then only replaces its \
             dead or drained voters. After this request it chooses all voters again.",
        )
        .json_response(200, "The group is placed automatically", &[], document.schema::<PlacementChanged>())
        .errors(&[UnknownGroup, OperationRunning]);
    document.add("delete", "/v1/cluster/groups/{group}/placement", automatic);
    for (path, one, add, remove) in [
        (
            "/v1/cluster/groups/{group}/voters",
            "/v1/cluster/groups/{group}/voters/{node}",
            ("addVoter", "Add a voter: a learner first, promoted once it has caught up"),
            ("removeVoter", "Remove a voter"),
        ),
        (
            "/v1/cluster/groups/{group}/learners",
            "/v1/cluster/groups/{group}/learners/{node}",
            ("addLearner", "Add a learner"),
            ("removeLearner", "Remove a learner"),
        ),
    ] {
        let add = to_node(document, add.0, add.1);
        let add = long_running(document, add);
        document.add("post", path, add);
        let remove = admin(TAG, remove.0, remove.1).errors(&[UnknownGroup, UnknownNode]);
        let remove = long_running(document, remove);
        document.add("delete", one, remove);
    }
}

/// Returns a group operation whose request body identifies a node.
fn to_node(document: &mut Document, id: &'static str, summary: &'static str) -> OperationSpec {
    let body = document.schema::<NodeBody>();
    admin(TAG, id, summary)
        .json_body(body, json!({ "node": 4 }))
        .errors(BODY_ERRORS)
        .errors(&[UnknownGroup, UnknownNode])
}
