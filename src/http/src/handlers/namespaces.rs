//! `/v1/namespaces`: namespace management, including quotas and usage.

use axum::extract::{Request, State};
use quorate_base::key::NamespaceId;
use quorate_common::api_types::NamespaceView;
use quorate_common::error::{Error, ErrorKind};
use quorate_common::namespace::{MEMORY_QUOTA_MIN, NamespaceSettings};
use quorate_node::errors::invalid_value;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::mirror::namespace_name;
use super::operations::AdminRequest;
use crate::problem::ApiResult;
use crate::response::json;
use crate::{AppState, request_body};

/// All namespaces.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Namespaces {
    namespaces: Vec<NamespaceView>,
}

/// The result of deleting a namespace.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct NamespaceDeleted {
    deleted: bool,
    name: String,
}

/// The body of `PUT` and `PATCH`.
#[derive(Debug, Deserialize)]
struct ChangeRequest {
    db: Option<NamespaceId>,
    #[serde(flatten)]
    settings: request_body::UniqueFields<Value>,
}

pub(crate) async fn list(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let namespaces = admin.with_deadline(app.node.namespaces().list(admin.deadline)).await?;
    json(&Namespaces { namespaces })
}

pub(crate) async fn show(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let name = namespace_name(request.uri())?;
    let all = admin.with_deadline(app.node.namespaces().list(admin.deadline)).await?;
    let found = all.into_iter().find(|namespace| namespace.name == name || namespace.db.to_string() == name);
    json(&found.ok_or_else(|| Error::not_applied(ErrorKind::UnknownNamespace, "unknown namespace"))?)
}

/// `PUT /v1/namespaces/{ns}`: replaces all settings, and creates the namespace if it does not exist.
pub(crate) async fn put(State(app): State<AppState>, request: Request) -> ApiResult {
    configure(&app, request, |_, fields| Value::Object(fields.clone())).await
}

/// `PATCH /v1/namespaces/{ns}`: applies a JSON Merge Patch, and creates the namespace if it does not exist.
pub(crate) async fn patch(State(app): State<AppState>, request: Request) -> ApiResult {
    configure(&app, request, NamespaceSettings::patched).await
}

/// Atomically replaces a namespace's settings by what `combine` makes of them and the request's fields.
async fn configure(
    app: &AppState,
    request: Request,
    combine: fn(&NamespaceSettings, &Map<String, Value>) -> Value,
) -> ApiResult {
    let name = namespace_name(request.uri())?;
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let ChangeRequest { db, settings } = request_body::read_object(app, request, admin.deadline).await?;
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
    json(&admin.with_deadline(app.node.namespaces().configure(&name, db, change, admin.deadline)).await?)
}

/// `DELETE /v1/namespaces/{ns}`: removes its keys too.
pub(crate) async fn delete(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let name = namespace_name(request.uri())?;
    admin.with_deadline(app.node.namespaces().remove(&name, admin.deadline)).await?;
    json(&NamespaceDeleted { deleted: true, name })
}
