//! Tests of a group's copy of the namespaces.

use quorate_primitives::time::{ClusterTime, GroupTime};

use super::*;
use crate::map::{Lookup, NamespaceEpochs, NamespaceTable, SlotSet};

fn key_in_3() -> Key {
    Key::new(3, b"k").unwrap()
}

fn write_in_3() -> Command {
    let value = Bytes::from_static(b"v");
    Command::Set(Set {
        key: key_in_3(),
        value,
        content: Content::Octets,
        expiry: Expiry::Never,
        condition: Condition::None,
    })
}

/// Returns the table of epoch 2, in which database 3 is deleted.
fn deletion() -> Command {
    let mut epochs = NamespaceEpochs::initial();
    epochs.record_deletion(3);
    Command::SetNamespaces(SetNamespaces(Box::new(NamespaceTable { epochs, ..NamespaceTable::default() })))
}

#[test]
fn deletion_removes_the_keys_once() {
    let mut fixture = Fixture::new();
    assert_eq!(SetNamespaces::epoch_of(&encode_commands([&deletion()])), Some(2));
    fixture.run(write_in_3());
    fixture.run(deletion());
    assert_eq!(fixture.0.get(&key_in_3()), Lookup::Miss);
    fixture.run(write_in_3());
    fixture.run(deletion());
    assert!(matches!(fixture.0.get(&key_in_3()), Lookup::Hit(_)));
}

#[test]
fn deleted_keys_return_neither_with_a_commit_nor_with_an_aborted_migration() {
    let id = TxnId(1);
    let prepare = Command::Prepare(Prepare::lock(id, Txn::new(Vec::new(), vec![write_in_3()])));
    let release = Command::ReleaseSlots(ReleaseSlots { id, coordinator: 2, slots: SlotSet::all() });
    for (begin, commits) in [(prepare, true), (release, false)] {
        let mut fixture = Fixture::new();
        for command in [write_in_3(), begin, deletion(), Command::Finish(Finish { id, commits })] {
            assert!(!matches!(fixture.run(command), Reply::Rejected(_)));
        }
        assert_eq!(fixture.0.get(&key_in_3()), Lookup::Miss);
    }
}

#[test]
fn slots_arrive_only_from_a_group_with_the_same_namespaces() {
    let id = TxnId(1);
    let mut fixture = Fixture::new();
    fixture.run(Command::AssignSlots(AssignSlots { epoch: 9, slots: SlotSet::none() }));
    fixture.run(deletion());
    fixture.run(Command::CopySlots(CopySlots { id, start: Some(SlotSet::all()), keys: Vec::new() }));

    // After the deletion, this group's namespaces have epoch 2.
    for namespace_epoch in [1, 3, 2] {
        let reply = fixture.run(Command::AcquireSlots(AcquireSlots {
            id,
            start_ms: GroupTime::MAX,
            from: 2,
            slots: SlotSet::all(),
            version: 0,
            namespace_epoch,
            expired_requests_until_ms: ClusterTime::ZERO,
            removed: Vec::new(),
            keys: Vec::new(),
        }));
        assert_eq!(matches!(reply, Reply::Reassigned(_)), namespace_epoch == 2, "{reply:?}");
    }
}

/// A dry run has applied the TTL policies of its epoch, so it is valid only while those are unchanged.
#[test]
fn dry_run_commits_unless_its_own_namespace_has_changed_since() {
    let mut epochs = NamespaceEpochs::initial();
    for namespace in [4, 3, 4] {
        epochs.record_change(namespace);
    }
    let changed_at = epochs.changed_at(3);
    let mut fixture = Fixture::new();
    let table = NamespaceTable { epochs, ..NamespaceTable::default() };
    fixture.run(Command::SetNamespaces(SetNamespaces(Box::new(table))));

    let commit =
        |epoch| Command::Txn(Txn { dry_run_epoch: Some(epoch), ..Txn::new(Vec::new(), vec![write_in_3()]) });
    assert_eq!(fixture.rejected(commit(changed_at - 1)), mismatch(None));
    for epoch in [changed_at, changed_at + 1] {
        assert!(matches!(fixture.run(commit(epoch)), Reply::Many(_)), "epoch {epoch}");
    }
}
