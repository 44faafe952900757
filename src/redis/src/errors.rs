//! Maps cluster errors to the error codes that Redis clients understand.
//!
//! The leading code determines what a client does. Clients retry after `CLUSTERDOWN`, `TRYAGAIN`, `LOADING`
//! and `MASTERDOWN`, so these are used only if nothing was changed. No client library recognises `UNKNOWN`.
//! It means that the write may have been applied, or may still be, at most once.

use quorate_common::error::{Error, ErrorKind};
use quorate_util::outcome::Outcome;

use crate::protocol::Value;

/// The error for keys in different slots, which Redis Cluster clients must avoid.
pub const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";
/// The error for a slot whose group has no leader.
pub const NOT_SERVED: &str = "CLUSTERDOWN Hash slot not served";
/// The error of a node that is still starting.
pub const LOADING: &str = "LOADING Quorate is loading the dataset in memory";

/// Returns the error reply for a failed request.
pub fn to_reply(error: &Error) -> Value {
    Value::Error(text(error))
}

impl From<Error> for Value {
    fn from(error: Error) -> Self {
        to_reply(&error)
    }
}

/// Returns whether a reply is a transient error after which nothing was changed.
pub fn is_retryable(reply: &Value) -> bool {
    let codes = ["CLUSTERDOWN ", "TRYAGAIN ", "LOADING "];
    matches!(reply, Value::Error(text) if codes.iter().any(|code| text.starts_with(code)))
}

/// Returns whether a reply reports a write with an unknown outcome.
pub fn is_unknown(reply: &Value) -> bool {
    matches!(reply, Value::Error(text) if text.starts_with("UNKNOWN "))
}

/// Returns whether a reply is a `WRONGTYPE` error.
pub fn is_wrong_type(reply: &Value) -> bool {
    matches!(reply, Value::Error(text) if text.starts_with("WRONGTYPE "))
}

fn text(error: &Error) -> String {
    let detail = &error.detail;
    if error.outcome == Some(Outcome::Unknown) {
        return format!("UNKNOWN The write may have happened: {detail}");
    }
    match error.kind {
        ErrorKind::NoLeader => format!("{NOT_SERVED}: {detail}"),
        ErrorKind::Moving => format!("TRYAGAIN {detail}"),
        ErrorKind::Timeout if error.outcome == Some(Outcome::NotApplied) => format!("TRYAGAIN {detail}"),
        ErrorKind::NotReady => format!("{LOADING}: {detail}"),
        ErrorKind::QuotaExceeded => {
            format!("OOM command not allowed when used memory > 'maxmemory'. ({detail})")
        }
        ErrorKind::DiskFull => format!("OOM command not allowed while the disk is full: {detail}"),
        ErrorKind::QueueFull => format!("BUSY {detail}; try again"),
        ErrorKind::RateLimited => format!("THROTTLED {detail}"),
        ErrorKind::TooStale => format!("MASTERDOWN {detail}"),
        _ => format!("ERR {detail}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn assert_code(error: Error, code: &str) {
        let message = text(&error);
        assert_eq!(message.split(' ').next(), Some(code), "{message}");
    }

    #[test]
    fn error_kinds_map_to_redis_codes() {
        assert_code(Error::not_applied(ErrorKind::NoLeader, "d"), "CLUSTERDOWN");
        assert_code(Error::not_applied(ErrorKind::Timeout, "d"), "TRYAGAIN");
        assert_code(Error::of_read(ErrorKind::Moving, "d"), "TRYAGAIN");
        assert_code(Error::not_applied(ErrorKind::NotReady, "d"), "LOADING");
        assert_code(Error::not_applied(ErrorKind::DiskFull, "d"), "OOM");
        assert_code(Error::not_applied(ErrorKind::QuotaExceeded, "d"), "OOM");
        assert_code(Error::not_applied(ErrorKind::QueueFull, "d"), "BUSY");
        assert_code(Error::not_applied(ErrorKind::RateLimited, "d"), "THROTTLED");
        assert_code(Error::of_read(ErrorKind::TooStale, "d"), "MASTERDOWN");
        assert_code(Error::of_read(ErrorKind::Timeout, "d"), "ERR");
    }

    #[test]
    fn unknown_outcome_never_gets_a_retryable_code() {
        for kind in [ErrorKind::NoLeader, ErrorKind::Moving, ErrorKind::Timeout, ErrorKind::NotReady] {
            assert_code(Error::unknown(kind, "d"), "UNKNOWN");
        }
    }
}
