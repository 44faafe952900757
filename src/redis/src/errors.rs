//! Errors of the cluster, in the words that Redis clients act upon.
//!
//! The code at the front decides what a client does. `CLUSTERDOWN`, `TRYAGAIN`, `LOADING` and `MASTERDOWN`
//! make it try again, so they are used only if nothing was changed. No client knows the code `UNKNOWN`. After
//! it the write may have happened, or may still happen, once.

use crate::protocol::Value;
use quorate_common::error::{Error, ErrorKind};
use quorate_util::outcome::Outcome;

/// The keys of a command are not in one slot, which clients of Redis Cluster have to see to.
pub const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";
/// No node leads the group of a slot.
pub const NOT_SERVED: &str = "CLUSTERDOWN Hash slot not served";
/// The node does not serve yet.
pub const LOADING: &str = "LOADING Quorate is loading the dataset in memory";

/// Returns the answer to a request that failed.
pub fn answer(error: &Error) -> Value {
    Value::Error(text(error))
}

/// Returns whether an answer is an error that may pass by itself, and nothing was changed.
pub fn may_pass(answer: &Value) -> bool {
    let codes = ["CLUSTERDOWN ", "TRYAGAIN ", "LOADING "];
    matches!(answer, Value::Error(text) if codes.iter().any(|code| text.starts_with(code)))
}

/// Returns whether an answer says that a write may have happened.
pub fn is_unknown(answer: &Value) -> bool {
    matches!(answer, Value::Error(text) if text.starts_with("UNKNOWN "))
}

/// Returns whether an answer says that a key holds a value of another type.
pub fn is_wrong_type(answer: &Value) -> bool {
    matches!(answer, Value::Error(text) if text.starts_with("WRONGTYPE "))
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
        let said = text(&error);
        assert_eq!(said.split(' ').next(), Some(code), "{said}");
    }

    #[test]
    fn the_code_says_what_a_client_may_do() {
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
    fn a_write_that_may_have_happened_is_never_said_to_be_safe_to_repeat() {
        for kind in [ErrorKind::NoLeader, ErrorKind::Moving, ErrorKind::Timeout, ErrorKind::NotReady] {
            assert_code(Error::unknown(kind, "d"), "UNKNOWN");
        }
    }
}
