//! How reads end, and which of them are sent again.

use quorate_base::key::DEFAULT_NAMESPACE;

use super::*;
use quorate_group::Reading;

fn read_within(staleness: Option<u64>) -> Read {
    let key = Key::new(DEFAULT_NAMESPACE, b"key").expect("a short key");
    let max_staleness = staleness.map(Duration::from_millis);
    Read { key, consistency: Consistency::Local, max_staleness, part: ValuePart::Whole }
}

fn looked(found: Lookup) -> Result<GroupAnswer> {
    let answer = Reading { time_ms: 9, version: 1, parted: 0, findings: Findings::Keys(vec![found]) };
    Ok(GroupAnswer { answer, staleness_ms: Some(100) })
}

#[test]
fn a_read_that_met_an_outdated_table_goes_out_again_while_there_is_time() {
    let later = Instant::now() + Duration::from_secs(60);
    assert_eq!(found(1, &read_within(None), &mut looked(Lookup::NotOwner), 0, later), None);
    let ended = found(1, &read_within(None), &mut looked(Lookup::NotOwner), 0, Instant::now());
    let error = ended.expect("there is no time").unwrap_err();
    assert_eq!((error.kind, error.outcome), (ErrorKind::Moving, None));
}

#[test]
fn a_local_read_is_refused_past_the_staleness_allowed() {
    let later = Instant::now() + Duration::from_secs(60);
    let kind = |allowed| {
        let ended = found(1, &read_within(allowed), &mut looked(Lookup::Miss), 0, later);
        ended.expect("it has an answer").map(|ok| ok.staleness_ms).map_err(|error| error.kind)
    };
    assert_eq!(kind(Some(99)), Err(ErrorKind::TooStale));
    assert_eq!((kind(Some(100)), kind(None)), (Ok(Some(100)), Ok(Some(100))));
}

#[test]
fn a_replica_without_a_bound_states_none_and_keeps_within_none() {
    let later = Instant::now() + Duration::from_secs(60);
    let mut unconfirmed = looked(Lookup::Miss).map(|looked| GroupAnswer { staleness_ms: None, ..looked });
    let mut ended =
        |allowed| found(1, &read_within(allowed), &mut unconfirmed, 0, later).expect("it has an answer");
    assert_eq!(ended(None).map(|ok| ok.staleness_ms), Ok(None));
    assert_eq!(ended(Some(u64::MAX)).unwrap_err().kind, ErrorKind::TooStale);
}
