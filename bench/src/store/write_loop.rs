//! The write load of the `store expiry` and `store snapshot` benchmarks.
//!
//! It drives one replica like a leader: all writes whose scheduled time has come are batched into one
//! entry, which is appended, synced and applied before the next. While any key has an expiry time, ticks
//! (entries without commands) keep the group's clock advancing.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use quorate_primitives::limits::BATCH_COMMANDS_MAX;
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_state::command::{BatchBuilder, Command, CommandBatch};

use super::latency::{histogram, record};
use super::replica::Replica;
use crate::schedule::Schedule;

/// The longest that a leader leaves group time unchanged while any key has an expiry time. Group time is
/// the group's clock, which advances only with log entries and decides when keys expire.
const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// The driver's longest sleep, so that it notices promptly when a phase ends.
const SLEEP_MAX: Duration = Duration::from_millis(1);

/// Writes at a fixed rate.
pub(crate) struct Driver<F> {
    /// The instant at which group time is zero.
    zero: Instant,
    schedule: Schedule,
    /// Returns the command for operation `k`.
    command: F,
    last_entry: Instant,
}

/// The latencies measured while driving, in µs.
pub(crate) struct Samples {
    /// From when a write was due to when it was applied.
    pub(crate) writes: Histogram<u64>,
    /// The time to apply each entry.
    pub(crate) applies: Histogram<u64>,
    start: Instant,
    end: Instant,
}

impl Samples {
    /// Creates empty histograms.
    pub(crate) fn new() -> anyhow::Result<Self> {
        let now = Instant::now();
        Ok(Self { writes: histogram()?, applies: histogram()?, start: now, end: now })
    }

    /// Returns the seconds from the creation of these samples to the last applied entry.
    pub(crate) fn seconds(&self) -> f64 {
        (self.end - self.start).as_secs_f64()
    }

    /// Time since the beginning.
    pub(crate) fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }
}

impl<F: FnMut(u64) -> Command> Driver<F> {
    /// Creates a driver that makes `rate` writes per second, starting now. `command` generates each write.
    pub(crate) fn new(zero: Instant, rate: u64, command: F) -> Self {
        let now = Instant::now();
        Self { zero, schedule: Schedule::new(now, rate), command, last_entry: now }
    }

    /// The leader's clock, ms.
    pub(crate) fn now_ms(&self) -> u64 {
        self.zero.elapsed().as_millis() as u64
    }

    /// Commits one entry with all due writes and returns it, or sleeps briefly if nothing is due.
    pub(crate) async fn step(
        &mut self,
        replica: &mut Replica,
        samples: &mut Samples,
    ) -> anyhow::Result<Option<CommandBatch>> {
        let due = self.schedule.take_due(Instant::now(), BATCH_COMMANDS_MAX as u64);
        if due.is_empty() && !self.tick_is_due(replica) {
            let wait = self.schedule.next_at().saturating_duration_since(Instant::now());
            std::thread::sleep(wait.min(SLEEP_MAX));
            return Ok(None);
        }
        let mut packer = BatchBuilder::new();
        for k in due.clone() {
            packer.push(&(self.command)(k));
        }
        let now_ms = self.now_ms();
        let entry = packer.finish(GroupTime::from_ms(now_ms), UnixTime::from_ms(now_ms));
        let apply = replica.commit(entry.clone()).await?;
        let done = Instant::now();
        record(&mut samples.applies, apply);
        for k in due {
            record(&mut samples.writes, done.saturating_duration_since(self.schedule.due_at(k)))
        }
        self.last_entry = done;
        samples.end = done;
        Ok(Some(entry))
    }

    fn tick_is_due(&self, replica: &Replica) -> bool {
        let expiry_time = replica.map().read().next_expiry_time();
        let late = self.last_entry.elapsed() >= TICK_INTERVAL;
        expiry_time.is_some_and(|expiry_time| late || expiry_time <= GroupTime::from_ms(self.now_ms()))
    }

    /// Drives for some time.
    pub(crate) async fn run(&mut self, replica: &mut Replica, time: Duration) -> anyhow::Result<Samples> {
        let mut samples = Samples::new()?;
        while samples.elapsed() < time {
            self.step(replica, &mut samples).await?;
        }
        Ok(samples)
    }
}
