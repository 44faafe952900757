//! Checks the sizes and rates that `docs/reference/limits.md` states for idempotency records. The time is
//! simulated: the tests apply log entries with advancing timestamps to the map of one group.

use quorate_config::Config;
use quorate_primitives::limits::IDEMPOTENCY_TTL_MS;
use quorate_primitives::time::{ClusterTime, GroupTime, UnixTime};
use quorate_state::command::{
    BatchBuilder, Command, Condition, Content, Expiry, Get, Guarded, Incr, RecordTerms, Reply, Set,
};
use quorate_state::map::{IdempotencyUsage, TtlMap};

use super::*;

const MEMORY_LIMIT: u64 = 4 << 30;
/// The id of a user with a token. Without tokens, it is 0.
const TOKEN: u64 = 7;
/// A Unix time in 2027, in ms. Smaller times would make smaller records.
const START_MS: u64 = 1_800_000_000_000;
/// The time between two log entries, in ms.
const ENTRY_MS: u64 = 20;

/// The only group of a node with the default budget and no free memory.
struct Group {
    map: TtlMap,
    terms: RecordTerms,
    now_ms: u64,
    requests: u64,
}

impl Group {
    fn new(memory_limit: u64) -> Self {
        let budget_bytes = Config::default().idempotency_bytes(memory_limit);
        let terms = RecordTerms { ttl_ms: IDEMPOTENCY_TTL_MS, budget_bytes, free_bytes: 0, group: 1 };
        Self { map: TtlMap::owning_all(), terms, now_ms: START_MS, requests: 0 }
    }

    /// Applies one log entry, in which each command has a new idempotency key. Returns whether all got a
    /// record.
    fn write(&mut self, caller: u64, valid_ms: Option<u64>, commands: impl Iterator<Item = Command>) -> bool {
        self.now_ms += ENTRY_MS;

        let mut entry = BatchBuilder::new();
        for command in commands {
            self.requests += 1;
            let key = IdempotencyKey {
                caller,
                name: self.requests.to_string().into_bytes(),
                valid_until: valid_ms.map(|ms| ClusterTime::from_ms(self.now_ms + ms)),
            };
            let scope =
                RecordScope { namespace: "default", first_key: command.key().unwrap(), position: None };
            let mut request = key.request(scope, b"");

            request.terms = RecordTerms { ttl_ms: valid_ms.unwrap_or(IDEMPOTENCY_TTL_MS), ..self.terms };
            entry.push(&Command::Guarded(Guarded::new(command, None, Some(request))));
        }

        let applied = self
            .map
            .apply(&entry.finish(GroupTime::from_ms(self.now_ms), UnixTime::from_ms(self.now_ms)))
            .unwrap();
        applied.replies.iter().all(|reply| matches!(reply, Reply::Stored(_)))
    }

    fn usage(&self) -> IdempotencyUsage {
        self.map.idempotency_usage(&self.terms)
    }

    /// Increments a thousand counters in turn, until records have been expiring for a tenth of their
    /// lifetime. Returns the highest usage, or `None` if a request was refused.
    fn sustain(&mut self, caller: u64, per_second: u64, valid_ms: Option<u64>) -> Option<IdempotencyUsage> {
        let lifetime_ms = valid_ms.unwrap_or(IDEMPOTENCY_TTL_MS);
        let per_entry = per_second * ENTRY_MS / 1_000;

        let mut peak = self.usage();
        while self.now_ms < START_MS + lifetime_ms + lifetime_ms / 10 {
            let numbers = self.requests..self.requests + per_entry;
            if !self.write(caller, valid_ms, numbers.map(|number| increment(number % 1_000))) {
                return None;
            }
            peak = std::cmp::max_by_key(peak, self.usage(), |usage| usage.bytes);
        }

        // Records are removed as fast as they are added, so a longer run would have no more of them.
        let records = self.map.record_count();
        assert_eq!(records, per_second * lifetime_ms / 1_000);
        println!("{per_second} a second for {lifetime_ms} ms: {records} records, {peak:?}");
        Some(peak)
    }
}

fn counter(number: u64) -> Key {
    Key::new(0, format!("rate:user-{number}").as_bytes()).unwrap()
}

fn increment(number: u64) -> Command {
    let key = counter(number);
    Command::Incr(Incr { key, by: 1, init: Some(0), ttl_ms: Some(60_000), condition: Condition::None })
}

fn set(bytes: usize) -> Command {
    let (value, expiry) = (vec![b'v'; bytes].into(), Expiry::AfterMs(60_000));
    Command::Set(Set { key: counter(0), value, content: Content::Octets, expiry, condition: Condition::None })
}

#[test]
fn records_have_the_documented_sizes() {
    let mut group = Group::new(MEMORY_LIMIT);
    let mut record_bytes = |command| {
        let before = group.usage().bytes;
        assert!(group.write(TOKEN, Some(10_000), [command].into_iter()));
        group.usage().bytes - before
    };

    let read = || Command::Get(Get::full(counter(0)));

    // A record stores the reply. That of a write is small, but that of a read contains the value.
    let sizes = [increment(0), set(100_000), read(), set(1_000), read()].map(&mut record_bytes);
    assert_eq!(sizes, [122, 122, 100_207, 121, 1_204]);
}

/// Checks that a user with a token can sustain this rate on a node with [`MEMORY_LIMIT`].
///
/// The usage is proportional to the rate, and the budget to the memory limit. Both are therefore divided by
/// ten unless `FULL_TESTS` is set, which saves over a minute.
fn assert_sustained(per_second: u64, valid_ms: Option<u64>) {
    let divisor = if std::env::var_os("FULL_TESTS").is_some() { 1 } else { 10 };
    let mut group = Group::new(MEMORY_LIMIT / divisor);

    let peak = group.sustain(TOKEN, per_second / divisor, valid_ms).expect("no request is refused");
    assert!(peak.fullest_percent < 80, "the alert would fire: {peak:?}");
}

#[test]
#[ignore = "slow: over a second of CPU time"]
fn five_thousand_short_lived_increments_a_second_stay_within_the_budget() {
    assert_sustained(5_000, Some(30_000));
}

#[test]
#[ignore = "slow: over a second of CPU time"]
fn one_thousand_increments_a_second_with_only_the_header_stay_within_the_budget() {
    assert_sustained(1_000, None);
}
