//! Tests of the memory budget for idempotency records: which requests may store a record, and that a
//! refused request succeeds after the time that the refusal states.

use quorate_primitives::key::NamespaceId;
use quorate_primitives::limits::{
    EXPIRED_PENDING_SHARE, EXPIRED_REMOVED_PER_ENTRY, IDEMPOTENCY_OWNER_DIVISOR, IDEMPOTENCY_REMOVAL_MS,
    IDEMPOTENCY_SURPLUS_TTL_MS_MAX, IDEMPOTENCY_TTL_MS,
};

use super::*;
use crate::map::{Position, ValuePart};

const BUDGET_BYTES: u64 = 32 << 10;
/// The terms in a full cache.
const TERMS: RecordTerms =
    RecordTerms { ttl_ms: IDEMPOTENCY_TTL_MS, budget_bytes: BUDGET_BYTES, free_bytes: 0, group: 1 };
/// No record of an increment is larger than this. In this crate's tests, the map stores even short values
/// out of line, which costs more than in a server.
const RECORD_BYTES_MAX: u64 = 200;
/// The time between two ticks of a leader while keys expire, in ms. A tick is a log entry without commands,
/// which only advances group time.
const TICK_MS: u64 = 100;

/// The owner of all records in a cluster without tokens.
const ANONYMOUS: NamespaceId = 0;
const ALICE: NamespaceId = 1;
const BOB: NamespaceId = 2;

fn record_key(owner: NamespaceId, number: u64) -> Key {
    k().idempotency_record(owner, &u128::from(number).to_le_bytes())
}

/// Returns the request `number` of a user, whose record is kept for `ttl_ms`.
fn keyed_for(ttl_ms: u64, owner: NamespaceId, number: u64, command: Command) -> Command {
    keyed_with(RecordTerms { ttl_ms, ..TERMS }, owner, number, command)
}

fn keyed_with(terms: RecordTerms, owner: NamespaceId, number: u64, command: Command) -> Command {
    let request =
        IdempotentRequest { terms, ..IdempotentRequest::new(record_key(owner, number), [0; 16], None) };
    Command::Guarded(Guarded::new(command, None, Some(Box::new(request))))
}

fn keyed(owner: NamespaceId, number: u64, command: Command) -> Command {
    keyed_for(IDEMPOTENCY_TTL_MS, owner, number, command)
}

fn increment() -> Command {
    incr(1, Some(0))
}

fn acquire(name: &str, owner: &str) -> Command {
    let key = Key::new(0, name.as_bytes()).unwrap();
    Command::AcquireLock(AcquireLock::new(key, owner.to_owned(), IDEMPOTENCY_TTL_MS))
}

/// Returns the time after which a refused request should be sent again.
fn stated_wait_ms(refusal: &Reply) -> u64 {
    let Reply::Rejected(Rejection::IdempotencyBudgetFull { retry_after_ms, .. }) = refusal else {
        panic!("not refused: {refusal:?}");
    };
    *retry_after_ms
}

impl Fixture {
    /// Applies a command without advancing the time. Validating the map after each would be slow.
    fn run_now(&mut self, command: Command) -> Reply {
        self.0.apply(&arbitrary::packed(self.0.time_ms().as_ms(), 0, &[command])).unwrap().replies.remove(0)
    }

    /// Returns whether a request gets a record. The only other reply may be that the budget is full.
    fn admits(&mut self, request: Command) -> bool {
        match self.run_now(request) {
            Reply::Stored(_) => true,
            Reply::Rejected(Rejection::IdempotencyBudgetFull { .. }) => false,
            other => panic!("neither stored nor refused: {other:?}"),
        }
    }

    /// Fills a user's share of the budget: sends increments, numbered from 0, until one is refused. Returns
    /// the bytes of their records.
    fn fill_share(&mut self, owner: NamespaceId) -> u64 {
        let before = self.record_bytes();
        assert!((0..1_000).any(|number| !self.admits(keyed(owner, number, increment()))));
        self.record_bytes() - before
    }

    fn record_bytes(&self) -> u64 {
        self.0.idempotency_usage(&TERMS).bytes
    }

    /// Lets `ms` pass with the ticks of an idle group. The time after the last tick has no entry.
    fn tick_for(&mut self, ms: u64) {
        for _ in 0..ms / TICK_MS {
            self.0.apply(&arbitrary::packed(self.0.time_ms().plus_ms(TICK_MS).as_ms(), 0, &[])).unwrap();
        }
    }
}

#[test]
fn one_user_cannot_take_the_share_of_the_others() {
    let mut fixture = Fixture::new();
    let first = fixture.fill_share(ALICE);
    assert!((BUDGET_BYTES * 2 / 5..=BUDGET_BYTES / 2).contains(&first), "{first}");

    let second = fixture.fill_share(BOB);
    assert!(second >= BUDGET_BYTES / 5, "{second}");

    // However many users have filled their shares, the next one gets some.
    for owner in 3..20 {
        assert!(fixture.fill_share(owner) >= BUDGET_BYTES / IDEMPOTENCY_OWNER_DIVISOR * 7 / 8, "{owner}");
    }
}

#[test]
fn clients_without_credentials_use_the_whole_budget_but_do_not_shut_out_a_user() {
    let mut fixture = Fixture::new();
    assert!(fixture.fill_share(ANONYMOUS) >= BUDGET_BYTES * 7 / 8);
    assert!(fixture.fill_share(ALICE) >= BUDGET_BYTES / 5);
}

#[test]
fn usage_reaches_100_percent_exactly_when_requests_are_refused() {
    let mut fixture = Fixture::new();
    for number in 0..200 {
        let percent = fixture.0.idempotency_usage(&TERMS).fullest_percent;
        assert_eq!(fixture.admits(keyed(ALICE, number, increment())), percent < 100, "at {percent} %");
    }
    assert_eq!(fixture.0.idempotency_usage(&TERMS).fullest_percent, 100);
}

#[test]
fn deletes_renewals_and_releases_have_a_reserve() {
    let mut fixture = Fixture::new();
    fixture.run(acquire("held", "me"));
    fixture.fill_share(ALICE);

    assert!(!fixture.admits(keyed(ALICE, 1_000, set("v"))));
    assert!(!fixture.admits(keyed(ALICE, 1_001, acquire("free", "me"))));
    assert!(!fixture.admits(keyed(ALICE, 1_002, acquire("held", "another"))));

    let held = Key::new(0, b"held").unwrap();
    let release = Command::ReleaseLock(ReleaseLock { key: held.clone(), owner: "me".to_owned() });
    assert!(fixture.admits(keyed(ALICE, 1_003, acquire("held", "me"))));
    assert!(fixture.admits(keyed(ALICE, 1_004, release)));
    assert!(fixture.admits(keyed(ALICE, 1_005, delete(Condition::None))));
    assert_eq!([fixture.0.get(&held), fixture.0.get(&k())], [Lookup::Miss, Lookup::Miss]);

    // Deletes may use a reserve, but even they are refused once the user has half of the budget.
    assert!((2_000..3_000).any(|number| !fixture.admits(keyed(ALICE, number, delete(Condition::None)))));
    assert!((BUDGET_BYTES / 2..BUDGET_BYTES / 2 + RECORD_BYTES_MAX).contains(&fixture.record_bytes()));
}

#[test]
fn full_budget_changes_nothing_and_still_replays() {
    let mut fixture = Fixture::new();
    let first = fixture.run(keyed(ALICE, 1_000, increment()));
    fixture.fill_share(ALICE);
    let counter = fixture.entry();

    let refusal = fixture.rejected(keyed(ALICE, 1_001, increment()));
    assert!(matches!(refusal, Rejection::IdempotencyBudgetFull { .. }), "{refusal:?}");
    assert!(matches!(first, Reply::Stored(_)));
    assert_eq!(fixture.run(keyed(ALICE, 1_000, increment())), first);
    assert_eq!(fixture.entry(), counter);
}

#[test]
fn write_is_admitted_after_the_time_that_its_refusal_states() {
    let ttls: [fn(u64) -> u64; 5] = [
        |_| 10_000,
        |_| IDEMPOTENCY_TTL_MS,
        |number| 1 + 100 * number,
        |number| if number % 10 == 0 { IDEMPOTENCY_TTL_MS } else { 1_000 },
        |number| if number % 10 == 0 { 1_000 } else { 60_000 },
    ];
    // Deletes take the user further above its share, so that more records must expire.
    for (case, ttl_of) in ttls.into_iter().enumerate() {
        for filler in [increment(), delete(Condition::None)] {
            let mut fixture = Fixture::new();
            let request = |number| keyed_for(ttl_of(number), ALICE, number, filler.clone());
            assert!((0..1_000).any(|number| !fixture.admits(request(number))));

            let retried = keyed(ALICE, 1_000, increment());
            let refusal = fixture.run_now(retried.clone());
            let Reply::Rejected(Rejection::IdempotencyBudgetFull { retry_after_ms, .. }) = refusal else {
                panic!("case {case} was not refused: {refusal:?}");
            };
            fixture.tick_for(retry_after_ms);
            assert!(fixture.admits(retried), "case {case}, after {retry_after_ms} ms");
        }
    }
}

#[test]
fn stated_wait_suffices_if_the_large_records_expire_last() {
    let mut fixture = Fixture::new();
    for number in 0..20 {
        assert!(fixture.admits(keyed_for(1_000, ALICE, number, increment())));
    }

    // The record of a read contains the value, so two reads nearly fill the user's half of the budget.
    fixture.run(set(&"v".repeat(4_500)));
    for number in 20..22 {
        assert!(fixture.admits(keyed(ALICE, number, Command::Get(Get::full(k())))));
    }
    assert!((100..200).any(|number| !fixture.admits(keyed(ALICE, number, delete(Condition::Version(0))))));

    let retried = keyed(ALICE, 1_000, set("small"));
    let Reply::Rejected(Rejection::IdempotencyBudgetFull { retry_after_ms, .. }) =
        fixture.run_now(retried.clone())
    else {
        panic!("the write was not refused");
    };
    fixture.tick_for(retry_after_ms);
    assert!(fixture.admits(retried), "after {retry_after_ms} ms");
}

#[test]
fn refusal_states_the_time_of_the_next_expiry_although_most_records_last_longer() {
    let mut fixture = Fixture::new();
    fixture.run(set(&"v".repeat(6_500)));
    for number in 1_001..1_003 {
        assert!(fixture.admits(keyed_for(3_000, ALICE, number, Command::Get(Get::full(k())))));
    }
    fixture.fill_share(ALICE);

    let refusal = fixture.run_now(keyed(ALICE, 1_000, set("small")));
    assert_eq!(stated_wait_ms(&refusal), 3_000 + IDEMPOTENCY_REMOVAL_MS);
}

#[test]
fn stated_wait_suffices_if_one_expiry_leaves_the_share_exactly_full() {
    let mut fixture = Fixture::new();
    for number in 1..=3 {
        assert!(fixture.admits(keyed_for(1_000 * number, ANONYMOUS, number, delete(Condition::None))));
    }

    let terms = RecordTerms { budget_bytes: fixture.record_bytes() / 3 * 2, ..TERMS };
    let refusal = fixture.run_now(keyed_with(terms, ANONYMOUS, 4, delete(Condition::None)));
    assert_eq!(stated_wait_ms(&refusal), 2_000 + IDEMPOTENCY_REMOVAL_MS);
}

/// In a full cache, the expiry of a record that took free memory makes no space for another.
#[test]
fn stated_wait_ignores_the_records_in_memory_that_is_no_longer_free() {
    let mut fixture = Fixture::new();
    let short_lived = RecordTerms { ttl_ms: 1_000, ..TERMS };
    let with_free_memory = RecordTerms { free_bytes: BUDGET_BYTES, ..short_lived };
    assert!(fixture.admits(keyed_with(with_free_memory, ALICE, 1_000, increment())));
    fixture.fill_share(ALICE);

    let refusal = fixture.run_now(keyed_with(short_lived, ALICE, 1_001, increment()));
    assert_eq!(stated_wait_ms(&refusal), IDEMPOTENCY_TTL_MS + IDEMPOTENCY_REMOVAL_MS);
}

#[test]
fn large_record_that_exceeds_the_free_memory_is_charged_to_the_budget() {
    let mut fixture = Fixture::new();
    fixture.run(set(&"v".repeat(4_000)));

    let terms = RecordTerms { ttl_ms: 1_000, free_bytes: 1_000, ..TERMS };
    assert!(fixture.admits(keyed_with(terms, ALICE, 0, Command::Get(Get::full(k())))));
    assert!(fixture.0.idempotency_usage(&TERMS).fullest_percent > 25);
}

#[test]
fn log_entry_removes_as_many_expired_records_as_keys_however_many_users_have_them() {
    const RECORDS: usize = 640;
    let mut fixture = Fixture::new();
    let terms = RecordTerms { ttl_ms: TICK_MS, budget_bytes: 1 << 30, ..TERMS };
    for number in 0..RECORDS as u64 {
        let owner = if number % 20 == 0 { ALICE } else { BOB };
        assert!(fixture.admits(keyed_with(terms, owner, number, increment())));
    }

    fixture.tick_for(TICK_MS);
    let removed = RECORDS - fixture.0.record_count() as usize;
    assert_eq!(removed, EXPIRED_REMOVED_PER_ENTRY + RECORDS / EXPIRED_PENDING_SHARE);
}

/// A replica that installs a snapshot frees its old map in parts, so that other work can continue.
#[test]
fn records_of_a_replaced_map_are_freed_in_parts_too() {
    let mut fixture = Fixture::new();
    let bytes = fixture.fill_share(ALICE);
    assert!(fixture.0.into_dropped().free(bytes));
}

#[test]
fn records_are_never_candidates_for_eviction() {
    let mut fixture = Fixture::new();
    let bytes = fixture.fill_share(ALICE);
    let view = fixture.0.view();
    assert_eq!(view.expiring_candidates(1_000, || 0).count(), 0);

    let victims: Vec<_> = view.eviction_candidates(Position::default(), None).map(|one| one.victim).collect();
    assert_eq!(victims.len(), 1, "only the counter may be evicted");

    fixture.run(Command::Evict(Evict { victims }));
    assert_eq!((fixture.0.get(&k()), fixture.record_bytes()), (Lookup::Miss, bytes));
}

#[test]
fn record_contains_a_value_only_if_the_response_does() {
    let mut fixture = Fixture::new();
    assert!(fixture.admits(keyed(ALICE, 0, set(&"v".repeat(1 << 20)))));
    assert!(fixture.admits(keyed(ALICE, 1, append(&[b'v'; 4_000], Content::Octets))));
    assert!(fixture.admits(keyed(ALICE, 2, set(&"v".repeat(4_000)))));
    assert!(fixture.record_bytes() <= 3 * RECORD_BYTES_MAX, "{}", fixture.record_bytes());

    assert!(fixture.admits(keyed(ALICE, 3, Command::Get(Get { key: k(), part: ValuePart::Metadata }))));
    assert!(fixture.record_bytes() < 4_000);
    assert!(fixture.admits(keyed(ALICE, 4, Command::Get(Get::full(k())))));
    assert!(fixture.record_bytes() > 4_000);
}

#[test]
fn records_count_neither_as_keys_nor_as_expired_keys() {
    let mut fixture = Fixture::new();
    fixture.run(keyed_for(500, ALICE, 0, increment()));
    let usage = fixture.0.keyspace().client_usage();
    assert_eq!((usage.keys, usage.expiring), (1, 0));

    fixture.tick_for(500);
    assert_eq!((fixture.record_bytes(), fixture.0.stats().expired_total), (0, 0));
}

#[test]
fn short_lived_records_take_half_of_the_free_memory_and_leave_the_budget_for_a_full_cache() {
    const FREE_BYTES: u64 = 4 * BUDGET_BYTES;
    let mut fixture = Fixture::new();

    // The memory that the records take is no longer free.
    let mut number = 10_000;
    while fixture.0.idempotency_usage(&TERMS).fullest_percent == 0 {
        let free_bytes = FREE_BYTES - fixture.record_bytes();
        let terms = RecordTerms { ttl_ms: IDEMPOTENCY_SURPLUS_TTL_MS_MAX, free_bytes, ..TERMS };
        assert!(fixture.admits(keyed_with(terms, ALICE, number, increment())));
        number += 1;
    }
    assert!((FREE_BYTES / 2..FREE_BYTES / 2 + 2 * RECORD_BYTES_MAX).contains(&fixture.record_bytes()));

    assert!(fixture.fill_share(ALICE) >= BUDGET_BYTES * 2 / 5);
    let long_lived =
        RecordTerms { ttl_ms: IDEMPOTENCY_SURPLUS_TTL_MS_MAX + 1, free_bytes: u64::MAX, ..TERMS };
    assert!(!fixture.admits(keyed_with(long_lived, ALICE, number, increment())));
}

#[test]
fn no_other_request_takes_the_space_for_renewals_and_releases() {
    let mut fixture = Fixture::new();
    fixture.run(acquire("held", "me"));
    let release = |owner: &str| {
        Command::ReleaseLock(ReleaseLock { key: Key::new(0, b"held").unwrap(), owner: owner.to_owned() })
    };

    for owner in [ALICE, BOB, ANONYMOUS] {
        assert!((0..1_000).any(|number| !fixture.admits(keyed(owner, number, delete(Condition::None)))));
    }
    assert!(!fixture.admits(keyed(ALICE, 1_000, release("another"))));

    assert!(fixture.admits(keyed(ALICE, 1_001, acquire("held", "me"))));
    assert!(fixture.admits(keyed(ALICE, 1_002, release("me"))));
}

#[test]
fn any_number_of_users_stays_within_one_and_a_half_budgets() {
    let mut fixture = Fixture::new();
    fixture.run(set(&"v".repeat(7_500)));
    fixture.run(acquire("held", "me"));

    for owner in 0..200 {
        let commands = [Command::Get(Get::full(k())), delete(Condition::Version(0)), acquire("held", "me")];
        let mut numbers = 0..;
        for command in commands {
            let mut is_refused =
                |number| matches!(fixture.run_now(keyed(owner, number, command.clone())), Reply::Rejected(_));
            numbers.find(|&number| is_refused(number));
        }
    }
    assert!(
        (BUDGET_BYTES..=BUDGET_BYTES * 3 / 2).contains(&fixture.record_bytes()),
        "{}",
        fixture.record_bytes()
    );
}

#[test]
fn records_of_prepared_transactions_count_towards_the_share() {
    let result = Reply::Branched { succeeded: true, replies: vec![Reply::Length(u64::MAX); 500] };
    for (owner, share_bytes) in [(ALICE, BUDGET_BYTES / 2), (ANONYMOUS, BUDGET_BYTES)] {
        let mut fixture = Fixture::new();
        for number in 0..20 {
            let Command::Guarded(Guarded { request: Some(request), .. }) = keyed(owner, number, increment())
            else {
                unreachable!("the request has an idempotency key");
            };
            let result = Box::new(result.clone());
            let store =
                StoreResult { request, only_deletes: false, result, time_ms: None, positions: Vec::new() };

            // The record is not the only key of its transaction.
            let txn = Txn::new(Vec::new(), vec![Command::Get(Get::full(k())), Command::StoreResult(store)]);
            fixture.run(Command::Prepare(Prepare::lock(TxnId(number.into()), txn)));
        }
        for number in 0..20 {
            fixture.run(Command::Finish(Finish { id: TxnId(number), commits: true }));
        }

        assert_eq!(fixture.0.record_count(), 20);
        assert!(fixture.record_bytes() <= share_bytes, "{}", fixture.record_bytes());
    }
}
