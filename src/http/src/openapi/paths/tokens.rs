//! OpenAPI operations for `/v1/tokens`.

use quorate_common::api_types::TokenView;
use quorate_common::error::ErrorKind::{Conflict, InvalidValue, OperationRunning, UnknownToken};
use serde_json::json;

use super::cluster::admin;
use crate::handlers::tokens::{TokenBody, TokenCreated, TokenDeleted, Tokens};
use crate::openapi::document::Document;
use crate::openapi::problems::BODY_ERRORS;

const TAG: &str = "tokens";

/// Adds the `/v1/tokens` endpoints to the OpenAPI document.
pub(super) fn add(document: &mut Document) {
    let all = document.schema::<Tokens>();
    let one = document.schema::<TokenView>();
    let list = admin(TAG, "listTokens", "List the tokens, without their secrets").json_response(
        200,
        "The tokens",
        &[],
        all,
    );
    let body = document.schema::<TokenBody>();
    let created = document.schema::<TokenCreated<'static>>();
    let create = admin(TAG, "createToken", "Create a token")
        .description("The token's secret is returned only in this response.")
        .json_body(body, json!({ "name": "app", "allow": ["~user:* +@all -@admin db=default"] }))
        .json_response(201, "The token was created", &[], created)
        .link(201, "showToken", json!({ "id": "$response.body#/id" }))
        .errors(BODY_ERRORS)
        .errors(&[InvalidValue, Conflict, OperationRunning]);
    document.add("get", "/v1/tokens", list);
    document.add("post", "/v1/tokens", create);
    let show = admin(TAG, "showToken", "Show a token")
        .json_response(200, "The token", &[], one)
        .errors(&[UnknownToken]);
    let deleted = document.schema::<TokenDeleted>();
    let delete = admin(TAG, "deleteToken", "Delete a token, revoking its access")
        .json_response(200, "The token was deleted", &[], deleted)
        .errors(&[UnknownToken, OperationRunning]);
    document.add("get", "/v1/tokens/{id}", show);
    document.add("delete", "/v1/tokens/{id}", delete);
}
