//! `GET /v1/openapi.json`: the description of this API (OpenAPI 3.1).
//!
//! The description is the file `docs/openapi.json`. The tests of this module generate it from the code: from
//! the table of problems (`problem`), the limits, and the types that the handlers read and write, whose
//! schemas are derived. So the program itself needs none of that code. Guarantees: `routes` refuses to serve
//! a path without a description, and a test checks that every described path is served. The contract test
//! (`cluster-tests/contract`) checks that answers match the description.
//!
//! To add an endpoint, add a `document.add(…)` in `paths`, next to its siblings.

#[cfg(test)]
mod operation;
#[cfg(test)]
mod document;
#[cfg(test)]
mod headers;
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

use std::sync::LazyLock;

use axum::http::header;
use axum::response::IntoResponse;
use serde_json::Value;

const TEXT: &str = include_str!("../../../../docs/openapi.json");

static DESCRIPTION: LazyLock<Value> =
    LazyLock::new(|| serde_json::from_str(TEXT).expect("a test has written it as JSON"));

/// Returns the description of the whole API, as JSON.
pub fn openapi() -> &'static str {
    TEXT
}

/// Returns whether a path of the router is described. The path of an empty key counts as the path of any key,
/// and the rest of a path counts as one parameter.
pub(crate) fn describes(route: &str) -> bool {
    let path = route.replace("{*", "{");
    let path = if path.ends_with('/') { path + "{key}" } else { path };
    DESCRIPTION["paths"].get(&path).is_some()
}

/// `GET /v1/openapi.json`; needs no cluster.
pub(crate) async fn show() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], openapi())
}
