//! Tests of cross-group commits, from the perspective of one group.

use std::collections::BTreeSet;

use quorate_primitives::limits::{
    SMALL_COLLECTION_BYTES_MAX, TXN_ABORT_RECORD_TTL_MS, TXN_DECIDED_WITHIN_MS, TXN_PREPARED_BYTES_MAX,
    TXNS_DECIDED_MAX,
};
use quorate_primitives::time::GroupTime;

use super::prepare_equivalence::grant_lease;
use super::*;
use crate::map::{Revision, SlotSet};

const ID: TxnId = TxnId(7);

fn other() -> Key {
    Key::new(0, b"other").unwrap()
}

fn txn(commands: Vec<Command>) -> Txn {
    Txn::new(Vec::new(), commands)
}

fn prepare(commands: Vec<Command>) -> Command {
    Command::Prepare(Prepare::lock(ID, txn(commands)))
}

fn finish(commits: bool) -> Command {
    Command::Finish(Finish { id: ID, commits })
}

/// Returns this group's part of a transaction between groups 1 and 3, which began at `start_ms`.
fn participate(start_ms: u64) -> Prepare {
    Prepare {
        participants: vec![1, 3],
        start_ms: GroupTime::from_ms(start_ms),
        ..Prepare::lock(ID, txn(vec![set("new")]))
    }
}

/// Returns the query for the transaction's state. `Done` means that it is prepared, and `Decided` says
/// whether it has committed. A query for an unknown transaction aborts it.
fn resolve() -> Command {
    Command::Resolve(Resolve { id: ID })
}

fn get(key: Key) -> Command {
    Command::Get(Get::full(key))
}

#[test]
fn prepared_writes_are_invisible_and_locked_until_finish() {
    let mut fixture = Fixture::new();
    fixture.run(set("5"));
    let before = fixture.entry();
    let Reply::Many(replies) = fixture.run(prepare(vec![incr(1, None), get(other())])) else { panic!() };
    let Reply::Written(written) = &replies[0] else { panic!("{replies:?}") };
    assert_eq!((written.value.as_deref(), &replies[1]), (Some(&b"6"[..]), &Reply::Found(None)));
    assert_eq!(fixture.entry(), before, "a local read finds the old value");
    assert!(
        fixture.0.view().undecided_since(&k(), GroupTime::ZERO).is_some()
            && fixture.0.view().undecided_since(&other(), GroupTime::ZERO).is_none()
    );
    let add = Command::Copy(Copy { from: k(), to: other(), replace: true });
    for blocked in [set("x"), get(k()), add, delete(Condition::None), prepare(vec![get(k())])] {
        assert_eq!(fixture.rejected(blocked), Rejection::Locked);
    }
    assert_eq!(fixture.run(get(other())), Reply::Found(None), "a key with only a read lock stays readable");
    fixture.run(finish(true));
    let after = fixture.entry();
    assert_eq!(
        (&after.value[..], after.version),
        (&b"6"[..], written.version),
        "the commit matches the reply to prepare"
    );
    assert_eq!(fixture.run(finish(false)), Reply::Done);
    assert_eq!(fixture.entry(), after, "a second finish is a no-op");
    assert!(!fixture.0.has_txns());
}

#[test]
fn aborted_transaction_changes_nothing() {
    let mut fixture = Fixture::new();
    fixture.run(set("old"));
    let before = fixture.entry();
    fixture.run(prepare(vec![set("new"), delete(Condition::None)]));
    fixture.run(finish(false));
    assert_eq!((fixture.entry(), fixture.0.txns().has_locked_keys()), (before, false));
    assert!(matches!(fixture.run(set("next")), Reply::Written(_)));
}

#[test]
fn failed_prepare_locks_nothing() {
    let mut fixture = Fixture::new();
    fixture.run(set("old"));
    let watched = vec![(k(), Condition::Absent)];
    let txn = Txn::new(watched, vec![set("new")]);
    let rejected = Command::Prepare(Prepare::lock(ID, txn));
    assert_eq!(fixture.rejected(rejected), mismatch(Some(1)));
    assert!(!fixture.0.has_txns());
}

#[test]
fn locked_key_expires_only_after_unlock() {
    let mut fixture = Fixture::new();
    fixture.run(set_full("brief", Content::Octets, Expiry::AfterMs(20), Condition::None));
    fixture.run(prepare(vec![get(k())]));

    // Each command advances the time by 10 ms, so the key's TTL passes.
    for _ in 0..5 {
        fixture.run(get(other()));
    }
    assert_eq!((&fixture.entry().value[..], fixture.0.next_expiry_time()), (&b"brief"[..], None));
    assert!(fixture.0.view().undecided_since(&k(), fixture.0.time_ms()).is_some(), "a reader waits");
    assert!(fixture.0.view().key_set_undecided_since(fixture.0.time_ms()).is_some(), "so does a count");
    fixture.run(finish(true));
    assert_eq!((fixture.0.get(&k()), fixture.0.stats().keys), (Lookup::Miss, 0));
}

/// A dry run predicts what a command does on the map, so it must find the same keys.
#[test]
fn locked_key_does_not_expire_in_a_dry_run() {
    let mut fixture = Fixture::new();
    fixture.run(set_full("brief", Content::Octets, Expiry::AfterMs(20), Condition::None));
    fixture.run(prepare(vec![get(k())]));
    fixture.0.apply(&arbitrary::packed(60_000, 0, &[])).unwrap();

    let scratch = fixture.0.scratch_copy(&[&k()].into());
    assert_eq!(scratch.get(&k()), Lookup::Hit(fixture.entry()));
}

#[test]
fn scans_wait_only_for_transactions_that_change_a_key() {
    let undecided_since = |Fixture(map): &Fixture| {
        [map.view().key_set_undecided_since(map.time_ms()), map.txns().undecided_since_any()]
    };
    let mut fixture = Fixture::new();
    fixture.run(set("old"));
    fixture.run(prepare(vec![get(k())]));
    let read_at = fixture.0.time_ms();
    assert_eq!(undecided_since(&fixture), [None; 2], "the transaction only reads");

    // One write suffices, even if the transaction only reads its other keys.
    let write = Command::Delete(Delete { key: other(), condition: Condition::None });
    fixture.run(Command::Prepare(Prepare::lock(TxnId(8), txn(vec![get(k()), write]))));
    assert_eq!(undecided_since(&fixture), [Some(fixture.0.time_ms()); 2]);

    // After a flush, the end of the first transaction removes the key that it has read.
    fixture.run(Command::Flush(Flush::all_slots(Some(0))));
    assert_eq!(undecided_since(&fixture), [Some(read_at); 2]);
}

/// A node uses these keys to refuse the scans that a stalled transaction would block, and to report the keys
/// that a recovery affects.
#[test]
fn transaction_lists_its_own_locked_keys_until_it_finishes() {
    let keys_of = |Fixture(map): &Fixture, id| map.txns().keys_of(id).cloned().collect::<BTreeSet<Key>>();
    let mut fixture = Fixture::new();
    fixture.run(prepare(vec![set("new"), get(other())]));
    fixture.run(Command::Prepare(Prepare::lock(TxnId(8), txn(vec![get(other())]))));
    assert_eq!(keys_of(&fixture, ID), [k(), other()].into());

    fixture.run(finish(true));
    assert_eq!(keys_of(&fixture, ID), BTreeSet::new());
    assert_eq!(keys_of(&fixture, TxnId(8)), [other()].into());
}

#[test]
fn flush_removes_locked_keys_on_unlock() {
    for commits in [false, true] {
        let mut fixture = Fixture::new();
        fixture.run(set("old"));
        fixture.run(prepare(vec![
            get(k()),
            Command::Incr(Incr {
                key: other(),
                by: 1,
                init: Some(0),
                ttl_ms: None,
                condition: Condition::None,
            }),
        ]));
        fixture.run(Command::Flush(Flush::all_slots(Some(0))));
        assert!(
            fixture.0.view().undecided_since(&k(), GroupTime::ZERO).is_some(),
            "readers must wait for a flushed key that is locked"
        );
        fixture.run(finish(commits));
        assert_eq!((fixture.0.get(&k()), fixture.0.get(&other())), (Lookup::Miss, Lookup::Miss));
    }
}

/// A retried flush omits the slots that it already covered, whose keys may have been written since.
#[test]
fn flush_spares_locked_keys_in_other_slots() {
    let mut fixture = Fixture::new();
    fixture.run(prepare(vec![set("new"), get(other())]));
    fixture.run(Command::Flush(Flush { namespace: None, slots: [other().slot()].into_iter().collect() }));
    assert!(fixture.0.view().undecided_since(&other(), GroupTime::ZERO).is_some());
    fixture.run(finish(true));
    assert_eq!(&fixture.entry().value[..], b"new");
}

#[test]
fn slot_with_locked_key_cannot_be_unassigned() {
    let mut fixture = Fixture::new();
    fixture.run(prepare(vec![set("new")]));
    let assign = |epoch| Command::AssignSlots(AssignSlots { epoch, slots: SlotSet::none() });
    assert_eq!(fixture.rejected(assign(1)), Rejection::Locked);
    fixture.run(finish(true));
    assert_eq!(fixture.run(assign(1)), Reply::Done);
}

#[test]
fn participant_reports_its_state_until_the_commit_is_forgotten() {
    let mut fixture = Fixture::new();
    let prepare = Command::Prepare(participate(1_000));
    assert!(matches!(fixture.run(prepare.clone()), Reply::Many(_)));
    assert_eq!(fixture.run(resolve()), Reply::Done);
    assert_eq!(fixture.0.overdue(GroupTime::MAX), [crate::map::OverdueTxn::Prepared(ID, vec![1, 3])]);
    fixture.run(finish(true));
    assert_eq!(&fixture.entry().value[..], b"new");
    assert_eq!(fixture.run(resolve()), Reply::Decided(true));
    assert_eq!(fixture.rejected(prepare), Rejection::Aborted, "a transaction commits at most once");
    assert_eq!(fixture.0.overdue(GroupTime::MAX), [crate::map::OverdueTxn::Committed(ID, vec![1, 3])]);
    fixture.run(Command::Forget(Forget { ids: vec![ID] }));
    assert!(!fixture.0.has_txns());
}

#[test]
fn resolve_before_prepare_aborts_transaction() {
    let mut fixture = Fixture::new();
    let prepare = |start_ms| Command::Prepare(participate(start_ms));
    assert_eq!(fixture.run(resolve()), Reply::Decided(false));
    assert_eq!(fixture.rejected(prepare(1_000)), Rejection::Aborted);
    assert_eq!(fixture.run(resolve()), Reply::Decided(false));
    // Much later the abort record is gone, but by then the commit deadline has passed too.
    fixture.0.apply(&arbitrary::packed(2_000 + TXN_ABORT_RECORD_TTL_MS, 0, &[])).unwrap();
    assert_eq!(fixture.rejected(prepare(1_000)), Rejection::Aborted);
    let start_ms = fixture.0.time_ms().minus_ms(TXN_DECIDED_WITHIN_MS).plus_ms(1_000);
    assert!(matches!(fixture.run(prepare(start_ms.as_ms())), Reply::Many(_)));
}

/// A delegated commit carries the results of other nodes' proposals, which those nodes can query with
/// `Recover`.
#[test]
fn delegated_result_can_be_recovered_only_after_a_commit() {
    let id = ProposalId { sender: Sender { node: 2, incarnation: 1 }, sequence: 0 };
    let results = vec![(
        ProposalTag { id, acknowledged_below: 0, acknowledged: Vec::new() },
        DelegatedResult::Replies(0..1),
    )];
    let delegated =
        Command::Delegated(Delegated { results, commit: Box::new(Command::Prepare(participate(1_000))) });
    for commits in [false, true] {
        let mut fixture = Fixture::new();
        fixture.run(delegated.clone());
        let chunks: Vec<Vec<u8>> = crate::snapshot::ChunkWriter::new(fixture.0.freeze()).collect();
        fixture.0 = crate::snapshot::read_all(1, &chunks).unwrap();
        assert_eq!(fixture.rejected(Command::Recover(Recover { id })), Rejection::Locked);
        fixture.run(finish(commits));
        let recovered = fixture.run(Command::Recover(Recover { id }));
        assert_eq!(matches!(recovered, Reply::Recovered(_)), commits, "{recovered:?}");
        assert_eq!(recovered == Reply::Decided(false), !commits);
    }
}

#[test]
fn plain_set_has_the_same_effect_in_a_prepare_as_in_a_transaction() {
    let write = set_full("new", Content::Text, Expiry::Keep, Condition::None);
    for exists in [false, true] {
        let results = [Command::Txn(txn(vec![write.clone()])), prepare(vec![write.clone()])].map(|commit| {
            let mut fixture = Fixture::new();
            if exists {
                fixture.run(set_full("old", Content::Octets, Expiry::AfterMs(60_000), Condition::None));
            }
            let reply = fixture.run(commit);
            let speculated = fixture.0.get_or_defer(&k(), &crate::map::ValuePart::Speculative);
            fixture.run(finish(true));
            assert_eq!(speculated, fixture.0.get(&k()));
            (reply, speculated)
        });
        assert_eq!(results[0], results[1]);
    }
}

fn acquire_lock() -> Command {
    let value = "owner".into();
    let content = Content::Octets;
    Command::Set(Set {
        key: k(),
        value,
        content,
        expiry: Expiry::AfterMs(30_000),
        condition: Condition::Absent,
    })
}

/// Counts the keys that are flagged as a client's lock, and so protected from eviction. These are not the
/// locks of a transaction.
fn locks(map: &TtlMap) -> usize {
    map.view()
        .eviction_candidates(crate::map::Position::default(), None)
        .filter(|resident| resident.is_probable_lock)
        .count()
}

#[test]
fn lock_flag_survives_cross_group_transaction() {
    let extend = Command::Touch(Touch { key: k(), ttl_ms: 60_000, condition: Condition::None });
    let persist = Command::Persist(Persist { key: k(), condition: Condition::None });
    let steps = [
        (vec![acquire_lock()], 1),
        (vec![extend], 1),
        (vec![set("no lock")], 0),
        (vec![delete(Condition::None), acquire_lock()], 1),
        (vec![persist], 0),
    ];
    let mut fixture = Fixture::new();
    for (commands, expected) in steps {
        fixture.run(prepare(commands));
        // The flag must also survive a snapshot that is taken while the transaction is prepared.
        let chunks: Vec<Vec<u8>> = crate::snapshot::ChunkWriter::new(fixture.0.freeze()).collect();
        fixture.0 = crate::snapshot::read_all(1, &chunks).unwrap();
        fixture.run(finish(true));
        assert_eq!(locks(&fixture.0), expected);
    }
}

#[test]
fn watch_sees_a_key_that_a_prepared_transaction_creates_and_deletes() {
    for commits in [false, true] {
        let mut fixture = Fixture::new();
        fixture.run(prepare(vec![set("1"), delete(Condition::None)]));
        assert_eq!(fixture.rejected(get(k())), Rejection::Locked);
        fixture.run(finish(commits));
        let watched = vec![(k(), Condition::AbsentSince(Revision(0)))];
        let reply = fixture.run(Command::Txn(Txn::new(watched, Vec::new())));
        assert_eq!(reply == Reply::Rejected(mismatch(None)), commits);
        assert_eq!(fixture.0.get(&k()), Lookup::Miss);
    }
}

/// A prepare runs its commands on a scratch map, which must know of the deletion too.
#[test]
fn condition_of_a_prepared_command_sees_a_key_that_was_created_and_deleted() {
    for is_read_before in [true, false] {
        let mut fixture = Fixture::new();
        let before = fixture.0.revision();
        fixture.run(set("brief"));
        fixture.run(delete(Condition::None));
        let read = if is_read_before { before } else { fixture.0.revision() };

        let create = set_full("new", Content::Octets, Expiry::Never, Condition::AbsentSince(read));
        let Reply::Many(replies) = fixture.run(prepare(vec![create])) else { panic!() };
        fixture.run(finish(true));

        assert_eq!(replies == [Reply::Rejected(mismatch(None))], is_read_before, "{replies:?}");
        assert_eq!(fixture.0.get(&k()) == Lookup::Miss, is_read_before);
    }
}

#[test]
fn watch_sees_a_key_that_a_script_creates_and_deletes() {
    let mut scratch = crate::map::DryRun::new(GroupTime::ZERO, &Default::default());
    scratch.add(&k(), None, GroupTime::ZERO);
    scratch.run(&set("1"));
    scratch.run(&delete(Condition::None));
    for commit in [Command::Txn(txn(scratch.commands())), prepare(scratch.commands())] {
        let mut fixture = Fixture::new();
        fixture.run(commit);
        fixture.run(finish(true));
        let watched = vec![(k(), Condition::AbsentSince(Revision(0)))];
        assert_eq!(fixture.rejected(Command::Txn(Txn::new(watched, Vec::new()))), mismatch(None));
    }
    scratch.roll_back_to(0);
    assert_eq!(scratch.commands(), []);
}

#[test]
fn lock_flag_survives_script() {
    for replaces in [false, true] {
        let mut fixture = Fixture::new();
        let mut scratch = crate::map::DryRun::new(GroupTime::ZERO, &Default::default());
        if replaces {
            fixture.run(set("previous owner"));
            scratch.add(&k(), Some(fixture.entry()), GroupTime::ZERO);
            scratch.run(&delete(Condition::None));
        } else {
            scratch.add(&k(), None, GroupTime::ZERO);
        }
        scratch.run(&acquire_lock());
        fixture.run(Command::Txn(txn(scratch.commands())));
        assert_eq!((locks(&fixture.0), &fixture.entry().value[..]), (1, &b"owner"[..]));
    }
}

#[test]
fn command_does_not_overtake_a_rejected_one_that_shares_a_key() {
    let [leaving, next, unrelated] = [b"a", b"b", b"c"].map(|name| Key::new(0, name).unwrap());
    let delete = |key: &Key| Command::Delete(Delete { key: key.clone(), condition: Condition::None });
    let release =
        ReleaseSlots { id: TxnId(1), coordinator: 2, slots: [leaving.slot()].into_iter().collect() };
    let prepare = Prepare::lock(TxnId(1), txn(vec![delete(&leaving)]));
    for (obstacle, rejection) in [
        (Command::ReleaseSlots(release), Rejection::NotOwner),
        (Command::Prepare(prepare), Rejection::Locked),
    ] {
        let mut fixture = Fixture::new();
        fixture.run(obstacle);
        let pipeline = [
            Command::Txn(txn(vec![delete(&leaving), set("1")])),
            Command::Rename(Rename { from: k(), to: next.clone(), if_absent: false }),
            delete(&next),
            delete(&unrelated),
        ];
        let replies = fixture.0.apply(&arbitrary::packed(2_000, 0, &pipeline)).unwrap().replies;
        assert_eq!(replies[..3], vec![Reply::Rejected(rejection); 3]);
        assert!(matches!(replies[3], Reply::Deleted { .. }));
    }
}

#[test]
fn full_table_of_abort_records_empties_as_time_passes() {
    let mut fixture = Fixture::new();
    for number in 0..TXNS_DECIDED_MAX as u128 {
        fixture.0.txns.resolve(TxnId(100 + number), GroupTime::from_ms(1_000)).unwrap();
    }
    assert_eq!(fixture.run(prepare(vec![set("new")])), Reply::Rejected(Rejection::Locked));
    let chunks: Vec<Vec<u8>> = crate::snapshot::ChunkWriter::new(fixture.0.freeze()).collect();
    fixture.0 = crate::snapshot::read_all(1, &chunks).unwrap();
    fixture.0.apply(&arbitrary::packed(1_000 + TXN_ABORT_RECORD_TTL_MS, 0, &[])).unwrap();
    assert!(fixture.0.has_txns());
    assert!(matches!(fixture.run(prepare(vec![set("new")])), Reply::Many(_)));
}

#[test]
fn commit_has_a_new_revision_and_keeps_the_versions_of_a_key_in_order() {
    let mut fixture = Fixture::new();
    fixture.0.change_feed().enable(true);
    fixture.run(set("old"));
    let invalidations = vec![Invalidation::Prefix(0, "k".into())];
    fixture.run(Command::Invalidate(Invalidate { slots: SlotSet::all(), invalidations }));
    fixture.run(prepare(vec![set("new")]));
    assert_eq!(fixture.0.revision(), Revision(3));
    fixture.run(finish(true));
    let feed = fixture.0.change_feed().take();
    let numbers: Vec<_> = feed.iter().map(|change| (change.version, change.revision.0)).collect();
    assert_eq!(numbers, [(1, 1), (2, 2), (2, 4), (3, 4)], "put, invalidate, expire and put");
}

#[test]
fn delete_of_an_absent_key_is_a_write_intent_but_no_change() {
    let marker = Command::Fill(Fill::marker(k(), Fill::ABSENT, 60_000, Tags::default(), None));
    for lease in [marker, grant_lease(k())] {
        let mut fixture = Fixture::new();
        fixture.run(lease);
        let watched = Condition::AbsentSince(fixture.0.revision());
        fixture.run(prepare(vec![delete(Condition::None)]));
        assert!(fixture.0.view().undecided_since(&k(), GroupTime::ZERO).is_some(), "a reader waits");
        for blocked in [Command::Prepare(Prepare::lock(TxnId(8), txn(vec![get(k())]))), grant_lease(k())] {
            assert_eq!(fixture.rejected(blocked), Rejection::Locked);
        }
        fixture.run(finish(true));
        assert_eq!(fixture.0.get(&k().fill_lease()), Lookup::Miss);
        assert!(fixture.0.meets(&k(), watched));
    }
}

#[test]
fn lease_of_a_present_key_is_revoked_by_writes_only() {
    let rename = Command::Rename(Rename { from: k(), to: other(), if_absent: false });
    let cases = [
        (get(k()), false),
        (delete(Condition::Absent), false),
        (delete(Condition::None), true),
        (rename, true),
    ];
    for (command, revokes) in cases {
        for commit in [command.clone(), prepare(vec![command])] {
            let mut fixture = Fixture::new();
            for step in [set("old"), grant_lease(k()), commit.clone(), finish(true)] {
                fixture.run(step);
            }
            assert_eq!(fixture.0.get(&k().fill_lease()) == Lookup::Miss, revokes, "{commit:?}");
        }
    }
}

#[test]
fn nothing_reads_a_locked_key_after_its_expiry_time() {
    let command = crate::collection::CollectionCommand::find(b"hsetex").unwrap();
    let arguments = ["50", "always", "field", "1"].map(Bytes::from).to_vec();
    let call = crate::collection::CollectionCall { command, arguments };
    let hash = Command::OnCollection(OnCollection { key: k(), call });
    for write in [set_full("brief", Content::Octets, Expiry::AfterMs(50), Condition::None), hash] {
        let mut fixture = Fixture::new();
        fixture.run(write);
        fixture.run(prepare(vec![get(k())]));
        assert!(matches!(fixture.run(get(k())), Reply::Found(Some(_))));
        fixture.0.apply(&arbitrary::packed(60_000, 0, &[])).unwrap();
        for read in [
            get(k()),
            Command::Txn(txn(vec![get(k())])),
            Command::Txn(Txn::new(vec![(k(), Condition::Present)], Vec::new())),
            Command::Copy(Copy { from: k(), to: other(), replace: true }),
            Command::Prepare(Prepare::lock(TxnId(8), txn(vec![get(k())]))),
        ] {
            assert_eq!(fixture.rejected(read), Rejection::Locked);
        }
        fixture.run(finish(true));
        assert_eq!(fixture.run(get(k())), Reply::Found(None));
    }
}

#[test]
fn coordinator_aborts_only_what_no_resolver_can_commit() {
    let abort = || Command::Abort(Abort { id: ID });
    let mut fixture = Fixture::new();
    fixture.run(Command::Prepare(participate(1_000)));
    assert_eq!(fixture.run(abort()), Reply::Decided(false));
    assert_eq!(fixture.run(get(k())), Reply::Found(None));
    assert_eq!(fixture.run(resolve()), Reply::Decided(false));

    let mut fixture = Fixture::new();
    fixture.run(Command::Prepare(participate(1_000)));
    assert_eq!(fixture.run(resolve()), Reply::Done);
    assert_eq!(fixture.run(abort()), Reply::Done, "the resolver may have committed it");
    let chunks: Vec<Vec<u8>> = crate::snapshot::ChunkWriter::new(fixture.0.freeze()).collect();
    fixture.0 = crate::snapshot::read_all(1, &chunks).unwrap();
    assert_eq!(fixture.run(abort()), Reply::Done, "a snapshot remembers the query");
    fixture.run(finish(true));
    fixture.run(Command::Forget(Forget { ids: vec![ID] }));
    assert_eq!(fixture.run(abort()), Reply::Done, "it has committed");
}

/// A node proposes a cleanup even if its disk is full, because a transaction must be able to finish.
#[test]
fn only_finish_and_forget_are_cleanups() {
    let forget = Command::Forget(Forget { ids: vec![ID] });
    let commands = [finish(true), finish(false), forget, prepare(vec![set("new")]), resolve(), set("new")];
    let cleanups = commands.map(|command| is_cleanup(&encode_commands([&command])));
    assert_eq!(cleanups, [true, true, true, false, false, false]);
}

fn prepare_as(id: u128, commands: Vec<Command>) -> Command {
    Command::Prepare(Prepare::lock(TxnId(id), txn(commands)))
}

fn roll_back(id: u128) -> Command {
    Command::Finish(Finish { id: TxnId(id), commits: false })
}

#[test]
fn key_with_two_readers_stays_locked_until_both_have_finished() {
    let holders = |Fixture(map): &Fixture| [1, 2].map(|id| map.txns().is_locked_by(&k(), TxnId(id)));
    for (first, last) in [(1, 2), (2, 1)] {
        let mut fixture = Fixture::new();
        fixture.run(set_full("brief", Content::Octets, Expiry::AfterMs(1_000), Condition::None));
        fixture.run(prepare_as(1, vec![get(k())]));
        fixture.run(prepare_as(2, vec![get(k())]));
        assert_eq!(holders(&fixture), [true, true]);

        fixture.run(roll_back(first));
        assert_eq!(holders(&fixture), [last == 1, last == 2]);
        assert_eq!((fixture.rejected(set("new")), fixture.0.next_expiry_time()), (Rejection::Locked, None));

        fixture.run(roll_back(last));
        fixture.written(set("new"));
    }
}

/// Leaders use these times to find the transactions that have stalled, and the groups that they wait for.
#[test]
fn transaction_is_reported_from_the_time_of_its_prepare_until_it_finishes() {
    let prepared_by = |Fixture(map): &Fixture, time_ms| -> Vec<_> {
        map.txns().prepared_by(time_ms).map(|(id, participants)| (id, participants.to_vec())).collect()
    };
    let mut fixture = Fixture::new();
    fixture.run(Command::Prepare(participate(1_000)));
    let prepared_ms = fixture.0.time_ms();
    fixture.run(get(other()));

    assert_eq!(
        (fixture.0.txns().prepared_since(ID), fixture.0.txns().has_prepared_txns()),
        (Some(prepared_ms), true)
    );
    assert_eq!(prepared_by(&fixture, prepared_ms), [(ID, vec![1, 3])]);
    assert_eq!(prepared_by(&fixture, prepared_ms.minus_ms(1)), []);
    assert_eq!(fixture.0.overdue(prepared_ms.minus_ms(1)), []);

    // The commit record stays, and is overdue from the time of the commit.
    fixture.run(finish(true));
    let committed_ms = fixture.0.time_ms();
    assert_eq!((fixture.0.txns().prepared_since(ID), fixture.0.txns().has_prepared_txns()), (None, false));
    assert_eq!(prepared_by(&fixture, GroupTime::MAX), []);
    assert_eq!(
        [committed_ms.minus_ms(1), committed_ms].map(|time_ms| fixture.0.overdue(time_ms).len()),
        [0, 1]
    );
}

/// The other participants could never learn the outcome from a group that has been removed.
#[test]
fn group_is_not_closed_while_another_may_query_it() {
    let unassign = |epoch| Command::AssignSlots(AssignSlots { epoch, slots: SlotSet::none() });
    let mut fixture = Fixture::new();

    // This share has no keys, so the group can give up its slots.
    fixture.run(Command::Prepare(Prepare { txn: txn(Vec::new()), ..participate(1_000) }));
    assert_eq!(fixture.run(unassign(1)), Reply::Done);
    assert_eq!(fixture.rejected(unassign(AssignSlots::LAST)), Rejection::Locked);
    fixture.run(finish(true));
    assert_eq!(fixture.rejected(unassign(AssignSlots::LAST)), Rejection::Locked);

    // An abort record keeps no group, because its transaction can never commit.
    fixture.run(Command::Forget(Forget { ids: vec![ID] }));
    fixture.run(Command::Resolve(Resolve { id: TxnId(8) }));
    assert_eq!(fixture.run(unassign(AssignSlots::LAST)), Reply::Done);
}

#[test]
fn key_with_a_write_intent_has_no_condition_under_which_it_is_unchanged() {
    let mut fixture = Fixture::new();
    fixture.run(prepare(vec![set("new"), get(other())]));
    assert_eq!([k(), other()].map(|key| fixture.0.view().unchanged_condition(&key).is_some()), [false, true]);
}

#[test]
fn locks_and_write_intents_are_found_by_their_slots() {
    let mut fixture = Fixture::new();
    fixture.run(prepare(vec![set("new"), get(other())]));
    let txns = fixture.0.txns();

    // A migration waits for both kinds of lock, and a watch of an absent key only for the write.
    for key in [k(), other()] {
        assert_eq!(txns.locked_keys_in(&[key.slot()].into_iter().collect()), [key]);
    }
    assert_eq!(txns.undecided_since_in(k().slot()), Some(fixture.0.time_ms()));
    assert_eq!(txns.undecided_since_in(other().slot()), None);
}

/// A reader of several groups compares this revision to detect a commit between its reads.
#[test]
fn last_commit_advances_only_with_a_cross_group_commit() {
    let mut fixture = Fixture::new();
    fixture.run(prepare(vec![set("new")]));
    fixture.run(finish(true));
    let committed = fixture.0.revision();

    for command in [set("plain"), prepare(vec![set("aborted")]), finish(false)] {
        fixture.run(command);
        assert_eq!(fixture.0.txns().last_commit(), committed);
    }
}

#[test]
fn speculative_read_returns_only_a_small_write_intent() {
    for (len, expected_len) in
        [(SMALL_COLLECTION_BYTES_MAX, SMALL_COLLECTION_BYTES_MAX), (SMALL_COLLECTION_BYTES_MAX + 1, 3)]
    {
        let mut fixture = Fixture::new();
        fixture.run(set("old"));
        fixture.run(prepare(vec![set(&"x".repeat(len))]));

        let found = fixture.0.get_or_defer(&k(), &crate::map::ValuePart::Speculative);
        assert!(matches!(found, Lookup::Hit(entry) if entry.value.len() == expected_len), "{len} bytes");
    }
}

#[test]
fn transaction_above_the_limit_of_prepared_bytes_is_prepared_only_alone() {
    let large = prepare_as(1, vec![set(&"x".repeat(TXN_PREPARED_BYTES_MAX))]);
    let mut fixture = Fixture::new();
    fixture.run(prepare_as(2, vec![get(other())]));
    assert_eq!(fixture.run(large.clone()), Reply::Rejected(Rejection::Locked));

    fixture.run(roll_back(2));
    assert!(matches!(fixture.run(large), Reply::Many(_)));
}

#[test]
fn key_names_and_delegated_results_count_as_prepared_bytes_until_their_transaction_finishes() {
    // One of these transactions fits beside the large one, and two do not.
    const BYTES: usize = 60_000;
    let with_long_key = |id: u8| prepare_as(id.into(), vec![get(Key::new(0, &[id; BYTES]).unwrap())]);
    let id = ProposalId { sender: Sender { node: 2, incarnation: 1 }, sequence: 0 };
    let tag = ProposalTag { id, acknowledged_below: 0, acknowledged: Vec::new() };
    let with_long_result = Command::Delegated(Delegated {
        results: vec![(tag, DelegatedResult::Given(vec![0; BYTES].into()))],
        commit: Box::new(prepare_as(2, vec![get(other())])),
    });

    let mut fixture = Fixture::new();
    fixture.run(prepare_as(1, vec![set(&"x".repeat(TXN_PREPARED_BYTES_MAX - 3 * BYTES / 2))]));
    for second in [with_long_key(2), with_long_result] {
        assert!(matches!(fixture.run(second), Reply::Many(_)));
        assert_eq!(fixture.run(with_long_key(3)), Reply::Rejected(Rejection::Locked));

        fixture.run(roll_back(2));
        assert!(matches!(fixture.run(with_long_key(3)), Reply::Many(_)));
        fixture.run(roll_back(3));
    }
}
