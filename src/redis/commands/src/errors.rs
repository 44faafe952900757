//! Maps cluster errors to the error codes that Redis clients understand.
//!
//! The leading code determines what a client does. Clients retry after `CLUSTERDOWN`, `TRYAGAIN`, `LOADING`
//! and `MASTERDOWN`, so these are used only if nothing was changed. No client library recognises `UNKNOWN`.
//! It means that the write may have been applied, or may still be, at most once.
//!
//! Only cluster clients know `CLUSTERDOWN` and `TRYAGAIN`, so the standalone port, which serves clients
//! without cluster support, translates the errors of an unavailable group: see [`as_loading`],
//! [`is_unconfirmed`] and `docs/design/retries.md#redis-clients`.

use quorate_api::error::{Error, ErrorKind};
use quorate_primitives::outcome::Outcome;

use crate::protocol::Value;

/// The error for keys in different slots, which Redis Cluster clients must avoid.
pub const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";
/// The error for a slot whose group has no leader.
pub const NOT_SERVED: &str = "CLUSTERDOWN Hash slot not served";
/// The error of a node that is still starting.
pub const LOADING: &str = "LOADING Quorate is loading the dataset in memory";
/// The reply to `PING` on a node that has been unable to serve any data group for as long as the request
/// timeout.
pub const UNAVAILABLE: &str =
    "LOADING Quorate is temporarily unavailable: this node reaches no majority of any data group";
/// The error for a command that had no effect, because it timed out, or its keys were locked or migrating.
pub(crate) const NOT_EXECUTED: &str = "TRYAGAIN The command was not executed";
/// The error for a write whose group became unavailable before it reported the result.
const UNCONFIRMED: &str = "UNKNOWN The write was not confirmed in time, and may have happened";

/// Returns the error reply for a failed request.
pub fn to_reply(error: &Error) -> Value {
    Value::Error(text(error))
}

impl From<Error> for Value {
    fn from(error: Error) -> Self {
        to_reply(&error)
    }
}

/// Returns the error for a command that `MULTI` cannot queue.
pub fn not_in_transaction() -> Value {
    Value::err("Command not allowed inside a transaction")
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

/// Converts the error for a command that an unavailable group did not execute to `LOADING`, which
/// standalone clients treat as temporary. Returns `None` for any other error.
///
/// The message is compared as well as the error code, because a script can return any code after it has
/// changed keys, and a retry would then not be safe.
pub fn as_loading(error: &str) -> Option<Value> {
    let detail = error.strip_prefix(NOT_SERVED).or_else(|| error.strip_prefix(NOT_EXECUTED))?;
    Some(Value::Error(format!("LOADING Quorate is temporarily unavailable{detail}")))
}

/// Returns whether an error reports a write whose outcome is unknown because a group was unavailable. Other
/// `UNKNOWN` errors, such as a reply that is too large, would recur with every retry.
pub fn is_unconfirmed(error: &str) -> bool {
    error.starts_with(UNCONFIRMED)
}

/// Returns whether a reply is a `WRONGTYPE` error.
pub fn is_wrong_type(reply: &Value) -> bool {
    matches!(reply, Value::Error(text) if text.starts_with("WRONGTYPE "))
}

/// Reconstructs the error from which [`to_reply`] has built this text, as far as the text allows.
/// Returns `None` if the command itself is at fault.
pub fn from_reply(text: &str) -> Option<Error> {
    // The prefix and suffix by which each kind is recognized. For a kind that invites a retry, the error
    // code alone is not enough, because a script can return any code after it has changed keys.
    const KINDS: [(&str, &str, ErrorKind); 12] = [
        (UNCONFIRMED, "", ErrorKind::Timeout),
        ("UNKNOWN ", "", ErrorKind::Internal),
        (NOT_SERVED, "", ErrorKind::NoLeader),
        (NOT_EXECUTED, "", ErrorKind::Timeout),
        ("LOADING Quorate ", "", ErrorKind::NotReady),
        ("OOM command not allowed while the disk", "", ErrorKind::DiskFull),
        ("OOM command not allowed", "", ErrorKind::QuotaExceeded),
        ("BUSY ", "; try again", ErrorKind::QueueFull),
        ("THROTTLED the namespace's rate limit", "", ErrorKind::RateLimited),
        ("THROTTLED ", " ms)", ErrorKind::RateLimited),
        ("MASTERDOWN this replica ", "", ErrorKind::TooStale),
        ("NOPERM ", "", ErrorKind::Forbidden),
    ];
    let (.., kind) =
        KINDS.into_iter().find(|(start, end, _)| text.starts_with(start) && text.ends_with(end))?;
    Some(if text.starts_with("UNKNOWN ") {
        Error::unknown(kind, text)
    } else {
        Error::not_applied(kind, text)
    })
}

fn text(error: &Error) -> String {
    let detail = &error.detail;
    if error.outcome == Some(Outcome::Unknown) {
        return match error.kind {
            ErrorKind::NoLeader | ErrorKind::Moving | ErrorKind::Timeout | ErrorKind::NotReady => {
                format!("{UNCONFIRMED}: {detail}")
            }
            _ => format!("UNKNOWN The write may have happened: {detail}"),
        };
    }
    match error.kind {
        ErrorKind::NoLeader => format!("{NOT_SERVED}: {detail}"),
        ErrorKind::Moving | ErrorKind::Timeout => format!("{NOT_EXECUTED}: {detail}"),
        ErrorKind::NotReady => format!("{LOADING}: {detail}"),
        ErrorKind::QuotaExceeded => {
            format!("OOM command not allowed when used memory > 'maxmemory'. ({detail})")
        }
        ErrorKind::DiskFull => format!("OOM command not allowed while the disk is full: {detail}"),
        ErrorKind::QueueFull => format!("BUSY {detail}; try again"),
        ErrorKind::RateLimited => format!("THROTTLED {detail}"),
        ErrorKind::TooStale => format!("MASTERDOWN {detail}"),
        ErrorKind::Forbidden => format!("NOPERM {detail}"),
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
        assert_code(Error::of_read(ErrorKind::Timeout, "d"), "TRYAGAIN");
    }

    #[test]
    fn kind_and_outcome_are_recovered_from_a_reply() {
        use ErrorKind::*;
        for kind in [
            NoLeader,
            Timeout,
            NotReady,
            QuotaExceeded,
            DiskFull,
            QueueFull,
            RateLimited,
            TooStale,
            Forbidden,
        ] {
            let error =
                from_reply(&text(&Error::not_applied(kind, "this replica is busy (in 5 ms)"))).unwrap();
            assert_eq!((error.kind, error.outcome), (kind, Some(Outcome::NotApplied)));
            assert_eq!(
                from_reply(&text(&Error::unknown(kind, "d"))).unwrap().outcome,
                Some(Outcome::Unknown)
            );
        }

        // These errors do not come from the cluster, although most begin like one that does.
        for own_fault in [
            "ERR syntax error",
            "BUSYKEY Target key name already exists.",
            "TRYAGAIN from a script",
            "BUSY try later",
            "THROTTLED user 5",
            "MASTERDOWN x",
        ] {
            assert_eq!(from_reply(own_fault), None);
        }
    }

    #[test]
    fn unknown_outcome_never_gets_a_retryable_code() {
        for kind in [ErrorKind::NoLeader, ErrorKind::Moving, ErrorKind::Timeout, ErrorKind::NotReady] {
            assert_code(Error::unknown(kind, "d"), "UNKNOWN");
            let error = text(&Error::unknown(kind, "d"));
            assert!(is_unconfirmed(&error) && as_loading(&error).is_none(), "{error}");
        }
    }

    #[test]
    fn only_errors_of_unavailable_groups_are_translated() {
        for kind in [ErrorKind::NoLeader, ErrorKind::Moving, ErrorKind::Timeout] {
            let loading = Value::Error("LOADING Quorate is temporarily unavailable: d".to_owned());
            assert_eq!(as_loading(&text(&Error::not_applied(kind, "d"))), Some(loading));
        }
        let partly_applied = text(&Error::unknown(ErrorKind::QuotaExceeded, "d"));
        for error in [partly_applied.as_str(), "TRYAGAIN from a script", "UNKNOWN job type"] {
            assert!(!is_unconfirmed(error) && as_loading(error).is_none(), "{error}");
        }
    }
}
