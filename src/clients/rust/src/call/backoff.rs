//! Exponential backoff with jitter.

use std::time::Duration;

use crate::random;

const FIRST: Duration = Duration::from_millis(20);
const MAX: Duration = Duration::from_millis(400);

/// The pauses between the retries of one call.
#[derive(Debug)]
pub(crate) struct Backoff(Duration);

impl Backoff {
    pub(crate) fn new() -> Self {
        Self(FIRST)
    }

    /// Returns between half and all of the current limit.
    pub(crate) fn pause(&self) -> Duration {
        let half = self.0 / 2;
        half + Duration::from_micros(random::below(half.as_micros() as usize + 1) as u64)
    }

    pub(crate) fn double(&mut self) {
        self.0 = MAX.min(self.0 * 2);
    }
}
