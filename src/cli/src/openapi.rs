//! `quorate openapi`: prints the OpenAPI description of the HTTP API.

use crate::error::Failure;
use crate::output::Output;

/// Prints the description of the HTTP API. It is the same as `GET /v1/openapi.json`, but needs no node.
pub(crate) fn run(mut output: Output) -> Result<(), Failure> {
    Ok(output.bytes(quorate_http::openapi().as_bytes())?)
}
