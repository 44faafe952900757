//! Startup progress, which operators and load balancers can query before the node is running.
//!
//! Progress is logged at the end of each phase and every [`START_REPORT_INTERVAL`].

use std::fmt;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::limits::START_REPORT_INTERVAL;

/// The phase of a starting node, and the progress in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartPhase {
    Begin,
    /// A data directory of an earlier release is being converted.
    Conversion,
    /// The node is reading its log. Contains the bytes read so far and the total.
    Log(u64, u64),
    Snapshots,
    /// The groups are loading their snapshots. Contains the number loaded so far and the total.
    Groups(usize, usize),
}

impl fmt::Display for StartPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Begin => write!(f, "beginning"),
            Self::Conversion => write!(f, "converting the data directory"),
            Self::Log(done, total) => write!(f, "log: {} of {} MiB", done >> 20, total.div_ceil(1 << 20)),
            Self::Snapshots => write!(f, "snapshots: opening the store"),
            Self::Groups(done, total) => write!(f, "groups: {done} of {total} loaded"),
        }
    }
}

/// The progress of a starting node, written by its components and read by the HTTP API.
#[derive(Debug)]
pub(crate) struct StartProgress {
    state: Mutex<(StartPhase, Instant)>,
}

impl Default for StartProgress {
    fn default() -> Self {
        Self { state: Mutex::new((StartPhase::Begin, Instant::now())) }
    }
}

impl StartProgress {
    /// Records the current phase and its progress. A new phase ends the previous one.
    pub(crate) fn at(&self, phase: StartPhase) {
        let mut state = self.state.lock();
        if std::mem::discriminant(&state.0) != std::mem::discriminant(&phase) {
            report_end(state.0, state.1.elapsed());
            state.1 = Instant::now();
        }
        state.0 = phase;
    }

    pub(crate) fn end(&self) {
        let (phase, since) = *self.state.lock();
        report_end(phase, since.elapsed());
    }

    pub(crate) fn phase(&self) -> StartPhase {
        self.state.lock().0
    }

    pub(crate) async fn report(&self) -> std::convert::Infallible {
        loop {
            tokio::time::sleep(START_REPORT_INTERVAL).await;
            tracing::info!(phase = %self.phase(), "still starting");
        }
    }
}

fn report_end(phase: StartPhase, took: Duration) {
    if phase != StartPhase::Begin {
        tracing::info!(%phase, took_ms = took.as_millis() as u64, "startup phase finished");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_human_readable() {
        assert_eq!(StartPhase::Log(120 << 20, 512 << 20).to_string(), "log: 120 of 512 MiB");
        assert_eq!(StartPhase::Groups(3, 8).to_string(), "groups: 3 of 8 loaded");
    }
}
