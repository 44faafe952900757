//! Errors that several modules create, and changes to the outcome of an error.

use quorate_api::error::{Error, ErrorKind};
use quorate_primitives::GroupId;
use quorate_primitives::outcome::Outcome;

/// Marks an error as not applied, because it occurred before anything was written.
pub fn nothing_written(error: Error) -> Error {
    Error { outcome: Some(Outcome::NotApplied), ..error }
}

/// Marks the outcome as unknown, because other parts of the request may have been applied.
pub fn partly_applied(error: Error) -> Error {
    Error { outcome: Some(Outcome::Unknown), ..error }
}

/// Returns the error for a change that the cluster's current state does not allow.
pub fn conflict(detail: impl Into<String>) -> Error {
    Error::not_applied(ErrorKind::Conflict, detail)
}

pub(crate) fn no_key() -> Error {
    Error::not_applied(ErrorKind::BadRequest, "the command has no key, so it cannot be routed to a group")
}

/// Returns the error for a well-formed request with a value that is not allowed.
pub fn invalid_value(detail: impl Into<String>) -> Error {
    Error::not_applied(ErrorKind::InvalidValue, detail)
}

pub(crate) fn contention_timeout() -> Error {
    let detail = "other transactions changed or locked the keys until the deadline; try again";
    Error::not_applied(ErrorKind::Timeout, detail)
}

/// Returns the error for a request that was divided among the groups by an outdated slot table.
pub(crate) fn just_migrated() -> Error {
    Error::not_applied(ErrorKind::Moving, "a key's slot has just migrated; try again")
}

/// Returns the error for a command to which a group has not replied. That shows neither success nor that
/// nothing was applied, so the outcome is unknown.
pub(crate) fn missing_reply(group: GroupId) -> Error {
    Error::internal("a group returned no reply to a command").group(group)
}
