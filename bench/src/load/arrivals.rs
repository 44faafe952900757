//! Decides when the load generator starts operations.
//!
//! In a closed loop, a connection starts a full batch as soon as it is free. In an open loop, operations
//! are scheduled at a fixed rate and free connections take them in FIFO order. Latency is then measured
//! from the scheduled time, so a stalled server cannot hide its delay by slowing the load down (Gil Tene's
//! "coordinated omission").
//!
//! The *window* is the measured part of a benchmark run, which follows the warm-up.

use std::time::{Duration, Instant};

use tokio::sync::Mutex;

use super::timer::Timer;
use super::window::Window;
use crate::schedule::Schedule;

/// How long after the end of an open loop's window its overdue operations are still started.
const DRAIN_MAX: Duration = Duration::from_secs(10);

/// Decides when the connections of one thread start operations.
#[derive(Debug)]
pub(crate) enum Arrivals {
    /// A closed loop: operations start immediately, until the window ends.
    Closed(Window),
    /// An open loop: operations start at their scheduled times.
    Open(Window, Mutex<Pacer>),
}

/// An open loop's schedule and its timer.
#[derive(Debug)]
pub(crate) struct Pacer {
    schedule: Schedule,
    timer: Timer,
}

impl Arrivals {
    /// A closed loop, or `rate` operations each second from the beginning of the warm-up on.
    pub(crate) fn new(window: Window, rate: Option<u64>) -> std::io::Result<Self> {
        let Some(rate) = rate else { return Ok(Self::Closed(window)) };
        let due = Pacer { schedule: Schedule::new(window.begin, rate), timer: Timer::new()? };
        Ok(Self::Open(window, Mutex::new(due)))
    }

    /// Waits until the caller may start operations, and fills `starts` with the start times of up to `max` of
    /// them. Leaves it empty when the run is over.
    pub(crate) async fn take(&self, max: u64, starts: &mut Vec<Instant>) -> std::io::Result<()> {
        starts.clear();
        match self {
            Self::Closed(window) => {
                let now = Instant::now();
                let count = if now < window.end { max } else { 0 };
                starts.extend((0..count).map(|_| now));
                Ok(())
            }
            // The lock is fair, so free connections queue in FIFO order and the first waits for the timer.
            Self::Open(window, due) => due.lock().await.take(window, max, starts).await,
        }
    }

    /// Returns the number of operations scheduled within the window that never started.
    pub(crate) async fn unstarted(&self) -> u64 {
        let Self::Open(window, due) = self else { return 0 };
        let schedule = due.lock().await.schedule;
        let first = schedule.taken().max(schedule.due_before(window.start));
        schedule.due_before(window.end).saturating_sub(first)
    }
}

impl Pacer {
    async fn take(&mut self, window: &Window, max: u64, starts: &mut Vec<Instant>) -> std::io::Result<()> {
        loop {
            let now = Instant::now();
            if self.schedule.next_at() >= window.end || now >= window.end + DRAIN_MAX {
                return Ok(());
            }
            let before_end = self.schedule.due_before(window.end) - self.schedule.taken();
            let taken = self.schedule.take_due(now, max.min(before_end));
            if !taken.is_empty() {
                starts.extend(taken.map(|k| self.schedule.due_at(k)));
                return Ok(());
            }
            self.timer.wait(self.schedule.next_at().saturating_duration_since(now)).await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_closed_loop_begins_at_once_and_ends() {
        let taken_at_once = |window| {
            let mut starts = Vec::new();
            let arrivals = Arrivals::new(window, None).unwrap();
            arrivals.take(3, &mut starts).now_or_never().expect("a closed loop never waits").unwrap();
            starts.len()
        };

        // The first run is still in its warm-up, and the second is over.
        let hour = Duration::from_secs(3600);
        assert_eq!(taken_at_once(Window::from_now(hour, MS)), 3);
        assert_eq!(taken_at_once(Window::from_now(Duration::ZERO, Duration::ZERO)), 0);
    }

    #[tokio::test]
    async fn open_loop_keeps_scheduled_times_after_a_stall() {
        let arrivals = Arrivals::new(Window::from_now(10 * MS, 40 * MS), Some(1000)).unwrap();
        let mut starts = Vec::new();
        let mut all = Vec::new();
        loop {
            arrivals.take(4, &mut starts).await.unwrap();
            if starts.is_empty() {
                break;
            }
            assert!(starts.iter().all(|due| *due <= Instant::now()));
            all.append(&mut starts);
            if all.len() == 5 {
                // Simulate a stall. Operations that become due meanwhile are taken later, but keep their
                // scheduled times.
                std::thread::sleep(15 * MS);
            }
        }
        // 50 ms at 1,000 each second.
        assert_eq!(all.len(), 50);
        assert!(all.windows(2).all(|pair| pair[1] - pair[0] == MS));
        assert_eq!(arrivals.unstarted().await, 0);
    }

    #[tokio::test]
    async fn unstarted_operations_are_counted() {
        let arrivals = Arrivals::new(Window::from_now(10 * MS, 20 * MS), Some(1000)).unwrap();
        let mut starts = Vec::new();
        arrivals.take(1, &mut starts).await.unwrap();
        // Due at 0, 1, … 29 ms; those of the warm-up do not count.
        assert_eq!(arrivals.unstarted().await, 20);
    }
}
