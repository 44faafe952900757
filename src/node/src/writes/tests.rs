//! Tests for the mapping of proposal errors to client errors.

use std::time::Duration;

use quorate_api::error::{Error, ErrorKind};
use quorate_group::ProposeError;
use quorate_primitives::codec::DecodeError;
use quorate_primitives::outcome::Outcome;
use tokio::time::Instant;

use crate::deadline::millis_until;
use crate::routing::{Attempt, attempt_of};
use crate::rpc::Declined;
use crate::writes::proposal::declined;

/// Returns the client's error for a failed proposal to group 7.
fn error_of(error: ProposeError, deadline: Instant) -> Error {
    match declined(7, 0, deadline, error) {
        Declined::Error(error) => error,
        other => panic!("this is no error for a client: {other:?}"),
    }
}

/// Only a request that was certainly not proposed may be retried or reported as not applied.
#[test]
fn proposal_errors_map_to_the_right_outcome() {
    let now = Instant::now();
    let later = now + Duration::from_secs(60);
    assert_eq!(declined(7, 0, later, ProposeError::NotLeader(Some(2))), Declined::NotLeader(Some(2)));
    let full = error_of(ProposeError::QueueFull, later);
    assert_eq!((full.kind, full.outcome), (ErrorKind::QueueFull, Some(Outcome::NotApplied)));
    let malformed = error_of(ProposeError::Malformed(DecodeError::Invalid("key")), later);
    assert_eq!((malformed.kind, malformed.outcome), (ErrorKind::BadRequest, Some(Outcome::NotApplied)));
    for (deadline, kind) in [(later, ErrorKind::NoLeader), (now, ErrorKind::Timeout)] {
        let unknown = error_of(ProposeError::Unknown("gone".into()), deadline);
        assert_eq!((unknown.kind, unknown.outcome, unknown.group), (kind, Some(Outcome::Unknown), Some(7)));
    }
}

#[test]
fn only_not_leader_redirects() {
    assert!(matches!(attempt_of(Ok(1)), Attempt::Finished(Ok(1))));
    assert!(matches!(attempt_of::<u8>(Err(Declined::NotLeader(Some(3)))), Attempt::Redirect(Some(3))));
    let unknown = Error::unknown(ErrorKind::NoLeader, "gone");
    let attempt = attempt_of::<u8>(Err(Declined::Error(unknown.clone())));
    assert!(matches!(attempt, Attempt::Finished(Err(error)) if error == unknown));
}

#[tokio::test(start_paused = true)]
async fn remaining_time_is_forwarded_in_milliseconds() {
    assert_eq!(millis_until(Instant::now() + Duration::from_millis(250)), 250);
    assert_eq!(millis_until(Instant::now()), 0);
}
