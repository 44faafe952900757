//! The measurement window of a run.

use std::time::{Duration, Instant};

/// A run's timeline: the warm-up, then the measurement window.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Window {
    /// Beginning of the warm-up.
    pub(crate) begin: Instant,
    /// End of the warm-up, and start of the measurement.
    pub(crate) start: Instant,
    /// End of the run.
    pub(crate) end: Instant,
}

impl Window {
    /// A run that begins now.
    pub(crate) fn from_now(warmup: Duration, duration: Duration) -> Self {
        let begin = Instant::now();
        Self { begin, start: begin + warmup, end: begin + warmup + duration }
    }

    /// Returns whether `at` is within the measurement window.
    pub(crate) fn has(&self, at: Instant) -> bool {
        (self.start..self.end).contains(&at)
    }
}
