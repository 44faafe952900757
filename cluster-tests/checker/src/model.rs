//! The sequential specification that a history is checked against.

use std::fmt::Display;
use std::hash::Hash;

/// A sequential specification: how each operation changes the state.
pub trait Model: Clone {
    /// An operation with its result, or without one if its outcome is unknown.
    type Op;
    /// The state between operations.
    type State: Clone + Eq + Hash + Display;

    /// Returns a model that is specialised for these operations. That model may merge states that the
    /// operations cannot distinguish, which shortens the search.
    fn narrowed(&self, operations: &[&Self::Op]) -> Self;

    /// The state before the first operation.
    fn initial(&self) -> Self::State;

    /// The possible states after `op` takes effect in `state`. There are at most two, since the key may or
    /// may not have expired. If both are `None`, `op` cannot produce its result in this state.
    ///
    /// For an operation of unknown outcome, assume that it did take effect. The search itself covers the
    /// case that it never did.
    fn step(&self, state: &Self::State, op: &Self::Op) -> [Option<Self::State>; 2];

    /// Whether two operations with unknown outcome have the same effect, so that their order is irrelevant.
    fn equivalent(&self, one: &Self::Op, other: &Self::Op) -> bool;
}

/// An operation and the time within which it took effect.
#[derive(Debug)]
pub struct Interval<'a, Op> {
    /// The operation.
    pub op: &'a Op,
    /// The earliest time it can take effect, in ns.
    pub call_ns: u64,
    /// The latest time it can take effect, in ns. `None` means at any later time, or never.
    pub return_ns: Option<u64>,
}
