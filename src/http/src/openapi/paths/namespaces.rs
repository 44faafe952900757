//! OpenAPI operations for `/v1/namespaces`.

use quorate_common::api_types::{NamespaceConfig, NamespaceView};
use quorate_common::error::ErrorKind::{Conflict, InvalidValue, OperationRunning, UnknownNamespace};
use quorate_common::namespace::{LoaderSettings, NamespaceSettings};
use serde_json::{Value, json};
use utoipa::PartialSchema;

use super::cluster::admin;
use crate::handlers::namespaces::{NamespaceDeleted, Namespaces};
use crate::openapi::document::Document;
use crate::openapi::problems::BODY_ERRORS;

const TAG: &str = "namespaces";

/// Adds the `/v1/namespaces` endpoints to the OpenAPI document.
pub(super) fn add(document: &mut Document) {
    let all = document.schema::<Namespaces>();
    let one = document.schema::<NamespaceView>();
    let list = admin(TAG, "listNamespaces", "List the namespaces with their settings and usage")
        .json_response(200, "The namespaces", &[], all)
        .link(200, "showNamespace", json!({ "ns": "$response.body#/namespaces/0/name" }));
    document.add("get", "/v1/namespaces", list);
    let show = admin(TAG, "showNamespace", "Show a namespace")
        .json_response(200, "The namespace", &[], one)
        .errors(&[UnknownNamespace]);
    document.add("get", "/v1/namespaces/{ns}", show);
    let config = document.schema::<NamespaceConfig>();
    let put = admin(TAG, "putNamespace", "Create a namespace or replace its settings")
        .description(
            "Replaces all settings, and creates the namespace if it does not exist. A lowered quota takes \
             effect within seconds.",
        )
        .json_body(put_body(), json!({ "eviction": "s3-fifo", "keys_max": 100_000 }))
        .json_response(200, "The namespace's database number and settings", &[], config.clone())
        .errors(BODY_ERRORS)
        .errors(&[InvalidValue, Conflict, OperationRunning, UnknownNamespace]);
    document.add("put", "/v1/namespaces/{ns}", put);
    let patch = admin(TAG, "patchNamespace", "Create a namespace or change some of its settings")
        .description(
            "Applies a JSON Merge Patch (RFC 7396) atomically: omitted settings are kept, `null` clears a \
             setting, and `loader` is merged by field. Creates the namespace if it does not exist.",
        )
        .json_body(patch_body(), json!({ "keys_max": 100_000, "ttl_max_ms": null }))
        .json_response(200, "The namespace's database number and settings", &[], config)
        .errors(BODY_ERRORS)
        .errors(&[InvalidValue, Conflict, OperationRunning, UnknownNamespace]);
    document.add("patch", "/v1/namespaces/{ns}", patch);
    let deleted = document.schema::<NamespaceDeleted>();
    let delete = admin(TAG, "deleteNamespace", "Delete a namespace with all its keys")
        .json_response(200, "The namespace was deleted", &[], deleted)
        .errors(&[UnknownNamespace, InvalidValue, Conflict, OperationRunning]);
    document.add("delete", "/v1/namespaces/{ns}", delete);
}

/// Returns the schema of the settings with the additional field `db`.
fn put_body() -> Value {
    let mut schema = json!(NamespaceSettings::schema());
    schema["properties"]["db"] = json!({
        "type": ["integer", "null"],
        "minimum": 0,
        "maximum": u16::MAX,
        "description": "The Redis database that gets this name, with its keys. Default: a new one, from 1024 up.",
    });
    schema
}

/// Like [`put_body`], but the loader's `url` is optional, because the current one is kept.
fn patch_body() -> Value {
    let mut schema = put_body();
    let mut loader = json!(LoaderSettings::schema());
    loader["required"] = json!([]);
    schema["properties"]["loader"] = json!({ "oneOf": [{ "type": "null" }, loader] });
    schema
}
