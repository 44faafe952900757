//! Generates histories that are valid by construction from a seed, to test and benchmark the checker.
//!
//! Virtual clients send requests to one store, which executes each operation atomically between its call and
//! return. The store is independent of the checker's model, so it is a second implementation of Quorate's
//! guarantees. Some responses are lost; such an operation takes effect late or never.

mod store;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

pub(crate) use self::store::Store;
use crate::history::{Consistency, Expect, Input, Operation, Outcome};

/// Parameters of a generated history.
#[derive(Debug, Clone, Copy)]
pub struct HistoryOptions {
    /// Total number of operations.
    pub operations: usize,
    /// Number of keys.
    pub keys: u64,
    /// Number of clients. Each has one operation in flight at a time.
    pub clients: usize,
    /// The fraction of all operations whose outcome is unknown. Each of them is a write.
    pub unknown: f64,
    /// The operation mix.
    pub mix: Mix,
    /// The random seed.
    pub seed: u64,
}

/// The operation mix of a generated history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum Mix {
    /// Half sets, half reads.
    Register,
    /// Increments by 1 to 3, and reads.
    Counter,
    /// Appends of unique elements, and reads.
    Append,
    /// All operation types, with short TTLs.
    #[default]
    Everything,
}

/// Maximum latency from call to return, in µs; the mean is half of it. A late operation takes effect within
/// ten times its latency.
const LATENCY_US_MAX: u64 = 2000;
/// Maximum pause between a client's operations, in µs.
const PAUSE_US_MAX: u64 = 500;
/// Maximum TTL, in ms.
const TTL_MS_MAX: u64 = 40;
/// The group time when a history begins, in ms.
const EPOCH_MS: u64 = 1_700_000_000_000;

/// An operation that takes effect at `at_ns`, or never.
struct Planned {
    operation: Operation,
    at_ns: Option<u64>,
}

/// Generates a valid history.
pub fn generate(options: &HistoryOptions) -> Vec<Operation> {
    let mut random = StdRng::seed_from_u64(options.seed);
    let mut planned = plan(options, &mut random);
    planned.sort_by_key(|planned| planned.at_ns);
    let mut store = Store::default();
    let mut history: Vec<Operation> = Vec::with_capacity(planned.len());
    for Planned { mut operation, at_ns } in planned {
        operation.input = random_input(options.mix, &store, &operation, &mut random);
        if let Some(at_ns) = at_ns {
            let now_ms = EPOCH_MS + at_ns / 1_000_000;
            let (output, expires) = store.apply(now_ms, &operation.key, &operation.input);
            if operation.outcome == Outcome::Ok {
                (operation.output, operation.expires) = (Some(output), expires);
                operation.time_ms = Some(now_ms);
            }
        }
        history.push(operation);
    }
    history.sort_by_key(|op| op.call_ns);
    history
}

/// Chooses each operation's client, key, call and return times, and the time it takes effect.
fn plan(options: &HistoryOptions, random: &mut StdRng) -> Vec<Planned> {
    let mut free_at = vec![0; options.clients];
    let mut planned = Vec::with_capacity(options.operations);

    for _ in 0..options.operations {
        let client = (0..options.clients).min_by_key(|client| free_at[*client]).unwrap_or_default();
        let call_ns: u64 = free_at[client] + random.random_range(1..PAUSE_US_MAX * 1000);
        let took_ns = random.random_range(2..LATENCY_US_MAX * 1000);

        // An operation whose response is lost may take effect after it has returned, or never.
        let lost = random.random_bool(options.unknown);
        let at_ns = match lost {
            false => Some(call_ns + random.random_range(1..took_ns)),
            true if random.random() => Some(call_ns + random.random_range(1..took_ns * 10)),
            true => None,
        };

        free_at[client] = call_ns + took_ns;
        let operation = Operation {
            client: client as u64,
            process: client as u64,
            node: 1,
            key: format!("key-{}", random.random_range(0..options.keys)),
            call_ns,
            return_ns: call_ns + took_ns,
            outcome: if lost { Outcome::Unknown } else { Outcome::Ok },
            ..Operation::default()
        };
        planned.push(Planned { operation, at_ns });
    }

    planned
}

fn random_input(mix: Mix, store: &Store, op: &Operation, random: &mut StdRng) -> Input {
    let unique = format!("{}.{};", op.client, op.call_ns);
    let read = op.outcome == Outcome::Ok && random.random();
    let ttl_ms = random.random_range(1..TTL_MS_MAX);
    match mix {
        _ if read => Input::Get(Consistency::Linearizable),
        Mix::Register => Input::Set { value: unique, ttl_ms: None },
        Mix::Counter => Input::Incr { by: random.random_range(1..=3) },
        Mix::Append => Input::Append { value: unique },
        Mix::Everything => match random.random_range(0..9) {
            0 => Input::Set { value: unique, ttl_ms: Some(ttl_ms) },
            1 => Input::Set { value: random.random_range(0..100).to_string(), ttl_ms: None },
            2 => Input::Delete,
            3 => Input::Touch { ttl_ms },
            4 => Input::Persist,
            5 => Input::Append { value: unique },
            6 => Input::Cas { expect: Expect::Absent, value: unique, ttl_ms: Some(ttl_ms) },
            7 => Input::Cas {
                expect: Expect::Version(store.version_of(&op.key).saturating_sub(random.random_range(0..2))),
                value: unique,
                ttl_ms: random.random::<bool>().then_some(ttl_ms),
            },
            _ => Input::Incr { by: random.random_range(-3..=3) },
        },
    }
}
