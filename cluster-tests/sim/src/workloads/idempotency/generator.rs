//! Generates idempotent requests whose effects the final state reveals. The workload sends several copies
//! of each.
//!
//! An increment has a counter of its own, which shows how often it was applied and which version it got. An
//! append adds a unique mark to a *log*, a string that requests share, which shows their order. *Flags* are
//! keys that are set if they are absent and are deleted again, so that a condition that has failed for one
//! copy holds for a later one.
//! A *fenced* request carries the fencing token of the workload's lock, and must be refused once that token
//! is stale. The two keys of the *pair* are created and deleted atomically.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quorate_node::{Fence, lock_key};
use quorate_primitives::key::{DEFAULT_NAMESPACE, Key};
use quorate_primitives::limits::VALUE_BYTES_CEILING;
use quorate_state::command::{
    AcquireLock, Append, Branch, Command, Condition, Content, Delete, Expiry, Get, Incr, ReleaseLock, Set,
    Txn,
};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use super::request::{Kind, Request, Write};
use crate::client::request::key;

/// A request may state until when it is valid, and copies that arrive later are refused. This is the
/// shortest such validity, in ms.
const VALIDITY_MS_MIN: u64 = 100;
/// The longest validity, in ms. It is short, so that most idempotency records (the stored results of
/// requests) expire while the faults last.
pub(super) const VALIDITY_MS_MAX: u64 = 2000;
/// The TTL of the lock, in ms. It is so short that many writes with its fencing token arrive after it has
/// expired.
const LOCK_TTL_MS: u64 = 500;
/// The number of logs that unfenced requests append to.
const LOGS: u32 = 4;
/// The number of flags.
const FLAGS: u32 = 2;

/// Returns a random request that follows the `earlier` ones.
pub(super) fn request(random: &mut StdRng, earlier: &[Arc<Request>]) -> Request {
    let number = earlier.len();
    let flag = key(&format!("once-flag-{}", random.random_range(0..FLAGS)));
    let granted = earlier.iter().rev().find_map(|request| request.granted_lock());

    let batch_read = earlier.last().filter(|last| last.kind == Kind::BatchRead);

    let mut fence = None;
    let (kind, command) = match (random.random_range(0..24), granted) {
        _ if let Some(log) = batch_read.and_then(|read| read.write.command.key()) => {
            (Kind::BatchWrite, append(log.clone(), number, 0))
        }
        (0..2, _) => (Kind::Single, increment(number, 0)),
        (2..4, _) => (Kind::Single, set_if_absent(flag, number)),
        (4..6, _) => (Kind::Single, Command::Delete(Delete { key: flag, condition: Condition::None })),
        (6..11, _) => (Kind::Transaction, transaction(random, flag, number)),
        (11..14, Some(granted)) => {
            fence = Some(Fence { lock: lock(), number: granted.fence });
            let mark = append(fenced_log(), number, 0);
            if random.random_bool(0.5) {
                (Kind::Single, mark)
            } else {
                let txn = Txn::new(Vec::new(), vec![increment(number, 0), mark]);
                (Kind::Transaction, Command::Txn(txn))
            }
        }
        (14, Some(granted)) => {
            (Kind::Single, Command::ReleaseLock(ReleaseLock { key: lock(), owner: granted.owner }))
        }
        (17, _) => (Kind::Transaction, failing_transaction(random, flag, number)),
        (18..21, _) => (Kind::Transaction, toggle_pair(number)),
        (21..23, _) => (Kind::ReadingTransaction, reading_transaction(random, number)),
        (23, _) => (Kind::BatchRead, Command::Get(Get::full(log(random)))),
        _ => {
            let acquire = AcquireLock::new(lock(), number.to_string(), LOCK_TTL_MS);
            (Kind::Single, Command::AcquireLock(acquire))
        }
    };

    // Only a record that expires soon may use the free memory, which a small budget needs.
    let validity_ms = if kind.is_sent_in_steps() { Some(VALIDITY_MS_MAX) } else { validity_ms(random) };
    Request { number, kind, write: write(command), fence, validity_ms, valid_until_ms: OnceLock::new() }
}

/// Returns how long a request is valid, in ms, or `None` for a request that does not state that.
pub(super) fn validity_ms(random: &mut StdRng) -> Option<u64> {
    random.random_bool(0.8).then(|| random.random_range(VALIDITY_MS_MIN..=VALIDITY_MS_MAX))
}

/// Returns a request that states until when it is valid, and increments a counter in the slot of the key
/// `name`.
pub(super) fn probe(number: usize, name: &str) -> Request {
    Request {
        number,
        kind: Kind::Single,
        write: write(increment_of(key(&format!("once-probe-{{{name}}}")))),
        fence: None,
        validity_ms: Some(VALIDITY_MS_MAX),
        valid_until_ms: OnceLock::new(),
    }
}

/// Returns the key of the log that only fenced requests append to.
pub(super) fn fenced_log() -> Key {
    key("once-fenced")
}

/// Returns a transaction on several keys. It may depend on a flag, and may have a second branch.
fn transaction(random: &mut StdRng, flag: Key, number: usize) -> Command {
    // The first key decides which group stores the idempotency record.
    let mut then = vec![increment(number, 0), increment(number, 1), append(log(random), number, 0)];
    then.shuffle(random);

    let compared = vec![(flag.clone(), Condition::Absent)];
    match random.random_range(0..3) {
        0 => Command::Txn(Txn::new(Vec::new(), then)),
        1 => Command::Txn(Txn::new(compared, then)),
        _ => {
            then.push(set_if_absent(flag, number));
            let otherwise = vec![increment(number, 2), append(log(random), number, 1)];
            Command::Branch(Branch { compared, then, otherwise })
        }
    }
}

/// Returns a transaction whose first branch always fails, because it increments a missing counter.
fn failing_transaction(random: &mut StdRng, flag: Key, number: usize) -> Command {
    let key = key(&format!("once-missing-{number}"));
    let failing = Command::Incr(Incr { key, by: 1, init: None, ttl_ms: None, condition: Condition::None });
    let mut then = vec![increment(number, 0), append(log(random), number, 0), failing];
    then.shuffle(random);

    let otherwise = vec![increment(number, 1)];
    Command::Branch(Branch { compared: vec![(flag, Condition::Absent)], then, otherwise })
}

/// Returns a transaction that reads a log and then appends to it. Its record is in the group of the log, or
/// in that of its counter.
fn reading_transaction(random: &mut StdRng, number: usize) -> Command {
    let log = log(random);
    let mut commands = vec![Command::Get(Get::full(log.clone())), append(log, number, 0)];
    commands.insert(random.random_range(0..=2), increment(number, 0));
    Command::Txn(Txn::new(Vec::new(), commands))
}

/// Returns the keys of the pair, which are in different groups if there are several.
pub(super) fn pair() -> [Key; 2] {
    ["once-pair-{a}", "once-pair-{b}"].map(key)
}

/// Returns a transaction that creates or deletes the pair. Its conditions hold whenever its comparison does.
fn toggle_pair(number: usize) -> Command {
    let [compared, _] = pair();
    Command::Branch(Branch {
        compared: vec![(compared, Condition::Absent)],
        then: pair().map(|key| set_if_absent(key, number)).into(),
        otherwise: pair().map(|key| Command::Delete(Delete { key, condition: Condition::None })).into(),
    })
}

fn write(command: Command) -> Write {
    Write { command, results: Mutex::default() }
}

fn lock() -> Key {
    lock_key(DEFAULT_NAMESPACE, b"once-lock").expect("keys of a simulation are short")
}

fn log(random: &mut StdRng) -> Key {
    key(&format!("once-log-{}", random.random_range(0..LOGS)))
}

fn increment(number: usize, index: usize) -> Command {
    increment_of(key(&format!("once-counter-{number}-{index}")))
}

fn increment_of(key: Key) -> Command {
    Command::Incr(Incr { key, by: 1, init: Some(0), ttl_ms: None, condition: Condition::None })
}

fn append(key: Key, number: usize, index: usize) -> Command {
    let suffix = format!("<{number}-{index}>").into();
    let len_max = VALUE_BYTES_CEILING as u64;
    Command::Append(Append { key, suffix, content: Content::Text, len_max, condition: Condition::None })
}

fn set_if_absent(key: Key, number: usize) -> Command {
    let value = number.to_string().into();
    let condition = Condition::Absent;
    Command::Set(Set { key, value, content: Content::Text, expiry: Expiry::Never, condition })
}
