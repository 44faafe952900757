//! Limits the rate of a node's outgoing snapshots (`docs/design/placement.md`). The rate grows while
//! clients do not notice the transfer, and halves when their latency suffers, like the window of a TCP
//! sender. The node calls `SnapshotThrottle::adapt` at the end of each period, which is a fixed interval.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, Semaphore};
use tokio::time::Instant;

use crate::limits::{
    LATENCY_TOLERANCE, SNAPSHOT_BYTES_IN_FLIGHT_MAX, SNAPSHOT_RATE_FLOOR, SNAPSHOT_RATE_INITIAL,
    SNAPSHOT_RATE_WRITES_FACTOR,
};

/// The usual latency is a moving average. A period's latency enters it with a weight of one divided by this
/// number.
const USUAL_LATENCY_DIVISOR: u32 = 8;

/// Limits the rate of all snapshots that a node sends: a token bucket without burst. It also limits their
/// memory, since a node may send snapshots of many groups at once.
#[derive(Debug)]
pub struct SnapshotThrottle {
    /// Locked by the stream that is reading a chunk, or waiting until that chunk may be sent.
    pub(super) reading: AsyncMutex<()>,
    /// One permit for each byte of the chunks that are sent and not yet acknowledged.
    pub(super) in_flight: Arc<Semaphore>,
    state: Mutex<ThrottleState>,
    /// The total duration of this period's commits and read rounds, in µs. `rounds` is their number.
    latency_us: AtomicU64,
    rounds: AtomicU64,
}

#[derive(Debug)]
struct ThrottleState {
    bytes_per_s: u64,
    /// The time at which all bytes admitted so far will have been sent at the current rate.
    paid_at: Instant,
    /// The bytes admitted in this period.
    sent_bytes: u64,
    /// The mean latency without a transfer.
    usual_latency: Option<Duration>,
}

impl SnapshotThrottle {
    /// Creates a throttle that admits at most `bytes_per_s_max` bytes per second.
    pub fn new(bytes_per_s_max: u64) -> Self {
        let bytes_per_s = bytes_per_s_max.clamp(1, SNAPSHOT_RATE_INITIAL);
        Self {
            reading: AsyncMutex::new(()),
            in_flight: Arc::new(Semaphore::new(SNAPSHOT_BYTES_IN_FLIGHT_MAX)),
            state: Mutex::new(ThrottleState {
                bytes_per_s,
                paid_at: Instant::now(),
                sent_bytes: 0,
                usual_latency: None,
            }),
            latency_us: AtomicU64::new(0),
            rounds: AtomicU64::new(0),
        }
    }

    /// Records how long clients waited for a commit or a read round.
    pub(crate) fn record_latency(&self, latency: Duration) {
        self.latency_us.fetch_add(latency.as_micros() as u64, Relaxed);
        self.rounds.fetch_add(1, Relaxed);
    }

    /// Ends a `period` in which the node's log grew by `log_bytes`, and chooses the rate for the next.
    pub fn adapt(&self, period: Duration, log_bytes: u64, bytes_per_s_max: u64) {
        let latency = self.latency_us.swap(0, Relaxed).checked_div(self.rounds.swap(0, Relaxed));
        let per_second = |bytes: u64| (bytes as f64 / period.as_secs_f64()) as u64;

        // Writes add to what the receiver lacks, so the rate stays above a multiple of their rate.
        let floor =
            SNAPSHOT_RATE_FLOOR.max(per_second(log_bytes).saturating_mul(SNAPSHOT_RATE_WRITES_FACTOR));
        let mut state = self.state.lock();
        let achieved = per_second(std::mem::take(&mut state.sent_bytes));
        let wanted = state.wanted_rate(achieved, floor, latency.map(Duration::from_micros));
        state.bytes_per_s = wanted.max(floor).min(bytes_per_s_max).max(1);
    }

    /// Waits until `bytes` may be sent. They count against the rate even if the caller cancels.
    pub(super) async fn acquire(&self, bytes: usize) {
        tokio::time::sleep_until(self.reserve(bytes, Instant::now())).await;
    }

    /// Returns when `bytes` requested at `now` may be sent, which is after all earlier reservations.
    fn reserve(&self, bytes: usize, now: Instant) -> Instant {
        let mut state = self.state.lock();
        let goes_at = now.max(state.paid_at);
        state.paid_at = goes_at + Duration::from_secs_f64(bytes as f64 / state.bytes_per_s as f64);
        state.sent_bytes += bytes as u64;
        goes_at
    }
}

impl ThrottleState {
    /// Returns the next period's rate, before its limits apply. `achieved` is the last period's rate, and
    /// `floor` the lowest allowed, in bytes per second. Without a transfer, the rate is reset. It halves if
    /// the latency exceeds twice the usual one plus a tolerance, and otherwise grows to 1.5 times what was
    /// used.
    fn wanted_rate(&mut self, achieved: u64, floor: u64, latency: Option<Duration>) -> u64 {
        let mut suffers = false;
        if let Some(latency) = latency {
            let usual = self.usual_latency.get_or_insert(latency);
            suffers = latency > *usual * 2 + LATENCY_TOLERANCE;
            // If latency stays high at the lowest rate, the load has changed, and the transfer is not the
            // cause.
            if achieved == 0 || suffers && self.bytes_per_s <= floor.saturating_add(floor / 2) {
                *usual = (*usual * (USUAL_LATENCY_DIVISOR - 1) + latency) / USUAL_LATENCY_DIVISOR;
            }
        }
        match achieved {
            0 => SNAPSHOT_RATE_INITIAL,
            _ if suffers => achieved.min(self.bytes_per_s) / 2,
            _ => self.bytes_per_s.max(achieved.min(self.bytes_per_s) / 2 * 3),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[tokio::test]
    async fn rate_is_shared_and_idle_time_earns_no_burst() {
        let throttle = SnapshotThrottle::new(1000);
        let start = Instant::now() + Duration::from_secs(1);
        let at = |ms| start + Duration::from_millis(ms);
        assert_eq!(throttle.reserve(500, at(0)), at(0));
        assert_eq!(throttle.reserve(250, at(0)), at(500));
        assert_eq!(throttle.reserve(1, at(600)), at(750));
        assert_eq!(throttle.reserve(1000, at(9000)), at(9000));
        assert_eq!(throttle.reserve(1, at(9000)), at(10_000));
    }

    /// Returns the rates of a transfer in MiB/s, one for each second, for a latency in ms that depends on
    /// the rate. Clients write `write_mib` MiB/s, and their usual latency is 1 ms.
    fn rates(write_mib: u64, max_mib: u64, latency_ms: impl Fn(u64) -> u64) -> Vec<u64> {
        let throttle = SnapshotThrottle::new(max_mib * MIB);
        let second = Duration::from_secs(1);
        throttle.record_latency(Duration::from_millis(1));
        throttle.adapt(second, write_mib * MIB, max_mib * MIB);
        let mut rates = Vec::new();
        for _ in 0..40 {
            let rate = throttle.state.lock().bytes_per_s;
            throttle.reserve(rate as usize, Instant::now());
            throttle.record_latency(Duration::from_millis(latency_ms(rate / MIB)));
            throttle.adapt(second, write_mib * MIB, max_mib * MIB);
            rates.push(rate / MIB);
        }
        rates
    }

    #[tokio::test]
    async fn rate_grows_to_the_maximum_while_latency_is_unaffected() {
        // The rate starts at `SNAPSHOT_RATE_INITIAL`, and grows by half in each period.
        assert_eq!(rates(0, 100, |_| 1)[..5], [32, 48, 72, 100, 100]);
    }

    #[tokio::test]
    async fn rate_backs_off_when_latency_suffers_but_outruns_the_writes() {
        let congested = |rate| if rate > 10 { 50 } else { 1 };
        assert!(rates(0, 1000, congested)[2..].iter().all(|rate| (5..=16).contains(rate)));

        // The rate never falls below twice that of the writes.
        assert!(rates(12, 1000, congested).iter().all(|&rate| rate >= 24));
    }

    #[tokio::test]
    async fn latency_that_the_transfer_does_not_cause_stops_slowing_it() {
        assert_eq!(rates(0, 100, |_| 50).last(), Some(&100));
    }
}
