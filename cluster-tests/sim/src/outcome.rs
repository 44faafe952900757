//! The options and the result of a simulation.

use quorate_checker::failover::Coverage;
use quorate_checker::history::Operation;
use quorate_checker::transactions::Transaction;
use serde::{Deserialize, Serialize};

use crate::profiles::Profile;

/// The options of a simulation, apart from its seed.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// How long faults are injected, in simulated seconds. By default it is derived from the seed.
    pub seconds: Option<u64>,
    /// The profile, which restricts the faults and workloads that the seed chooses to one area.
    pub profile: Profile,
    /// Whether events are printed on standard output as they happen.
    pub print: bool,
}

/// A failed check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// The name of the invariant or check, such as `history`, `transactions`, `failover`, `liveness` or
    /// `stale-copy`. It is `panic` after a panic, and `stuck` if the simulation did not finish.
    pub kind: String,
    /// A human-readable description.
    pub detail: String,
}

impl Violation {
    pub(crate) fn new(kind: &str, detail: impl Into<String>) -> Self {
        Self { kind: kind.to_owned(), detail: detail.into() }
    }
}

/// The result of a simulation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Outcome {
    /// The simulation's seed.
    pub seed: u64,
    /// The violation found, if any.
    pub violation: Option<Violation>,
    /// A hash of all events. It is the same for the same seed and binary.
    pub trace_hash: u64,
    /// The simulated duration, in seconds.
    pub simulated_s: f64,
    /// How many writes were covered by the check that a leader change causes no errors while a majority
    /// works.
    pub failover: Coverage,
    /// The most chunks of incomplete large values that one node held (had staged) at a time. It is only
    /// sampled if the plan reduces the chunk size.
    pub staged_chunks_max: u64,
    /// The clients' history. Not serialised.
    #[serde(skip)]
    pub history: Vec<Operation>,
    /// The transaction clients' history. Not serialised.
    #[serde(skip)]
    pub transactions: Vec<Transaction>,
}

impl Outcome {
    /// The outcome of a simulation that produced only a violation.
    pub(crate) fn from_violation(seed: u64, violation: Violation) -> Self {
        let history = Vec::new();
        let transactions = Vec::new();
        Self {
            seed,
            violation: Some(violation),
            trace_hash: 0,
            simulated_s: 0.0,
            failover: Coverage::default(),
            staged_chunks_max: 0,
            history,
            transactions,
        }
    }
}
