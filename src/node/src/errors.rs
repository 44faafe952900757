//! Errors that several modules create, and changes to the *outcome* of an error. The outcome states
//! whether a failed write certainly had no effect (not applied) or may have had one (unknown).

use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::idempotency::idempotency_error;
use quorate_api::types::Operation;
use quorate_primitives::GroupId;
use quorate_primitives::limits::TTL_MS_MAX;
use quorate_primitives::outcome::Outcome;
use quorate_state::command::Rejection;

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

/// Checks a TTL in ms, which is `None` if the client's number is no `u64`.
///
/// # Errors
/// `invalid-value` unless the TTL is from 1 to [`TTL_MS_MAX`].
#[inline]
pub fn checked_ttl_ms(ms: Option<u64>) -> Result<u64> {
    ms.filter(|ms| (1..=TTL_MS_MAX).contains(ms)).ok_or_else(|| {
        let detail = format!("the TTL must be an integer between 1 and {TTL_MS_MAX} milliseconds");
        invalid_value(detail)
    })
}

/// Checks the length of a value against `--value-max`.
///
/// # Errors
/// `too-large` if the value is longer.
#[inline]
pub fn check_value_size(bytes: usize, bytes_max: usize) -> Result<()> {
    if bytes <= bytes_max {
        return Ok(());
    }
    let detail = format!("value too large: {bytes} bytes, the limit is {bytes_max} (--value-max)");
    Err(Error::not_applied(ErrorKind::TooLarge, detail))
}

/// Returns the error for a command that the state machine of `group` has rejected.
pub fn rejection_error(rejection: &Rejection, group: GroupId) -> Error {
    if let Some(error) = idempotency_error(rejection) {
        return error.group(group);
    }

    let kind = match rejection {
        Rejection::OperationFailed(failed) => {
            return Error { detail: rejection.to_string(), ..rejection_error(&failed.cause.into(), group) };
        }
        Rejection::Missing => ErrorKind::Miss,
        Rejection::VersionMismatch { .. } | Rejection::ConditionNotMet => ErrorKind::VersionMismatch,
        Rejection::NotANumber | Rejection::NotAFloat => ErrorKind::NotANumber,
        Rejection::Overflow
        | Rejection::WrongContent
        | Rejection::WrongType
        | Rejection::IdempotencyKeyReused
        | Rejection::IdempotencyBudgetFull { .. }
        | Rejection::RequestExpired { .. }
        | Rejection::Skipped
        | Rejection::EarlierWriteNotStored
        | Rejection::ResultNotStored
        | Rejection::ReadNotStored { .. }
        | Rejection::InvalidArgument(_)
        | Rejection::InvalidState(_) => ErrorKind::InvalidValue,
        Rejection::TooLarge | Rejection::OverBudget | Rejection::TooCostly => ErrorKind::TooLarge,
        Rejection::TooMany | Rejection::NotAdmitted | Rejection::NamespaceMismatch { .. } => {
            ErrorKind::QueueFull
        }
        Rejection::StaleFence { .. } => ErrorKind::StaleFence,
        Rejection::NotOwner => ErrorKind::Moving,
        Rejection::Locked | Rejection::Aborted => ErrorKind::Timeout,
    };
    let mut error = Error::not_applied(kind, rejection.to_string()).group(group);
    match rejection {
        Rejection::VersionMismatch { current } => error.current_version = *current,
        Rejection::StaleFence { .. } => {
            error.detail +=
                ", or it is in another namespace, which a write must name in X-Quorate-Fence-Namespace";
        }
        _ => {}
    }
    error
}

/// Returns the error for a name that no namespace has.
#[cold]
pub fn unknown_namespace(name: &str) -> Error {
    let detail = format!(
        "no namespace {name:?} in this cluster; create it with `quorate namespace set NAME`, or with \
         PUT /v1/namespaces/NAME"
    );
    Error::not_applied(ErrorKind::UnknownNamespace, detail)
}

/// Returns the error of a failed admin operation. Its earlier steps are not undone, so the outcome is
/// unknown.
pub fn operation_error(operation: &Operation) -> Error {
    if let Some(error) = &operation.error {
        return partly_applied(error.clone());
    }

    let detail = format!("admin operation {} failed: {}", operation.id, operation.detail);
    let mut error = Error::unknown(ErrorKind::Conflict, detail);
    error.group = operation.group;
    error
}

/// Returns the error for a request whose keys other transactions kept changing or locking until its deadline.
pub fn contention_timeout() -> Error {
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
