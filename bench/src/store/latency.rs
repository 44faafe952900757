//! Histograms of latencies in microseconds, for the storage benchmarks.

use std::time::Duration;

use hdrhistogram::Histogram;

/// The longest latency that a histogram can store, in µs. Longer latencies are recorded as this value.
const LATENCY_US_MAX: u64 = 600_000_000;
/// The histogram precision in significant digits.
const SIGNIFICANT_DIGITS: u8 = 3;

/// Creates an empty histogram for latencies in µs.
pub(crate) fn histogram() -> anyhow::Result<Histogram<u64>> {
    Ok(Histogram::new_with_bounds(1, LATENCY_US_MAX, SIGNIFICANT_DIGITS)?)
}

/// Counts a duration.
pub(crate) fn record(histogram: &mut Histogram<u64>, latency: Duration) {
    histogram.saturating_record(latency.as_micros() as u64);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_latencies_are_kept_as_the_longest() {
        let mut histogram = histogram().unwrap();
        record(&mut histogram, Duration::from_secs(1_000_000));
        record(&mut histogram, Duration::from_millis(1));
        assert!(histogram.max() >= LATENCY_US_MAX && histogram.len() == 2);
    }
}
