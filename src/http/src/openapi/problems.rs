//! The problems in the description: one response for each status and set of kinds, and one example for each
//! kind.

use serde_json::{Map, Value, json};

use super::{headers, schemas};
use quorate_common::error::{Error, ErrorKind};
use crate::problem::{Problem, describe, type_of};

/// The media type of problems.
pub(super) const MEDIA_TYPE: &str = "application/problem+json";

/// The problems that any call about keys may answer.
pub(super) const FAULTS: &[ErrorKind] = &[
    ErrorKind::BadRequest,
    ErrorKind::QueueFull,
    ErrorKind::Internal,
    ErrorKind::NoLeader,
    ErrorKind::NotReady,
    ErrorKind::Moving,
    ErrorKind::Timeout,
];
/// The problems that a call with a JSON body may answer before its body is parsed.
pub(super) const BODY: &[ErrorKind] = &[ErrorKind::TooLarge, ErrorKind::MediaType];
/// The problems that a change of an entry may answer.
pub(super) const CHANGE: &[ErrorKind] =
    &[ErrorKind::VersionMismatch, ErrorKind::QuotaExceeded, ErrorKind::DiskFull];
/// The problems that a path with a namespace and a key may answer.
pub(super) const KEY: &[ErrorKind] = &[ErrorKind::BadKey, ErrorKind::UnknownNamespace, ErrorKind::NotFound];
/// The problems that any call may answer before its handler runs. They come from the check of tokens, or from
/// the check of browsers.
pub(super) const GUARD: &[ErrorKind] =
    &[ErrorKind::Unauthenticated, ErrorKind::Forbidden, ErrorKind::Misdirected, ErrorKind::RateLimited];
/// The problems that a call about the cluster may answer.
pub(super) const ADMIN: &[ErrorKind] = &[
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
        "headers": headers::references(headers::of_problem(status)),
        "content": { MEDIA_TYPE: content(status, kinds) },
    });
    (format!("{status}-{}", names.join(".")), described)
}

/// Returns the body of the response for these kinds of problems.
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

/// Returns an example of a problem, with its name.
pub(super) fn example(kind: ErrorKind) -> (String, Value) {
    let (_, name, title) = describe(kind);
    let error = Error::of_read(kind, title);
    (name.to_owned(), json!({ "value": Problem::of(&error, Some("4f1d2c3b5a697887")) }))
}
