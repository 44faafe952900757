//! `/v1/cluster/groups` and `/v1/cluster/slots`.

use serde_json::json;

use super::cluster::{admin, begins};
use quorate_common::error::ErrorKind::{Conflict, DiskFull, InvalidValue, OperationRunning, UnknownGroup, UnknownMember};
use crate::handlers::groups::{AddGroupsBody, Groups, Led, MoveSlotsBody, NodeBody, SnapshotTaken};
use crate::openapi::operation::DescribedCall;
use crate::openapi::document::Document;
use crate::openapi::parameters::{DIGEST, LOCAL};
use crate::openapi::problems::BODY;
use quorate_common::api_types::GroupView;

const TAG: &str = "groups";

/// Describes these paths.
pub(super) fn add(document: &mut Document) {
    let (all, view) = (document.schema::<Groups>(), document.schema::<GroupView>());
    let list = admin(TAG, "listGroups", "List the groups").gives(200, "The groups", &[], all);
    document.add("get", "/v1/cluster/groups", list);
    slots(document);
    let show = admin(TAG, "showGroup", "Show a group as its leader sees it")
        .with(&[&LOCAL, &DIGEST])
        .gives(200, "The group", &[], view)
        .fails(&[UnknownGroup]);
    document.add("get", "/v1/cluster/groups/{group}", show);
    replicas(document);
    let led = document.schema::<Led>();
    let transfer =
        to_node(document, "transferLeader", "Hand the leadership to a voter, and wait until it leads")
            .gives(200, "It leads", &[], led)
            .fails(&[Conflict]);
    document.add("put", "/v1/cluster/groups/{group}/leader", transfer);
    let taken = document.schema::<SnapshotTaken>();
    let snapshot = admin(TAG, "takeSnapshot", "Take a snapshot now")
        .gives(200, "It is taken", &[], taken)
        .fails(&[UnknownGroup, DiskFull, OperationRunning]);
    document.add("post", "/v1/cluster/groups/{group}/snapshot", snapshot);
}

/// Describes how groups come and go, and how slots move.
fn slots(document: &mut Document) {
    let (count, span) = (document.schema::<AddGroupsBody>(), document.schema::<MoveSlotsBody>());
    let add = admin(TAG, "addGroups", "Add groups, and give each its share of the slots")
        .may_take(json!({ "application/json": { "schema": count, "example": { "count": 3 } } }))
        .fails(BODY)
        .fails(&[InvalidValue]);
    let add = begins(document, add);
    document.add("post", "/v1/cluster/groups", add);
    let remove = admin(TAG, "removeGroup", "Give the slots of a group to the others, and remove it")
        .text("For ever: its number does not come back.")
        .fails(&[UnknownGroup]);
    let remove = begins(document, remove);
    document.add("delete", "/v1/cluster/groups/{group}", remove);
    let moves = admin(TAG, "moveSlots", "Move slots with their keys to a group")
        .text("Clients go on to use them. Unless this is paused, slots that are spread too unevenly move again.")
        .takes(span, json!({ "first": 0, "last": 99, "to": 2 }))
        .fails(BODY)
        .fails(&[InvalidValue, UnknownGroup]);
    let moves = begins(document, moves);
    document.add("post", "/v1/cluster/slots", moves);
}

fn replicas(document: &mut Document) {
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
        let add = begins(document, add);
        document.add("post", path, add);
        let remove = admin(TAG, remove.0, remove.1).fails(&[UnknownGroup, UnknownMember]);
        let remove = begins(document, remove);
        document.add("delete", one, remove);
    }
}

/// Returns a call about a group whose body names a node.
fn to_node(document: &mut Document, id: &'static str, summary: &'static str) -> DescribedCall {
    let body = document.schema::<NodeBody>();
    admin(TAG, id, summary)
        .takes(body, json!({ "node": 4 }))
        .fails(BODY)
        .fails(&[UnknownGroup, UnknownMember])
}
