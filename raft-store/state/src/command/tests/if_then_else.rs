//! Tests of the atomic if-then-else command.

use super::*;
use crate::map::SlotSet;

fn branch(compared: Vec<(Key, Condition)>, then: Vec<Command>, otherwise: Vec<Command>) -> Command {
    Command::Branch(Branch { compared, then, otherwise })
}

fn run(fixture: &mut Fixture, compared: &[Condition]) -> bool {
    let compared = compared.iter().map(|condition| (k(), *condition)).collect();
    let then = vec![incr(1, Some(0))];
    let otherwise = vec![incr(100, Some(0)), incr(100, None)];
    match fixture.run(branch(compared, then, otherwise)) {
        Reply::Branched { succeeded, replies } => {
            assert_eq!(replies.len(), if succeeded { 1 } else { 2 });
            succeeded
        }
        other => panic!("the branch was not executed: {other:?}"),
    }
}

#[test]
fn then_branch_requires_all_conditions() {
    let mut fixture = Fixture::new();
    assert!(run(&mut fixture, &[]));
    assert_eq!(fixture.entry().value, "1");
    let version = fixture.entry().version;
    assert!(run(&mut fixture, &[Condition::Present, Condition::Version(version)]));
    assert_eq!(fixture.entry().value, "2");
    assert!(!run(&mut fixture, &[Condition::Present, Condition::Version(version)]));
    assert_eq!(fixture.entry().value, "202", "both commands of the other branch");
    assert!(!run(&mut fixture, &[Condition::Absent]));
    fixture.run(delete(Condition::None));
    assert!(run(&mut fixture, &[Condition::Absent]));
    assert_eq!(fixture.entry().value, "1");
}

#[test]
fn failed_operation_prevents_all_writes_of_a_branch_and_of_a_share() {
    use FailureCause::*;
    let mut fixture = Fixture::new();
    let json = set_full("1", Content::Json, Expiry::Never, Condition::None);

    for (commands, position, cause) in [
        (vec![delete(Condition::Version(7)), set("v")], 0, VersionMismatch { current: None }),
        (vec![set("v"), touch(5, Condition::Absent)], 1, VersionMismatch { current: Some(1) }),
        (vec![set("v"), Command::Get(Get::full(k())), incr(1, None)], 2, NotANumber),
        (vec![incr(i64::MAX, Some(0)), incr(1, None)], 1, Overflow),
        (vec![incr(1, None), set("v")], 0, Missing),
        (vec![json, append(b"x", Content::Text)], 1, WrongContent),
    ] {
        let failed = |is_in_else| Rejection::OperationFailed(FailedOperation { is_in_else, position, cause });
        assert_eq!(fixture.rejected(branch(vec![], commands.clone(), vec![])), failed(false));
        let otherwise = branch(vec![(k(), Condition::Present)], vec![], commands.clone());
        assert_eq!(fixture.rejected(otherwise), failed(true));

        let txn = Txn {
            required: Requirements { success: true, ..Default::default() },
            ..Txn::new(vec![], commands)
        };
        assert_eq!(fixture.rejected(Command::Txn(txn.clone())), failed(false));
        assert_eq!(fixture.rejected(Command::Prepare(Prepare::lock(TxnId(1), txn))), failed(false));
    }
}

#[test]
fn missing_key_is_no_failure_for_reads_deletions_and_changes_of_the_ttl() {
    let mut fixture = Fixture::new();
    let none = Condition::None;
    let then = vec![Command::Get(Get::full(k())), delete(none), touch(5, none), persist(none), set("v")];

    assert!(matches!(fixture.run(branch(vec![], then, vec![])), Reply::Branched { succeeded: true, .. }));
    assert_eq!(fixture.entry().value, "v");
}

#[test]
fn only_write_of_a_branch_fails_alone() {
    let then = vec![incr(1, None), Command::Get(Get::full(k()))];
    let replies = vec![Reply::Rejected(Rejection::Missing), Reply::Found(None)];
    assert_eq!(
        Fixture::new().run(branch(vec![], then, vec![])),
        Reply::Branched { succeeded: true, replies }
    );
}

/// `CACHE.ONCE` wraps a transaction in a branch, and must keep the behaviour of `MULTI`.
#[test]
fn rejected_command_of_a_guarded_transaction_does_not_stop_others() {
    let mut fixture = Fixture::new();
    let txn = Command::Txn(Txn::new(vec![], vec![incr(1, None), set("v")]));

    fixture.run(Command::Guarded(Guarded::new(txn, None, None)));
    assert_eq!(fixture.entry().value, "v");
}

/// The group must also own the keys of the branch that is not taken, because the choice is only known at
/// apply time.
#[test]
fn group_must_own_every_key() {
    let mut fixture = Fixture::new();
    let slots: SlotSet = [k().slot()].into_iter().collect();
    fixture.run(Command::AssignSlots(AssignSlots { epoch: 1, slots }));
    let far = || Key::new(0, b"far").unwrap();
    let get_far = || vec![Command::Get(Get::full(far()))];
    for command in [
        branch(vec![(far(), Condition::Absent)], vec![set("v")], vec![]),
        branch(vec![], vec![set("v")], get_far()),
        branch(vec![], [vec![set("v")], get_far()].concat(), vec![]),
    ] {
        assert!(command.keys().any(|key| *key == far()));
        assert_eq!(fixture.run(command), Reply::Rejected(Rejection::NotOwner));
    }
    assert_eq!(fixture.0.stats().keys, 0);
}

#[test]
fn encoding_is_stable_and_rejects_nesting() {
    let command = branch(vec![(k(), Condition::Version(2))], vec![delete(Condition::None)], vec![]);
    let bytes = encode_commands(std::slice::from_ref(&command));
    assert_eq!(&bytes[..], b"\x11\x01\x03\0\0k\x03\x02\x01\x02\x03\0\0k\0\0");
    assert_eq!(decode_commands(bytes, 1), Ok(vec![command.clone()]));
    for nested in
        [branch(vec![], vec![command.clone()], vec![]), branch(vec![], vec![], vec![command.clone()])]
    {
        let rejected = decode_commands(encode_commands(&[nested]), 1);
        assert!(matches!(rejected, Err(DecodeError::Unknown { what: "command", .. })));
    }
    let txn = Command::Txn(Txn::new(vec![], vec![command]));
    assert!(decode_commands(encode_commands(&[txn]), 1).is_err());
}
