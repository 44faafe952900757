//! Generates `docs/openapi.json` (OpenAPI 3.1) from the declarations of the routes.
//!
//! This is test code, and the binary embeds its output. The contract test (`cluster-tests/compat/contract`)
//! checks responses against the document, and `cluster-tests/compat/http` generates clients from it.

mod document;
mod operation;
mod schemas;
mod tests;
