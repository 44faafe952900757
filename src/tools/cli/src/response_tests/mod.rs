//! Tests that the commands read the responses of older and newer releases.
//!
//! Each JSON file has responses by path. They were recorded from three nodes of the commit that it is named
//! after, one of which was down.

use quorate_api::error::{Error, ErrorKind};
use quorate_api::health::HealthState;
use quorate_api::types::{
    BackupState, ClusterView, Event, NodeState, Operation, OperationState, PlacementMode, RebalanceView,
    ReplicaTransfer, SettingsView, Transfer, VersionHold,
};
use quorate_cli_io::api_client::CliResponse;
use quorate_cli_io::error::Failure;
use serde_json::{Value, json};

use crate::{group, namespace, node};

const RECORDINGS: [&str; 2] = [include_str!("949391bc.json"), include_str!("9a5cc02cd.json")];
const NEWER: &str = "from-a-newer-release";

fn response(body: &Value) -> CliResponse {
    CliResponse { body: body.to_string().into(), endpoint: String::new() }
}

/// Reads a response as the commands do.
fn read(path: &str, body: &Value) -> Result<(), Failure> {
    let response = response(body);
    match path {
        "/v1/cluster" => response.read::<ClusterView>().map(drop),
        "/v1/cluster/config" => response.read::<SettingsView>().map(drop),
        "/v1/cluster/events" => response.rows::<Event>("events").map(drop),
        "/v1/cluster/groups/1" => group::read_view(&response).map(drop),
        "/v1/cluster/rebalance" => response.read::<RebalanceView>().map(drop),
        "/v1/namespaces" => response.rows::<namespace::Namespace>("namespaces").map(drop),
        "/v1/operations" => response.rows::<Operation>("operations").map(drop),
        other => panic!("no command reads {other}"),
    }
}

/// Returns the latest recording, with the parts that only a busy or failing cluster reports.
fn latest() -> Value {
    let mut all: Value = serde_json::from_str(RECORDINGS[RECORDINGS.len() - 1]).unwrap();
    let transfer = Transfer::default();
    all["/v1/cluster"]["transfers"] = json!([ReplicaTransfer { group: 1, node: 3, transfer }]);
    all["/v1/cluster"]["version_held_by"] = json!([VersionHold { node: 3, reason: "it is down".into() }]);
    all["/v1/cluster/groups/1"]["replicas"][2]["transfer"] = json!(transfer);
    all["/v1/operations"]["operations"][0]["error"] = json!(Error::unknown(ErrorKind::Timeout, "too slow"));
    all
}

/// Returns the JSON pointer of each value within `json`.
fn pointers(json: &Value) -> Vec<String> {
    let children: Vec<(String, &Value)> = match json {
        Value::Object(fields) => fields.iter().map(|(name, child)| (name.clone(), child)).collect(),
        Value::Array(elements) => {
            elements.iter().enumerate().map(|(at, child)| (at.to_string(), child)).collect()
        }
        _ => Vec::new(),
    };

    let mut all = Vec::new();
    for (name, child) in children {
        all.push(format!("/{name}"));
        all.extend(pointers(child).iter().map(|rest| format!("/{name}{rest}")));
    }
    all
}

#[test]
fn responses_of_every_release_are_read() {
    for recording in RECORDINGS {
        let all: Value = serde_json::from_str(recording).unwrap();
        for (path, body) in all.as_object().unwrap() {
            read(path, body).unwrap_or_else(|failure| panic!("{path}: {failure:?}"));
        }
    }
}

#[test]
fn any_field_may_be_missing() {
    for (path, body) in latest().as_object().unwrap() {
        for pointer in pointers(body) {
            let (parent, field) = pointer.rsplit_once('/').unwrap();
            let mut changed = body.clone();
            let Some(object) = changed.pointer_mut(parent).unwrap().as_object_mut() else { continue };
            object.remove(field);

            // Without its only field, a body is not the expected response at all.
            let is_unrelated = changed == json!({});
            assert_eq!(read(path, &changed).is_err(), is_unrelated, "{path} without {pointer}");
        }
    }
}

#[test]
fn any_enum_may_have_an_unknown_value() {
    for (path, body) in latest().as_object().unwrap() {
        for pointer in pointers(body).iter().filter(|pointer| body.pointer(pointer).unwrap().is_string()) {
            let mut changed = body.clone();
            *changed.pointer_mut(pointer).unwrap() = NEWER.into();
            read(path, &changed).unwrap_or_else(|failure| panic!("{path} at {pointer}: {failure:?}"));
        }
    }
}

#[test]
fn unknown_value_is_not_taken_for_a_good_state() {
    let mut all = latest();
    let cluster = &mut all["/v1/cluster"];
    for pointer in ["/health/state", "/nodes/0/state", "/groups/0/placement", "/backups/state"] {
        *cluster.pointer_mut(pointer).unwrap() = NEWER.into();
    }
    let view: ClusterView = response(cluster).read().unwrap();
    assert_eq!((view.health.state, view.nodes[0].state), (HealthState::Unknown, NodeState::Unknown));
    assert_eq!(view.groups[0].placement, PlacementMode::Unknown);
    assert_eq!(view.backups.unwrap().state, BackupState::Unknown);

    let operation = &mut all["/v1/operations"]["operations"][0];
    operation["state"] = NEWER.into();
    assert_eq!(response(operation).read::<Operation>().unwrap().state, OperationState::Running);
}

#[test]
fn server_neither_accepts_nor_writes_an_unknown_value() {
    assert!(serde_json::from_value::<NodeState>(NEWER.into()).is_err());
    assert!(serde_json::to_value(NodeState::Unknown).is_err());
}

#[test]
fn no_node_is_stopped_on_the_basis_of_a_missing_field() {
    let complete = &latest()["/v1/cluster"];
    assert!(node::read_membership(&response(complete)).is_ok());

    for (parent, field) in [("", "groups"), ("/groups/1", "voters"), ("/groups/1/health", "essential")] {
        let mut changed = complete.clone();
        changed.pointer_mut(parent).unwrap().as_object_mut().unwrap().remove(field);
        assert!(node::read_membership(&response(&changed)).is_err(), "{parent}/{field}");
    }
}
