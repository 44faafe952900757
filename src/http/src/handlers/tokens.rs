//! `/v1/tokens`: creates tokens, which are users with a generated password, and lists and deletes users of
//! any kind.

use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use quorate_auth::User;
use quorate_common::api_types::TokenView;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_node::TokenRequest;
use serde::{Deserialize, Serialize};

use super::operations::{AdminRequest, text_segment};
use crate::middleware::auth;
use crate::problem::ApiResult;
use crate::response::json;
use crate::{AppState, request_body};

const ID_SEGMENT: usize = 2;

/// The body of `POST /v1/tokens`.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct TokenBody {
    name: String,
    /// The rules of `ACL SETUSER`, such as `~user:* &* +@all -@admin db=default`, `admin` or `metrics`.
    allow: Vec<String>,
    expires_in_ms: Option<u64>,
    /// Rate limit in operations per second, enforced per node. Over HTTP, each request counts as one
    /// operation.
    #[cfg_attr(test, schema(minimum = 1))]
    operations_per_second: Option<u64>,
}

/// A newly created token. This is the only response that includes its secret.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct TokenCreated<'a> {
    #[serde(flatten)]
    view: TokenView,
    token: &'a str,
}

/// All tokens.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Tokens {
    tokens: Vec<TokenView>,
}

/// The result of deleting a token.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct TokenDeleted {
    deleted: bool,
    id: String,
}

pub(crate) async fn list(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let users = admin.with_deadline(app.node.users().list()).await?;
    json(&Tokens { tokens: users.stored().map(view).collect() })
}

pub(crate) async fn show(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let id = id(&request)?;
    let users = admin.with_deadline(app.node.users().list()).await?;
    let token = users.stored().find(|user| id_of(user) == id).ok_or_else(unknown)?;
    json(&view(token))
}

pub(crate) async fn create(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let caller = auth::caller(request.extensions())?;
    let TokenBody { name, allow, expires_in_ms, operations_per_second } =
        request_body::read_object(&app, request, admin.deadline).await?;
    let expires_in = expires_in_ms.map(Duration::from_millis);
    let request = TokenRequest { name, allow, expires_in, operations_per_second };
    let (token, secret) = admin.with_deadline(app.node.users().create_token(&caller, request)).await?;
    let created = TokenCreated { view: view(&token), token: secret.expose() };
    Ok((StatusCode::CREATED, json(&created)?).into_response())
}

pub(crate) async fn delete(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(&app.node, request.uri())?;
    let id = id(&request)?;
    let caller = auth::caller(request.extensions())?;
    if admin.with_deadline(app.node.users().delete(&caller, |user| id_of(user) == id)).await? == 0 {
        return Err(unknown().into());
    }
    json(&TokenDeleted { deleted: true, id })
}

fn id(request: &Request) -> Result<String> {
    text_segment(request.uri(), ID_SEGMENT).ok_or_else(unknown)
}

fn unknown() -> Error {
    Error::not_applied(ErrorKind::UnknownToken, "unknown token id")
}

fn id_of(user: &User) -> String {
    format!("{:016x}", user.id())
}

fn view(user: &User) -> TokenView {
    let User { created_ms, expires_ms, operations_per_second, .. } = *user;
    let id = id_of(user);
    let name = user.name().to_owned();
    let allow = user.permissions();
    TokenView { id, name, allow, created_ms, expires_ms, operations_per_second }
}
