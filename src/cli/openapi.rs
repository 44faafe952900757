//! `quorate openapi`.

use super::error::Failure;
use super::output::Output;

/// Prints the description of the HTTP API. It is the same as `GET /v1/openapi.json`, but needs no node.
pub(super) fn run(mut output: Output) -> Result<(), Failure> {
    Ok(output.bytes(crate::http::openapi().as_bytes())?)
}
