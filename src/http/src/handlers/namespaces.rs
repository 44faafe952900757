//! `/v1/namespaces`: the namespaces, what each may hold, and what it holds.

use crate::problem::ApiResult;
use axum::extract::{Request, State};
use axum::response::IntoResponse;
use serde::Serialize;

use crate::response::json;
use super::operations::{Admin, segment};
use crate::{App, body, path};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::namespace::NamespaceSettings;
use quorate_common::api_types::NamespaceView;

/// The position of the name in `/v1/namespaces/{ns}`.
const NAME_SEGMENT: usize = 2;

/// All namespaces.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Namespaces {
    namespaces: Vec<NamespaceView>,
}

/// What became of a namespace.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct NamespaceDeleted {
    deleted: bool,
    name: String,
}

/// `GET /v1/namespaces`.
pub(crate) async fn list(State(app): State<App>, request: Request) -> ApiResult {
    let admin = Admin::parse(request.uri(), &[])?;
    let namespaces = admin.within(app.node.namespaces(admin.deadline)).await?;
    Ok(json(&Namespaces { namespaces })?.into_response())
}

/// `GET /v1/namespaces/{ns}`.
pub(crate) async fn show(State(app): State<App>, request: Request) -> ApiResult {
    let (admin, name) = (Admin::parse(request.uri(), &[])?, name(&request)?);
    let found = one(&app, &admin, &name).await?;
    Ok(json(&found)?.into_response())
}

/// `PUT /v1/namespaces/{ns}`: replaces all settings. A name that is new creates a namespace.
pub(crate) async fn put(State(app): State<App>, request: Request) -> ApiResult {
    let name = name(&request)?;
    let (parts, body) = request.into_parts();
    let admin = Admin::parse(&parts.uri, &[])?;
    let text = body::read_json(&parts.headers, body, app.body_bytes_max(), admin.deadline).await?;
    let settings: NamespaceSettings = body::object(&text)?;
    let changed = admin.within(app.node.change_namespace(&name, |own| *own = settings.clone())).await?;
    Ok(json(&changed)?.into_response())
}

/// `DELETE /v1/namespaces/{ns}`: removes its keys too.
pub(crate) async fn delete(State(app): State<App>, request: Request) -> ApiResult {
    let (admin, name) = (Admin::parse(request.uri(), &[])?, name(&request)?);
    admin.within(app.node.remove_namespace(&name, admin.deadline)).await?;
    Ok(json(&NamespaceDeleted { deleted: true, name })?.into_response())
}

async fn one(app: &App, admin: &Admin, name: &str) -> Result<NamespaceView> {
    let all = admin.within(app.node.namespaces(admin.deadline)).await?;
    let found = all.into_iter().find(|namespace| namespace.name == name);
    found.ok_or_else(|| Error::not_applied(ErrorKind::UnknownNamespace, "no namespace has this name"))
}

fn name(request: &Request) -> Result<String> {
    let name =
        path::decode(segment(request.uri(), NAME_SEGMENT)).and_then(|name| String::from_utf8(name).ok());
    name.ok_or_else(|| {
        Error::not_applied(ErrorKind::UnknownNamespace, "the name is not percent-encoded UTF-8")
    })
}
