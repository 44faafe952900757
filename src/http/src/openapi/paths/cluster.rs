//! OpenAPI operations for `/v1/cluster`, its nodes, and `/v1/operations`.

use quorate_common::api_types::{
    ClusterView, HistoryView, KeyReport, NodeView, Operation, RebalanceSettings, RebalanceView, SettingsView,
};
use quorate_common::error::ErrorKind::{
    Conflict, InvalidValue, OperationRunning, UnknownNode, UnknownOperation, WouldLoseQuorum,
};
use serde_json::{Value, json};

use crate::handlers::cluster::{AddNodeBody, DrainBody, Events, InitBody, InitResponse, Nodes};
use crate::handlers::operations::Operations;
use crate::openapi::document::Document;
use crate::openapi::headers::LOCATION;
use crate::openapi::operation_builder::OperationSpec;
use crate::openapi::parameters::{HISTORY_NODE, REPLICATION_FACTOR, TIMEOUT, TOP, WAIT};
use crate::openapi::problems::{ADMIN_ERRORS, BODY_ERRORS};

const TAG: &str = "cluster";

/// Adds the cluster, membership and `/v1/operations` endpoints to the OpenAPI document.
pub(super) fn add(document: &mut Document) {
    let cluster = document.schema::<ClusterView>();
    let show = admin(TAG, "showCluster", "Show the cluster").json_response(200, "The cluster", &[], cluster);
    document.add("get", "/v1/cluster", show);
    let history = document.schema::<HistoryView>();
    let past = admin(TAG, "showHistory", "Show the metrics of the last hour")
        .description("Nodes copy each other's history, so it includes nodes that are down now.")
        .params(&[&HISTORY_NODE])
        .json_response(200, "The metrics per period", &[], history)
        .errors(&[UnknownNode]);
    document.add("get", "/v1/cluster/history", past);
    let report = document.schema::<KeyReport>();
    let hot = admin(TAG, "showHotKeys", "List the keys with the most recent reads and writes")
        .params(&[&TOP])
        .json_response(200, "The hottest keys of all namespaces", &[], report.clone());
    document.add("get", "/v1/cluster/hot-keys", hot);
    let big = admin(TAG, "showBigKeys", "List the keys that use the most memory")
        .description("Scans all keys. Shortly before the timeout, returns the keys found so far.")
        .params(&[&TOP])
        .json_response(200, "The biggest keys of all namespaces", &[], report);
    document.add("get", "/v1/cluster/big-keys", big);
    let events = document.schema::<Events>();
    let recent = admin(
        TAG,
        "listEvents",
        "List recent elections, membership changes, repairs and changes of settings",
    )
    .json_response(200, "The events, newest first", &[], events);
    document.add("get", "/v1/cluster/events", recent);
    let verify = admin(TAG, "verifyCluster", "Compare the replicas of every group")
        .description("When the operation is done, `consistency` in `GET /v1/cluster` has the result.");
    let verify = long_running(document, verify);
    document.add("post", "/v1/cluster/verify", verify);
    settings(document);
    init(document);
    rebalancing(document);
    nodes(document);
    operations(document);
}

/// Returns an administrative operation with this tag.
pub(super) fn admin(tag: &'static str, id: &'static str, summary: &'static str) -> OperationSpec {
    OperationSpec::new(tag, id, summary).params(&[&TIMEOUT]).errors(ADMIN_ERRORS)
}

/// Adds the responses of a request that starts a long-running operation.
pub(super) fn long_running(document: &mut Document, spec: OperationSpec) -> OperationSpec {
    let operation = document.schema::<Operation>();
    spec.params(&[&WAIT])
        .json_response(202, "The operation has started", &[&LOCATION], operation.clone())
        .json_response(200, "The operation finished within `wait`", &[&LOCATION], operation)
        .link(202, "showOperation", json!({ "id": "$response.body#/id" }))
        .errors(&[Conflict, WouldLoseQuorum, OperationRunning])
}

fn settings(document: &mut Document) {
    let view = document.schema::<SettingsView>();
    let show = admin(TAG, "showSettings", "Show the settings of all nodes, and their sources").json_response(
        200,
        "The settings",
        &[],
        view,
    );
    let changes = json!({ "type": "object", "additionalProperties": { "type": ["string", "null"] } });
    let change = admin(TAG, "changeSettings", "Change settings in the whole cluster, without a restart")
        .description(
            "Values are written as for the flags. `null` selects the value that each node was started with.",
        )
        .json_body(changes.clone(), json!({ "snapshot-rate": "200MiB" }))
        .json_response(200, "The changes that were made", &[], changes)
        .errors(BODY_ERRORS)
        .errors(&[InvalidValue, Conflict, OperationRunning]);
    document.add("get", "/v1/cluster/config", show);
    document.add("patch", "/v1/cluster/config", change);
}

fn init(document: &mut Document) {
    let body = document.schema::<InitBody>();
    let formed = document.schema::<InitResponse>();
    let init = admin(TAG, "initCluster", "Bootstrap a cluster from this node and its peers")
        .description("If the cluster already exists, nothing changes and the response has `created: false`.")
        .optional_body(json!({ "application/json": { "schema": body } }))
        .json_response(200, "The cluster exists", &[], formed)
        .errors(BODY_ERRORS)
        .errors(&[Conflict]);
    document.add("post", "/v1/cluster/init", init);
}

fn rebalancing(document: &mut Document) {
    let view = document.schema::<RebalanceView>();
    let body = document.schema::<RebalanceSettings>();
    let show = admin(TAG, "showRebalancing", "Show the automatic rebalancing of replicas and leaders")
        .params(&[&REPLICATION_FACTOR])
        .json_response(200, "The planned moves and their reasons", &[], view)
        .errors(&[InvalidValue]);
    let configure =
        admin(TAG, "configureRebalancing", "Pause or resume rebalancing, or change the replication factor")
            .json_body(body.clone(), json!({ "paused": true }))
            .json_response(200, "The new settings", &[], body)
            .errors(BODY_ERRORS)
            .errors(&[InvalidValue, OperationRunning]);
    document.add("get", "/v1/cluster/rebalance", show);
    document.add("put", "/v1/cluster/rebalance", configure);
}

fn nodes(document: &mut Document) {
    let all = document.schema::<Nodes>();
    let body = document.schema::<AddNodeBody>();
    let node = document.schema::<NodeView>();
    let list = admin(TAG, "listNodes", "List the nodes").json_response(200, "The nodes", &[], all);
    let add = admin(TAG, "addNode", "Add a node with this id and these addresses")
        .json_body(body, node_example())
        .json_response(200, "The added node", &[], node)
        .errors(BODY_ERRORS)
        .errors(&[InvalidValue, Conflict, OperationRunning]);
    document.add("get", "/v1/cluster/nodes", list);
    document.add("post", "/v1/cluster/nodes", add);
    let show = admin(TAG, "showNode", "Show a node")
        .json_response(200, "The node", &[], document.schema::<NodeView>())
        .errors(&[UnknownNode]);
    document.add("get", "/v1/cluster/nodes/{node}", show);
    let drained = document.schema::<DrainBody>();
    let drain = admin(TAG, "drainNode", "Drain a node of its replicas, or stop draining it")
        .description("Returns immediately. The node is drained once it is no longer a voter of any group.")
        .json_body(drained.clone(), json!({ "drained": true }))
        .json_response(200, "The new setting", &[], drained)
        .errors(BODY_ERRORS)
        .errors(&[UnknownNode, Conflict, OperationRunning]);
    document.add("put", "/v1/cluster/nodes/{node}", drain);
    let remove = admin(TAG, "removeNode", "Remove a node from all groups and from the cluster")
        .description("Removal is permanent: the node id cannot be reused.")
        .errors(&[UnknownNode]);
    let remove = long_running(document, remove);
    document.add("delete", "/v1/cluster/nodes/{node}", remove);
}

fn node_example() -> Value {
    json!({ "id": 4, "http": "10.0.0.4:7070", "peer": "10.0.0.4:7170", "zone": "b" })
}

fn operations(document: &mut Document) {
    let all = document.schema::<Operations>();
    let one = document.schema::<Operation>();
    let list = admin(TAG, "listOperations", "List long-running operations, newest first")
        .json_response(200, "Current and recent operations", &[], all)
        .link(200, "showOperation", json!({ "id": "$response.body#/operations/0/id" }));
    let show = admin(TAG, "showOperation", "Show the progress of a long-running operation")
        .json_response(200, "The operation", &[], one)
        .errors(&[UnknownOperation]);
    document.add("get", "/v1/operations", list);
    document.add("get", "/v1/operations/{id}", show);
    let one = document.schema::<Operation>();
    let cancel = admin(TAG, "cancelOperation", "Cancel a slot migration after its current step")
        .json_response(200, "The operation is being cancelled", &[], one)
        .errors(&[UnknownOperation, Conflict, OperationRunning]);
    document.add("delete", "/v1/operations/{id}", cancel);
}
