//! `/v1/cluster`, its members, and `/v1/operations`.

use serde_json::{Value, json};

use quorate_common::error::ErrorKind::{Conflict, InvalidValue, OperationRunning, UnknownMember, UnknownOperation, WouldLoseQuorum};
use crate::handlers::cluster::{DrainBody, Formed, InitBody, MemberBody, Members, PauseBody};
use crate::openapi::operation::DescribedCall;
use crate::openapi::document::Document;
use crate::openapi::headers::LOCATION;
use crate::openapi::parameters::{TIMEOUT, WAIT};
use crate::openapi::problems::{ADMIN, BODY};
use crate::handlers::operations::Operations;
use quorate_common::api_types::{ClusterView, HistoryView, NodeView, Operation, RebalanceView};

const TAG: &str = "cluster";

/// Describes these paths.
pub(super) fn add(document: &mut Document) {
    let cluster = document.schema::<ClusterView>();
    let show = admin(TAG, "showCluster", "Show the cluster").gives(200, "The cluster", &[], cluster);
    document.add("get", "/v1/cluster", show);
    let history = document.schema::<HistoryView>();
    let past = admin(TAG, "showHistory", "Show the last hour in figures")
        .text("Each node remembers its own part. Nodes that do not answer are left out.")
        .gives(200, "The periods", &[], history);
    document.add("get", "/v1/cluster/history", past);
    init(document);
    rebalancing(document);
    members(document);
    operations(document);
}

/// Returns a call about the cluster with this tag.
pub(super) fn admin(tag: &'static str, id: &'static str, summary: &'static str) -> DescribedCall {
    DescribedCall::new(tag, id, summary).with(&[&TIMEOUT]).fails(ADMIN)
}

/// Adds the answers of a call that begins a long operation.
pub(super) fn begins(document: &mut Document, call: DescribedCall) -> DescribedCall {
    let operation = document.schema::<Operation>();
    call.with(&[&WAIT])
        .gives(202, "It has begun", &[&LOCATION], operation.clone())
        .gives(200, "It is done (`wait`)", &[&LOCATION], operation)
        .link(202, "showOperation", json!({ "id": "$response.body#/id" }))
        .fails(&[Conflict, WouldLoseQuorum, OperationRunning])
}

fn init(document: &mut Document) {
    let (body, formed) = (document.schema::<InitBody>(), document.schema::<Formed>());
    let init = admin(TAG, "initCluster", "Form a cluster of this node and its peers")
        .text("Changes nothing when there is one already, and says `created: false`.")
        .may_take(json!({ "application/json": { "schema": body } }))
        .gives(200, "There is a cluster", &[], formed)
        .fails(BODY)
        .fails(&[Conflict]);
    document.add("post", "/v1/cluster/init", init);
}

fn rebalancing(document: &mut Document) {
    let (view, body) = (document.schema::<RebalanceView>(), document.schema::<PauseBody>());
    let show = admin(TAG, "showRebalancing", "Show which replicas and leaderships move by themselves").gives(
        200,
        "They, and why",
        &[],
        view,
    );
    let pause = admin(
        TAG,
        "pauseRebalancing",
        "Stop replicas and leaderships from moving by themselves, or let them",
    )
    .takes(body.clone(), json!({ "paused": true }))
    .gives(200, "It is so", &[], body)
    .fails(BODY)
    .fails(&[OperationRunning]);
    document.add("get", "/v1/cluster/rebalance", show);
    document.add("put", "/v1/cluster/rebalance", pause);
}

fn members(document: &mut Document) {
    let (all, body) = (document.schema::<Members>(), document.schema::<MemberBody>());
    let node = document.schema::<NodeView>();
    let list = admin(TAG, "listMembers", "List the nodes").gives(200, "The nodes", &[], all);
    let add = admin(TAG, "addMember", "Admit a node that is started with this id and these addresses")
        .takes(body, member_example())
        .gives(200, "It is admitted", &[], node)
        .fails(BODY)
        .fails(&[InvalidValue, Conflict, OperationRunning]);
    document.add("get", "/v1/cluster/members", list);
    document.add("post", "/v1/cluster/members", add);
    let drained = document.schema::<DrainBody>();
    let drain = admin(TAG, "drainMember", "Move all replicas away from a node, or let it have some again")
        .text("The answer comes at once. The node is empty once no group has it as a voter.")
        .takes(drained.clone(), json!({ "drained": true }))
        .gives(200, "It is so", &[], drained)
        .fails(BODY)
        .fails(&[UnknownMember, Conflict, OperationRunning]);
    document.add("put", "/v1/cluster/members/{node}", drain);
    let remove = admin(TAG, "removeMember", "Take a node out of every group, then out of the cluster")
        .text("For ever: its id does not come back.")
        .fails(&[UnknownMember]);
    let remove = begins(document, remove);
    document.add("delete", "/v1/cluster/members/{node}", remove);
}

fn member_example() -> Value {
    json!({ "id": 4, "http": "10.0.0.4:7070", "peer": "10.0.0.4:7170", "zone": "b" })
}

fn operations(document: &mut Document) {
    let (all, one) = (document.schema::<Operations>(), document.schema::<Operation>());
    let list = admin(TAG, "listOperations", "List long operations, the newest first")
        .gives(200, "The operations the cluster remembers", &[], all)
        .link(200, "showOperation", json!({ "id": "$response.body#/operations/0/id" }));
    let show = admin(TAG, "showOperation", "Show how a long operation goes")
        .gives(200, "The operation", &[], one)
        .fails(&[UnknownOperation]);
    document.add("get", "/v1/operations", list);
    document.add("get", "/v1/operations/{id}", show);
    let one = document.schema::<Operation>();
    let cancel = admin(TAG, "cancelOperation", "End an operation that moves slots, after its present step")
        .gives(200, "It ends", &[], one)
        .fails(&[UnknownOperation, Conflict, OperationRunning]);
    document.add("delete", "/v1/operations/{id}", cancel);
}
