//! Counts the acknowledged writes that `semi-sync` or `async` has lost, and compares them with the bound.
//!
//! One client writes new keys of one slot, one after the other. A fault loses the last ones before it, so lost writes
//! come in a row. Two rows are told apart by a write that was kept, or by the pause of a failover.

use std::fmt;
use std::time::Duration;

/// A write that was acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcknowledgedWrite {
    /// When it was sent, from any fixed moment.
    pub called: Duration,
    /// When it was answered.
    pub answered: Duration,
    /// Its version, unless it was answered early.
    pub version: Option<u64>,
    /// Whether it was there in the end.
    pub is_kept: bool,
}

/// What was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Losses {
    /// The number of acknowledged writes.
    pub acknowledged: usize,
    /// How many of them are gone.
    pub lost: usize,
    /// The longest time from the answer to the first write of a row to the call of its last one.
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

/// Counts the losses among `writes`, which are in order. `bound` is the time that a fault may lose, if any.
///
/// # Errors
/// If more was lost, or if a version was not larger than the one before.
pub fn judge(writes: &[AcknowledgedWrite], bound: Option<Duration>) -> Result<Losses, String> {
    let versions: Vec<u64> = writes.iter().filter_map(|write| write.version).collect();
    if let Some(pair) = versions.windows(2).find(|pair| pair[0] >= pair[1]) {
        return Err(format!("version {} was given after {}", pair[1], pair[0]));
    }
    let rows = writes
        .chunk_by(|one, next| one.is_kept == next.is_kept && Some(next.answered - one.answered) <= bound);
    let mut losses = Losses { acknowledged: writes.len(), ..Losses::default() };
    for row in rows.filter(|row| !row[0].is_kept) {
        losses.lost += row.len();
        losses.longest = losses.longest.max(row[row.len() - 1].called.saturating_sub(row[0].answered));
    }
    if losses.lost > 0 && Some(losses.longest) > bound { Err(losses.to_string()) } else { Ok(losses) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges a write every 10 ms: `+` is kept, `-` is lost, and a space is none.
    fn lost(writes: &str, bound_ms: Option<u64>) -> Result<usize, String> {
        let writes = (0..).zip(writes.chars()).filter(|(_, fate)| *fate != ' ').map(|(nth, fate)| {
            let called = Duration::from_millis(10 * nth);
            AcknowledgedWrite { called, answered: called, version: Some(nth), is_kept: fate == '+' }
        });
        judge(&writes.collect::<Vec<_>>(), bound_ms.map(Duration::from_millis)).map(|losses| losses.lost)
    }

    #[test]
    fn each_row_of_lost_writes_stays_within_the_bound() {
        assert_eq!(lost("+++", None), Ok(0));
        assert!(lost("+-+", None).is_err());
        assert_eq!(lost("+---+---   ---", Some(20)), Ok(9));
        assert!(lost("+----+", Some(20)).is_err());
    }
}
