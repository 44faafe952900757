//! `/v1/tokens`: creates tokens, which are users with a generated password, and lists, updates and deletes
//! users of any kind.

use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use quorate_api::error::Error;
use quorate_api::error::ErrorKind::{Conflict, InvalidValue, OperationRunning, UnknownToken};
use quorate_api::types::TokenView;
use quorate_auth::User;
use quorate_node::TokenRequest;
use quorate_primitives::key::NamespaceId;
use serde::{Deserialize, Serialize};

use crate::AppState;
use crate::audit::RequestAudit;
use crate::extract::{AdminRequest, JsonBody, TokenPath};
use crate::problem::ApiResult;
use crate::response::json;
use crate::route::RouteAccess::Admin;
use crate::route::{HttpRoute, JSON, Schema};

/// The body of `POST /v1/tokens`.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct TokenBody {
    /// The name of the user that is created for the token. No existing user may have this name.
    name: String,
    /// The token's permissions, as rules of `ACL SETUSER`, such as
    /// `~user:* &* +@all -@admin -flushdb -flushall db=default`, `admin` or `metrics`. A string may have
    /// several rules, separated by spaces.
    allow: Vec<String>,
    /// How long the token is valid from now, in ms. If omitted or `null`, it never expires.
    expires_in_ms: Option<u64>,
    /// Rate limit in operations per second, enforced per node. Over HTTP, each request counts as one
    /// operation.
    #[cfg_attr(test, schema(minimum = 1))]
    operations_per_second: Option<u64>,
}

/// The body of `PATCH /v1/tokens/{id}`.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct TokenUpdate {
    /// The permissions that replace all of the token's, in the same form as when a token is created.
    allow: Vec<String>,
}

/// A newly created token. This is the only response that includes its secret.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct TokenCreated<'a> {
    #[serde(flatten)]
    view: TokenView,
    /// The secret, which a client sends as `Authorization: Bearer TOKEN`.
    token: &'a str,
}

/// All tokens.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Tokens {
    /// The tokens and the other users that the cluster stores, without their secrets.
    tokens: Vec<TokenView>,
}

/// The result of deleting a token.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct TokenDeleted {
    /// Always true: an unknown token id is an error.
    deleted: bool,
    /// The id of the deleted token.
    id: String,
}

pub(super) fn routes() -> Vec<HttpRoute> {
    vec![
        HttpRoute::get("/v1/tokens", Admin, list)
            .named("listTokens", "List the tokens, without their secrets")
            .returns::<Tokens>("The tokens"),
        HttpRoute::get("/v1/tokens/{id}", Admin, show)
            .named("showToken", "Show a token")
            .returns::<TokenView>("The token"),
        HttpRoute::post("/v1/tokens", Admin, create)
            .named("createToken", "Create a token")
            .details("The token's secret is returned only in this response.")
            .example(r#"{"name": "app", "allow": ["~user:* +@all -@admin -flushdb -flushall db=default"]}"#)
            .response(201, "The token was created", &[], &[(JSON, Schema::of::<TokenCreated<'static>>())])
            .link("showToken", r#"{"id": "$response.body#/id"}"#)
            .errors(&[InvalidValue, Conflict, OperationRunning]),
        HttpRoute::patch("/v1/tokens/{id}", Admin, update)
            .named("updateToken", "Replace a token's permissions")
            .details("The secret, the expiry and the rate limit stay. A `db=` rule is bound to the namespaces that have its names now.")
            .example(r#"{"allow": ["~* +@all -@admin -flushdb -flushall db=default"]}"#)
            .returns::<TokenView>("The token")
            .errors(&[InvalidValue, Conflict, OperationRunning]),
        HttpRoute::delete("/v1/tokens/{id}", Admin, delete)
            .named("deleteToken", "Delete a token, revoking its access")
            .returns::<TokenDeleted>("The token was deleted")
            .errors(&[OperationRunning]),
    ]
}

async fn list(State(app): State<AppState>, admin: AdminRequest) -> ApiResult {
    let users = admin.with_deadline(app.node.users().list()).await?;
    let is_dead = admin.with_deadline(app.node.users().dead_numbers()).await?;
    json(&Tokens { tokens: users.stored().map(|user| view(user, &is_dead)).collect() })
}

async fn show(State(app): State<AppState>, admin: AdminRequest, TokenPath(id): TokenPath) -> ApiResult {
    let users = admin.with_deadline(app.node.users().list()).await?;
    let token = users.stored().find(|user| id_of(user) == id).ok_or_else(unknown)?;
    json(&view(token, admin.with_deadline(app.node.users().dead_numbers()).await?))
}

async fn create(
    State(app): State<AppState>,
    admin: AdminRequest,
    audit: RequestAudit,
    JsonBody(body): JsonBody<TokenBody>,
) -> ApiResult {
    let TokenBody { name, allow, expires_in_ms, operations_per_second } = body;
    audit.name("user", &name);

    let expires_in = expires_in_ms.map(Duration::from_millis);
    let request = TokenRequest { name, allow, expires_in, operations_per_second };
    let (token, secret) =
        admin.with_deadline(app.node.users().create_token(&admin.requesters, &admin.caller, request)).await?;
    audit.name("id", id_of(&token));

    let created = TokenCreated { view: view_of_new_rules(&token), token: secret.expose() };
    Ok((StatusCode::CREATED, json(&created)?).into_response())
}

async fn update(
    State(app): State<AppState>,
    admin: AdminRequest,
    audit: RequestAudit,
    TokenPath(id): TokenPath,
    JsonBody(TokenUpdate { allow }): JsonBody<TokenUpdate>,
) -> ApiResult {
    let number = u64::from_str_radix(&id, 16).ok().filter(|number| format!("{number:016x}") == id);
    let updated =
        app.node.users().update_token(&admin.requesters, &admin.caller, number.ok_or_else(unknown)?, &allow);
    let token = admin.with_deadline(updated).await?.ok_or_else(unknown)?;

    audit.name("user", token.name());
    json(&view_of_new_rules(&token))
}

async fn delete(
    State(app): State<AppState>,
    admin: AdminRequest,
    audit: RequestAudit,
    TokenPath(id): TokenPath,
) -> ApiResult {
    let is_selected = |user: &User| {
        let has_id = id_of(user) == id;
        if has_id {
            audit.name("user", user.name());
        }
        has_id
    };

    if admin.with_deadline(app.node.users().delete(&admin.requesters, &admin.caller, is_selected)).await? == 0
    {
        return Err(unknown().into());
    }
    json(&TokenDeleted { deleted: true, id })
}

fn unknown() -> Error {
    Error::not_applied(UnknownToken, "unknown token id")
}

fn id_of(user: &User) -> String {
    format!("{:016x}", user.id())
}

/// Returns the view of a token whose rules have just been bound to existing namespaces.
fn view_of_new_rules(user: &User) -> TokenView {
    view(user, |_| false)
}

fn view(user: &User, is_dead: impl Fn(NamespaceId) -> bool) -> TokenView {
    let User { created_ms, expires_ms, operations_per_second, .. } = *user;
    let id = id_of(user);
    let name = user.name().to_owned();
    let allow = user.without_dead_bindings(&is_dead).permissions();
    let dead_bindings = user.dead_bindings(is_dead);
    TokenView { id, name, allow, dead_bindings, created_ms, expires_ms, operations_per_second }
}
