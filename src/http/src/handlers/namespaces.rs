//! `/v1/namespaces`: namespace management, including quotas and usage.

use axum::extract::State;
use quorate_api::error::ErrorKind;
use quorate_api::error::ErrorKind::{Conflict, InvalidValue, OperationRunning};
use quorate_api::types::{NamespaceConfig, NamespaceView};
use quorate_config::namespace::{MEMORY_QUOTA_MIN, NamespaceSettings};
use quorate_node::errors::{invalid_value, unknown_namespace};
use quorate_primitives::key::NamespaceId;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::extract::{AdminRequest, NamespacePath, RequestBody};
use crate::problem::ApiResult;
use crate::response::json;
use crate::route::HttpRoute;
use crate::route::RouteAccess::Admin;
use crate::{AppState, request_body};

/// All namespaces.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Namespaces {
    /// The settings and usage of each namespace.
    namespaces: Vec<NamespaceView>,
}

/// The result of deleting a namespace.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct NamespaceDeleted {
    /// Always true: an unknown namespace is an error.
    deleted: bool,
    /// The deleted namespace, as the request's path named it.
    name: String,
}

/// The body of `PUT` and `PATCH`.
#[derive(Debug, Deserialize)]
struct ChangeRequest {
    /// The Redis database number that the namespace gets. By default, a new namespace gets a new number.
    db: Option<NamespaceId>,
    #[serde(flatten)]
    settings: request_body::UniqueFields<Value>,
}

pub(super) fn routes() -> Vec<HttpRoute> {
    const PATH: &str = "/v1/namespaces/{ns}";
    const CHANGE_ERRORS: &[ErrorKind] = &[InvalidValue, Conflict, OperationRunning];

    vec![
        HttpRoute::get("/v1/namespaces", Admin, list)
            .named("listNamespaces", "List the namespaces with their settings and usage")
            .returns::<Namespaces>("The namespaces")
            .link("showNamespace", r#"{"ns": "$response.body#/namespaces/0/name"}"#),
        HttpRoute::get(PATH, Admin, show).named("showNamespace", "Show a namespace").returns::<NamespaceView>("The namespace"),
        HttpRoute::put(PATH, Admin, put)
            .named("putNamespace", "Create a namespace or replace its settings")
            .details(
                "Replaces all settings, and creates the namespace if it does not exist. A lowered quota takes \
                 effect within seconds.",
            )
            .json_body("NamespaceBody", r#"{"eviction": "s3-fifo", "keys_max": 100000}"#)
            .returns::<NamespaceConfig>("The namespace's database number and settings")
            .errors(CHANGE_ERRORS),
        HttpRoute::patch(PATH, Admin, patch)
            .named("patchNamespace", "Create a namespace or change some of its settings")
            .details(
                "Applies a JSON Merge Patch (RFC 7396) atomically: omitted settings are kept, `null` clears a \
                 setting, and `loader` is merged by field. Creates the namespace if it does not exist.",
            )
            .json_body("NamespacePatch", r#"{"keys_max": 100000, "ttl_max_ms": null}"#)
            .returns::<NamespaceConfig>("The namespace's database number and settings")
            .errors(CHANGE_ERRORS),
        HttpRoute::delete(PATH, Admin, delete)
            .named("deleteNamespace", "Delete a namespace with all its keys")
            .returns::<NamespaceDeleted>("The namespace was deleted")
            .errors(CHANGE_ERRORS),
    ]
}

async fn list(State(app): State<AppState>, admin: AdminRequest) -> ApiResult {
    let namespaces = admin.with_deadline(app.node.namespaces().list(admin.context())).await?;
    json(&Namespaces { namespaces })
}

async fn show(
    State(app): State<AppState>,
    admin: AdminRequest,
    NamespacePath(name): NamespacePath,
) -> ApiResult {
    let all = admin.with_deadline(app.node.namespaces().list(admin.context())).await?;
    let found = all.into_iter().find(|namespace| namespace.name == name || namespace.db.to_string() == name);
    json(&found.ok_or_else(|| unknown_namespace(&name))?)
}

async fn put(
    State(app): State<AppState>,
    admin: AdminRequest,
    name: NamespacePath,
    body: RequestBody,
) -> ApiResult {
    configure(&app, &admin, &name.0, body, |_, fields| Value::Object(fields.clone())).await
}

async fn patch(
    State(app): State<AppState>,
    admin: AdminRequest,
    name: NamespacePath,
    body: RequestBody,
) -> ApiResult {
    configure(&app, &admin, &name.0, body, NamespaceSettings::patched).await
}

/// Atomically replaces a namespace's settings by what `combine` makes of them and the request's fields.
async fn configure(
    app: &AppState,
    admin: &AdminRequest,
    name: &str,
    body: RequestBody,
    combine: fn(&NamespaceSettings, &Map<String, Value>) -> Value,
) -> ApiResult {
    let ChangeRequest { db, settings } = body.object(app).await?;
    let settings: Map<String, Value> = settings.0.into_iter().collect();
    if let Some(bytes @ ..MEMORY_QUOTA_MIN) = settings.get("memory_max_bytes").and_then(Value::as_u64) {
        let detail = format!(
            "memory_max_bytes is {bytes}, below the minimum of {MEMORY_QUOTA_MIN} (1 MiB); give the quota in \
             bytes, or null for no quota"
        );
        return Err(invalid_value(detail).into());
    }
    let change = |current: &NamespaceSettings| {
        request_body::object::<NamespaceSettings>(combine(current, &settings).to_string().as_bytes())
    };
    json(&admin.with_deadline(app.node.namespaces().configure(name, db, change, admin.context())).await?)
}

async fn delete(
    State(app): State<AppState>,
    admin: AdminRequest,
    NamespacePath(name): NamespacePath,
) -> ApiResult {
    admin.with_deadline(app.node.namespaces().remove(&name, admin.context())).await?;
    json(&NamespaceDeleted { deleted: true, name })
}
