//! Tests that expiry times are checked against reported group time, for every operation that sets, keeps or
//! observes one. `at_time` gives an operation its group time in ms. Most tests write a key at 1000 with a
//! TTL of 50, so that it exists at 1049 and has expired at 1050.

use super::*;
use crate::history::Expires;

#[test]
fn key_expires_at_its_expiry_time_in_group_time() {
    let write = at_time(with_ttl(set(0, 1, "a", 1), 50), 1000);
    accepted(&[
        write.clone(),
        at_time(read(2, 3, Some(("a", 1))), 1049),
        at_time(read(4, 5, None), 1050),
        at_time(read(6, 7, None), 1051),
    ]);
    rejected_by_search_only(&[write.clone(), at_time(read(2, 3, None), 1049)]);
    rejected_by_search_only(&[write.clone(), at_time(read(2, 3, Some(("a", 1))), 1050)]);
    // One read finds the key expired, and a later read finds it alive again at an earlier group time.
    let back = at_time(read(6, 7, Some(("a", 1))), 1049);
    rejected(Kind::Resurrected, &[write, at_time(read(4, 5, None), 1050), back]);
}

#[test]
fn expiry_time_of_an_unknown_write_is_inferred_from_reads() {
    let write = with_ttl(set_unknown(0, "a"), 50);
    let other = at_time(set(0, 1, "b", 1), 1000);
    let seen = |time| at_time(read(2, 3, Some(("a", 2))), time);
    let gone = |time| at_time(read(4, 5, None), time);
    // The write happened between 1000 and 1010, so it expires between 1050 and 1060.
    accepted(&[other.clone(), write.clone(), seen(1010), gone(1050)]);
    rejected_by_search_only(&[other.clone(), write.clone(), seen(1010), gone(1049)]);
    let late = at_time(read(4, 5, Some(("a", 2))), 1059);
    accepted(&[other.clone(), write.clone(), seen(1010), late.clone()]);
    rejected_by_search_only(&[other, write, seen(1010), at_time(late, 1060)]);
}

#[test]
fn increment_keeps_the_expiry_time_and_restarts_after_expiry() {
    let first = at_time(with_ttl(set(0, 1, "5", 1), 50), 1000);
    let add = |time, sum| at_time(incr(2, 3, 1, Some((sum, 2))), time);
    let sum = |time, sum| at_time(read(4, 5, Some((sum, 2))), time);
    accepted(&[first.clone(), add(1049, 6), sum(1049, "6")]);
    accepted(&[first.clone(), add(1050, 1), sum(2000, "1")]);
    rejected_by_search_only(&[first.clone(), add(1049, 1)]);
    rejected_by_search_only(&[first.clone(), add(1050, 6)]);
    rejected_by_search_only(&[first.clone(), add(1049, 6), sum(1050, "6")]);
    // An increment with unknown outcome may have run before or after the key expired.
    let lost = incr(2, 3, 1, None);
    accepted(&[first.clone(), lost.clone(), sum(1049, "6")]);
    accepted(&[first.clone(), lost.clone(), sum(1060, "1")]);
    rejected_by_search_only(&[first.clone(), lost.clone(), sum(1060, "6")]);
    rejected_by_search_only(&[first, lost, sum(1049, "1")]);
}

#[test]
fn touch_and_persist_move_the_expiry_time() {
    let first = at_time(with_ttl(set(0, 1, "a", 1), 50), 1000);
    let change = |input, time| at_time(op(2, 3, input, Some(written(2)), Outcome::Ok), time);
    let touch = |time| change(Input::Touch { ttl_ms: 50 }, time);
    let present = |time| at_time(read(4, 5, Some(("a", 2))), time);
    let gone = |time| at_time(read(4, 5, None), time);
    accepted(&[first.clone(), touch(1040), present(1089)]);
    rejected_by_search_only(&[first.clone(), touch(1040), present(1090)]);
    rejected_by_search_only(&[first.clone(), touch(1040), gone(1089)]);
    rejected_by_search_only(&[first.clone(), touch(1050)]);
    accepted(&[first.clone(), change(Input::Persist, 1049), present(9000)]);
    rejected_by_search_only(&[first.clone(), change(Input::Persist, 1049), gone(9000)]);
    let missing = |time| at_time(op(2, 3, Input::Persist, Some(Output::Missing), Outcome::Ok), time);
    accepted(&[first.clone(), missing(1050)]);
    rejected_by_search_only(&[first, missing(1049)]);
}

#[test]
fn conditional_write_respects_expiry() {
    let first = at_time(with_ttl(set(0, 1, "a", 1), 50), 1000);
    let take = |expect, time, output| {
        let input = Input::Cas { expect, value: "b".into(), ttl_ms: Some(9) };
        at_time(op(2, 3, input, Some(output), Outcome::Ok), time)
    };
    let no = || Output::Mismatch { current: None };
    accepted(&[first.clone(), take(Expect::Absent, 1050, written(2)), at_time(read(4, 5, None), 1059)]);
    rejected_by_search_only(&[first.clone(), take(Expect::Absent, 1049, written(2))]);
    rejected_by_search_only(&[first.clone(), take(Expect::Absent, 1050, no())]);
    accepted(&[first.clone(), take(Expect::Version(1), 1049, written(2))]);
    rejected_by_search_only(&[first.clone(), take(Expect::Version(1), 1050, written(2))]);
    rejected_by_search_only(&[first.clone(), take(Expect::Present, 1049, no())]);
    accepted(&[first, take(Expect::Present, 1050, no())]);
}

#[test]
fn reported_ttl_must_match_the_expiry_time() {
    let write =
        |left| Operation { expires: Expires::In(left), ..at_time(with_ttl(set(0, 1, "a", 1), 50), 1000) };
    accepted(&[write(50)]);
    rejected_by_search_only(&[write(49)]);
    let seen = |left| Operation { expires: Expires::In(left), ..at_time(read(2, 3, Some(("a", 1))), 1020) };
    accepted(&[write(50), seen(30)]);
    rejected_by_search_only(&[write(50), seen(50)]);
    rejected_by_search_only(&[write(50), Operation { expires: Expires::Never, ..seen(30) }]);
}
