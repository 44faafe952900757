//! `/v1/namespaces`.

use serde_json::json;

use super::cluster::admin;
use quorate_common::error::ErrorKind::{Conflict, InvalidValue, OperationRunning, UnknownNamespace};
use crate::handlers::namespaces::{NamespaceDeleted, Namespaces};
use crate::openapi::document::Document;
use crate::openapi::problems::BODY;
use quorate_common::namespace::NamespaceSettings;
use quorate_common::api_types::NamespaceView;

const TAG: &str = "namespaces";

/// Describes these paths.
pub(super) fn add(document: &mut Document) {
    let (all, one) = (document.schema::<Namespaces>(), document.schema::<NamespaceView>());
    let list = admin(TAG, "listNamespaces", "List the namespaces, what each may hold and what it holds")
        .gives(200, "The namespaces", &[], all)
        .link(200, "showNamespace", json!({ "ns": "$response.body#/namespaces/0/name" }));
    document.add("get", "/v1/namespaces", list);
    let show = admin(TAG, "showNamespace", "Show a namespace")
        .gives(200, "The namespace", &[], one)
        .fails(&[UnknownNamespace]);
    document.add("get", "/v1/namespaces/{ns}", show);
    let settings = document.schema::<NamespaceSettings>();
    let put = admin(TAG, "putNamespace", "Set what a namespace may hold")
        .text("It replaces all settings. A name that is new creates a namespace. A bound that is lowered takes effect within seconds.")
        .takes(settings.clone(), json!({ "eviction": "s3-fifo", "max_keys": 100_000 }))
        .gives(200, "The settings", &[], settings)
        .fails(BODY)
        .fails(&[InvalidValue, Conflict, OperationRunning, UnknownNamespace]);
    document.add("put", "/v1/namespaces/{ns}", put);
    let deleted = document.schema::<NamespaceDeleted>();
    let delete = admin(TAG, "deleteNamespace", "Delete a namespace with all its keys")
        .gives(200, "It is deleted", &[], deleted)
        .fails(&[UnknownNamespace, InvalidValue, OperationRunning]);
    document.add("delete", "/v1/namespaces/{ns}", delete);
}
