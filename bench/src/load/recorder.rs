//! The measurements of one load thread: a latency histogram for each kind of operation, another histogram
//! for the current interval of the time series, and errors.
//!
//! The *window* is the measured part of a benchmark run, which follows the warm-up. In a closed loop, a
//! latency counts if its reply arrived within the window. In an open loop, it counts if the operation was
//! scheduled within the window, however late the reply. Throughput always counts the replies that arrived
//! within the window.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use super::mix::Kind;
use super::window::Window;

/// The longest latency that a histogram can store, in ns. Longer latencies are recorded as this value.
const LATENCY_NS_MAX: u64 = 120_000_000_000;
/// The histogram precision in significant digits.
const SIGNIFICANT_DIGITS: u8 = 3;
/// The number of error messages that are kept. All errors are counted.
const ERRORS_SHOWN_MAX: usize = 3;

/// Creates an empty histogram for latencies in ns.
pub(crate) fn histogram() -> anyhow::Result<Histogram<u64>> {
    Ok(Histogram::new_with_bounds(1, LATENCY_NS_MAX, SIGNIFICANT_DIGITS)?)
}

/// The measurements of one kind of operation.
#[derive(Debug, Clone)]
pub(crate) struct Counted {
    /// The time to the reply in ns, from the scheduled time (open loop) or the start (closed loop).
    pub(crate) latencies: Histogram<u64>,
    /// The number of replies that arrived within the window.
    pub(crate) within: u64,
}

/// The measurements within the window.
#[derive(Debug, Clone)]
pub(crate) struct Recorder {
    window: Window,
    /// Whether the load is an open loop, which schedules operations at a fixed rate. In a closed loop, a
    /// connection sends its next operations when the previous ones have finished.
    open: bool,
    /// The measurements of each kind of operation, in the order of [`Kind::ALL`].
    pub(crate) kinds: Vec<Counted>,
    /// Open loop: how long operations waited for a free connection, ns.
    pub(crate) waits: Histogram<u64>,
    /// The measurements of all kinds of operation since the last [`Recorder::take_interval`].
    interval: Interval,
    /// The number of failed operations.
    pub(crate) errors: u64,
    /// A sample of their error messages.
    pub(crate) error_samples: Vec<String>,
}

/// The measurements of one interval.
#[derive(Debug, Clone)]
pub(crate) struct Interval {
    /// The latencies of successful operations, in ns.
    pub(crate) latencies: Histogram<u64>,
    /// The number of failed operations.
    pub(crate) errors: u64,
}

impl Interval {
    /// Creates an empty interval.
    pub(crate) fn new() -> anyhow::Result<Self> {
        Ok(Self { latencies: histogram()?, errors: 0 })
    }
}

impl Recorder {
    /// Creates an empty recorder.
    pub(crate) fn new(window: Window, open: bool) -> anyhow::Result<Self> {
        let counted = || anyhow::Ok(Counted { latencies: histogram()?, within: 0 });
        Ok(Self {
            window,
            open,
            kinds: Kind::ALL.iter().map(|_| counted()).collect::<anyhow::Result<_>>()?,
            waits: histogram()?,
            interval: Interval::new()?,
            errors: 0,
            error_samples: Vec::new(),
        })
    }

    /// Records how long an operation that was scheduled for `due` waited until it was `sent`. Applies only
    /// to an open loop.
    pub(crate) fn sent(&mut self, due: Instant, sent: Instant) {
        if self.open && self.window.has(due) {
            self.waits.saturating_record(ns(sent - due));
        }
    }

    /// Records that an operation scheduled for `due` succeeded at `at`.
    pub(crate) fn succeeded(&mut self, kind: Kind, due: Instant, at: Instant) {
        let counted = &mut self.kinds[kind as usize];
        counted.within += u64::from(self.window.has(at));
        if self.window.has(if self.open { due } else { at }) {
            let latency = ns(at.saturating_duration_since(due));
            counted.latencies.saturating_record(latency);
            self.interval.latencies.saturating_record(latency);
        }
    }

    /// Records that an operation scheduled for `due` failed at `at`.
    pub(crate) fn failed(&mut self, due: Instant, at: Instant, reason: impl FnOnce() -> String) {
        if self.window.has(if self.open { due } else { at }) {
            self.errors += 1;
            self.interval.errors += 1;
        }
        // Warm-up errors are sampled too, because they may explain an empty result.
        if self.error_samples.len() < ERRORS_SHOWN_MAX {
            let reason = reason();
            if !self.error_samples.contains(&reason) {
                self.error_samples.push(reason);
            }
        }
    }

    /// Moves the measurements since the last call into `into`.
    pub(crate) fn take_interval(&mut self, into: &mut Interval) -> anyhow::Result<()> {
        into.latencies.add(&self.interval.latencies)?;
        into.errors += self.interval.errors;
        self.interval.latencies.reset();
        self.interval.errors = 0;
        Ok(())
    }

    /// Merges another thread's measurements.
    pub(crate) fn add(&mut self, other: Self) -> anyhow::Result<()> {
        for (mine, theirs) in self.kinds.iter_mut().zip(other.kinds) {
            mine.latencies.add(&theirs.latencies)?;
            mine.within += theirs.within;
        }
        self.waits.add(&other.waits)?;
        self.errors += other.errors;
        self.error_samples.extend(other.error_samples);
        self.error_samples.sort();
        self.error_samples.dedup();
        self.error_samples.truncate(ERRORS_SHOWN_MAX);
        Ok(())
    }
}

fn ns(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Returns a recorder for an open or a closed loop, and the start of its measurement window of 10 ms.
    fn recorder(open: bool) -> (Recorder, Instant) {
        let window = Window::from_now(5 * MS, 10 * MS);
        (Recorder::new(window, open).unwrap(), window.start)
    }

    /// Returns how many writes have a recorded latency, and how many replies to writes arrived within the
    /// window.
    fn counts(recorder: &Recorder) -> (u64, u64) {
        let set = &recorder.kinds[Kind::Set as usize];
        (set.latencies.len(), set.within)
    }

    #[test]
    fn closed_loop_counts_replies_within_the_window() {
        let (mut recorder, start) = recorder(false);
        recorder.succeeded(Kind::Set, start - MS, start + MS);
        recorder.succeeded(Kind::Set, start + 9 * MS, start + 11 * MS);
        recorder.succeeded(Kind::Set, start - 2 * MS, start - MS);
        assert_eq!(counts(&recorder), (1, 1));
        assert!(recorder.kinds[Kind::Set as usize].latencies.max() >= 2_000_000);
    }

    #[test]
    fn open_loop_counts_operations_scheduled_within_the_window() {
        let (mut recorder, start) = recorder(true);
        recorder.succeeded(Kind::Set, start + 9 * MS, start + 900 * MS);
        recorder.succeeded(Kind::Set, start - MS, start + MS);
        assert_eq!(counts(&recorder), (1, 1));
        let latencies = &recorder.kinds[Kind::Set as usize].latencies;
        assert!(latencies.min() >= 890_000_000 && latencies.max() <= 892_000_000);
    }

    #[test]
    fn errors_have_no_latency_and_messages_are_deduplicated() {
        let (mut recorder, start) = recorder(false);
        for _ in 0..5 {
            recorder.failed(start, start + MS, || "busy".into());
        }
        recorder.failed(start - 2 * MS, start - MS, || "early".into());
        assert_eq!((recorder.errors, counts(&recorder)), (5, (0, 0)));
        assert_eq!(recorder.error_samples, ["busy", "early"]);
    }

    #[test]
    fn an_interval_is_taken_once() {
        let (mut recorder, start) = recorder(false);
        recorder.succeeded(Kind::Get, start, start + MS);
        let mut first = Interval::new().unwrap();
        let mut second = Interval::new().unwrap();
        recorder.take_interval(&mut first).unwrap();
        recorder.take_interval(&mut second).unwrap();
        assert_eq!((first.latencies.len(), second.latencies.len()), (1, 0));
    }

    #[test]
    fn threads_add_up() {
        let (mut one, start) = recorder(false);
        let mut other = one.clone();
        one.succeeded(Kind::Set, start, start + MS);
        other.succeeded(Kind::Set, start, start + MS);
        other.failed(start, start + MS, || "busy".into());
        one.add(other).unwrap();
        assert_eq!((counts(&one), one.errors), ((2, 2), 1));
    }
}
