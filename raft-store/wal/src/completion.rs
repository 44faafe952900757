//! Completion of WAL operations after a flush.

use std::collections::VecDeque;

use crate::error::LogFailure;
use crate::state::{Callback, LogOperation};

/// The results of a flush's operations. Their callbacks run after all locks are released.
#[derive(Default)]
pub(crate) struct Completions {
    /// The bytes that the operations were charged in the queue.
    pub(crate) charged: usize,
    done: Vec<Callback>,
    failure: Option<LogFailure>,
}

impl Completions {
    /// Creates the results of `operations`. They are durable unless there was a `failure`.
    pub(crate) fn new(operations: VecDeque<LogOperation>, failure: Option<LogFailure>) -> Self {
        let charged = operations.iter().map(|operation| operation.charged).sum();
        let done = operations.into_iter().map(|operation| operation.done).collect();
        Self { charged, done, failure }
    }

    /// Calls all callbacks, in the order of the operations.
    pub(crate) fn complete(self) {
        for done in self.done {
            done.complete(self.failure.as_ref().map_or(Ok(()), |failure| Err(failure.to_io())));
        }
    }
}
