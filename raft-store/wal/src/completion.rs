//! The results of the operations of a flush.

use std::collections::VecDeque;

use crate::error::LogFailure;
use crate::state::{Callback, LogOperation};

/// The results of the operations of a flush. Callers get them once no lock is held.
#[derive(Default)]
pub(crate) struct Flushed {
    /// The bytes that the operations were charged in the queue.
    pub(crate) charged: usize,
    done: Vec<Callback>,
    failure: Option<LogFailure>,
}

impl Flushed {
    /// Creates the results of `operations`. They are durable unless there was a `failure`.
    pub(crate) fn new(operations: VecDeque<LogOperation>, failure: Option<LogFailure>) -> Self {
        let charged = operations.iter().map(|operation| operation.charged).sum();
        let done = operations.into_iter().map(|operation| operation.done).collect();
        Self { charged, done, failure }
    }

    /// Calls all callbacks, in the order of the operations.
    pub(crate) fn complete(self) {
        for done in self.done {
            done.tell(self.failure.as_ref().map_or(Ok(()), |failure| Err(failure.to_io())));
        }
    }
}
