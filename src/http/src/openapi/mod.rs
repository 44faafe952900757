//! Generates `docs/openapi.json` (OpenAPI 3.1) from the declarations of the routes.
//!
//! This is test code, and the binary embeds its output. The contract test
//! (`cluster-tests/python/compat/contract`) checks responses against the document, and
//! `cluster-tests/python/compat/http` generates clients from it.

mod compatibility;
mod document;
mod generator_hints;
mod operation;
mod schemas;
mod tests;
