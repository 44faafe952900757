//! OpenAPI operations for `/v1/namespaces`.

use quorate_common::api_types::NamespaceView;
use quorate_common::error::ErrorKind::{Conflict, InvalidValue, OperationRunning, UnknownNamespace};
use quorate_common::namespace::NamespaceSettings;
use serde_json::json;

use super::cluster::admin;
use crate::handlers::namespaces::{NamespaceDeleted, Namespaces};
use crate::openapi::document::Document;
use crate::openapi::problems::BODY_ERRORS;

const TAG: &str = "namespaces";

/// Adds the `/v1/namespaces` endpoints to the OpenAPI document.
pub(super) fn add(document: &mut Document) {
    let (all, one) = (document.schema::<Namespaces>(), document.schema::<NamespaceView>());
    let list = admin(TAG, "listNamespaces", "List the namespaces with their settings and usage")
        .json_response(200, "The namespaces", &[], all)
        .link(200, "showNamespace", json!({ "ns": "$response.body#/namespaces/0/name" }));
    document.add("get", "/v1/namespaces", list);
    let show = admin(TAG, "showNamespace", "Show a namespace")
        .json_response(200, "The namespace", &[], one)
        .errors(&[UnknownNamespace]);
    document.add("get", "/v1/namespaces/{ns}", show);
    let settings = document.schema::<NamespaceSettings>();
    let put = admin(TAG, "putNamespace", "Create a namespace or replace its settings")
        .description(
            "Replaces all settings, and creates the namespace if it does not exist. A lowered quota takes \
             effect within seconds.",
        )
        .json_body(settings.clone(), json!({ "eviction": "s3-fifo", "max_keys": 100_000 }))
        .json_response(200, "The settings", &[], settings)
        .errors(BODY_ERRORS)
        .errors(&[InvalidValue, Conflict, OperationRunning, UnknownNamespace]);
    document.add("put", "/v1/namespaces/{ns}", put);
    let deleted = document.schema::<NamespaceDeleted>();
    let delete = admin(TAG, "deleteNamespace", "Delete a namespace with all its keys")
        .json_response(200, "The namespace was deleted", &[], deleted)
        .errors(&[UnknownNamespace, InvalidValue, OperationRunning]);
    document.add("delete", "/v1/namespaces/{ns}", delete);
}
