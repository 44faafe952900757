//! Transactions over several groups, as one group sees them.

use super::*;
use quorate_base::limits::{TXN_ABORTED_KEPT_MS, TXN_DECIDED_WITHIN_MS};
use crate::map::SlotSet;

const ID: TxnId = TxnId(7);

fn other() -> Key {
    Key::new(0, b"other").unwrap()
}

fn txn(commands: Vec<Command>) -> Txn {
    Txn { watched: Vec::new(), commands }
}

fn prepare(commands: Vec<Command>) -> Command {
    Command::Prepare(Prepare { id: ID, decider: 2, in_order: false, txn: txn(commands) })
}

fn finish(commits: bool) -> Command {
    Command::Finish(Finish { id: ID, commits })
}

fn decide(begun_ms: u64) -> Command {
    let (participants, txn) = (vec![1, 3], txn(vec![set("decided")]));
    Command::Decide(Decide { id: ID, begun_ms, participants, in_order: false, txn })
}

fn get(key: Key) -> Command {
    Command::Get(Get::whole(key))
}

#[test]
fn what_is_prepared_is_neither_seen_nor_disturbed_until_it_is_finished() {
    let mut bench = Bench::new();
    bench.run(set("5"));
    let before = bench.entry();
    let Reply::Many(replies) = bench.run(prepare(vec![incr(1, None), get(other())])) else { panic!() };
    let Reply::Written(written) = &replies[0] else { panic!("{replies:?}") };
    assert_eq!((written.value.as_deref(), &replies[1]), (Some(&b"6"[..]), &Reply::Found(None)));
    assert_eq!(bench.entry(), before, "a local read finds the old value");
    assert!(bench.0.undecided_since(&k(), 0).is_some() && bench.0.undecided_since(&other(), 0).is_none());
    let add = Command::Copy(Copy { from: k(), to: other(), replace: true });
    for blocked in [set("x"), get(k()), add, delete(Condition::None), prepare(vec![get(k())])] {
        assert_eq!(bench.refused(blocked), Rejection::Held);
    }
    assert_eq!(bench.run(get(other())), Reply::Found(None), "what was only read can be read");
    bench.run(finish(true));
    let after = bench.entry();
    assert_eq!((&after.value[..], after.version), (&b"6"[..], written.version), "the reply was true");
    assert_eq!(bench.run(finish(false)), Reply::Done);
    assert_eq!(bench.entry(), after, "a transaction ends once");
    assert!(!bench.0.has_txns());
}

#[test]
fn a_transaction_that_is_given_up_leaves_no_trace() {
    let mut bench = Bench::new();
    bench.run(set("old"));
    let before = bench.entry();
    bench.run(prepare(vec![set("new"), delete(Condition::None)]));
    bench.run(finish(false));
    assert_eq!((bench.entry(), bench.0.holds_keys()), (before, false));
    assert!(matches!(bench.run(set("next")), Reply::Written(_)));
}

#[test]
fn a_part_whose_condition_fails_holds_nothing() {
    let mut bench = Bench::new();
    bench.run(set("old"));
    let watched = vec![(k(), Condition::Absent)];
    let txn = Txn { watched, commands: vec![set("new")] };
    let refused = Command::Prepare(Prepare { id: ID, decider: 2, in_order: true, txn });
    assert_eq!(bench.refused(refused), mismatch(Some(1)));
    assert!(!bench.0.has_txns());
}

#[test]
fn a_held_key_expires_when_it_is_free() {
    let mut bench = Bench::new();
    bench.run(set_full("brief", Content::Octets, Expiry::AfterMs(20), Condition::None));
    bench.run(prepare(vec![get(k())]));
    for _ in 0..5 {
        bench.run(get(other()));
    }
    assert_eq!((&bench.entry().value[..], bench.0.next_deadline()), (&b"brief"[..], None));
    assert!(bench.0.undecided_since(&k(), bench.0.time_ms()).is_some(), "a reader waits");
    bench.run(finish(true));
    assert_eq!((bench.0.get(&k()), bench.0.stats().items), (Lookup::Miss, 0));
}

#[test]
fn a_flush_takes_held_keys_when_they_are_free() {
    for commits in [false, true] {
        let mut bench = Bench::new();
        bench.run(set("old"));
        bench.run(prepare(vec![
            get(k()),
            Command::Incr(Incr { key: other(), by: 1, init: Some(0), condition: Condition::None }),
        ]));
        bench.run(Command::Flush(Flush::all_of(Some(0))));
        assert!(bench.0.undecided_since(&k(), 0).is_some(), "nobody sees what is flushed");
        bench.run(finish(commits));
        assert_eq!((bench.0.get(&k()), bench.0.get(&other())), (Lookup::Miss, Lookup::Miss));
    }
}

/// A flush that is repeated leaves out the slots that it had before, whose keys may have been written since.
#[test]
fn a_flush_takes_no_held_key_of_another_slot() {
    let mut bench = Bench::new();
    bench.run(prepare(vec![set("new"), get(other())]));
    bench.run(Command::Flush(Flush { namespace: None, slots: [other().slot()].into_iter().collect() }));
    assert!(bench.0.undecided_since(&other(), 0).is_some());
    bench.run(finish(true));
    assert_eq!(&bench.entry().value[..], b"new");
}

#[test]
fn a_slot_with_a_held_key_stays() {
    let mut bench = Bench::new();
    bench.run(prepare(vec![set("new")]));
    let assign = |epoch| Command::AssignSlots(AssignSlots { epoch, slots: SlotSet::none() });
    assert_eq!(bench.refused(assign(1)), Rejection::Held);
    bench.run(finish(true));
    assert_eq!(bench.run(assign(1)), Reply::Done);
}

#[test]
fn a_decision_is_final_and_known_until_it_is_forgotten() {
    let mut bench = Bench::new();
    assert!(matches!(bench.run(decide(1_000)), Reply::Many(_)));
    assert_eq!(&bench.entry().value[..], b"decided");
    assert_eq!(bench.run(Command::Resolve(Resolve { id: ID })), Reply::Decided(true));
    assert_eq!(bench.refused(decide(1_000)), Rejection::Aborted, "it happens once");
    let overdue = bench.0.overdue(u64::MAX);
    assert_eq!(overdue, [crate::map::Overdue::Committed(ID, vec![1, 3])]);
    bench.run(Command::Forget(Forget { ids: vec![ID] }));
    assert!(!bench.0.has_txns());
}

#[test]
fn who_asks_too_early_ends_the_transaction() {
    let mut bench = Bench::new();
    assert_eq!(bench.run(Command::Resolve(Resolve { id: ID })), Reply::Decided(false));
    assert_eq!(bench.refused(decide(1_000)), Rejection::Aborted);
    assert_eq!(bench.run(Command::Resolve(Resolve { id: ID })), Reply::Decided(false));
    // Long after that the group remembers nothing, but then the decision is too late as well.
    bench.0.apply(&arbitrary::packed(2_000 + TXN_ABORTED_KEPT_MS, 0, &[])).unwrap();
    bench.run(Command::Resolve(Resolve { id: TxnId(8) }));
    assert_eq!(bench.refused(decide(1_000)), Rejection::Aborted);
    let begun_ms = bench.0.time_ms() - TXN_DECIDED_WITHIN_MS + 1_000;
    assert!(matches!(bench.run(decide(begun_ms)), Reply::Many(_)));
}

fn acquire_lock() -> Command {
    let (value, content) = ("owner".into(), Content::Octets);
    Command::Set(Set {
        key: k(),
        value,
        content,
        expiry: Expiry::AfterMs(30_000),
        condition: Condition::Absent,
    })
}

fn locks(map: &TtlMap) -> usize {
    map.residents(crate::map::Position::default(), None).filter(|resident| resident.is_lock).count()
}

#[test]
fn a_lock_written_or_extended_by_a_cross_group_transaction_stays_a_lock() {
    let extend = Command::Touch(Touch { key: k(), ttl_ms: 60_000, condition: Condition::None });
    let mut bench = Bench::new();
    for (command, expected) in [(acquire_lock(), 1), (extend, 1), (set("no lock"), 0)] {
        bench.run(prepare(vec![command]));
        // The flag must also survive a snapshot that is taken while the transaction is prepared.
        let chunks: Vec<Vec<u8>> = crate::snapshot::ChunkWriter::new(bench.0.freeze()).collect();
        bench.0 = crate::snapshot::read_all(1, &chunks).unwrap();
        bench.run(finish(true));
        assert_eq!(locks(&bench.0), expected);
    }
}

#[test]
fn a_lock_acquired_by_a_script_stays_a_lock() {
    for replaces in [false, true] {
        let mut bench = Bench::new();
        let mut trial = crate::map::Trial::new(0, &Default::default());
        if replaces {
            bench.run(set("previous owner"));
            trial.add(&k(), Some(bench.entry()), 0);
            trial.run(&delete(Condition::None));
        } else {
            trial.add(&k(), None, 0);
        }
        trial.run(&acquire_lock());
        bench.run(Command::Txn(txn(trial.commands())));
        assert_eq!((locks(&bench.0), &bench.entry().value[..]), (1, &b"owner"[..]));
    }
}
