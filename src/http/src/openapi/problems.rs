//! OpenAPI definitions of errors (RFC 9457 problems): one response per status and set of error kinds, and one
//! example per kind.

use quorate_common::error::{Error, ErrorKind};
use serde_json::{Map, Value, json};

use super::{headers, schemas};
use crate::problem::{Problem, describe, type_of};

/// The media type of error responses (RFC 9457 problem details).
pub(super) const MEDIA_TYPE: &str = "application/problem+json";

/// Errors that any key operation can return.
pub(super) const COMMON_ERRORS: &[ErrorKind] = &[
    ErrorKind::BadRequest,
    ErrorKind::QueueFull,
    ErrorKind::Internal,
    ErrorKind::NoLeader,
    ErrorKind::NotReady,
    ErrorKind::Moving,
    ErrorKind::Timeout,
];
/// Errors that an operation with a JSON body can return before parsing it.
pub(super) const BODY_ERRORS: &[ErrorKind] = &[ErrorKind::TooLarge, ErrorKind::MediaType];
/// Errors that a write can return.
pub(super) const WRITE_ERRORS: &[ErrorKind] =
    &[ErrorKind::VersionMismatch, ErrorKind::QuotaExceeded, ErrorKind::DiskFull];
/// Errors that a path with a namespace and a key can return.
pub(super) const KEY_ERRORS: &[ErrorKind] =
    &[ErrorKind::BadKey, ErrorKind::UnknownNamespace, ErrorKind::NotFound];
/// Errors that the authentication and CSRF checks can return before the handler runs.
pub(super) const AUTH_ERRORS: &[ErrorKind] =
    &[ErrorKind::Unauthenticated, ErrorKind::Forbidden, ErrorKind::Misdirected, ErrorKind::RateLimited];
/// Errors that an administrative operation can return.
pub(super) const ADMIN_ERRORS: &[ErrorKind] = &[
    ErrorKind::BadRequest,
    ErrorKind::Internal,
    ErrorKind::NoLeader,
    ErrorKind::NotReady,
    ErrorKind::Timeout,
];

/// Returns the name and description of the response for these kinds of problems, which all have the same
/// status.
pub(super) fn response(status: u16, kinds: &[ErrorKind]) -> (String, Value) {
    let names: Vec<_> = kinds.iter().map(|kind| describe(*kind).1).collect();
    let titles: Vec<_> = kinds.iter().map(|kind| describe(*kind).2).collect();
    let described = json!({
        "description": titles.join("; "),
        "headers": headers::references(headers::for_error_status(status)),
        "content": { MEDIA_TYPE: content(status, kinds) },
    });
    (format!("{status}-{}", names.join(".")), described)
}

/// Returns the OpenAPI content of the error response for these error kinds.
pub(super) fn content(status: u16, kinds: &[ErrorKind]) -> Value {
    let types: Vec<_> = kinds.iter().map(|kind| type_of(*kind)).collect();
    let examples: Map<_, _> = kinds.iter().map(|kind| example_of(*kind)).collect();
    let own = json!({ "properties": { "type": { "enum": types }, "status": { "const": status } } });
    json!({ "schema": { "allOf": [schemas::reference("Problem"), own] }, "examples": examples })
}

fn example_of(kind: ErrorKind) -> (String, Value) {
    let (_, name, _) = describe(kind);
    (name.to_owned(), json!({ "$ref": format!("#/components/examples/{name}") }))
}

/// Returns an example error response for `kind`, with the example's name.
pub(super) fn example(kind: ErrorKind) -> (String, Value) {
    let (_, name, title) = describe(kind);
    let error = Error::of_read(kind, title);
    (name.to_owned(), json!({ "value": Problem::from_error(&error, Some("4f1d2c3b5a697887")) }))
}
