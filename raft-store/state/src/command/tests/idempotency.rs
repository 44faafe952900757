//! Copies of idempotent requests: what is stored, and what happens once a record has expired.

use quorate_primitives::time::{ClusterTime, GroupTime};

use super::*;
use crate::map::{Position, SlotSet};

/// Returns a request that is kept for 100 ms.
fn request(name: u8, valid_until_ms: Option<u64>) -> Box<IdempotentRequest> {
    let record_key = k().idempotency_record(0, &[name]);
    let mut request =
        IdempotentRequest::new(record_key, [name; 16], valid_until_ms.map(ClusterTime::from_ms));
    request.terms = RecordTerms { ttl_ms: 100, budget_bytes: 1 << 20, free_bytes: 0, group: 7 };
    Box::new(request)
}

/// Wraps a command, so that it is executed only once for all copies of `request`.
fn once(request: Box<IdempotentRequest>, command: Command) -> Guarded {
    Guarded::new(command, None, Some(request))
}

fn expired(remembered_ms: u64) -> Rejection {
    Rejection::RequestExpired { remembered: ClusterTime::from_ms(remembered_ms) }
}

/// Returns an idempotent increment of `k`, whose value therefore counts the executions. `name` identifies
/// the request.
fn counted(name: u8, valid_until_ms: u64) -> Command {
    Command::Guarded(once(request(name, Some(valid_until_ms)), incr(1, Some(0))))
}

fn lock_key() -> Key {
    Key::lock(0, b"job").unwrap()
}

fn acquire(owner: &str) -> Command {
    Command::AcquireLock(AcquireLock::new(lock_key(), owner.to_owned(), 10_000))
}

fn release(owner: &str) -> Command {
    Command::ReleaseLock(ReleaseLock { key: lock_key(), owner: owner.to_owned() })
}

/// Returns the result in a stored record. Panics if the reply is not a record.
fn result_of(reply: &Reply) -> Reply {
    let Reply::Stored(record) = reply else { panic!("not stored: {reply:?}") };
    IdempotencyRecord::decode(record.clone()).unwrap().result
}

/// Returns the result of a request from `once` whose command had this reply.
fn only(reply: Reply) -> Reply {
    Reply::Branched { succeeded: true, replies: vec![reply] }
}

impl Fixture {
    fn tick(&mut self, ms: u64) {
        self.0.apply(&arbitrary::packed(self.0.time_ms().plus_ms(ms).as_ms(), 0, &[])).unwrap();
    }
}

#[test]
fn copy_gets_the_same_record_and_changes_nothing() {
    let mut fixture = Fixture::new();
    let first = fixture.run(counted(1, 5_000));

    assert_eq!(fixture.run(counted(1, 5_000)), first);
    assert_eq!(fixture.entry().value, "1");

    let other = Box::new(IdempotentRequest { digest: [2; 16], ..*request(1, Some(5_000)) });
    let reused = Command::Guarded(once(other, incr(1, None)));
    assert_eq!(fixture.rejected(reused), Rejection::IdempotencyKeyReused);
}

#[test]
fn failed_condition_is_stored() {
    let mut fixture = Fixture::new();
    fixture.run(set("taken"));
    let create = set_full("mine", Content::Octets, Expiry::Never, Condition::Absent);
    let create = Command::Guarded(once(request(1, None), create));

    let refused = fixture.run(create.clone());
    assert_eq!(result_of(&refused), only(Reply::Rejected(mismatch(Some(1)))));

    fixture.run(delete(Condition::None));
    assert_eq!(fixture.run(create), refused);
    assert_eq!(fixture.0.get(&k()), Lookup::Miss);
}

#[test]
fn copy_is_refused_whether_or_not_its_expired_record_is_removed() {
    let mut fixture = Fixture::new();
    fixture.run(counted(1, 5_000));

    // The entry in which the record expires removes it only after its commands.
    let late = arbitrary::packed(fixture.0.time_ms().plus_ms(100).as_ms(), 0, &[counted(1, 5_000)]);
    assert_eq!(fixture.0.apply(&late).unwrap().replies, [Reply::Rejected(expired(5_000))]);

    assert_eq!(
        (fixture.0.key_count(), fixture.0.expired_requests_until_ms()),
        (1, ClusterTime::from_ms(5_000))
    );
    assert_eq!(fixture.rejected(counted(1, 5_000)), expired(5_000));
    assert_eq!(fixture.entry().value, "1");

    // A request that is valid for longer than every expired one cannot be a copy of them, so it is
    // executed.
    result_of(&fixture.run(counted(2, 5_001)));
    assert_eq!(fixture.entry().value, "2");
}

#[test]
fn expired_record_is_remembered_when_a_new_request_overwrites_it() {
    let mut fixture = Fixture::new();
    fixture.run(counted(1, 5_000));

    let reuse = arbitrary::packed(fixture.0.time_ms().plus_ms(100).as_ms(), 0, &[counted(1, 9_000)]);
    fixture.0.apply(&reuse).unwrap();
    assert_eq!(fixture.0.expired_requests_until_ms(), ClusterTime::from_ms(5_000));
}

#[test]
fn time_of_expired_requests_is_part_of_the_state_and_arrives_with_slots() {
    let destination = |expired_requests_until_ms| {
        let id = TxnId(1);
        let mut fixture = Fixture::new();
        fixture.run(Command::AssignSlots(AssignSlots { epoch: 9, slots: SlotSet::none() }));
        fixture.run(Command::CopySlots(CopySlots { id, start: Some(SlotSet::all()), keys: Vec::new() }));
        fixture.run(Command::AcquireSlots(AcquireSlots {
            id,
            start_ms: GroupTime::MAX,
            from: 2,
            slots: SlotSet::all(),
            version: 0,
            namespace_epoch: 0,
            expired_requests_until_ms,
            removed: Vec::new(),
            keys: Vec::new(),
        }));
        fixture
    };

    // The digest is that of the map's snapshot.
    assert_ne!(
        destination(ClusterTime::from_ms(5_000)).0.digest(),
        destination(ClusterTime::ZERO).0.digest()
    );
    assert_eq!(destination(ClusterTime::from_ms(5_000)).rejected(counted(1, 5_000)), expired(5_000));
}

#[test]
fn fenced_write_is_replayed_after_its_lock_is_lost() {
    let mut fixture = Fixture::new();
    let fence = Some(Box::new(Fence { lock: lock_key(), number: fixture.written(acquire("a")).version }));
    let fenced = |name| {
        Command::Guarded(Guarded { fence: fence.clone(), ..once(request(name, None), incr(1, Some(0))) })
    };
    let first = fixture.run(fenced(1));

    fixture.run(release("a"));
    assert_eq!(fixture.run(fenced(1)), first);
    assert_eq!(result_of(&fixture.run(fenced(2))), Reply::Rejected(Rejection::StaleFence { fence: 1 }));
    assert_eq!(fixture.entry().value, "1");
}

#[test]
fn only_the_last_attempt_stores_that_a_lock_is_busy() {
    let mut fixture = Fixture::new();
    fixture.run(acquire("a"));
    let attempt = |waits| {
        let acquire = AcquireLock { waits, ..AcquireLock::new(lock_key(), "b".to_owned(), 10_000) };
        Command::Guarded(once(request(1, None), Command::AcquireLock(acquire)))
    };

    assert!(matches!(fixture.run(attempt(true)), Reply::Branched { .. }));
    let busy = fixture.run(attempt(false));
    result_of(&busy);

    // A copy that is still waiting must not take the lock after the client has received the reply that it
    // is busy.
    fixture.run(release("a"));
    assert_eq!(fixture.run(attempt(true)), busy);
    assert_eq!(fixture.0.get(&lock_key()), Lookup::Miss);
}

#[test]
fn late_copy_does_not_acquire_a_lock_that_was_reserved() {
    let mut fixture = Fixture::new();
    let attempt = |is_reserved| {
        let acquire = AcquireLock { is_reserved, ..AcquireLock::new(lock_key(), "b".to_owned(), 10_000) };
        Command::Guarded(once(request(1, None), Command::AcquireLock(acquire)))
    };

    let refused = fixture.run(attempt(true));
    assert_eq!(fixture.run(attempt(false)), refused);
    assert_eq!(fixture.0.get(&lock_key()), Lookup::Miss);
}

#[test]
fn write_of_a_batch_waits_for_the_record_of_the_previous_one() {
    let mut fixture = Fixture::new();
    let follows = Some(request(1, None).record_key);
    let second =
        Command::Guarded(once(Box::new(IdempotentRequest { follows, ..*request(2, None) }), set("second")));

    assert_eq!(fixture.rejected(second.clone()), Rejection::EarlierWriteNotStored);
    fixture.run(Command::Guarded(once(request(1, None), set("first"))));
    fixture.run(second);
    assert_eq!(fixture.entry().value, "second");
}

#[test]
fn large_result_leaves_a_marker() {
    let mut fixture = Fixture::new();
    fixture.run(set(&"x".repeat(request(1, None).record_bytes_max())));
    let commands = vec![append(b"x", Content::Octets), Command::Get(Get::full(k()))];
    let grow = Command::Guarded(once(request(1, None), Command::Txn(Txn::new(Vec::new(), commands))));
    assert!(matches!(fixture.run(grow.clone()), Reply::Branched { .. }));

    fixture.run(set("new"));
    assert_eq!(result_of(&fixture.run(grow)), Reply::Rejected(Rejection::ResultNotStored));
    assert_eq!(fixture.entry().value, "new");
}

fn take(request: Box<IdempotentRequest>) -> Command {
    let commands = vec![Command::Get(Get::full(k())), delete(Condition::None)];
    Command::Guarded(once(request, Command::Txn(Txn::new(Vec::new(), commands))))
}

/// Returns the operation of a batch that follows the one named `name - 1`.
fn following(name: u8) -> Box<IdempotentRequest> {
    Box::new(IdempotentRequest { follows: Some(request(name - 1, None).record_key), ..*request(name, None) })
}

fn is_read_not_stored(reply: &Reply) -> bool {
    matches!(result_of(reply), Reply::Rejected(Rejection::ReadNotStored { .. }))
}

#[test]
fn transaction_that_changes_a_value_too_large_for_its_record_is_refused_for_good() {
    let mut fixture = Fixture::new();
    fixture.run(set(&"x".repeat(request(1, None).record_bytes_max())));
    assert!(is_read_not_stored(&fixture.run(take(request(1, None)))));
    assert_eq!(fixture.entry().version, 1);

    fixture.run(set("small"));
    assert!(is_read_not_stored(&fixture.run(take(request(1, None)))));
    assert_eq!(fixture.entry().value, "small");
}

#[test]
fn unstored_read_of_a_batch_stops_all_later_writes_of_its_key() {
    let mut fixture = Fixture::new();
    fixture.run(set(&"x".repeat(request(1, None).record_bytes_max())));
    let read = |request| Command::Guarded(once(request, Command::Get(Get::full(k()))));
    assert!(matches!(fixture.run(read(request(1, None))), Reply::Branched { .. }));

    // Neither a skipped write nor a read that would fit lets the rest of the batch continue.
    fixture.run(set("small"));
    assert!(is_read_not_stored(&fixture.run(Command::Guarded(Guarded::skip(k(), following(2))))));
    assert!(matches!(fixture.run(read(following(3))), Reply::Branched { .. }));
    assert!(is_read_not_stored(&fixture.run(Command::Guarded(once(following(4), delete(Condition::None))))));

    assert_eq!(fixture.run(read(request(1, None))), only(Reply::Found(Some(Box::new(fixture.entry())))));
}

#[test]
fn read_before_a_write_waits_for_space_in_a_full_pool() {
    let mut fixture = Fixture::new();
    fixture.run(set(&"x".repeat(request(1, None).record_bytes_max() - 1_000)));
    let read = |name| Command::Guarded(once(request(name, None), Command::Get(Get::full(k()))));
    for name in 1..=3 {
        result_of(&fixture.run(read(name)));
    }

    for refused in [read(4), take(request(4, None))] {
        assert!(matches!(fixture.rejected(refused), Rejection::IdempotencyBudgetFull { .. }));
    }

    fixture.tick(100);
    assert!(matches!(result_of(&fixture.run(take(request(4, None)))), Reply::Branched { .. }));
    assert_eq!(fixture.0.get(&k()), Lookup::Miss);
}

#[test]
fn record_of_the_largest_size_is_stored_and_a_larger_one_is_not() {
    let bytes_max = request(1, None).record_bytes_max();
    let record_bytes = |value_bytes: usize| {
        let mut fixture = Fixture::new();
        fixture.run(set(&"x".repeat(value_bytes)));
        match fixture.run(Command::Guarded(once(request(1, None), Command::Get(Get::full(k()))))) {
            Reply::Stored(record) => Some(record.len()),
            _ => None,
        }
    };

    let value_bytes = bytes_max - 1_000;
    let largest_value_bytes = value_bytes + bytes_max - record_bytes(value_bytes).unwrap();
    assert_eq!(record_bytes(largest_value_bytes), Some(bytes_max));
    assert_eq!(record_bytes(largest_value_bytes + 1), None);
}

/// The coordinator of a cross-group transaction takes `Done` to mean that it must build the reply itself.
#[test]
fn share_that_stores_only_a_marker_does_not_reply_with_it() {
    let large = Reply::Collection(vec![0; request(1, None).record_bytes_max()].into());
    for result in [only(large), Reply::Rejected(Rejection::ResultNotStored)] {
        let mut fixture = Fixture::new();
        let store = StoreResult {
            request: request(1, Some(5_000)),
            only_deletes: false,
            result: Box::new(result),
            time_ms: None,
            positions: Vec::new(),
        };
        let reply = fixture.run(Command::Txn(Txn::new(Vec::new(), vec![Command::StoreResult(store)])));
        assert!(reply == Reply::Many(vec![Reply::Done]));

        let copy = fixture.run(counted(1, 5_000));
        assert_eq!(result_of(&copy), Reply::Rejected(Rejection::ResultNotStored));
    }
}

/// A transaction that deletes the lock may have committed already, so its owner must not act on it.
#[test]
fn lock_commands_and_fenced_writes_wait_for_a_transaction_on_the_lock() {
    let mut fixture = Fixture::new();
    let fence = Some(Box::new(Fence { lock: lock_key(), number: fixture.written(acquire("a")).version }));
    let fenced = Command::Guarded(Guarded::new(set("fenced"), fence, None));
    let delete_lock = Command::Delete(Delete { key: lock_key(), condition: Condition::None });
    fixture.run(Command::Prepare(Prepare::lock(TxnId(1), Txn::new(Vec::new(), vec![delete_lock]))));

    for command in [fenced.clone(), acquire("a"), acquire("b"), release("a"), release("b")] {
        assert_eq!(fixture.rejected(command), Rejection::Locked);
    }

    fixture.run(Command::Finish(Finish { id: TxnId(1), commits: true }));
    assert_eq!(fixture.rejected(fenced), Rejection::StaleFence { fence: 1 });
}

/// Nodes limit their batches and their prepared transactions by the estimate.
#[test]
fn estimated_size_of_a_command_includes_its_owner_or_its_result() {
    let long = "x".repeat(5_000);
    let store = StoreResult {
        request: request(1, None),
        only_deletes: false,
        result: Box::new(only(Reply::Collection(long.clone().into()))),
        time_ms: None,
        positions: Vec::new(),
    };
    for command in [acquire(&long), release(&long), Command::StoreResult(store)] {
        assert!((long.len()..2 * long.len()).contains(&command.total_bytes()), "{}", command.total_bytes());
    }
}

/// Prepares an increment, whose reply belongs between two replies of other groups.
fn prepare_last(id: u128) -> Command {
    let replies = vec![Reply::Length(0), Reply::Length(2)];
    let store = StoreResult {
        request: request(1, Some(5_000)),
        only_deletes: false,
        result: Box::new(Reply::Branched { succeeded: true, replies }),
        time_ms: Some(GroupTime::from_ms(50)),
        positions: vec![1],
    };
    let txn = Txn::new(Vec::new(), vec![incr(1, Some(0)), Command::StoreResult(store)]);
    Command::Prepare(Prepare::lock(TxnId(id), txn))
}

#[test]
fn record_of_a_cross_group_transaction_commits_and_aborts_with_it() {
    let mut fixture = Fixture::new();
    fixture.run(prepare_last(1));
    assert_eq!(fixture.rejected(counted(1, 5_000)), Rejection::Locked);
    fixture.run(Command::Finish(Finish { id: TxnId(1), commits: false }));
    assert_eq!((fixture.0.key_count(), fixture.0.record_count()), (0, 0));

    let Reply::Many(replies) = fixture.run(prepare_last(2)) else { panic!("not prepared") };
    fixture.run(Command::Finish(Finish { id: TxnId(2), commits: true }));
    let whole = vec![Reply::Length(0), replies[0].clone(), Reply::Length(2)];
    assert_eq!(result_of(&replies[1]), Reply::Branched { succeeded: true, replies: whole });
    assert!(matches!(&replies[0], Reply::Written(written) if written.version == fixture.entry().version));

    assert_eq!(fixture.run(counted(1, 5_000)), replies[1]);
    assert_eq!(fixture.rejected(prepare_last(3)), mismatch(None));

    fixture.tick(100);
    assert_eq!(fixture.rejected(prepare_last(4)), expired(5_000));
}

/// The share with the record need not have any key of the request, so no other lock would stop the copy.
#[test]
fn copy_waits_for_the_transaction_that_has_locked_its_record() {
    let Command::Prepare(mut prepare) = prepare_last(1) else { unreachable!() };
    prepare.txn.commands.remove(0);
    let mut fixture = Fixture::new();
    fixture.run(Command::Prepare(prepare));
    assert_eq!(fixture.rejected(counted(1, 5_000)), Rejection::Locked);

    fixture.run(Command::Finish(Finish { id: TxnId(1), commits: true }));
    result_of(&fixture.run(counted(1, 5_000)));
    assert_eq!(fixture.0.get(&k()), Lookup::Miss);
}

#[test]
fn fence_without_an_idempotency_key_stores_nothing() {
    let mut fixture = Fixture::new();
    let fence = Some(Box::new(Fence { lock: lock_key(), number: fixture.written(acquire("a")).version }));
    let fenced = Command::Guarded(Guarded::new(incr(1, Some(0)), fence, None));
    assert!(matches!(ReplyShape::Single.reply(fixture.run(fenced.clone())), Reply::Written(_)));

    fixture.run(release("a"));
    assert_eq!(fixture.rejected(fenced), Rejection::StaleFence { fence: 1 });
    assert_eq!((&fixture.entry().value[..], fixture.0.record_count()), (&b"1"[..], 0));
}

#[test]
fn skipped_write_is_never_executed() {
    let mut fixture = Fixture::new();
    fixture.run(Command::Guarded(Guarded::skip(k(), request(1, None))));

    let late = fixture.run(Command::Guarded(once(request(1, None), set("late"))));
    assert_eq!(ReplyShape::Single.reply(result_of(&late)), Reply::Rejected(Rejection::Skipped));
    assert_eq!(fixture.0.get(&k()), Lookup::Miss);
}

#[test]
fn flush_keeps_the_records_and_still_detaches_whole_tables() {
    for namespace in [None, Some(0)] {
        let mut fixture = Fixture::new();
        let first = fixture.run(counted(1, 5_000));

        fixture.run(Command::Flush(Flush::all_slots(namespace)));
        assert!(fixture.0.take_dropped().is_some_and(|dropped| dropped.has_slots()), "{namespace:?}");

        assert_eq!(fixture.run(counted(1, 5_000)), first, "{namespace:?}");
        assert_eq!(
            (fixture.0.get(&k()), fixture.0.expired_requests_until_ms()),
            (Lookup::Miss, ClusterTime::ZERO)
        );
    }
}

#[test]
fn flush_keeps_the_record_of_a_prepared_transaction() {
    let mut fixture = Fixture::new();
    let Reply::Many(replies) = fixture.run(prepare_last(1)) else { panic!("not prepared") };
    fixture.run(Command::Flush(Flush::all_slots(None)));
    fixture.run(Command::Finish(Finish { id: TxnId(1), commits: true }));

    assert_eq!(fixture.run(counted(1, 5_000)), replies[1]);
    assert_eq!(fixture.0.get(&k()), Lookup::Miss);
}

/// Reads wait for a tick while the next expiry time has passed, and records expire all the time.
#[test]
fn records_need_ticks_but_delay_no_read() {
    let mut fixture = Fixture::new();
    fixture.run(counted(1, 5_000));

    assert_eq!(fixture.0.next_expiry_time(), None);
    assert_eq!(fixture.0.next_removal_time(), Some(fixture.0.time_ms().plus_ms(100)));
}

#[test]
fn records_are_copied_with_their_slots_in_chunks_of_any_size() {
    let mut source = Fixture::new();
    for name in 0..20 {
        let mut lasting = request(name, Some(5_000));
        lasting.terms.ttl_ms = 5_000;
        source.run(Command::Guarded(once(lasting, incr(1, Some(0)))));
    }

    for chunk_bytes in [1, 500, 1 << 20] {
        let id = TxnId(1);
        let mut destination = Fixture::new();
        destination.run(Command::AssignSlots(AssignSlots { epoch: 9, slots: SlotSet::none() }));

        let mut start = Some(SlotSet::all());
        let mut next = Some(Position::default());
        while let Some(from) = next {
            let (keys, after) = source.0.migration_source().copy_chunk(&SlotSet::all(), from, chunk_bytes);
            destination.run(Command::CopySlots(CopySlots { id, start: start.take(), keys }));
            next = after;
        }
        assert_eq!((destination.0.key_count(), destination.0.record_count()), (1, 20));

        // An aborted migration takes the records away again.
        destination.run(Command::Finish(Finish { id, commits: false }));
        assert_eq!((destination.0.record_count(), destination.0.bytes()), (0, 0));
    }
}
