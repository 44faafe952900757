//! Single-group transaction tests: watched keys guard all commands, which then succeed or fail individually.

use quorate_primitives::limits::VALUE_BYTES_CEILING;

use super::*;
use crate::map::SlotSet;

/// Returns a transaction that watches each key for a version. `None` means that the key must be absent.
fn txn(watched: Vec<(Key, Option<u64>)>, commands: Vec<Command>) -> Command {
    let condition = |version: Option<u64>| version.map_or(Condition::Absent, Condition::Version);
    let watched = watched.into_iter().map(|(key, version)| (key, condition(version))).collect();
    Command::Txn(Txn::new(watched, commands))
}

fn get() -> Command {
    Command::Get(Get::full(k()))
}

fn far() -> Key {
    Key::new(0, b"far").unwrap()
}

fn many(fixture: &mut Fixture, watched: Vec<(Key, Option<u64>)>, commands: Vec<Command>) -> Vec<Reply> {
    let reply = fixture.run(txn(watched, commands));
    let Reply::Many(replies) = reply else { panic!("the transaction was not executed: {reply:?}") };
    replies
}

#[test]
fn commands_see_earlier_writes() {
    let mut fixture = Fixture::new();
    fixture.run(set("5"));
    let old = fixture.entry();
    let replies =
        many(&mut fixture, vec![], vec![get(), incr(1, None), get(), delete(Condition::None), get()]);
    let version = |reply: &Reply| match reply {
        Reply::Found(found) => found.as_ref().map(|entry| (entry.version, entry.value.clone())),
        other => panic!("not a read: {other:?}"),
    };
    assert_eq!(replies[0], Reply::Found(Some(Box::new(old))));
    assert_eq!(version(&replies[2]), Some((2, "6".into())));
    assert_eq!(replies[3], Reply::Deleted { deleted: true, version: 3 });
    assert_eq!((replies.len(), &replies[4]), (5, &Reply::Found(None)));
    assert_eq!(fixture.run(txn(vec![], vec![])), Reply::Many(vec![]));
}

#[test]
fn rejected_command_does_not_stop_or_undo_others() {
    let mut fixture = Fixture::new();
    let replies = many(&mut fixture, vec![], vec![set("text"), incr(1, None), append(b"!", Content::Octets)]);
    assert!(matches!(replies[0], Reply::Written(_)));
    assert_eq!(replies[1], Reply::Rejected(Rejection::NotANumber));
    assert!(matches!(replies[2], Reply::Written(_)));
    assert_eq!((&fixture.entry().value[..], fixture.0.version()), (&b"text!"[..], 2));
}

#[test]
fn watched_key_must_match_version() {
    let mut fixture = Fixture::new();
    let on = |version| txn(vec![(far(), None), (k(), version)], vec![set("new")]);
    assert_eq!(fixture.rejected(on(Some(1))), mismatch(None));
    fixture.run(set("old"));
    assert_eq!(fixture.rejected(on(None)), mismatch(Some(1)));
    assert_eq!(fixture.rejected(on(Some(2))), mismatch(Some(1)));
    assert!(matches!(fixture.run(on(Some(1))), Reply::Many(_)));
    assert_eq!(fixture.rejected(on(Some(1))), mismatch(Some(2)), "its own write counts");
    fixture.run(Command::Touch(Touch { key: k(), ttl_ms: 15, condition: Condition::None }));
    assert!(matches!(fixture.run(txn(vec![(k(), Some(3))], vec![])), Reply::Many(_)));
    assert_eq!(fixture.rejected(on(Some(3))), mismatch(None), "it has expired");
    assert!(matches!(fixture.run(on(None)), Reply::Many(_)));
}

#[test]
fn recreated_key_fails_watch() {
    let mut fixture = Fixture::new();
    fixture.run(set("v"));
    let on = || txn(vec![(k(), Some(1))], vec![set("new")]);
    fixture.run(Command::Flush(Flush::all_slots(Some(0))));
    assert_eq!(fixture.rejected(on()), mismatch(None));
    fixture.run(set("v"));
    assert_eq!(fixture.rejected(on()), mismatch(Some(3)));
    fixture.run(Command::Rename(Rename { from: k(), to: far(), if_absent: false }));
    fixture.run(Command::Rename(Rename { from: far(), to: k(), if_absent: false }));
    assert_eq!(fixture.rejected(txn(vec![(k(), Some(3))], vec![])), mismatch(Some(6)));
}

/// A transaction on `k`, which was found absent at the map's version.
fn absent_since(map: &TtlMap) -> Command {
    let watched = vec![(k(), Condition::AbsentSince(map.revision()))];
    Command::Txn(Txn::new(watched, vec![get()]))
}

#[test]
fn absent_since_fails_after_create_and_remove() {
    let slots = |epoch, slots| Command::AssignSlots(AssignSlots { epoch, slots });
    let histories = [
        vec![set("v"), delete(Condition::None)],
        vec![set("v"), Command::Flush(Flush::all_slots(Some(0)))],
        vec![set("v"), Command::Rename(Rename { from: k(), to: far(), if_absent: false })],
        vec![set("v"), Command::Expire(Expire { key: k(), ttl_ms: 0, only: ExpireCondition::Always })],
        vec![set_full("v", Content::Octets, Expiry::AfterMs(1), Condition::None)],
        // Another group may have had the key meanwhile.
        vec![slots(1, SlotSet::none()), slots(2, SlotSet::all())],
    ];
    for commands in histories {
        let mut fixture = Fixture::new();
        fixture.run(set("old"));
        fixture.run(delete(Condition::None));
        let guarded = absent_since(&fixture.0);
        for command in commands.iter() {
            fixture.run(command.clone());
        }
        assert_eq!(fixture.rejected(guarded), mismatch(None), "{commands:?}");
        assert!(matches!(fixture.run(absent_since(&fixture.0)), Reply::Many(_)), "a new watch succeeds");
    }
}

#[test]
fn absent_since_fails_for_expired_key_not_yet_removed() {
    let mut fixture = Fixture::new();
    let guarded = absent_since(&fixture.0);
    fixture.run(set_full("v", Content::Octets, Expiry::AfterMs(1), Condition::None));
    // A log entry removes expired keys only after it has executed its commands.
    assert_eq!(fixture.run(guarded.clone()), Reply::Rejected(mismatch(None)));
    assert_eq!((fixture.0.stats().keys, fixture.rejected(guarded)), (0, mismatch(None)));
}

#[test]
fn absent_since_ignores_removal_of_older_keys() {
    let mut fixture = Fixture::new();

    // The hash tag puts this key into the slot of `k`. Removals are remembered for each slot, not for each
    // key.
    let near = Key::new(0, b"{k}").unwrap();
    fixture.run(Command::SetRange(SetRange { key: near.clone(), offset: 0, value: "v".into(), len_max: 9 }));
    fixture.run(set("v"));
    fixture.run(delete(Condition::None));
    let guarded = absent_since(&fixture.0);
    fixture.run(delete(Condition::None));
    fixture.run(Command::Copy(Copy { from: near.clone(), to: far(), replace: false }));
    fixture.run(Command::Delete(Delete { key: near, condition: Condition::Present }));
    fixture.run(Command::Flush(Flush::all_slots(Some(9))));
    assert!(matches!(fixture.run(guarded), Reply::Many(_)));
}

#[test]
fn group_must_own_every_slot() {
    let mut fixture = Fixture::new();
    let slots: SlotSet = [k().slot()].into_iter().collect();
    fixture.run(Command::AssignSlots(AssignSlots { epoch: 1, slots }));
    let get_far = Command::Get(Get::full(far()));
    let rename_far = Command::Rename(Rename { from: k(), to: far(), if_absent: false });
    let copy_far = Command::Copy(Copy { from: far(), to: k(), replace: true });
    for rejected in [
        txn(vec![], vec![set("v"), get_far]),
        txn(vec![], vec![set("v"), rename_far.clone()]),
        txn(vec![], vec![copy_far.clone(), set("v")]),
        txn(vec![(far(), None)], vec![set("v")]),
        // A misrouted request gets `NotOwner`, not a version mismatch.
        txn(vec![(k(), Some(9)), (far(), None)], vec![set("v")]),
        rename_far,
        copy_far,
    ] {
        assert_eq!(fixture.rejected(rejected), Rejection::NotOwner);
    }
    assert!(matches!(fixture.run(txn(vec![(k(), None)], vec![set("v")])), Reply::Many(_)));
}

#[test]
fn transaction_is_limited_by_bytes_only() {
    let mut fixture = Fixture::new();
    assert_eq!(many(&mut fixture, vec![], vec![get(); 70_000]).len(), 70_000);

    fixture.run(set(&"x".repeat(VALUE_BYTES_CEILING / 2)));
    let replies = many(&mut fixture, vec![], vec![get(), get(), get(), delete(Condition::None)]);
    assert!(matches!(replies[..2], [Reply::Found(Some(_)), Reply::Found(Some(_))]));
    assert_eq!(replies[2], Reply::Rejected(Rejection::OverBudget));
    assert!(matches!(replies[3], Reply::Deleted { deleted: true, .. }));
}

/// Keys created in a transaction must be removed at the same rate as those created by single commands.
#[test]
fn nested_commands_count_towards_expiry_budget() {
    let mut fixture = Fixture::new();
    let short_lived = |n: usize| {
        let key = Key::new(0, format!("key {n}").as_bytes()).unwrap();
        let value = Bytes::new();
        let content = Content::Octets;
        let expiry = Expiry::AfterMs(5);
        Command::Set(Set { key, value, content, expiry, condition: Condition::None })
    };
    fixture.run(txn(vec![], (0..400).map(short_lived).collect()));
    assert_eq!(fixture.0.stats().keys, 400);
    fixture.run(txn(vec![], vec![get(); 200]));
    assert_eq!(fixture.0.stats().keys, 0, "the budget of 64 plus 2 per command covers all keys");
}

#[test]
fn keys_include_watched_and_nested_keys() {
    let rename = Command::Rename(Rename { from: k(), to: far(), if_absent: false });
    assert!(rename.keys().eq([&k(), &far()]));
    let all = txn(vec![(far(), None)], vec![get(), rename]);
    assert!(all.keys().eq([&far(), &k(), &k(), &far()]));
    assert_eq!(all.key(), Some(&far()));
    assert_eq!(txn(vec![], vec![]).key(), None);
    assert_eq!(Command::Flush(Flush::all_slots(Some(0))).keys().count(), 0);
}

#[test]
fn only_a_transaction_with_the_flag_or_a_share_of_it_may_use_the_memory_reserve() {
    for allows_oom in [false, true] {
        let txn = Txn { allows_oom, ..Txn::new(Vec::new(), vec![set("v")]) };
        let share = Command::Prepare(Prepare::lock(TxnId(1), txn.clone()));
        assert_eq!([Command::Txn(txn).allows_oom(), share.allows_oom()], [allows_oom; 2]);
    }
    assert!(!set("v").allows_oom());
}
