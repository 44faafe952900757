//! `GET /v1/openapi.json`: the OpenAPI document, which a test generates from the routes.

use axum::http::header;
use axum::response::IntoResponse;
use axum::routing::get;

use crate::route::RouteAccess::Open;
use crate::route::{HttpRoute, JSON};

pub(super) fn routes() -> Vec<HttpRoute> {
    vec![
        HttpRoute::get("/v1/openapi.json", Open, show)
            .while_starting(get(show))
            .named("openapi", "This OpenAPI document")
            .json_response(200, "OpenAPI 3.1", &[], "OpenApiDocument"),
    ]
}

/// Returns the OpenAPI document as JSON.
pub fn openapi() -> &'static str {
    // This file is a link to `docs/openapi.json`, which `cargo package` replaces with the document.
    include_str!("../../openapi.json")
}

async fn show() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, JSON)], openapi())
}
