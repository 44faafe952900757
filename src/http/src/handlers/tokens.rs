//! `/v1/tokens`: management of access tokens and their permissions.

use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use quorate_common::api_types::TokenView;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_net::auth::Token;
use quorate_node::TokenRequest;
use serde::{Deserialize, Serialize};

use super::operations::{AdminRequest, text_segment};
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
    user: Option<String>,
    /// The rules, such as `read,write on default prefix user:`, `publish,subscribe on channels news.*`, `admin` or `metrics`.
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
    let admin = AdminRequest::parse(request.uri(), &[])?;
    let tokens = admin.with_deadline(app.node.tokens().list()).await?;
    json(&Tokens { tokens: tokens.iter().map(view).collect() })
}

pub(crate) async fn show(State(app): State<AppState>, request: Request) -> ApiResult {
    let (admin, id) = (AdminRequest::parse(request.uri(), &[])?, id(&request)?);
    let tokens = admin.with_deadline(app.node.tokens().list()).await?;
    let token = tokens.iter().find(|token| token.id == id).ok_or_else(unknown)?;
    json(&view(token))
}

pub(crate) async fn create(State(app): State<AppState>, request: Request) -> ApiResult {
    let admin = AdminRequest::parse(request.uri(), &[])?;
    let TokenBody { name, user, allow, expires_in_ms, operations_per_second } =
        request_body::read_object(&app, request, admin.deadline).await?;
    let expires_in = expires_in_ms.map(Duration::from_millis);
    let request = TokenRequest { name, user, allow, expires_in, operations_per_second };
    let (token, secret) = admin.with_deadline(app.node.tokens().create(request)).await?;
    let created = TokenCreated { view: view(&token), token: secret.expose() };
    Ok((StatusCode::CREATED, json(&created)?).into_response())
}

pub(crate) async fn delete(State(app): State<AppState>, request: Request) -> ApiResult {
    let (admin, id) = (AdminRequest::parse(request.uri(), &[])?, id(&request)?);
    admin.with_deadline(app.node.tokens().delete(&id)).await?;
    json(&TokenDeleted { deleted: true, id })
}

fn id(request: &Request) -> Result<String> {
    text_segment(request.uri(), ID_SEGMENT).ok_or_else(unknown)
}

fn unknown() -> Error {
    Error::not_applied(ErrorKind::UnknownToken, "unknown token id")
}

fn view(token: &Token) -> TokenView {
    let Token { id, name, user, created_ms, expires_ms, operations_per_second, .. } = token.clone();
    let allow = token.allow.iter().map(ToString::to_string).collect();
    TokenView { id, name, user, allow, created_ms, expires_ms, operations_per_second }
}
