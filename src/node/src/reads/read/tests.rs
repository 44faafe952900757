//! Tests for read results and retries.

use quorate_group::QueryResult;
use quorate_primitives::key::{DEFAULT_NAMESPACE, Key};
use quorate_primitives::time::GroupTime;
use quorate_state::map::{Revision, ValuePart};

use super::*;

fn read_within(staleness: Option<u64>) -> Read {
    let key = Key::new(DEFAULT_NAMESPACE, b"key").expect("a short key");
    let max_staleness = staleness.map(Duration::from_millis);
    Read { key, consistency: Consistency::Local, max_staleness, part: ValuePart::Full }
}

fn response_with(found: Lookup) -> GroupResponse {
    let reading = QueryResult {
        epochs: Default::default(),
        time_ms: GroupTime::from_ms(9),
        revision: Revision(1),
        last_commit: Revision(0),
        output: QueryOutput::Keys(vec![found]),
    };
    GroupResponse { reading, staleness_ms: Some(100) }
}

/// Returns the read's result, or `None` if it must be retried.
fn take_result(read: Read, response: &mut GroupResponse, deadline: Instant) -> Option<Result<ReadOk>> {
    take_results(1, &[read], response, deadline).pop()
}

#[test]
fn misrouted_read_is_retried_until_the_deadline() {
    let later = Instant::now() + Duration::from_secs(60);
    assert_eq!(take_result(read_within(None), &mut response_with(Lookup::NotOwner), later), None);
    let result = take_result(read_within(None), &mut response_with(Lookup::NotOwner), Instant::now());
    let error = result.expect("the deadline has passed").unwrap_err();
    assert_eq!((error.kind, error.outcome), (ErrorKind::Moving, None));
}

#[test]
fn a_local_read_is_refused_past_the_staleness_allowed() {
    let later = Instant::now() + Duration::from_secs(60);
    let kind = |allowed| {
        let result = take_result(read_within(allowed), &mut response_with(Lookup::Miss), later);
        result.expect("the read is not retried").map(|ok| ok.staleness_ms).map_err(|error| error.kind)
    };
    assert_eq!(kind(Some(99)), Err(ErrorKind::TooStale));
    assert_eq!((kind(Some(100)), kind(None)), (Ok(Some(100)), Ok(Some(100))));
}

#[test]
fn unknown_staleness_fails_any_staleness_limit() {
    let later = Instant::now() + Duration::from_secs(60);
    let mut unconfirmed = GroupResponse { staleness_ms: None, ..response_with(Lookup::Miss) };
    let mut result = |allowed| {
        take_result(read_within(allowed), &mut unconfirmed, later).expect("the read is not retried")
    };
    assert_eq!(result(None).map(|ok| ok.staleness_ms), Ok(None));
    assert_eq!(result(Some(u64::MAX)).unwrap_err().kind, ErrorKind::TooStale);
}
