//! Tests of sessions, in which a group keeps the replies to each sender's proposals until the sender
//! acknowledges them. A sender that has lost a reply queries it with `Recover`. If the proposal has not
//! arrived by then, it is *fenced*: it will never be applied.

use bytes::Bytes;
use quorate_primitives::codec::Decoder;
use quorate_primitives::key::Key;
use quorate_primitives::limits::{SESSION_BYTES_MAX, SESSION_TTL_MS, SESSIONS_PER_NODE_MAX};
use quorate_primitives::time::{GroupTime, UnixTime};

use crate::command::{
    BatchBuilder, Command, CommandBatch, Condition, Content, Delegated, DelegatedResult, Expiry, Get, Incr,
    Prepare, ProposalId, ProposalTag, Recover, Rejection, ReleaseSlots, Reply, Sender, Set, TaggedProposal,
    Txn, TxnId, replies,
};
use crate::map::{Lookup, SlotSet, TtlMap};
use crate::snapshot::{ChunkWriter, SnapshotValidator, read_all};

const SENDER: Sender = Sender { node: 2, incarnation: 77 };
const REFUSED: Reply = Reply::Rejected(Rejection::NotAdmitted);
const NOT_APPLIED: Reply = Reply::Decided(false);
const UNKNOWN: Reply = Reply::Rejected(Rejection::Missing);

fn key() -> Key {
    Key::new(0, b"k").unwrap()
}

fn incr() -> Command {
    Command::Incr(Incr { key: key(), by: 1, init: Some(0), ttl_ms: None, condition: Condition::None })
}

fn recover(sequence: u64) -> Command {
    Command::Recover(Recover { id: ProposalId { sender: SENDER, sequence } })
}

/// Returns the tag of proposal `sequence`. It acknowledges the replies to all proposals below
/// `acknowledged_below`, and to those in `acknowledged`.
fn tag(sequence: u64, acknowledged_below: u64, acknowledged: &[u64]) -> Option<ProposalTag> {
    let id = ProposalId { sender: SENDER, sequence };
    Some(ProposalTag { id, acknowledged_below, acknowledged: acknowledged.to_vec() })
}

/// Applies one log entry at `time_ms`.
fn apply_at(map: &mut TtlMap, time_ms: u64, commands: &[(Option<ProposalTag>, Command)]) -> Vec<Reply> {
    let mut builder = BatchBuilder::new();
    for (position, (tag, command)) in commands.iter().enumerate() {
        builder.push(command);
        if let Some(tag) = tag.clone() {
            builder.tag(TaggedProposal::new(tag, position..position + 1));
        }
    }
    let entry = CommandBatch::from_bytes(
        builder.finish(GroupTime::from_ms(time_ms), UnixTime::ZERO).as_bytes().clone(),
    )
    .unwrap();
    map.apply(&entry).unwrap().replies
}

fn apply(map: &mut TtlMap, tag: Option<ProposalTag>, command: Command) -> Reply {
    apply_at(map, 1, &[(tag, command)]).remove(0)
}

fn recovered(map: &mut TtlMap, sequence: u64) -> Reply {
    match apply(map, None, recover(sequence)) {
        Reply::Recovered(encoded) => replies(&mut Decoder::new(encoded)).unwrap().replies.remove(0),
        other => other,
    }
}

fn counter(map: &TtlMap) -> Option<Bytes> {
    match map.get(&key()) {
        Lookup::Hit(found) => Some(found.value),
        _ => None,
    }
}

fn restored(map: &TtlMap) -> TtlMap {
    let chunks: Vec<Vec<u8>> = ChunkWriter::new(map.freeze()).collect();
    let mut validator = SnapshotValidator::new(&[]);
    for chunk in &chunks {
        validator.push(chunk).unwrap();
    }
    validator.finish().unwrap();
    let restored = read_all(2, &chunks).unwrap();
    assert_eq!(restored.digest(), map.digest());
    restored
}

#[test]
fn reply_is_kept_until_it_is_acknowledged() {
    let mut map = TtlMap::owning_all();
    let first = apply(&mut map, tag(0, 0, &[]), incr());
    let second = apply(&mut map, tag(1, 0, &[]), incr());
    assert_eq!((recovered(&mut map, 0), recovered(&mut map, 1)), (first, second.clone()));
    apply(&mut map, tag(2, 1, &[]), incr());
    assert_eq!((recovered(&mut map, 0), recovered(&mut map, 1)), (UNKNOWN, second));
    assert_eq!(counter(&map).unwrap(), "3");
}

#[test]
fn acknowledgement_out_of_order_frees_the_bytes_of_that_reply_only() {
    let mut map = TtlMap::owning_all();
    apply(&mut map, tag(0, 0, &[]), incr());
    apply(&mut map, tag(1, 0, &[]), incr());
    let two_replies_bytes = map.session_bytes();

    apply(&mut map, tag(2, 0, &[1]), incr());
    assert_eq!(map.session_bytes(), two_replies_bytes);
}

#[test]
fn proposal_that_arrives_after_its_recovery_is_never_applied() {
    let mut map = TtlMap::owning_all();
    assert_eq!(recovered(&mut map, 1), NOT_APPLIED);
    // The retry acknowledges proposal 1 while proposal 0 is still pending.
    apply(&mut map, tag(2, 0, &[1]), incr());
    assert_eq!(apply(&mut restored(&map), tag(1, 0, &[]), incr()), REFUSED);
    apply(&mut map, tag(3, 3, &[]), incr());
    assert_eq!(apply(&mut map, tag(1, 0, &[]), incr()), REFUSED);
    assert_eq!(counter(&map).unwrap(), "2");
}

#[test]
fn recovery_in_the_entry_of_its_proposal_must_ask_again() {
    for order in [[0, 1], [1, 0]] {
        let mut map = TtlMap::owning_all();
        let both = [(tag(0, 0, &[]), incr()), (None, recover(0))];
        let replies = apply_at(&mut map, 1, &order.map(|index| both[index].clone()));
        assert_eq!(replies[order[1]], Reply::Rejected(Rejection::Locked));
        assert_eq!(recovered(&mut map, 0), replies[order[0]]);
    }
}

#[test]
fn reply_survives_a_snapshot_and_the_migration_of_its_slot() {
    let mut map = TtlMap::owning_all();
    let reply = apply(&mut map, tag(0, 0, &[]), incr());
    let release = ReleaseSlots { id: TxnId(1), coordinator: 2, slots: SlotSet::all() };
    assert!(matches!(apply(&mut map, None, Command::ReleaseSlots(release)), Reply::Reassigned(_)));
    assert_eq!(recovered(&mut restored(&map), 0), reply);
}

#[test]
fn expired_proposal_is_unknown_and_is_not_applied_again() {
    let mut map = TtlMap::owning_all();
    apply(&mut map, tag(5, 4, &[]), incr());
    apply_at(&mut map, SESSION_TTL_MS, &[]);
    assert_ne!(map.session_bytes(), 0);
    apply_at(&mut map, SESSION_TTL_MS + 1, &[]);
    assert_eq!(map.session_bytes(), 0);
    let mut map = restored(&map);
    assert_eq!((recovered(&mut map, 5), recovered(&mut map, 6)), (UNKNOWN, NOT_APPLIED));
    assert_eq!(apply(&mut map, tag(4, 4, &[]), incr()), REFUSED);
    assert_eq!(counter(&map).unwrap(), "1");
}

#[test]
fn full_session_refuses_proposals_and_keeps_its_replies() {
    let mut map = TtlMap::owning_all();
    let value = Bytes::from(vec![7; SESSION_BYTES_MAX / 2]);
    let set = Set {
        key: key(),
        value,
        content: Content::Octets,
        expiry: Expiry::Never,
        condition: Condition::None,
    };
    apply(&mut map, None, Command::Set(set));
    let get = || Command::Get(Get::full(key()));
    let found = apply(&mut map, tag(0, 0, &[]), get());
    apply(&mut map, tag(1, 0, &[]), get());
    assert_eq!(apply(&mut map, tag(2, 0, &[]), get()), REFUSED);
    assert!(recovered(&mut restored(&map), 0) == found);

    // Acknowledging proposal 1 frees its reply, so another one fits.
    assert!(apply(&mut map, tag(3, 0, &[1, 2]), get()) == found);
}

#[test]
fn restarts_of_a_node_leave_a_limited_number_of_sessions() {
    let mut map = TtlMap::owning_all();
    let reply = apply(&mut map, tag(0, 0, &[]), incr());
    for incarnation in 0..2 * SESSIONS_PER_NODE_MAX as u64 {
        let id = ProposalId { sender: Sender { node: 3, incarnation }, sequence: 0 };
        let tag = ProposalTag { id, acknowledged_below: 0, acknowledged: Vec::new() };
        apply_at(&mut map, 2 + incarnation, &[(Some(tag), incr())]);
    }
    assert_eq!(map.sessions.all.len(), 1 + SESSIONS_PER_NODE_MAX);
    assert_eq!(recovered(&mut map, 0), reply);
}

/// Increments the counter on behalf of these proposals, if it meets the condition. Each result is its
/// sequence number.
fn delegated(sequences: &[u64], condition: Condition) -> Command {
    let result = |&sequence: &u64| {
        (tag(sequence, 0, &[]).unwrap(), DelegatedResult::Given(sequence.to_string().into()))
    };
    let commit = Box::new(Command::Txn(Txn::new(vec![(key(), condition)], vec![incr()])));
    Command::Delegated(Delegated { results: sequences.iter().map(result).collect(), commit })
}

#[test]
fn delegated_commit_stores_each_result_only_if_it_succeeds() {
    let mut map = TtlMap::owning_all();
    let conflict = apply(&mut map, None, delegated(&[0, 1], Condition::Present));
    assert!(matches!(conflict, Reply::Rejected(_)), "{conflict:?}");
    assert!(matches!(apply(&mut map, None, delegated(&[0, 1], Condition::Absent)), Reply::Many(_)));
    let mut map = restored(&map);
    assert_eq!(recovered(&mut map, 0), Reply::Recovered("0".into()));
    assert_eq!(recovered(&mut map, 1), Reply::Recovered("1".into()));
    assert_eq!(counter(&map), Some("1".into()));
}

#[test]
fn delegated_commit_is_rejected_if_one_proposal_is_fenced() {
    let mut map = TtlMap::owning_all();
    assert_eq!(recovered(&mut map, 1), NOT_APPLIED);
    let reply = apply(&mut map, None, delegated(&[0, 1], Condition::Absent));
    assert_eq!((reply, counter(&map)), (Reply::Rejected(Rejection::Missing), None));

    // The coordinator finds out which proposal to leave out.
    assert_eq!(
        [0, 1].map(|sequence| map.refuses_proposal(ProposalId { sender: SENDER, sequence })),
        [false, true]
    );
    assert!(matches!(apply(&mut map, None, delegated(&[0], Condition::Absent)), Reply::Many(_)));
}

#[test]
fn retried_command_holds_back_the_rest_of_its_proposal_only() {
    let mut map = TtlMap::owning_all();
    let txn = Txn::new(Vec::new(), vec![incr()]);
    let prepare = Prepare::lock(TxnId(1), txn);
    apply(&mut map, None, Command::Prepare(prepare));
    let other = Command::Get(Get::full(Key::new(0, b"other").unwrap()));
    let mut builder = BatchBuilder::new();
    for command in [&other, &incr(), &other, &other] {
        builder.push(command);
    }
    builder.tag(TaggedProposal::new(tag(0, 0, &[]).unwrap(), 0..3));
    builder.tag(TaggedProposal::new(tag(1, 0, &[]).unwrap(), 3..4));
    let locked = Reply::Rejected(Rejection::Locked);
    let expected = [Reply::Found(None), locked.clone(), locked, Reply::Found(None)];
    assert_eq!(map.apply(&builder.finish(GroupTime::from_ms(1), UnixTime::ZERO)).unwrap().replies, expected);
}

#[test]
fn retried_command_does_not_hold_back_the_other_requests_of_its_proposal() {
    let mut map = TtlMap::owning_all();
    let txn = Txn::new(Vec::new(), vec![incr()]);
    let prepare = Prepare::lock(TxnId(1), txn);
    apply(&mut map, None, Command::Prepare(prepare));
    let other = Command::Get(Get::full(Key::new(0, b"other").unwrap()));
    let mut builder = BatchBuilder::new();
    for command in [&other, &incr(), &other, &other, &incr(), &other] {
        builder.push(command);
    }

    // The proposal combines four requests, which begin at commands 0, 1, 3 and 4. Only the increments need
    // the locked key.
    builder.tag(TaggedProposal {
        tag: tag(0, 0, &[]).unwrap(),
        commands: 0..6,
        request_starts: vec![1, 3, 4],
    });
    let replies = map.apply(&builder.finish(GroupTime::from_ms(1), UnixTime::ZERO)).unwrap().replies;
    let is_retried: Vec<bool> =
        replies.iter().map(|reply| *reply == Reply::Rejected(Rejection::Locked)).collect();
    assert_eq!(is_retried, [false, true, true, false, true, true]);
}
