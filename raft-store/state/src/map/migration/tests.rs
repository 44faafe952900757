//! Tests of migrating one slot between two groups.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_primitives::time::{ClusterTime, GroupTime};

use super::*;
use crate::command::arbitrary::packed;
use crate::command::{
    AssignSlots, Command, Condition, Content, Delete, Expiry, Finish, ReleaseSlots, Reply, Resolve, Set,
};
use crate::map::{Lookup, Position, RemovalCause, TtlMap};

const ID: TxnId = TxnId(5);
/// How far the destination's clock is ahead, in ms.
const AHEAD_MS: u64 = 70_000;

fn key(name: &str) -> Key {
    Key::new(0, format!("{{slot}}{name}").as_bytes()).unwrap()
}

fn set(name: &str, expiry: Expiry, condition: Condition) -> Command {
    let value = Bytes::copy_from_slice(name.as_bytes());
    let content = Content::Octets;
    Command::Set(Set { key: key(name), value, content, expiry, condition })
}

fn delete(name: &str) -> Command {
    Command::Delete(Delete { key: key(name), condition: Condition::None })
}

fn apply(map: &mut TtlMap, time_ms: u64, command: Command) -> Reply {
    let reply = map.apply(&packed(time_ms, 0, &[command])).unwrap().replies.remove(0);
    assert_eq!(map.validate(), Ok(()));
    reply
}

fn owning(slots: SlotSet) -> TtlMap {
    let mut map = TtlMap::new();
    apply(&mut map, 1, Command::AssignSlots(AssignSlots { epoch: 1, slots }));
    map
}

fn slot() -> SlotSet {
    [key("").slot()].into_iter().collect()
}

/// Returns the source with some keys, and the destination with those keys staged: copied, but not yet
/// visible. The keys are set with a TTL and `Condition::Absent`, which flags them as locks.
fn start_migration() -> (TtlMap, TtlMap) {
    let mut from = owning(SlotSet::all());
    let mut to = owning(SlotSet::none());
    for name in ["changed", "deleted", "kept"] {
        apply(&mut from, 100, set(name, Expiry::AfterMs(500), Condition::Absent));
    }
    from.dirty_keys().track(Some(slot()));
    let copied = copied_by(&from, |from| {
        let (first, next) = from.migration_source().copy_chunk(&slot(), Position::default(), 1);
        let (rest, end) = from.migration_source().copy_chunk(&slot(), next.unwrap(), usize::MAX);
        assert_eq!((first.len(), rest.len(), end), (1, 2, None));
        [first, rest].concat()
    });
    let copy = |begins, keys| Command::CopySlots(CopySlots { id: ID, start: begins, keys });
    assert_eq!(apply(&mut to, 100 + AHEAD_MS, copy(Some(slot()), Vec::new())), Reply::Done);
    assert_eq!(apply(&mut to, 100 + AHEAD_MS, copy(None, copied)), Reply::Done);
    (from, to)
}

/// Converts the result of `copy` to the destination's clock.
fn copied_by(from: &TtlMap, copy: impl Fn(&TtlMap) -> Vec<CopiedKey>) -> Vec<CopiedKey> {
    copy(from).into_iter().map(|copied| copied.shifted(AHEAD_MS as i64)).collect()
}

fn release() -> Command {
    Command::ReleaseSlots(ReleaseSlots { id: ID, coordinator: 2, slots: slot() })
}

/// Returns the command that commits the migration in the destination. It carries the keys that have changed
/// since they were copied.
fn acquire(from: &mut TtlMap) -> Command {
    let changed = from.dirty_keys().take().unwrap();
    let keys = copied_by(from, |from| from.migration_source().copy_keys(changed.clone()));
    let version = from.version();
    let removed = from.migration_source().tombstone_versions(&slot());
    let slots = from.txns().released_slots(ID).unwrap();
    Command::AcquireSlots(AcquireSlots {
        id: ID,
        start_ms: GroupTime::from_ms(AHEAD_MS),
        from: 1,
        slots,
        version,
        namespace_epoch: 0,
        expired_requests_until_ms: ClusterTime::ZERO,
        removed,
        keys,
    })
}

fn entry(map: &TtlMap, name: &str) -> Option<Entry> {
    if let Lookup::Hit(entry) = map.get(&key(name)) { Some(entry) } else { None }
}

#[test]
fn migration_preserves_keys_versions_and_expiry_times() {
    let (mut from, mut to) = start_migration();
    apply(&mut from, 110, set("changed", Expiry::AfterMs(700), Condition::None));
    apply(&mut from, 110, delete("deleted"));
    apply(&mut from, 110, set("added", Expiry::Never, Condition::None));
    assert_eq!(to.get(&key("kept")), Lookup::NotOwner, "staged keys are invisible");
    let before = ["changed", "deleted", "kept", "added"].map(|name| entry(&from, name));
    let watched = from.version();

    assert_eq!(apply(&mut from, 120, release()), Reply::Reassigned(2));
    assert_eq!(from.get(&key("kept")), Lookup::NotOwner);
    assert_eq!(apply(&mut from, 120, delete("kept")), Reply::Rejected(Rejection::NotOwner));
    let commit = acquire(&mut from);
    assert_eq!(apply(&mut to, 120 + AHEAD_MS, commit.clone()), Reply::Reassigned(2));
    assert_eq!(
        apply(&mut to, 120 + AHEAD_MS, commit),
        Reply::Rejected(Rejection::Aborted),
        "a migration commits at most once"
    );
    apply(&mut from, 130, Command::Finish(Finish { id: ID, commits: true }));
    assert_eq!((from.stats().keys, from.next_expiry_time(), from.has_txns()), (0, None, false));

    let shifted = |entry: Entry| Entry {
        expiry_time: entry.expiry_time.map(|expiry_time| expiry_time.plus_ms(AHEAD_MS)),
        created_ms: entry.created_ms.plus_ms(AHEAD_MS),
        modified_ms: entry.modified_ms.plus_ms(AHEAD_MS),
        ..entry
    };
    let after = ["changed", "deleted", "kept", "added"].map(|name| entry(&to, name));
    assert_eq!(after, before.map(|entry| entry.map(shifted)));
    let locks = to
        .view()
        .eviction_candidates(Position::default(), None)
        .filter(|resident| resident.is_probable_lock)
        .count();
    assert_eq!(locks, 1, "the lock flag is preserved");
    // An `AbsentSince` from the source is still valid, and a write gets a higher version.
    let condition = Condition::AbsentSince(crate::map::Revision(watched));
    let Reply::Written(written) = apply(&mut to, 130 + AHEAD_MS, set("deleted", Expiry::Never, condition))
    else {
        panic!("the key was not written since")
    };
    assert!(written.version > watched);
}

#[test]
fn aborted_migration_returns_slots_to_source() {
    let (mut from, mut to) = start_migration();
    let before = entry(&from, "kept");
    apply(&mut from, 120, release());
    assert_eq!(apply(&mut to, 121 + AHEAD_MS, Command::Resolve(Resolve { id: ID })), Reply::Decided(false));
    let commit = acquire(&mut from);
    assert_eq!(apply(&mut to, 122 + AHEAD_MS, commit), Reply::Rejected(Rejection::Aborted));
    let abort = Command::Finish(Finish { id: ID, commits: false });
    apply(&mut from, 130, abort.clone());
    assert_eq!((entry(&from, "kept"), from.owned().1.len()), (before, SlotSet::all().len()));
    apply(&mut to, 130 + AHEAD_MS, abort);
    assert_eq!(to.stats().keys, 0, "the copy is gone");
}

#[test]
fn group_is_removed_only_when_empty_and_gets_no_slots_afterwards() {
    let (mut from, _) = start_migration();
    let last = |slots| Command::AssignSlots(AssignSlots { epoch: AssignSlots::LAST, slots });
    assert_eq!(apply(&mut from, 110, last(SlotSet::none())), Reply::Rejected(Rejection::Locked));
    assert!(entry(&from, "kept").is_some());
    let mut empty = owning(SlotSet::none());
    assert_eq!(apply(&mut empty, 110, last(SlotSet::none())), Reply::Done);
    let begins = Command::CopySlots(CopySlots { id: ID, start: Some(slot()), keys: Vec::new() });
    assert_eq!(apply(&mut empty, 120, begins), Reply::Rejected(Rejection::Aborted));
}

#[test]
fn new_group_rejects_migration_before_initial_assignment() {
    let mut new_group = TtlMap::new();
    let begins = Command::CopySlots(CopySlots { id: ID, start: Some(slot()), keys: Vec::new() });
    assert_eq!(apply(&mut new_group, 1, begins.clone()), Reply::Rejected(Rejection::Aborted));
    let first = SlotSet::all().without(&slot());
    apply(&mut new_group, 1, Command::AssignSlots(AssignSlots { epoch: 1, slots: first.clone() }));
    assert_eq!((new_group.owned().1.len(), apply(&mut new_group, 1, begins)), (first.len(), Reply::Done));
}

#[test]
fn newer_copy_aborts_older_copy() {
    let (from, mut to) = start_migration();
    let begins = Some(slot());
    let newer = Command::CopySlots(CopySlots { id: TxnId(6), start: begins.clone(), keys: Vec::new() });
    assert_eq!(apply(&mut to, AHEAD_MS, newer), Reply::Done);
    assert_eq!(to.stats().keys, 0);
    let keys = from.migration_source().copy_keys([key("kept")]);
    let late = Command::CopySlots(CopySlots { id: ID, start: None, keys });
    assert_eq!(apply(&mut to, AHEAD_MS, late), Reply::Rejected(Rejection::Aborted));
    assert_eq!(to.overdue(GroupTime::ZERO), []);
    to.apply(&packed(2 * AHEAD_MS + STAGED_SLOTS_TTL_MS, 0, &[])).unwrap();
    assert_eq!(to.overdue(GroupTime::ZERO), [crate::map::OverdueTxn::AbandonedCopy(TxnId(6))]);
    let mut own = owning(SlotSet::all());
    let own_slot = Command::CopySlots(CopySlots { id: ID, start: begins, keys: Vec::new() });
    assert_eq!(apply(&mut own, 1, own_slot), Reply::Rejected(Rejection::Aborted));
}

#[test]
fn dirty_keys_are_tracked_until_slot_is_flushed() {
    let (mut from, _) = start_migration();
    assert_eq!(from.dirty_keys().take(), Some(BTreeSet::new()));
    apply(&mut from, 110, delete("kept"));
    // One of the keys has expired by this time, but only another log entry removes it.
    apply(&mut from, 900, set("new", Expiry::Never, Condition::None));
    let changed = ["changed", "deleted", "kept", "new"].map(key);
    assert_eq!(from.dirty_keys().take(), Some(BTreeSet::from(changed)));
    apply(&mut from, 900, Command::Flush(crate::command::Flush::all_slots(None)));
    assert_eq!(from.dirty_keys().take(), None);
}

/// Applies a command, and returns how many expiries the change feed and the keyspace events report.
fn announced(map: &mut TtlMap, time_ms: u64, commands: &[Command]) -> usize {
    map.change_feed().enable(true);
    map.events().enable(true);
    map.apply(&packed(time_ms, 0, commands)).unwrap();
    assert_eq!(map.validate(), Ok(()));

    let is_expiry = |kind: &ChangeKind| matches!(kind, ChangeKind::Removed(_, RemovalCause::Expire));
    let changes = map.change_feed().take().iter().filter(|change| is_expiry(&change.kind)).count();
    assert_eq!(map.events().take().iter().filter(|event| event.name == "expired").count(), changes);
    changes
}

#[test]
fn expiry_at_any_step_of_a_migration_is_announced_once() {
    for (commits, expires_at_step) in
        [true, false].into_iter().flat_map(|commits| (0..5).map(move |step| (commits, step)))
    {
        let (mut from, mut to) = start_migration();
        let time_ms = |step| if step < expires_at_step { 200 } else { 700 };
        let finish = Command::Finish(Finish { id: ID, commits });

        // The destination's clock passes the expiry time before the source's does.
        let mut count = announced(&mut to, time_ms(1) + AHEAD_MS, &[]);
        count += announced(&mut from, time_ms(0), &[]);
        count += announced(&mut from, time_ms(1), &[release()]);
        count += announced(&mut from, time_ms(2), &[]);
        if commits {
            count += announced(&mut to, time_ms(3) + AHEAD_MS, &[acquire(&mut from)]);
        }
        count += announced(&mut from, time_ms(3), &[finish]);
        count += announced(&mut from, time_ms(4), &[]) + announced(&mut to, time_ms(4) + AHEAD_MS, &[]);

        assert_eq!(count, 3, "commits: {commits}, expires at step {expires_at_step}");
    }
}

#[test]
fn expired_keys_of_an_unowned_slot_need_no_ticks_and_delay_no_others() {
    let other = Key::new(0, b"other").unwrap();
    let mut map = owning(SlotSet::all());
    let keys: Vec<_> =
        (0..3_000).map(|n| set(&n.to_string(), Expiry::AfterMs(100), Condition::None)).collect();
    map.apply(&packed(100, 0, &keys)).unwrap();
    let Command::Set(later) = set("", Expiry::AfterMs(200), Condition::None) else { unreachable!() };
    apply(&mut map, 100, Command::Set(Set { key: other, ..later }));
    apply(&mut map, 100, release());

    assert_eq!(announced(&mut map, 250, &[]), 0);
    assert_eq!(map.next_expiry_time(), Some(GroupTime::from_ms(300)));

    // A replica that has just loaded a snapshot has parked nothing.
    let mut restored = TtlMap::from_frozen(map.freeze());
    for (time_ms, commands) in
        [(300, vec![]), (300, vec![Command::Finish(Finish { id: ID, commits: false })])]
    {
        let count = announced(&mut map, time_ms, &commands);
        assert!(count > 0 && count == announced(&mut restored, time_ms, &commands), "{count}");
        assert_eq!(map.digest(), restored.digest());
    }
}

#[test]
fn release_has_a_later_revision_than_every_expiry_before_it() {
    let (mut from, _) = start_migration();
    from.change_feed().enable(true);
    from.apply(&packed(700, 0, &[])).unwrap();
    let expiries = from.change_feed().take();

    apply(&mut from, 700, release());
    assert_eq!(expiries.iter().filter(|change| change.revision < from.revision()).count(), 3);
}
