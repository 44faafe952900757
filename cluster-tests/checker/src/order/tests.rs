//! Tests each cheap check (one that needs no search for a linearization) with a history that it must reject
//! and a similar one that it must accept. The first two arguments of builders such as `set` and `read` are
//! the call and return times, and the number after a value is its version.

use super::*;
use crate::history::Expect;
use crate::history_builder::*;

const MS: u64 = 1_000_000;

fn kinds(history: &[Operation], tolerances: &Tolerances) -> Vec<Kind> {
    check(history, tolerances).iter().map(|violation| violation.kind).collect()
}

#[track_caller]
fn assert_violation(kind: Kind, history: &[Operation]) {
    assert_eq!(kinds(history, &Tolerances::NONE), [kind]);
}

#[track_caller]
fn assert_valid(history: &[Operation]) {
    assert_eq!(kinds(history, &Tolerances::NONE), []);
}

/// A successful write that requires an absent key, at group time `time_ms`.
fn lock(call: u64, end: u64, version: u64, time_ms: u64, ttl_ms: Option<u64>) -> Operation {
    let input = Input::Cas { expect: Expect::Absent, value: format!("holder-{call}"), ttl_ms };
    at_time(op(call, end, input, Some(written(version)), Outcome::Ok), time_ms)
}

fn aged(mut op: Operation, age_ms: u64) -> Operation {
    op.age_ms = Some(age_ms);
    op
}

/// Reinterprets the operation's times as milliseconds.
fn in_ms(mut op: Operation) -> Operation {
    (op.call_ns, op.return_ns) = (op.call_ns * MS, op.return_ns * MS);
    op
}

fn touch(call: u64, end: u64, version: u64) -> Operation {
    op(call, end, Input::Touch { ttl_ms: 5 }, Some(written(version)), Outcome::Ok)
}

#[test]
fn write_applied_twice_has_two_versions() {
    let history = [set(0, 1, "a", 1), read(2, 3, Some(("a", 2)))];
    assert_violation(Kind::AppliedTwice, &history);
    assert_valid(&[set(0, 1, "a", 1), touch(2, 3, 2), read(4, 5, Some(("a", 2)))]);
    assert_valid(&[set(0, 1, "a", 1), set(2, 3, "a", 2), read(4, 5, Some(("a", 2)))]);
}

#[test]
fn two_increments_cannot_share_a_version() {
    assert_violation(Kind::VersionReused, &[incr(0, 9, 0, Some((0, 1))), incr(0, 9, 0, Some((0, 1)))]);
}

#[test]
fn counter_value_must_be_within_possible_range() {
    // An increment by 2 has succeeded, and one by 3 has an unknown outcome.
    let two = [incr(0, 9, 2, Some((2, 1))), incr(3, 4, 3, None)];
    for (count, verdict) in
        [("1", Some(Kind::LostWrite)), ("2", None), ("5", None), ("6", Some(Kind::AppliedTwice))]
    {
        let found = kinds(&[&two[..], &[read_value(10, 11, count)]].concat(), &Tolerances::NONE);
        assert_eq!(found, Vec::from_iter(verdict), "{count}");
    }
    assert_violation(Kind::CounterOutOfRange, &[incr(0, 1, -1, None), read_value(2, 3, "-2")]);
    assert_violation(Kind::LostWrite, &[incr(0, 1, 1, Some((1, 1))), incr(2, 3, 1, Some((1, 2)))]);
    assert_violation(Kind::AppliedTwice, &[incr(0, 1, 1, Some((2, 1)))]);
}

#[test]
fn failed_increment_does_not_count() {
    let mut failed = incr(0, 1, 1, None);
    failed.outcome = Outcome::Fail;
    let other = incr(0, 1, 0, Some((0, 1)));
    assert_violation(Kind::AppliedTwice, &[failed, other, read_value(2, 3, "1")]);
}

#[test]
fn lists_only_grow_at_the_tail() {
    let [a, b, c] = ["a;", "b;", "c;"].map(|element| append(0, 9, element, Outcome::Ok));
    let all = [a, b, c];
    let with = |reads: &[Operation]| [&all[..], reads].concat();
    assert_valid(&with(&[read_value(1, 2, ""), read_value(3, 4, "b;"), read_value(10, 11, "b;a;c;")]));
    assert_violation(Kind::ListOrder, &with(&[read_value(1, 2, "a;"), read_value(10, 11, "b;a;c;")]));
    assert_violation(Kind::LostWrite, &with(&[read_value(10, 11, "b;a;")]));
    assert_violation(Kind::AppliedTwice, &with(&[read_value(10, 11, "b;a;c;b;")]));
    assert_violation(Kind::Phantom, &with(&[read_value(10, 11, "b;a;c;d;")]));
    assert_violation(Kind::FailedWriteVisible, &[append(0, 1, "f;", Outcome::Fail), read_value(2, 3, "f;")]);
    assert_violation(Kind::Phantom, &[read_value(0, 1, "a;"), append(2, 3, "a;", Outcome::Ok)]);
    assert_valid(&[append(0, 1, "u;", Outcome::Unknown), read_value(2, 3, ""), read_value(4, 5, "u;")]);
}

#[test]
fn ambiguous_elements_are_left_to_the_search() {
    let appends = ["1", "11"].map(|element| append(0, 9, element, Outcome::Ok));
    assert_valid(&[&appends[..], &[read_value(10, 11, "1")]].concat());
}

#[test]
fn lock_granted_twice() {
    assert_violation(Kind::GrantedTwice, &[lock(0, 1, 1, 100, None), lock(2, 3, 2, 200, None)]);
    assert_violation(Kind::GrantedTwice, &[lock(0, 9, 1, 100, Some(50)), lock(2, 8, 2, 149, Some(50))]);
    assert_valid(&[lock(0, 1, 1, 100, Some(50)), lock(2, 3, 2, 150, Some(50))]);
    assert_valid(&[lock(0, 1, 1, 100, None), delete(2, 3, true, 2), lock(4, 5, 3, 200, None)]);
    let lost = op(2, 3, Input::Delete, None, Outcome::Unknown);
    assert_valid(&[lock(0, 1, 1, 100, None), lost, lock(4, 5, 3, 200, None)]);
}

#[test]
fn delete_without_a_version_releases_a_lock() {
    let deleted = Output::Deleted { deleted: true, version: None };
    let release = |call| op(call, call + 1, Input::Delete, Some(deleted.clone()), Outcome::Ok);
    let history = |call| [lock(2, 3, 1, 100, None), release(call), lock(6, 7, 3, 200, None)];
    assert_valid(&history(4));
    assert_violation(Kind::GrantedTwice, &history(0));
    assert_violation(Kind::GrantedTwice, &history(8));
}

#[test]
fn absent_since_detects_intervening_write_and_delete() {
    let gone = [delete(0, 1, false, 3), set(2, 3, "a", 4), delete(4, 5, true, 5)];
    assert_violation(Kind::NotLinearizable, &[&gone[..], &[create_since(6, 7, 3, "b", 6)]].concat());
    assert_valid(&[&gone[..], &[create_since(6, 7, 5, "b", 6)]].concat());
    assert_valid(&[&gone[..1], &[create_since(6, 7, 3, "b", 6), set(8, 9, "c", 7)]].concat());
}

#[test]
fn group_time_never_goes_back() {
    let write = at_time(set(0, 1, "a", 1), 100);
    assert_violation(Kind::TimeBackwards, &[write.clone(), at_time(set(2, 3, "b", 2), 99)]);
    assert_violation(Kind::TimeBackwards, &[write.clone(), at_time(read(2, 3, Some(("a", 1))), 99)]);
    assert_valid(&[write.clone(), at_time(set(1, 3, "b", 2), 99)]);
    // A read reports its leader's clock, and the next leader's clock may be slightly behind.
    assert_valid(&[
        write,
        at_time(read(2, 3, Some(("a", 1))), 120),
        at_time(read(4, 5, Some(("a", 1))), 119),
    ]);
}

#[test]
fn expired_key_does_not_reappear() {
    let expiring = at_time(with_ttl(set(0, 1, "a", 1), 5), 100);
    let history = [expiring.clone(), read(2, 3, None), read(4, 5, Some(("a", 1)))];
    assert_violation(Kind::Resurrected, &history);
    assert_valid(&[expiring, read(2, 5, None), read(4, 5, Some(("a", 1)))]);
}

#[test]
fn expiry_is_checked_against_real_time() {
    let tolerances = Tolerances { early_ms: Some(100), late_ms: Some(3000), drift_divisor: 5 };

    // With 200 ms of drift, the key may expire from 1000 - 200 - 100 = 700 ms until 1 + 1000 + 200 + 3000 =
    // 4201 ms.
    let expiring = in_ms(with_ttl(set(0, 1, "a", 1), 1000));
    let gone = |at| in_ms(read(at, at + 1, None));
    let present = |at| in_ms(read(at, at + 1, Some(("a", 1))));
    assert_eq!(kinds(&[expiring.clone(), gone(690)], &tolerances), [Kind::ExpiredEarly]);
    assert_eq!(kinds(&[expiring.clone(), gone(700)], &tolerances), []);
    assert_eq!(kinds(&[expiring.clone(), gone(690)], &Tolerances::NONE), []);
    assert_eq!(kinds(&[expiring.clone(), present(4202)], &tolerances), [Kind::ExpiredLate]);
    assert_eq!(kinds(&[expiring.clone(), present(4200)], &tolerances), []);
    let deleted = in_ms(op(2, 3, Input::Delete, None, Outcome::Unknown));
    assert_eq!(kinds(&[expiring, deleted, gone(690)], &tolerances), []);
}

#[test]
fn local_read_is_no_older_than_its_reported_age() {
    let writes = [in_ms(set(0, 1, "a", 1)), in_ms(set(10, 11, "b", 2))];
    let with = |read: Operation| [&writes[..], &[read]].concat();

    // The write of "b" returned at 11 ms. A read at 50 ms may miss it only with an age of at least 38 ms,
    // because one more millisecond is allowed for rounding.
    assert_violation(Kind::LocalStale, &with(aged(in_ms(local(50, 51, Some(("a", 1)))), 37)));
    assert_valid(&with(aged(in_ms(local(50, 51, Some(("a", 1)))), 38)));
    assert_valid(&with(in_ms(local(50, 51, Some(("a", 1))))));
    assert_violation(Kind::LocalStale, &with(aged(in_ms(local(50, 51, None)), 10)));
    assert_valid(&with(aged(in_ms(local(50, 51, None)), 60)));
}

#[test]
fn local_read_monotonicity_is_per_connection() {
    let writes = [set(0, 1, "a", 1), set(2, 3, "b", 2)];
    let mut back = [local(4, 5, Some(("b", 2))), local(6, 7, Some(("a", 1)))];
    (back[0].client, back[1].client) = (7, 7);
    assert_violation(Kind::LocalBackwards, &[&writes[..], &back].concat());
    back[1].connection = 1;
    assert_valid(&[&writes[..], &back].concat());
}

#[test]
fn local_reads_do_not_go_back_in_time() {
    let history = [at_time(local(0, 1, None), 10), at_time(local(2, 3, None), 9)];
    assert_violation(Kind::LocalBackwards, &history);
}

/// Each write in a batch is checked separately: one that was acknowledged but not applied is a lost write.
#[test]
fn partially_applied_batch_is_a_lost_write() {
    let mut other = set(0, 1, "b", 2);
    other.key = "other".into();
    let mut missed = read(2, 3, None);
    missed.key = "other".into();
    assert_violation(Kind::LostWrite, &[set(0, 1, "a", 1), other, read(2, 3, Some(("a", 1))), missed]);
}
