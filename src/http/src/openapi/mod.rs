//! `GET /v1/openapi.json`: the OpenAPI 3.1 document for this API.
//!
//! The binary embeds `docs/openapi.json`. This module's tests generate that file from the error table, the
//! limits, and the schemas derived from the handlers' types, so the generator is test-only code. The router
//! refuses undocumented paths and inputs, a test checks that every documented path is served, and the
//! contract test (`cluster-tests/compat/contract`) checks responses against the document.
//!
//! To document a new endpoint, add a `document.add(…)` call next to those of related endpoints.

#[cfg(test)]
mod document;
#[cfg(test)]
mod headers;
mod inputs;
#[cfg(test)]
mod operation_builder;
#[cfg(test)]
mod parameters;
#[cfg(test)]
mod paths;
#[cfg(test)]
mod problems;
#[cfg(test)]
mod schemas;
#[cfg(test)]
mod tests;

use axum::http::header;
use axum::response::IntoResponse;

pub(crate) use self::inputs::route_inputs;

const TEXT: &str = include_str!("../../../../docs/openapi.json");

/// Returns the OpenAPI document as JSON.
pub fn openapi() -> &'static str {
    TEXT
}

/// `GET /v1/openapi.json`. Works before the node has joined a cluster.
pub(crate) async fn show() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], openapi())
}
