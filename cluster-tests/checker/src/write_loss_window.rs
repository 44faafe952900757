//! Counts the acknowledged writes lost under `semi-sync` or `async` replication. These modes may lose the
//! writes of a limited time span before a fault, the *loss window*, and this module checks that no more was
//! lost.
//!
//! One client writes new keys to one slot, sequentially. A fault loses the most recent writes, so the lost
//! writes form *runs* of consecutive writes. Two runs are separated by a surviving write or by the pause of
//! a failover. No run may be longer than the window.

use std::fmt;
use std::time::Duration;

/// A write that was acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcknowledgedWrite {
    /// When the write was sent, relative to any fixed instant.
    pub called: Duration,
    /// When the write was acknowledged.
    pub acknowledged_at: Duration,
    /// The write's version, unless it was acknowledged asynchronously.
    pub version: Option<u64>,
    /// Whether the key existed at the end of the test.
    pub survived: bool,
}

/// Statistics on lost writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Losses {
    /// The number of acknowledged writes.
    pub acknowledged: usize,
    /// The number of acknowledged writes that were lost.
    pub lost: usize,
    /// The longest run of lost writes, from the acknowledgement of its first write to the call of its last.
    pub longest: Duration,
}

impl fmt::Display for Losses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { acknowledged, lost, longest } = self;
        write!(
            f,
            "{lost} of {acknowledged} acknowledged writes lost, at most {} ms in a row",
            longest.as_millis()
        )
    }
}

/// The reason why [`check_losses`] rejects a sequence of writes.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum LossViolation {
    /// The versions do not strictly increase.
    #[error("version {later} was given after {earlier}")]
    VersionOrder {
        /// The version of the earlier write.
        earlier: u64,
        /// The version of the later write.
        later: u64,
    },
    /// More writes were lost than the window allows.
    #[error("{0}")]
    WindowExceeded(Losses),
}

/// Counts the losses among `writes`, which must be in order. `window` is the time span of writes that one
/// fault may lose; `None` allows no loss.
///
/// # Errors
/// If a loss exceeds the window, or if versions do not strictly increase.
pub fn check_losses(writes: &[AcknowledgedWrite], window: Option<Duration>) -> Result<Losses, LossViolation> {
    let versions: Vec<u64> = writes.iter().filter_map(|write| write.version).collect();
    if let Some(pair) = versions.windows(2).find(|pair| pair[0] >= pair[1]) {
        return Err(LossViolation::VersionOrder { earlier: pair[0], later: pair[1] });
    }

    // A gap longer than the window counts as the pause of a failover and ends a run. `None` is less than
    // any `Some`, so without a window each write is a run, and any loss fails the check below.
    let runs = writes.chunk_by(|one, next| {
        one.survived == next.survived && Some(next.acknowledged_at - one.acknowledged_at) <= window
    });
    let mut losses = Losses { acknowledged: writes.len(), ..Losses::default() };
    for run in runs.filter(|run| !run[0].survived) {
        losses.lost += run.len();
        losses.longest = losses.longest.max(run[run.len() - 1].called.saturating_sub(run[0].acknowledged_at));
    }
    if losses.lost > 0 && Some(losses.longest) > window {
        Err(LossViolation::WindowExceeded(losses))
    } else {
        Ok(losses)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks one write per 10 ms: `+` survived, `-` was lost, and a space means no write.
    fn lost(writes: &str, window_ms: Option<u64>) -> Result<usize, LossViolation> {
        let writes = (0..).zip(writes.chars()).filter(|(_, fate)| *fate != ' ').map(|(nth, fate)| {
            let called = Duration::from_millis(10 * nth);
            AcknowledgedWrite { called, acknowledged_at: called, version: Some(nth), survived: fate == '+' }
        });
        check_losses(&writes.collect::<Vec<_>>(), window_ms.map(Duration::from_millis))
            .map(|losses| losses.lost)
    }

    #[test]
    fn each_run_of_lost_writes_must_fit_the_window() {
        assert_eq!(lost("+++", None), Ok(0));
        assert!(lost("+-+", None).is_err());
        assert_eq!(lost("+---+---   ---", Some(20)), Ok(9));
        assert!(lost("+----+", Some(20)).is_err());
    }
}
